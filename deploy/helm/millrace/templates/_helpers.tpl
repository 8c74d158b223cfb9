{{- define "millrace.name" -}}
{{ printf "%s-millrace" .Release.Name | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "millrace.secret" -}}
{{ .Values.existingSecret | default (include "millrace.name" .) }}
{{- end }}

{{- define "millrace.credentials" -}}
{{ include "millrace.name" . }}-credentials
{{- end }}

{{- /*
The following conditions are "true" or empty. With --reuse-values, a release that predates generateUser and
publicMetrics has neither value. It keeps its behavior: no generated user, and public metrics.
*/ -}}
{{- define "millrace.hasUser" -}}
{{ if and (has (toString .Values.generateUser) (list "auto" "true")) (not (dig "access" "users" "" .Values.config)) }}true{{ end }}
{{- end }}
{{- define "millrace.hasPublicMetrics" -}}
{{ if and .Values.metrics (or (not (hasKey .Values "publicMetrics")) (eq (toString .Values.publicMetrics) "true")) }}true{{ end }}
{{- end }}
{{- define "millrace.hasMetricsToken" -}}
{{ if and .Values.metrics (not (include "millrace.hasPublicMetrics" .)) }}true{{ end }}
{{- end }}
{{- define "millrace.hasCredentials" -}}
{{ or (include "millrace.hasUser" .) (include "millrace.hasMetricsToken" .) }}
{{- end }}

{{- /* The values about access that the operator has not set, separated by commas. */ -}}
{{- define "millrace.defaulted" -}}
{{- $values := list -}}
{{- if not (dig "access" "anonymous" "" .Values.config | toString) }}{{ $values = append $values "config.access.anonymous" }}{{ end -}}
{{- if and (include "millrace.hasUser" .) (eq (toString .Values.generateUser) "auto") }}{{ $values = append $values "generateUser" }}{{ end -}}
{{- if and .Values.metrics (eq (toString .Values.publicMetrics) "auto") }}{{ $values = append $values "publicMetrics" }}{{ end -}}
{{ join "," $values }}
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
{{- if include "millrace.hasUser" . -}}
{{- $config = mergeOverwrite $config (dict "access" (dict "users" "/etc/millrace-credentials/users")) -}}
{{- end -}}
{{ toYaml $config }}
{{- end }}
