{{/* A prefix for objects without a namespace, which differs between releases. */}}
{{- define "agent.globalName" -}}
{{ .Release.Namespace }}-{{ .Release.Name }}
{{- end }}

{{- define "agent.labels" -}}
app.kubernetes.io/name: roadstead-agent
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The fields that the reporter and the installer share. */}}
{{- define "agent.container" -}}
{{- $image := .Values.image -}}
name: roadstead
image: {{ ternary (print $image.repository "@" $image.digest) (print $image.repository ":" ($image.tag | default .Chart.AppVersion)) (ne $image.digest "") | quote }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "agent.connection" -}}
- {{ print "--server=" (join "," .Values.servers) | quote }}
{{- if .Values.caConfigMap }}
- --cacert=/etc/roadstead/ca/ca.crt
{{- end }}
{{- end }}
