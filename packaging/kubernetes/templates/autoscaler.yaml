{{- if .Values.autoscaler.enabled }}
{{- $name := include "squall.name" . }}
{{- with .Values.autoscaler }}
{{- if gt (int .minReplicas) (int .maxReplicas) }}
  {{- fail "autoscaler.minReplicas is above autoscaler.maxReplicas" }}
{{- end }}
{{- $prometheus := required "set autoscaler.prometheus to the URL of Prometheus" .prometheus }}
{{- $job := printf "{job=%q}" (.job | default $name) -}}
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ $name }}
  {{- include "squall.metadata" $ | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ $name }}
  minReplicaCount: {{ .minReplicas }}
  maxReplicaCount: {{ .maxReplicas }}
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
    # The size of all replicas. Unlike the sum of `squall_replica_bytes`, this neither rises during
    # a move nor falls while a pod is down.
    # The last factor leaves out cold values, of which 115 bytes for each key stay in memory.
    - name: bytes
      type: prometheus
      metricType: AverageValue
      metadata:
        serverAddress: {{ quote $prometheus }}
        query: >-
          sum(max by (group) (squall_partition_bytes{{ $job }})
          * max by (group) (squall_partition_replicas_wanted{{ $job }}))
          * (1 - (sum(clamp_min(squall_tier_cold_bytes{{ $job }}
          - 115 * squall_keys{{ $job }}, 0))
          / sum(squall_store_bytes{{ $job }} > 0) or vector(0)))
        threshold: {{ mul .mebibytesPerPod 1048576 | quote }}
        ignoreNullValues: "false"
    # 1 keeps the present size while replicas move or are missing. 0 has no effect.
    - name: busy
      type: prometheus
      metricType: Value
      metadata:
        serverAddress: {{ quote $prometheus }}
        query: >-
          max(squall_replicas_missing{{ $job }} + squall_moves_in_progress{{ $job }}
          + squall_balance_steps{{ $job }}) > bool 0
        threshold: "1"
        ignoreNullValues: "false"
{{- end }}
{{- end }}
