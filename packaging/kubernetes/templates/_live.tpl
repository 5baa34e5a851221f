{{/*
What depends on the objects that exist in Kubernetes. `lookup` finds nothing in `helm template` and
`helm lint`, and `helm rollback` renders nothing again.
*/}}

{{/*
The number of pods. It is always in the manifest: if an upgrade removed the field, Kubernetes would
reset it to 1.
*/}}
{{- define "squall.replicas" -}}
  {{- $name := include "squall.name" . }}
  {{- $count := .Values.replicas | default 3 | int }}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
    {{- $previous := dig "metadata" "annotations" "squall/replicas-value" "" . }}
    {{- $isNew := and $.Values.replicas (ne (toString $count) $previous) }}
    {{- if or (not $isNew) $.Values.autoscaler.enabled }}
      {{- $count = .spec.replicas }}
    {{- end }}
  {{- else }}
    {{- /* Members without a pod would not be drained, and partitions might lack a quorum. */}}
    {{- $claim := printf "data-%s-%d" $name (add1 $count) }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (cat "the volume claim" $claim "exists, but only" $count "pods would start:"
          "set replicas to the cluster's size, or delete the claims of nodes that have left it") }}
    {{- end }}
  {{- end }}
  {{- $count }}
{{- end }}

{{/* Kubernetes would refuse the change too, but only after Helm has changed the other objects. */}}
{{- define "squall.checkStorage" -}}
  {{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "squall.name" .) }}
    {{- $claim := (first .spec.volumeClaimTemplates).spec }}
    {{- $size := $claim.resources.requests.storage }}
    {{- $class := $claim.storageClassName | default "" }}
    {{- if or (ne $size $.Values.storage.size) (ne $class ($.Values.storage.class | default "")) }}
      {{- fail (cat "the StatefulSet has storage.size" $size "and storage.class" (quote $class)
          "and an upgrade cannot change them: see \"Enlarge the volumes\" in docs/kubernetes.md") }}
    {{- end }}
  {{- end }}
{{- end }}
