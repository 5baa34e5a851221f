{{- $name := include "squall.name" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "squall.metadata" . | nindent 2 }}
spec:
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - {name: redis, port: 7379}
    - {name: cluster, port: 7579}
    - {name: sentinel, port: 26379}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  {{- include "squall.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # The nodes must find each other to become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: {{ $name }}
  ports:
    - {name: rpc, port: 7001}
    - {name: admin, port: 7479}
