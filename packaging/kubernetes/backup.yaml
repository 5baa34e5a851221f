# Continuous backups of the cluster of squall.yaml. docs/kubernetes.md has the commands.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: squall-backup
spec:
  replicas: 1
  # A second process would only repeat the work.
  strategy: {type: Recreate}
  # With the nodes' label, the services would send clients to this pod.
  selector:
    matchLabels: {app.kubernetes.io/name: squall-backup}
  template:
    metadata:
      labels: {app.kubernetes.io/name: squall-backup}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7379
        runAsGroup: 7379
        fsGroup: 7379
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: backup
          image: registry.example/squall:VERSION
          args: [kvctl, backup, run, --to, "s3://BUCKET/squall"]
          # As in squall.yaml. If SQUALL_SETTINGS there has `cluster_id` or TLS, copy it too.
          env:
            - name: SQUALL_NODES
              value: squall-1.squall-peers,squall-2.squall-peers,squall-3.squall-peers
            - name: SQUALL_PASSWORD
              valueFrom:
                secretKeyRef: {name: squall, key: password}
          # AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION. SQUALL_BACKUP_KEY encrypts.
          envFrom:
            - secretRef: {name: squall-backup}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 128Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
