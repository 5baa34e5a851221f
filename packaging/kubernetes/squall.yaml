# Three or more nodes on Kubernetes 1.28 or later. docs/kubernetes.md has the commands.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: squall
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: squall
rules:
  # A pod that stops reads `replicas`, to know whether it will return.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [squall]
    verbs: [get]
  # It reports why it cannot be drained. Its log disappears with it.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: squall
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: squall}
subjects:
  - {kind: ServiceAccount, name: squall}
---
apiVersion: v1
kind: Service
metadata:
  name: squall
spec:
  selector: {app.kubernetes.io/name: squall}
  ports:
    - {name: redis, port: 7379}
    - {name: cluster, port: 7579}
    - {name: sentinel, port: 26379}
---
apiVersion: v1
kind: Service
metadata:
  name: squall-peers
spec:
  clusterIP: None
  # The nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: squall}
  ports:
    - {name: rpc, port: 7001}
    - {name: admin, port: 7479}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: squall
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: squall}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: squall
spec:
  serviceName: squall-peers
  # Change only this to grow or shrink. `kubectl apply` undoes a `kubectl scale`.
  replicas: 3
  # Kubernetes cannot know whether a pod was drained. If not, the cluster needs its volume.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  # Pod squall-1 is node 1.
  ordinals: {start: 1}
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  # RollingUpdate would delete a pod while one with a lower number is down, and ignores the
  # disruption budget. The script `rollout` replaces the pods instead.
  updateStrategy: {type: OnDelete}
  # Longer than the cluster's DNS caches the previous address of a pod.
  minReadySeconds: 35
  selector:
    matchLabels: {app.kubernetes.io/name: squall}
  template:
    metadata:
      labels: {app.kubernetes.io/name: squall}
    spec:
      serviceAccountName: squall
      enableServiceLinks: false
      # The time for a drain. A pod that will return stops within seconds.
      terminationGracePeriodSeconds: 21600
      securityContext:
        runAsNonRoot: true
        runAsUser: 7379
        runAsGroup: 7379
        fsGroup: 7379
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels: {app.kubernetes.io/name: squall}
        # DoNotSchedule would exclude all hosts without a zone.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: squall}
      containers:
        - name: squall
          image: registry.example/squall:VERSION
          args: [pod, run]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            # The initial members. The list stays as it is when the cluster grows.
            - name: SQUALL_NODES
              value: squall-1.squall-peers,squall-2.squall-peers,squall-3.squall-peers
            # Half of the memory limit: a snapshot keeps a copy of what changes meanwhile.
            - name: SQUALL_SETTINGS
              value: memory_bytes_max=1073741824
            - name: SQUALL_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # The zone is the node's rack. Before Kubernetes 1.35 it needs zones.yaml.
            - name: SQUALL_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: SQUALL_HOST
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            - name: SQUALL_PASSWORD
              valueFrom:
                secretKeyRef: {name: squall, key: password}
          ports:
            - {name: rpc, containerPort: 7001}
            - {name: redis, containerPort: 7379}
            - {name: admin, containerPort: 7479}
            - {name: cluster, containerPort: 7579}
            - {name: sentinel, containerPort: 26379}
          # Recovery reads all data into memory. With TLS, this probe and the next need
          # `scheme: HTTPS`.
          startupProbe:
            httpGet: {path: /livez/raft_loop, port: admin}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 360
          # Independent of the other nodes: a restart does not bring a majority back.
          # Nor does it shorten a long command, which would fail /livez/serializable_read.
          livenessProbe:
            httpGet: {path: /livez/raft_loop, port: admin}
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # The disruption budget counts ready pods, so a pod that replaces a lost one is not ready
          # before it has the data.
          readinessProbe:
            exec: {command: [pod, ready]}
            periodSeconds: 5
            timeoutSeconds: 10
          # The service needs some seconds to stop sending new connections.
          lifecycle:
            preStop:
              exec: {command: [sleep, "5"]}
          resources:
            requests: {cpu: 500m, memory: 2Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/squall}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
