apiVersion: v1
kind: Service
metadata:
  name: {{ include "millrace.name" . }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "millrace.selector" . | nindent 4 }}
  ports:
    - {name: mqtt, port: {{ .Values.service.port }}, targetPort: mqtt}
    {{- range .Values.service.more }}
    - {name: {{ .name }}, port: {{ .port }}, targetPort: {{ .name }}}
    {{- end }}
---
# Headless Service that gives each pod a DNS name for administration. It includes pods that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "millrace.name" . }}-nodes
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "millrace.selector" . | nindent 4 }}
  ports:
    - {name: cluster, port: 7946, targetPort: cluster}
    - {name: admin, port: 18083, targetPort: admin}
{{- range $i := until (int .Values.replicas) }}
---
# One Service per node, for connections between nodes. Its IP address is stable across pod restarts. A pod's
# own DNS name is not suitable, because DNS caches a failed lookup for 30 seconds.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "millrace.name" $ }}-{{ $i }}
  labels: {{- include "millrace.labels" $ | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector:
    statefulset.kubernetes.io/pod-name: {{ include "millrace.name" $ }}-{{ $i }}
  ports:
    - {name: cluster, port: 7946, targetPort: cluster}
{{- end }}
