# Restores a backup to the volume of the first node of the Helm release "broker". See docs/get-started/kubernetes.md for
# the procedure.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-broker-millrace-0
  labels: {app.kubernetes.io/name: millrace, app.kubernetes.io/instance: broker} # as on the chart's claims
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 20Gi}}
---
apiVersion: v1
kind: Pod
metadata:
  name: restore
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
  containers:
    - name: restore
      image: millrace:dev # use the same image as the Helm release
      args: [restore, "-", --data, /data]
      stdin: true
      stdinOnce: true
      securityContext: {allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-broker-millrace-0}}]
