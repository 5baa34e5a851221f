# An example for KEDA 2: sizes the StatefulSet of squall.yaml by the memory of its data.
# Prometheus scrapes all pods as the job `squall`. docs/kubernetes.md has the steps.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: squall
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: squall}
  # Not below the number of SQUALL_NODES, nor that of any database's replicas.
  minReplicaCount: 3
  maxReplicaCount: 9
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp:
          stabilizationWindowSeconds: 120
          policies:
            - {type: Pods, value: 3, periodSeconds: 600}
        # Each step copies a node's data, so it waits for an hour of low use.
        scaleDown:
          stabilizationWindowSeconds: 3600
          policies:
            - {type: Pods, value: 1, periodSeconds: 1800}
  # Without a result, the size stays. So it is without a leader, and in a cluster that was never
  # split, where each pod has all data.
  triggers:
    # One pod for each 450 MiB of all replicas, which is 45% of `memory_bytes_max`. With five pods
    # in three zones, one pod has all data, and is full when the average is at 60%. Unlike the sum
    # of `squall_replica_bytes`, this neither rises during a move nor falls while a pod is down.
    # The last factor leaves out cold values, of which 115 bytes for each key stay in memory.
    - name: bytes
      type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        query: >-
          sum(max by (group) (squall_partition_bytes{job="squall"})
          * max by (group) (squall_partition_replicas_wanted{job="squall"}))
          * (1 - (sum(clamp_min(squall_tier_cold_bytes{job="squall"}
          - 115 * squall_keys{job="squall"}, 0))
          / sum(squall_store_bytes{job="squall"} > 0) or vector(0)))
        threshold: "471859200"
        ignoreNullValues: "false"
    # 1 keeps the present size while replicas move or are missing. 0 has no effect.
    - name: busy
      type: prometheus
      metricType: Value
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        query: >-
          max(squall_replicas_missing{job="squall"} + squall_moves_in_progress{job="squall"}
          + squall_balance_steps{job="squall"}) > bool 0
        threshold: "1"
        ignoreNullValues: "false"
