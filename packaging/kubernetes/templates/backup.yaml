{{- if .Values.backup.enabled }}
{{- $name := print (include "squall.name" .) "-backup" }}
{{- $url := required "set backup.url, such as s3://BUCKET/squall" .Values.backup.url -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- include "squall.metadata" . | nindent 2 }}
spec:
  replicas: 1
  # A second process would only repeat the work.
  strategy: {type: Recreate}
  # With the nodes' label, the services would send clients to this pod.
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ $name }}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: {{ $name }}
        app.kubernetes.io/instance: {{ quote .Release.Name }}
    spec:
      automountServiceAccountToken: false
      {{- include "squall.pod" . | nindent 6 }}
      containers:
        - name: backup
          {{- include "squall.container" . | nindent 10 }}
          args:
            {{- range concat (list "kvctl" "backup" "run" "--to" $url) .Values.backup.options }}
            - {{ include "squall.literal" . | quote }}
            {{- end }}
          env:
            {{- include "squall.env" . | nindent 12 }}
          envFrom:
            - secretRef:
                name: {{ .Values.backup.secret | default $name | quote }}
          resources: {{- toYaml .Values.backup.resources | nindent 12 }}
          volumeMounts:
            {{- include "squall.mounts" . | nindent 12 }}
{{- end }}
