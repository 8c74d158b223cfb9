{{- /* Preserves a Secret created by version 0.1 of the chart. New Secrets come from the prepare Job, because a template would generate different values each time it is rendered without cluster access. */ -}}
{{- $name := include "millrace.name" . -}}
{{- $old := lookup "v1" "Secret" .Release.Namespace $name | default dict -}}
{{- if and (not .Values.existingSecret) (dig "metadata" "labels" "helm.sh/chart" "" $old) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
type: Opaque
data: {{- toYaml $old.data | nindent 2 }}
{{- end }}
