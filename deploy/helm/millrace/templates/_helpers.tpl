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
{{ if and (has (toString .Values.generateUser) (list "auto" "true")) (not (dig "access" "users" "" (include "millrace.settings" . | fromYaml))) }}true{{ end }}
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
{{- if not (dig "access" "anonymous" "" (include "millrace.settings" . | fromYaml) | toString) }}{{ $values = append $values "config.access.anonymous" }}{{ end -}}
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
{{ dig "admin" "tls" "cert" "" (include "millrace.settings" . | fromYaml) | empty | ternary "http" "https" }}
{{- end }}

{{- /* The value config as text, whichever form it has. */ -}}
{{- define "millrace.settings" -}}
{{- if kindIs "string" .Values.config -}}
{{ .Values.config | trimPrefix "\ufeff" | replace "\r\n" "\n" }}
{{- else if regexMatch `"(true|false)":` (toJson .Values.config) -}}
{{ fail "config has a name that Helm reads as a boolean, such as y, n, on or off; put it in quotes, or pass config as text" }}
{{- else if .Values.config -}}
{{ toYaml .Values.config }}
{{- end -}}
{{- end }}

{{- /*
Takes a list of YAML text, a section, a key and its value. Adds the key to the section unless that has it. It edits the
text, because parsing and writing it would turn names such as y into booleans.
*/ -}}
{{- define "millrace.withDefault" -}}
{{- $text := index . 0 -}}
{{- $section := index . 1 -}}
{{- $line := printf "%s: %s" (index . 2) (index . 3 | toJson) -}}
{{- $parsed := fromYaml $text -}}
{{- $start := printf `(?m)^["']?%s["']?:[ \t]*` $section -}}
{{- if hasKey $parsed "Error" -}}
{{ fail (print "config is not valid YAML: " $parsed.Error) }}
{{- else if not (hasKey $parsed $section) -}}
{{ printf "%s\n%s:\n  %s" $text $section $line }}
{{- else if hasKey (get $parsed $section | default dict) (index . 2) -}}
{{ $text }}
{{- else if regexMatch (print $start `\{`) $text -}}
{{ regexReplaceAll (print $start `\{`) $text (print "${0}" $line ", ") }}
{{- else if get $parsed $section -}}
{{ regexReplaceAll (print $start `.*\n(?:[ \t]*(?:#.*)?\n)*([ \t]+)`) $text (print "${0}" $line "\n${1}") }}
{{- else -}}
{{ regexReplaceAll (print $start `.*`) $text (print $section ":\n  " $line) }}
{{- end -}}
{{- end }}

{{- /* The node configuration. cluster.join is set in this file, not in the pod's environment, so that adding a node does not restart the running pods. */ -}}
{{- define "millrace.config" -}}
{{- $name := include "millrace.name" . -}}
{{- $text := include "millrace.settings" . -}}
{{- $text = include "millrace.withDefault" (list $text "node" "drain_timeout" "45s") -}}
{{- $text = include "millrace.withDefault" (list $text "node" "drain_rate" 1000) -}}
{{- if gt (int .Values.replicas) 1 -}}
{{- $nodes := list -}}
{{- range $i := until (int .Values.replicas) -}}
{{- $nodes = append $nodes (printf "%s-%d:7946" $name $i) -}}
{{- end -}}
{{- $text = include "millrace.withDefault" (list $text "cluster" "join" $nodes) -}}
{{- end -}}
{{- if include "millrace.hasUser" . -}}
{{- $text = include "millrace.withDefault" (list $text "access" "users" "/etc/millrace-credentials/users") -}}
{{- end -}}
{{ $text | trimPrefix "\n" }}
{{- end }}
