# Lets the pods of squall.yaml read the zone of their host. Kubernetes 1.35 and later do not need
# it: they copy the zone to the pod's labels. Replace `default` with the pods' namespace, twice.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: squall-zones
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: squall-zones-default
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: squall-zones}
subjects:
  - {kind: ServiceAccount, name: squall, namespace: default}
