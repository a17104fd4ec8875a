{{- include "roadstead.prepare" . }}
{{- include "roadstead.check" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "roadstead.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "roadstead.labels" . | nindent 4 }}
data:
  roadstead.toml: |
    {{- include "roadstead.config" . | trim | nindent 4 }}
  {{- if include "roadstead.takesTurns" . }}
  rollout.json: {{ dict "network" (include "roadstead.networkRevision" .) "skip" (.Values.restarts.skipTurn | default "") | toJson | quote }}
  {{- end }}
