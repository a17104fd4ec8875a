{{/* The node's configuration file. Strings and lists are written as JSON, which is also valid TOML. */}}
{{- define "roadstead.config" -}}
{{- $cluster := dict "join" .Values.cluster.join -}}
{{- $role := .Values.cluster.role -}}
{{- if .Values.listedNodes }}{{ $cluster = dict "regions" .Values.listedNodes }}
{{- else if gt (int .Values.replicas) 1 }}
{{- /* A node that has data keeps its role. ROADSTEAD_FIRST_NODE lets Pod 0 create a region that does not exist yet. */}}
{{- $role = "standby" }}
{{- $names := list }}
{{- range $i := until (int (min 3 .Values.replicas)) }}{{ $names = append $names (include "roadstead.advertised" $ | replace "$(POD_INDEX)" (toString $i)) }}{{ end }}
{{- $_ := set $cluster "join" (concat $names .Values.cluster.join) }}
{{- else if .Values.cluster.bootstrap }}{{ $_ := set $cluster "bootstrap" true }}{{ end -}}
{{- if .Values.cluster.forceNew }}{{ $_ := set $cluster "force_new_cluster" true }}{{ end -}}
{{- if include "roadstead.joinSecret" . }}{{ $_ := set $cluster "join_token_file" "/etc/roadstead/join/token" }}{{ end -}}
{{- if include "roadstead.sharedSecret" . }}{{ $_ := set $cluster "join_secret_file" "/etc/roadstead/join-secret/join-secret" }}{{ end -}}
{{- if .Values.cluster.adminTokenSecret }}{{ $_ := set $cluster "admin_token_file" "/etc/roadstead/admin-token/token" }}{{ end -}}
{{- $registry := dict "listen" ":5000" -}}
{{- with .Values.registry.externalUrls | default (include "roadstead.ingressUrls" . | fromJsonArray) }}{{ $_ := set $registry "external_urls" . }}{{ end -}}
{{- /* The previous release rejects the two opt-outs, so they are written only if the node needs them. */ -}}
{{- $safety := include "roadstead.safety" . | fromJson -}}
{{- if and .Values.registry.allowPlainHttp $safety.lacksTls }}{{ $_ := set $registry "allow_plain_http" true }}{{ end -}}
{{- with .Values.registry.trustedProxies }}{{ $_ := set $registry "trusted_proxies" . }}{{ end -}}
{{- if .Values.registry.tlsSecret }}{{ $_ := merge $registry (dict "cert" "/etc/roadstead/registry-tls/tls.crt" "key" "/etc/roadstead/registry-tls/tls.key") }}{{ end -}}
{{- $peer := dict "listen" ":5010" "advertise" (include "roadstead.advertise" .) -}}
{{- if include "roadstead.peerSecret" . }}{{ $_ := merge $peer (dict "ca" "/etc/roadstead/peer-tls/ca.crt" "cert" "/etc/roadstead/peer-tls/tls.crt" "key" "/etc/roadstead/peer-tls/tls.key") }}{{ end -}}
{{- $config := dict
  "node" (dict "data_dir" "/var/lib/roadstead" "region" .Values.cluster.region "role" $role)
  "cluster" $cluster
  "registry" $registry
  "peer" $peer
  "ops" (dict "listen" ":5020")
  "raft" (dict "profile" .Values.cluster.profile)
  "drills" (dict "enabled" .Values.drills.enabled "max_seconds" .Values.drills.maxSeconds)
  "log" (dict "level" .Values.log.level "format" .Values.log.format)
-}}
{{- $_ := set $config.log "audit" .Values.log.audit -}}
{{- with .Values.drillInterval }}{{ $_ := set $config.drills "interval" . }}{{ end -}}
{{- if and .Values.persistence.blobs.adopt (eq (int .Values.replicas) 1) }}{{ $_ := set $config.node "adopt_blobs" true }}{{ end -}}
{{- if ne (int .Values.terminationGracePeriodSeconds) 90 }}{{ $_ := set $config.node "finish_seconds" (min 86400 (max 5 (sub (int .Values.terminationGracePeriodSeconds) 30))) }}{{ end -}}
{{- /* YAML reads an unquoted `off` as false. */ -}}
{{- $delta := dig "delta" "auto" (default dict .Values.replication) | default "off" -}}
{{- if ne $delta "auto" }}{{ $_ := set $config "replication" (dict "delta" $delta) }}{{ end -}}
{{- if .Values.cluster.keyFileSecret }}{{ $_ := set $config "secrets" (dict "key_file" "/etc/roadstead/secrets-key/secrets-key") }}{{ end -}}
{{- if and .Values.cluster.allowUnencryptedSecrets (not $safety.hasKey) }}{{ $_ := set $config "secrets" (dict "allow_unencrypted" true) }}{{ end -}}
{{- /* The previous release rejects this section, so it is written only if it has a value. */ -}}
{{- range $key, $value := .Values.arbiter }}{{ if $value }}{{ $_ := merge $config (dict "arbiter" (dict $key $value)) }}{{ end }}{{ end -}}
{{- with .Values.traces.collector }}{{ $_ := set $config "traces" (dict "collector" .) }}{{ end -}}
{{- range $section, $keys := mergeOverwrite $config (deepCopy .Values.extraConfig) }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{- if or (kindIs "map" $value) (and (kindIs "float64" $value) (ne $value (floor $value))) }}{{ fail (printf "extraConfig.%s.%s must be a string, a whole number, a boolean or a list of strings" $section $key) }}{{ end }}
{{- if not (kindIs "invalid" $value) }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{ end }}
{{- end }}
