# docs/kubernetes.md has the procedures. NAME stands for the name of the StatefulSet: `squall` for
# the release `squall`, and `shop-squall` for the release `shop`.

image:
  # Required, such as registry.example/squall.
  repository: ""
  # By default the chart's appVersion.
  tag: ""
  # The names of Secrets with the registry's credentials.
  pullSecrets: []

# The number of pods, each with one node: 3 to 100. Without it, a new cluster has 3. An upgrade
# applies the number only if you have changed it, and never while the autoscaler is enabled.
replicas: null

# An existing Secret with the key `password`. By default NAME.
passwordSecret: ""
# Also accepts that Secret's `second_password`, during a change of the password.
secondPassword: false

# An existing Secret with the keys `tls.crt`, `tls.key` and `ca.crt`. It turns on TLS for all ports.
tlsSecret: ""

# The settings of docs/configuration.md. Put quotes around "yes", "no" and "off".
settings:
  # Half of the memory limit: a snapshot keeps a copy of what changes meanwhile.
  memory_bytes_max: 1gb
  # More pods hold more data only with partitions. This applies only to a new cluster.
  # partitions: 12
  # In an IPv6 network:
  # listen: "::"

# For each node.
resources:
  requests: {cpu: 500m, memory: 2Gi}
  limits: {memory: 2Gi}

# Each node's volume. An upgrade alone cannot change these.
storage:
  # Empty selects the default StorageClass.
  class: ""
  size: 10Gi

# Adds .NAMESPACE.svc to the names that Sentinel mode and cluster mode announce. Clients in other
# namespaces need that.
announceNamespace: false

# The pause after each pod of a rollout. It must be longer than DNS caches a pod's previous address.
minReadySeconds: 35

# For the nodes' pods.
podAnnotations: {}

# For all pods.
nodeSelector: {}
tolerations: []

zones:
  # Adds a ClusterRole that lets the pods read their host's zone. From Kubernetes 1.35 on, the pods
  # get the zone without it.
  readFromHosts: false

# One pod that writes continuous backups.
backup:
  enabled: false
  # Required, such as s3://BUCKET/squall. Each cluster needs its own.
  url: ""
  # Further options of `kvctl backup run`, such as [--keep=30d]. By default it keeps 7 days.
  options: []
  # An existing Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and, to encrypt,
  # SQUALL_BACKUP_KEY. By default NAME-backup.
  secret: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 128Mi}

# Sets the number of pods by the size of the data. It needs KEDA 2, and a cluster with partitions.
autoscaler:
  enabled: false
  # Required, such as http://prometheus.monitoring.svc:9090.
  prometheus: ""
  # The job that scrapes the port `admin` of this cluster's pods, and no others. By default NAME.
  job: ""
  # Not below the replication factor of any database.
  minReplicas: 3
  maxReplicas: 9
  # Keep it at 45% of `memory_bytes_max` or less. With five pods in three zones, one pod has all
  # data, and is full when the average is at 60%.
  mebibytesPerPod: 450
