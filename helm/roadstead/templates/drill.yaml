{{- include "roadstead.prepare" . }}
{{- if .Values.drills.schedule }}
{{- include "roadstead.checkDrills" . }}
{{- $drills := .Values.drills }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ include "roadstead.fullname" . }}-drill
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "roadstead.labels" . | nindent 4 }}
spec:
  schedule: {{ $drills.schedule | quote }}
  {{- if .Values.recovery.enabled }}
  suspend: true
  {{- end }}
  concurrencyPolicy: Forbid
  # A drill affects clients, so a missed one must not start at an unexpected time.
  startingDeadlineSeconds: 600
  jobTemplate:
    spec:
      # A retry after a failed drill would take down the next region.
      backoffLimit: 0
      # A run that waits for a missing Secret must not block the later ones.
      activeDeadlineSeconds: {{ add (int $drills.maxSeconds) 1800 }}
      template:
        metadata: {{- include "roadstead.jobMetadata" (list .) | nindent 10 }}
        spec:
          {{- include "roadstead.jobPod" . | nindent 10 }}
          {{- $args := list "drill" "run" $drills.scenario "--rotate" (printf "--every=%s" .Values.drillInterval) }}
          {{- $env := list (dict "name" "ROADSTEAD_SERVER" "value" (join "," $drills.servers)) }}
          {{- include "roadstead.jobContainer" (dict "root" . "name" "drill" "args" (concat $args ($drills.extraArgs | default list)) "env" $env) | nindent 10 }}
{{- end }}
