{{/*
Prepares .Values in place. Every template calls this first, because Helm does not guarantee their order.

`helm upgrade --reuse-values` replaces this chart's defaults with those of the installed chart, so a value that was added
after the first release needs its default here too, unless a missing value already behaves like the default.
*/}}
{{- define "roadstead.prepare" -}}
{{- $_ := merge .Values (dict
  "replicas" 1
  "apply" (dict "key" "config.yaml")
  "arbiter" (dict)
  "drills" (dict "scenario" "region-down")
  "extraCAs" (dict)
  "jobs" (dict "serviceAccount" (dict))
  "podDisruptionBudget" (dict)
  "restarts" (dict)
  "recovery" (dict "toolsImage" "docker.io/library/busybox:1.37.0-musl")
) -}}
{{- if and .Values.cluster.regions (not (hasKey .Values "listedNodes")) }}{{ include "roadstead.readRegions" . }}{{ end }}
{{- $_ := set .Values.jobs "tokenSecret" (or .Values.jobs.tokenSecret .Values.cluster.adminTokenSecret "") }}
{{- if and .Values.jobs.region (ne .Values.jobs.region .Values.cluster.region) }}
{{- /* Another region runs the jobs. Recovery mode still needs the backup's settings. */}}
{{- $_ := set .Values.backup "enabled" false }}
{{- range $key, $none := dict "apply" (dict "key" "config.yaml") "upstreams" dict "transfers" dict }}{{ $_ := set $.Values $key $none }}{{ end }}
{{- end }}
{{- if .Values.drills.schedule }}{{ include "roadstead.prepareDrills" . }}{{ end }}
{{- if contains "$(REGION)" (include "roadstead.arbiter" . | fromJson).store }}{{ fail "arbiter.store contains $(REGION), but both regions must use the same bucket and prefix. Remove $(REGION)" }}{{ end }}
{{- range $key, $value := omit .Values "global" "cluster" "apply" "upstreams" "transfers" }}
{{- $json := toJson (dict $key $value) }}
{{- /* Kubernetes replaces the placeholder itself in an environment that defines REGION. */}}
{{- $isDefined := and (has $key (list "extraEnv" "jobs")) (contains `"name":"REGION"` $json) }}
{{- if and (contains "$(REGION)" $json) (not $isDefined) }}{{ $_ := set $.Values $key (get (replace "$(REGION)" $.Values.cluster.region $json | fromJson) $key) }}{{ end }}
{{- end }}
{{- end }}

{{/* The arbiter's `store` and `endpoint`, as JSON. extraEnv overrides extraConfig, which overrides the chart's values. */}}
{{- define "roadstead.arbiter" -}}
{{- $found := dict }}
{{- range $key := list "store" "endpoint" }}
{{- $_ := set $found $key (or (dig "arbiter" $key "" ($.Values.extraConfig | default dict)) (get $.Values.arbiter $key) "") }}
{{- range $.Values.extraEnv }}{{ if and (eq .name (print "ROADSTEAD_ARBITER__" (upper $key))) .value }}{{ $_ := set $found $key .value }}{{ end }}{{ end }}
{{- end }}
{{- toJson $found }}
{{- end }}

{{- define "roadstead.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride | lower -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- else if contains $name .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}{{ printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{/* Selector labels. They must never change, because selectors are immutable. */}}
{{- define "roadstead.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* Merges a list of label or annotation maps, whose values Kubernetes accepts only as strings. The last map wins. */}}
{{- define "roadstead.strings" -}}
{{- $all := dict }}
{{- range . }}{{ range $key, $value := . }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $all $key (ternary $value (toJson $value) (kindIs "string" $value)) }}{{ end }}
{{- end }}{{ end }}
{{- toYaml $all }}
{{- end }}

{{/* The labels of a resource. Takes the root context, then any maps of further labels. */}}
{{- define "roadstead.labelsWith" -}}
{{- $root := first . }}
{{- $own := dict
  "helm.sh/chart" (printf "%s-%s" $root.Chart.Name $root.Chart.Version | replace "+" "_")
  "app.kubernetes.io/version" $root.Chart.AppVersion
  "app.kubernetes.io/managed-by" $root.Release.Service
}}
{{- include "roadstead.strings" (concat (list $own $root.Values.commonLabels) (rest .) (list (include "roadstead.selector" $root | fromYaml))) }}
{{- end }}

{{- define "roadstead.labels" -}}{{ include "roadstead.labelsWith" (list .) }}{{- end }}

{{/* Labels of job Pods. They differ from the node's labels so that no Service selects a job. */}}
{{- define "roadstead.jobLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 50 | trimSuffix "-" }}-job
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* `image/release` records the image of a published chart in an annotation. As a default value, its digest would override
`image.tag` and survive `helm upgrade --reuse-values`. */}}
{{- define "roadstead.image" -}}
{{- $published := index .Chart.Annotations "roadstead/image" }}
{{- $repository := .Values.image.repository | default (first (splitList "@" $published)) }}
{{- if .Values.image.digest }}{{ printf "%s@%s" $repository .Values.image.digest }}
{{- else if or .Values.image.repository .Values.image.tag }}{{ printf "%s:%s" $repository (default .Chart.AppVersion .Values.image.tag) }}
{{- else }}{{ $published }}
{{- end }}
{{- end }}

{{- define "roadstead.serviceAccountName" -}}
{{- if .Values.serviceAccount.create }}{{ default (include "roadstead.fullname" .) .Values.serviceAccount.name }}
{{- else }}{{ default "default" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "roadstead.members" -}}{{ include "roadstead.fullname" . }}-members{{- end }}

{{/* Peer address of any Pod, with $(POD_INDEX) in place of the Pod's index. */}}
{{- define "roadstead.advertised" -}}
{{- if .Values.peer.advertise }}{{ .Values.peer.advertise }}
{{- else }}{{ printf "%s-$(POD_INDEX).%s.%s.svc.%s:5010" (include "roadstead.fullname" .) (include "roadstead.members" .) .Release.Namespace .Values.clusterDomain }}
{{- end }}
{{- end }}

{{/* Peer address of the first Pod. */}}
{{- define "roadstead.advertise" -}}
{{ include "roadstead.advertised" . | replace "$(POD_INDEX)" "0" }}
{{- end }}

{{/* Host name or IP address of a Pod's peer address. Takes the root context and the Pod's index. */}}
{{- define "roadstead.peerHost" -}}
{{ regexReplaceAll ":[0-9]+$" (include "roadstead.advertised" (first .)) "" | replace "$(POD_INDEX)" (toString (last .)) | trimAll "[]" }}
{{- end }}

{{- define "roadstead.peerSecret" -}}
{{- if .Values.peer.tls.certManager.enabled }}{{ include "roadstead.fullname" . }}-peer
{{- else }}{{ .Values.peer.tls.existingSecret }}
{{- end }}
{{- end }}

{{/* Secret with the join token. A node that has a certificate from the operator's CA refuses to start with a token. */}}
{{- define "roadstead.joinSecret" -}}
{{- if not (include "roadstead.peerSecret" .) }}{{ .Values.cluster.joinTokenSecret }}{{ end }}
{{- end }}

{{/* Secret with the join secret, which a node with a certificate from the operator's CA does not need. */}}
{{- define "roadstead.sharedSecret" -}}
{{- if not (include "roadstead.peerSecret" .) }}{{ .Values.cluster.joinSecret | default "" }}{{ end }}
{{- end }}

{{/* Registry URL for the jobs. A certificate for clients covers the external URLs, but rarely the Service's name. */}}
{{- define "roadstead.server" -}}
{{- $external := "" }}
{{- range .Values.registry.externalUrls }}{{ if hasPrefix "https:" . }}{{ $external = . }}{{ end }}{{ end }}
{{- if .Values.jobs.server }}{{ .Values.jobs.server }}
{{- else if and .Values.registry.tlsSecret $external }}{{ $external }}
{{- else }}{{ ternary "https" "http" (ne .Values.registry.tlsSecret "") }}://{{ include "roadstead.fullname" . }}.{{ .Release.Namespace }}.svc:{{ .Values.service.port }}
{{- end }}
{{- end }}

{{/*
The StatefulSet's Pod management policy, which is immutable. An existing StatefulSet keeps its policy, and a new one gets
Parallel. `helm template` cannot tell them apart, so it renders the Kubernetes default, as earlier charts did.
*/}}
{{- define "roadstead.podManagementPolicy" -}}
{{- $full := include "roadstead.fullname" . }}
{{- $wanted := .Values.podManagementPolicy }}
{{- $current := dig "spec" "podManagementPolicy" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace $full) }}
{{- if and $current $wanted (ne $current $wanted) }}{{ fail (printf "podManagementPolicy is %s, but the StatefulSet uses %s, and Kubernetes cannot change that field. Run `kubectl -n %s delete statefulset %s --cascade=orphan`, which keeps the Pods running, then upgrade again" $wanted $current .Release.Namespace $full) }}
{{- else if or $current $wanted }}{{ or $current $wanted }}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}Parallel
{{- else }}OrderedReady
{{- end }}
{{- end }}

{{/* Joins lists of environment variables. The last definition of a name wins, because server-side apply rejects duplicates. */}}
{{- define "roadstead.env" -}}
{{- $names := list }}
{{- $variables := dict }}
{{- range . }}{{ range . }}{{ $names = append $names .name }}{{ $_ := set $variables .name . }}{{ end }}{{ end }}
{{- $env := list }}
{{- range uniq $names }}{{ $env = append $env (get $variables .) }}{{ end }}
{{- toYaml $env }}
{{- end }}

{{/* The environment variables, volume and mount that add extraCAs to a container's trust store, as three lists. */}}
{{- define "roadstead.trust" -}}
{{- with .Values.extraCAs }}
{{- if or .secret .configMap }}
env: [{name: SSL_CERT_DIR, value: "/etc/ssl/certs:/etc/roadstead/extra-cas"}]
mounts: [{name: extra-cas, mountPath: /etc/roadstead/extra-cas, readOnly: true}]
volumes:
  - name: extra-cas
    projected:
      sources:
        {{- with .secret }}
        - secret: {name: {{ . | quote }}, items: [{key: ca.crt, path: secret.crt}]}
        {{- end }}
        {{- with .configMap }}
        - configMap: {name: {{ . | quote }}, items: [{key: ca.crt, path: configmap.crt}]}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* The Pod security context. OpenShift assigns the IDs itself, and rejects others. */}}
{{- define "roadstead.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict }}
{{- toYaml (ternary (omit $context "runAsUser" "runAsGroup" "fsGroup") $context (eq true (.Values.openShift | default false))) }}
{{- end }}

{{/* The optional fields of a Service. Takes `service` or `peer.service`. */}}
{{- define "roadstead.serviceOptions" -}}
{{- $options := pick . "ipFamilyPolicy" "ipFamilies" }}
{{- if has .type (list "LoadBalancer" "NodePort") }}{{ $_ := merge $options (pick . "externalTrafficPolicy") }}{{ end }}
{{- if eq .type "LoadBalancer" }}{{ $_ := merge $options (pick . "loadBalancerClass" "loadBalancerSourceRanges") }}{{ end }}
{{- range $key, $value := $options }}{{ with $value }}
  {{ $key }}: {{ toJson . }}
{{- end }}{{ end }}
{{- end }}
