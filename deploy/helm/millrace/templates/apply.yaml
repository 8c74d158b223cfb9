{{- /* A cluster changes its settings only on an explicit command. A single node reads them from its file. */ -}}
{{- if and .Values.applyConfig.enabled (gt (int .Values.replicas) 1) }}
{{- $name := include "millrace.name" . }}
{{- range $job, $hook := dict "apply" "post-upgrade" "rollback" "post-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  annotations:
    helm.sh/hook: {{ $hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The pods may be restarting, and only a restarted pod has a newly mounted file.
  backoffLimit: 6
  template:
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{ include "millrace.pod" $ }}
      containers:
        - name: apply
          image: "{{ $.Values.image.repository }}:{{ $.Values.image.tag }}"
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          args:
            - config
            - apply
            - /etc/millrace/millrace.yaml
            - --admin={{ include "millrace.scheme" $ }}://{{ $name }}-0.{{ $name }}-nodes:18083
            - --token-file=/etc/millrace-secret/admin-token
            - --message=Helm release {{ $.Release.Name }}
            {{- if eq $job "rollback" }}
            {{- /* A rollback takes no new values, so it cannot be confirmed. It must complete all the same. */}}
            - --skip-unconfirmed
            {{- else if $.Values.applyConfig.confirmLosses }}
            - --yes
            {{- else if $.Values.applyConfig.confirmRisks }}
            - --confirm-risks
            {{- end }}
          securityContext: {{ include "millrace.container" $ }}
          volumeMounts:
            - {name: config, mountPath: /etc/millrace}
            - {name: secret, mountPath: /etc/millrace-secret}
            {{- if include "millrace.hasUser" $ }}
            - {name: millrace-credentials, mountPath: /etc/millrace-credentials}
            {{- end }}
            {{- with $.Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: secret, secret: {secretName: {{ include "millrace.secret" $ }}, defaultMode: 0440, items: [{key: admin-token, path: admin-token}]}}
        {{- if include "millrace.hasUser" $ }}
        - {name: millrace-credentials, secret: {secretName: {{ include "millrace.credentials" $ }}, defaultMode: 0440, items: [{key: users, path: users}]}}
        {{- end }}
        {{- with $.Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with $.Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $.Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
