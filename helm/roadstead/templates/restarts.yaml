{{- /*
Before an upgrade or a rollback, one hook checks the new configuration, and a second one waits for the region's turn. They are
separate Jobs because Helm does not print the log of an init container.
Argo CD runs the hooks on a first install too, so they must not depend on any other object of the release.
*/}}
{{- include "roadstead.prepare" . }}
{{- if not .Values.recovery.enabled }}
{{- $full := include "roadstead.fullname" . }}
{{- $waits := ne (include "roadstead.takesTurns" .) "" }}
{{- /* A retry of Argo CD does not recreate the first hooks if it has to delete them, so they must not outlast a failure. */}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded,hook-failed" }}
{{- $metadata := dict "name" (printf "%s-check" $full) "namespace" .Release.Namespace "labels" (include "roadstead.labels" . | fromYaml) "annotations" $hook }}
{{- if $waits }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- toYaml $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- toYaml $metadata | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote $full }}], verbs: [get]}
  # Finds the release's StatefulSet under an earlier name.
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- toYaml $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $metadata.name }}}
subjects: [{kind: ServiceAccount, name: {{ quote $metadata.name }}, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
{{- range $weight, $phase := ternary (list "check" "turn") (list "check") $waits }}
{{- $pod := include "roadstead.restartPod" (list $ $phase) }}
{{- /* A Job's Pod template is immutable, so the name includes a hash of the template. */}}
{{- $_ := set $metadata "name" (printf "%s-%s-%.8s" $full $phase (sha256sum $pod)) }}
{{- /* A turn that succeeds can still have warnings, and its Job is deleted with them. */}}
{{- $logs := ternary "hook-failed,hook-succeeded" "hook-failed" (eq $phase "turn") }}
{{- $_ := mergeOverwrite $hook (dict "helm.sh/hook-weight" (toString $weight) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" $logs) }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- toYaml $metadata | nindent 2 }}
spec:
  backoffLimit: 0
  # An image that cannot be pulled must not hold the sync open.
  activeDeadlineSeconds: 300
  ttlSecondsAfterFinished: 86400
  template: {{- $pod | nindent 4 }}
{{- end }}
{{- end }}

{{/*
The hash of everything that takes a turn without a restart. It includes the StatefulSet's immutable fields, so that the correction of
a rejected update is a new revision.
*/}}
{{- define "roadstead.networkRevision" -}}
{{- $text := toJson (list .Values.persistence.enabled .Values.podManagementPolicy) }}
{{- /* Helm 3 and 4 differ in whether a map keeps its null values. */}}
{{- range list .Values.persistence.meta .Values.persistence.blobs }}{{ $text = print $text (toJson (list .size .storageClass .accessModes)) }}{{ end }}
{{- range list "services" "routes" "ingress" "networkpolicy" "certificate" }}{{ $text = print $text (include (printf "%s/%s.yaml" $.Template.BasePath .) $) }}{{ end }}
{{- regexReplaceAll "(?m)^ *(helm.sh/chart|app.kubernetes.io/version): .*$" $text "" | sha256sum }}
{{- end }}

{{- define "roadstead.takesTurns" -}}
{{- $wanted := dig "takeTurns" "auto" .Values.restarts | toString }}
{{- $hasServer := or (ne .Values.cluster.role "witness") .Values.jobs.server .Values.registry.externalUrls }}
{{- if and (eq $wanted "true") (not (and .Values.jobs.tokenSecret $hasServer)) }}{{ fail "restarts.takeTurns needs an administrator token in cluster.adminTokenSecret or jobs.tokenSecret. A witness also needs jobs.server" }}{{ end }}
{{- if or (eq $wanted "true") (and (eq $wanted "auto") .Values.cluster.adminTokenSecret $hasServer (ne 1 (len (.Values.cluster.regions | default list)))) }}true{{ end }}
{{- end }}

{{/* The Pod of a phase. Takes the root context, and `check` or `turn`. */}}
{{- define "roadstead.restartPod" -}}
{{- $root := first . }}
{{- $phase := last . }}
{{- $values := $root.Values }}
{{- $full := include "roadstead.fullname" $root }}
{{- $server := include "roadstead.server" $root }}
{{- if and (eq $values.cluster.role "witness") (not $values.jobs.server) }}{{ $server = first $values.registry.externalUrls }}{{ end }}
{{- $turn := dict "network" (include "roadstead.networkRevision" $root) "region" $values.cluster.region "namespace" $root.Release.Namespace "stateful_set" $full "revision" (include "roadstead.podRevision" $root) "uses_installer" (not (empty $values.cluster.adminTokenSecret)) }}
{{- $_ := merge $turn (dict "instance" $root.Release.Name "chart" $root.Chart.Name) }}
{{- /* Only the hook knows the running revision, so it decides whether the value applies. */}}
{{- $skip := $values.restarts.skipTurn | default "" | toString }}
{{- if regexMatch (printf `^%s@(.+\.\.)?%.8s-%.8s(\.[0-9]+)?$` $turn.region $turn.revision $turn.network) $skip }}
{{- $_ := set $turn "skip" $skip }}
{{- end }}
{{- $env := list
  (dict "name" "RESTART_TURN" "value" (toJson $turn))
  (dict "name" "ROADSTEAD_SERVER" "value" $server)
  (dict "name" "ROADSTEAD_TOKEN" "valueFrom" (dict "secretKeyRef" (dict "name" (or $values.cluster.adminTokenSecret $values.jobs.tokenSecret) "key" "token" "optional" true)))
}}
{{- $job := include "roadstead.jobContainer" (dict "root" $root "name" "turn" "args" (list "version") "env" $env) | fromYaml }}
{{- $container := first $job.containers }}
{{- $_ := set $container "terminationMessagePolicy" "FallbackToLogsOnError" }}
{{- /* A namespace with a quota admits only containers that state their resources. */}}
{{- $_ := set $container "resources" ($values.jobs.resources | default (dict "requests" (dict "cpu" "50m" "memory" "64Mi") "limits" (dict "cpu" "200m" "memory" "128Mi"))) }}
{{- $metadata := include "roadstead.jobMetadata" (list $root) | fromYaml }}
{{- $spec := omit (include "roadstead.jobPod" $root | fromYaml) "serviceAccountName" }}
{{- if eq $phase "turn" }}
{{- $_ := mergeOverwrite $spec $job (dict "serviceAccountName" (printf "%s-check" $full) "automountServiceAccountToken" true) }}
{{- range $spec.volumes }}{{ if eq .name "extra-cas" }}{{ range .projected.sources }}{{ range . }}{{ $_ := set . "optional" true }}{{ end }}{{ end }}{{ end }}{{ end }}
{{- else }}
{{- $nodeEnv := include "roadstead.env" (list (list (dict "name" "POD_INDEX" "value" "0")) $values.extraEnv) | fromYamlArray }}
{{- range $nodeEnv }}{{ range pick (.valueFrom | default dict) "secretKeyRef" "configMapKeyRef" }}{{ $_ := set . "optional" true }}{{ end }}{{ end }}
{{- if and (eq (dig "takeTurns" "auto" $values.restarts | toString) "auto") (not (include "roadstead.takesTurns" $root)) }}
{{- /* The check then fails if the running nodes take turns. */}}
{{- $nodeEnv = append $nodeEnv (dict "name" "CHART_WITHOUT_TURNS" "value" (printf "%s.%s.svc" (include "roadstead.members" $root) $root.Release.Namespace)) }}
{{- end }}
{{- $check := mergeOverwrite (deepCopy $container) (dict "name" "check" "args" (list "config" "check" "/etc/roadstead/config/roadstead.toml") "env" $nodeEnv "volumeMounts" (list (dict "name" "new-config" "mountPath" "/etc/roadstead/config"))) }}
{{- $_ := set $spec "containers" (list $check) }}
{{- $_ := merge $metadata (dict "annotations" (dict "roadstead/config" (include "roadstead.config" $root | trim))) }}
{{- $file := dict "path" "roadstead.toml" "fieldRef" (dict "fieldPath" "metadata.annotations['roadstead/config']") }}
{{- $_ := set $spec "volumes" (list (dict "name" "new-config" "downwardAPI" (dict "items" (list $file)))) }}
{{- end }}
{{- toYaml (dict "metadata" $metadata "spec" $spec) }}
{{- end }}
