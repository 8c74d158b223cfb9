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
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $secret }}], verbs: [get]}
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
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $job }}
  annotations: {{- $when | nindent 4 }}
spec:
  backoffLimit: 2
  template:
    spec:
      restartPolicy: Never
      serviceAccountName: {{ $job }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{ include "millrace.pod" . }}
      containers:
        - name: prepare
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [kubernetes, {{ $name }}, --secret, {{ $secret }}, --replicas, {{ .Values.replicas | quote }}, --scheme, {{ include "millrace.scheme" . }}]
          securityContext: {{ include "millrace.container" . }}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {medium: Memory}}]
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
