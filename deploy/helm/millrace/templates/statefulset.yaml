{{- $name := include "millrace.name" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "millrace.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-nodes
  # Start all pods at once, because a new cluster forms only when all of its nodes are reachable.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "millrace.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "millrace.selector" . | nindent 8 }}
      annotations:
        checksum/config: {{ toYaml .Values.config | sha256sum }}
        {{- if include "millrace.hasUser" . }}
        millrace/generated-user: "true" # restarts the pods when the user is added or removed
        {{- end }}
        {{- if include "millrace.hasPublicMetrics" . }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "18083"
        prometheus.io/scheme: {{ include "millrace.scheme" . }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: 60
      # Service links would add MILLRACE_* environment variables for any Service whose name starts with
      # "millrace", and the node would read them as settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {{ include "millrace.pod" . }}
      containers:
        - name: millrace
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, -c, /etc/millrace/millrace.yaml]
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: MILLRACE_NODE__NAME, value: $(POD)}
            {{- if .Values.zoneAware }}
            - name: MILLRACE_NODE__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
            - {name: MILLRACE_ADMIN__ADDRESS, value: ":18083"}
            - {name: MILLRACE_ADMIN__TOKEN_FILE, value: /etc/millrace-secret/admin-token}
            {{- if include "millrace.hasPublicMetrics" . }}
            - {name: MILLRACE_ADMIN__PUBLIC_METRICS, value: "true"}
            {{- else if .Values.metrics }}
            - {name: MILLRACE_ADMIN__METRICS_TOKEN_FILE, value: /etc/millrace-credentials/metrics-token}
            {{- end }}
            {{- if gt (int .Values.replicas) 1 }}
            - {name: MILLRACE_CLUSTER__ADDRESS, value: ":7946"}
            - {name: MILLRACE_CLUSTER__ADVERTISE, value: "$(POD):7946"}
            - {name: MILLRACE_CLUSTER__TLS__CERT, value: /etc/millrace-secret/node.pem}
            - {name: MILLRACE_CLUSTER__TLS__KEY, value: /etc/millrace-secret/node-key.pem}
            - {name: MILLRACE_CLUSTER__TLS__CA, value: /etc/millrace-secret/ca.pem}
            {{- end }}
          ports:
            - {name: mqtt, containerPort: 1883}
            - {name: cluster, containerPort: 7946}
            - {name: admin, containerPort: 18083}
            {{- range .Values.service.more }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
          # Delay shutdown until the Service has stopped routing new clients to this pod.
          lifecycle: {preStop: {sleep: {seconds: 3}}}
          # /livez also succeeds while the node replays its log, so a slow startup does not fail the probe.
          livenessProbe: {httpGet: {path: /livez, port: admin, scheme: {{ include "millrace.scheme" . | upper }}}, periodSeconds: 10, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: admin, scheme: {{ include "millrace.scheme" . | upper }}}, periodSeconds: 2}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext: {{ include "millrace.container" . }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/millrace}
            - {name: secret, mountPath: /etc/millrace-secret}
            {{- if include "millrace.hasCredentials" . }}
            - {name: millrace-credentials, mountPath: /etc/millrace-credentials}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: config, configMap: {name: {{ $name }}}}
        - {name: secret, secret: {secretName: {{ include "millrace.secret" . }}, defaultMode: 0440}}
        {{- if include "millrace.hasCredentials" . }}
        - {name: millrace-credentials, secret: {secretName: {{ include "millrace.credentials" . }}, defaultMode: 0440}}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- if or .Values.zoneAware (ne .Values.spread "none") }}
      topologySpreadConstraints:
      {{- end }}
      {{- if .Values.zoneAware }}
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {{- include "millrace.selector" . | nindent 14 }}
      {{- end }}
      {{- if ne .Values.spread "none" }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: {{ eq .Values.spread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels: {{- include "millrace.selector" . | nindent 14 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
  {{- end }}
