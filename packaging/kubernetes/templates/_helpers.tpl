{{/*
The name of the StatefulSet, and the start of all other names. The volumes' names and the cluster's
id derive from it, so it must never change for a release.
*/}}
{{- define "squall.name" -}}
  {{- $name := .Release.Name }}
  {{- /* The objects of another release have these endings. */}}
  {{- if or (not (contains "squall" $name)) (regexMatch "-(backup|peers)$" $name) }}
    {{- $name = print $name "-squall" }}
  {{- end }}
  {{- /* A Service's name starts with a letter and has no dot. A StatefulSet's has 52 bytes. */}}
  {{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) }}
    {{- $start := replace "." "-" .Release.Name | trunc 36 }}
    {{- $name = printf "squall-%s-%s" $start (sha256sum .Release.Name | trunc 8) }}
  {{- end }}
  {{- $name }}
{{- end }}

{{- define "squall.labels" -}}
labels:
  app.kubernetes.io/name: {{ include "squall.name" . }}
  app.kubernetes.io/instance: {{ quote .Release.Name }}
  app.kubernetes.io/version: {{ quote .Chart.AppVersion }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
  helm.sh/chart: {{ .Chart.Name }}-{{ replace "+" "_" .Chart.Version }}
{{- end }}

{{- define "squall.metadata" -}}
namespace: {{ quote .Release.Namespace }}
{{ include "squall.labels" . }}
{{- end }}

{{- define "squall.passwordSecret" -}}
{{ .Values.passwordSecret | default (include "squall.name" .) }}
{{- end }}

{{/* The rest is what the nodes' pods and the backup pod share. */}}
{{- define "squall.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 7379
  runAsGroup: 7379
  fsGroup: 7379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
volumes:
  - name: tmp
    emptyDir: {}
  {{- with .Values.tlsSecret }}
  - name: tls
    secret:
      secretName: {{ quote . }}
      defaultMode: 288  # 0440: a node warns of a key that all users can read.
  {{- end }}
{{- end }}

{{- define "squall.mounts" -}}
- {name: tmp, mountPath: /tmp}
{{- if .Values.tlsSecret }}
- {name: tls, mountPath: /run/tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "squall.container" -}}
{{- $repository := required "set image.repository to the image's name" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{- define "squall.env" -}}
{{- $name := include "squall.name" . -}}
# The initial members. The list stays as it is when the cluster grows.
- name: SQUALL_NODES
  value: {{ printf "%[1]s-1.%[1]s-peers,%[1]s-2.%[1]s-peers,%[1]s-3.%[1]s-peers" $name }}
- name: SQUALL_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "squall.passwordSecret" . | quote }}
      key: password
{{- if .Values.secondPassword }}
# Not optional: without the variable, the reference to it would itself be the password.
- name: SECOND_PASSWORD
  valueFrom:
    secretKeyRef:
      name: {{ include "squall.passwordSecret" . | quote }}
      key: second_password
{{- end }}
- name: SQUALL_SETTINGS
  value: {{ include "squall.settings" . | trim | quote }}
{{- end }}

{{/* Keeps Kubernetes from expanding $(NAME) and $$ in an argument or a variable. */}}
{{- define "squall.literal" -}}
{{ replace "$" "$$" . }}
{{- end }}

{{/* The lines of configuration. The image writes `listen` itself, from SQUALL_LISTEN. */}}
{{- define "squall.settings" -}}
{{- range $key, $value := omit .Values.settings "listen" }}
  {{- if has $key (list "password" "password_file") }}
    {{- fail (printf "settings.%s: put the password in the Secret of passwordSecret" $key) }}
  {{- else if has $key (list "second_password" "second_password_file") }}
    {{- fail (printf "settings.%s: put it in the Secret, and set secondPassword" $key) }}
  {{- else if has $key (list "tls_certificate" "tls_key" "tls_ca_certificate") }}
    {{- fail (printf "settings.%s: put the file in the Secret of tlsSecret" $key) }}
  {{- end }}
  {{- /* Without toJson, a large number would have an exponent. */}}
  {{- if not (kindIs "invalid" $value) }}
{{ $key }}={{ kindIs "string" $value | ternary $value (toJson $value) | include "squall.literal" }}
  {{- end }}
{{- end }}
{{- if .Values.secondPassword }}
second_password=$(SECOND_PASSWORD)
{{- end }}
{{- if .Values.tlsSecret }}
tls_certificate=/run/tls/tls.crt
tls_key=/run/tls/tls.key
tls_ca_certificate=/run/tls/ca.crt
{{- end }}
{{- end }}
