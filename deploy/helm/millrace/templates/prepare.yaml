{{- $defaulted := include "millrace.defaulted" . }}
{{- if .Values.prepare }}
{{- $name := include "millrace.name" . -}}
{{- $job := printf "%s-prepare" $name -}}
{{- $secret := include "millrace.secret" . -}}
{{- $when := "helm.sh/hook: pre-install,pre-upgrade,pre-rollback\nhelm.sh/hook-delete-policy: before-hook-creation,hook-succeeded" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $job }}
  annotations: {{- $when | nindent 4 }}
    helm.sh/hook-weight: "-2"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $job }}
  annotations: {{- $when | nindent 4 }}
    helm.sh/hook-weight: "-2"
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $secret }}, {{ include "millrace.credentials" . }}], verbs: [get]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $job }}
  annotations: {{- $when | nindent 4 }}
    helm.sh/hook-weight: "-1"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $job }}}
subjects: [{kind: ServiceAccount, name: {{ $job }}, namespace: {{ .Release.Namespace }}}]
{{- range $step, $hook := dict "prepare" "pre-install,pre-upgrade" "revert" "pre-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $step }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $job }}
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{ include "millrace.pod" $ }}
      containers:
        - name: prepare
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args:
            - kubernetes
            - {{ $name }}
            - --secret={{ $secret }}
            - --replicas={{ $.Values.replicas }}
            - --scheme={{ include "millrace.scheme" $ }}
            {{- if include "millrace.hasCredentials" $ }}
            - --credentials={{ include "millrace.credentials" $ }}
            {{- end }}
            {{- /* A rollback takes no new values, so it cannot ask for any. */}}
            {{- if and $defaulted (eq $step "prepare") }}
            - --defaulted={{ $defaulted }}
            {{- end }}
          securityContext: {{ include "millrace.container" $ }}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {medium: Memory}}]
      {{- with $.Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $.Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- else if $defaulted }}
{{- fail (printf "with prepare=false, no Job generates credentials or checks that an upgrade keeps its clients. Set these values explicitly: %s. See \"Helm chart\" under \"Upgrade from a development build\" in CHANGELOG.md" $defaulted) }}
{{- end }}
