{{- define "millrace.name" -}}
{{ printf "%s-millrace" .Release.Name | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "millrace.secret" -}}
{{ .Values.existingSecret | default (include "millrace.name" .) }}
{{- end }}

{{- define "millrace.selector" -}}
app.kubernetes.io/name: millrace
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "millrace.labels" -}}
{{ include "millrace.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- /* Security contexts that satisfy the "restricted" Pod Security Standard. */ -}}
{{- define "millrace.pod" -}}
{runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
{{- end }}
{{- define "millrace.container" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}

{{- /* The URL scheme of the admin listener: https if it has a certificate, otherwise http. */ -}}
{{- define "millrace.scheme" -}}
{{ dig "admin" "tls" "cert" "" .Values.config | empty | ternary "http" "https" }}
{{- end }}

{{- /* The node configuration. cluster.join is set in this file, not in the pod's environment, so that adding a node does not restart the running pods. */ -}}
{{- define "millrace.config" -}}
{{- $name := include "millrace.name" . -}}
{{- $config := deepCopy .Values.config -}}
{{- if gt (int .Values.replicas) 1 -}}
{{- $nodes := list -}}
{{- range $i := until (int .Values.replicas) -}}
{{- $nodes = append $nodes (printf "%s-%d:7946" $name $i) -}}
{{- end -}}
{{- $config = mergeOverwrite (dict "cluster" (dict "join" $nodes)) $config -}}
{{- end -}}
{{ toYaml $config }}
{{- end }}
