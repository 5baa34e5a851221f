{{- include "squall.checkStorage" . }}
{{- $name := include "squall.name" . }}
{{- $scheme := empty .Values.tlsSecret | ternary "HTTP" "HTTPS" -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "squall.metadata" . | nindent 2 }}
  annotations:
    # The next upgrade compares its value `replicas` with this one.
    squall/replicas-value: {{ .Values.replicas | default "" | toString | quote }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ include "squall.replicas" . }}
  # Kubernetes cannot know whether a pod was drained. If not, the cluster needs its volume.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  # Pod {{ $name }}-1 is node 1.
  ordinals: {start: 1}
  # No node is ready before a majority runs.
  podManagementPolicy: Parallel
  # RollingUpdate would delete a pod while one with a lower number is down, and ignores the
  # disruption budget. The script `rollout` replaces the pods instead.
  updateStrategy: {type: OnDelete}
  minReadySeconds: {{ .Values.minReadySeconds }}
  # The pods of an adopted cluster have only this label, so its value separates the releases.
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
        app.kubernetes.io/instance: {{ quote .Release.Name }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      # The time for a drain. A pod that will return stops within seconds.
      terminationGracePeriodSeconds: 21600
      {{- include "squall.pod" . | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}
        # DoNotSchedule would exclude all hosts without a zone.
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: {{ $name }}
      containers:
        - name: squall
          {{- include "squall.container" . | nindent 10 }}
          args: [pod, run]
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            {{- include "squall.env" . | nindent 12 }}
            - name: SQUALL_NODE_ID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['apps.kubernetes.io/pod-index']
            # The zone is the node's rack. Without the label, the pod reads it from its host.
            - name: SQUALL_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: SQUALL_HOST
              valueFrom:
                fieldRef: {fieldPath: spec.nodeName}
            {{- with .Values.settings.listen }}
            - name: SQUALL_LISTEN
              value: {{ quote . }}
            {{- end }}
            {{- if .Values.announceNamespace }}
            - name: SQUALL_ANNOUNCE_SUFFIX
              value: .{{ .Release.Namespace }}.svc
            {{- end }}
          ports:
            - {name: rpc, containerPort: 7001}
            - {name: redis, containerPort: 7379}
            - {name: admin, containerPort: 7479}
            - {name: cluster, containerPort: 7579}
            - {name: sentinel, containerPort: 26379}
          # Recovery reads all data into memory.
          startupProbe:
            httpGet: {path: /livez/raft_loop, port: admin, scheme: {{ $scheme -}} }
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 360
          # Independent of the other nodes: a restart does not bring a majority back.
          # Nor does it shorten a long command, which would fail /livez/serializable_read.
          livenessProbe:
            httpGet: {path: /livez/raft_loop, port: admin, scheme: {{ $scheme -}} }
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
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/squall}
            {{- include "squall.mounts" . | nindent 12 }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
