{{- if and (include "millrace.hasMetricsToken" .) (dig "enabled" true (.Values.podMonitor | default dict)) (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1/PodMonitor") }}
{{- $monitor := .Values.podMonitor | default dict }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "millrace.name" . }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
    {{- with $monitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alert rules in deploy/grafana expect the job name millrace.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "millrace.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      scheme: {{ include "millrace.scheme" . }}
      authorization:
        credentials: {name: {{ include "millrace.credentials" . }}, key: metrics-token}
      {{- with $monitor.tlsConfig }}
      tlsConfig: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
