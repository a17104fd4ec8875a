{{/*
The URLs of the Ingress's hosts, as a JSON list with the HTTPS ones first. It is empty if no host has TLS. An entry of ingress.tls
without hosts covers all of them, and a wildcard host has no URL.
*/}}
{{- define "roadstead.ingressUrls" -}}
{{- $secure := list }}
{{- $plain := list }}
{{- if .Values.ingress.enabled }}
{{- range $host := .Values.ingress.hosts }}
{{- $hasTls := false }}
{{- range $.Values.ingress.tls }}
{{- $hosts := (. | default dict).hosts | default list }}
{{- if or (not $hosts) (has $host $hosts) (has (regexReplaceAll "^[^.]+" $host "*") $hosts) }}{{ $hasTls = true }}{{ end }}
{{- end }}
{{- if hasPrefix "*" $host }}
{{- else if $hasTls }}{{ $secure = append $secure (print "https://" $host) }}
{{- else }}{{ $plain = append $plain (print "http://" $host) }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson (ternary (concat $secure $plain) list (not (empty $secure))) }}
{{- end }}

{{/*
The node's settings that decide whether it is safe, as JSON. extraEnv overrides extraConfig, which overrides the chart's values.
`isPlain` says that some client is sent to log in without TLS, and `lacksTls` that all are. A witness has no clients.
*/}}
{{- define "roadstead.safety" -}}
{{- $values := .Values }}
{{- $found := dict
  "registry.external_urls" $values.registry.externalUrls
  "registry.trusted_proxies" $values.registry.trustedProxies
  "registry.cert" $values.registry.tlsSecret
  "registry.allow_plain_http" $values.registry.allowPlainHttp
  "secrets.key_file" $values.cluster.keyFileSecret
  "secrets.allow_unencrypted" $values.cluster.allowUnencryptedSecrets
}}
{{- range $name := keys $found }}
{{- $path := splitList "." $name }}
{{- $section := get $values.extraConfig (first $path) | default dict }}
{{- if hasKey $section (last $path) }}{{ $_ := set $found $name (get $section (last $path)) }}{{ end }}
{{- range $values.extraEnv }}
{{- if eq .name (print "ROADSTEAD_" (join "__" $path | upper)) }}
{{- /* The chart cannot read a value that comes from a Secret. It counts as set and as an HTTPS URL, and the node checks it. */}}
{{- $text := .value | default (ternary "https://" "" (hasKey . "valueFrom")) | toString }}
{{- $_ := set $found $name (ternary "" $text (eq $text "false")) }}
{{- end }}
{{- end }}
{{- end }}
{{- $listed := get $found "registry.external_urls" }}
{{- $urls := $listed | default (include "roadstead.ingressUrls" . | fromJsonArray) }}
{{- $hasCert := not (empty (get $found "registry.cert")) }}
{{- $hasClients := ne $values.cluster.role "witness" }}
{{- $lacksTls := and $hasClients (not $hasCert) (not (contains "https://" (toJson $urls | lower))) }}
{{- toJson (dict
  "hasListedUrls" (not (empty $listed))
  "hasCert" $hasCert
  "lacksTls" $lacksTls
  "isPlain" (or $lacksTls (and $hasClients (contains "http://" (toJson $urls | lower))))
  "allowsPlain" (not (empty (get $found "registry.allow_plain_http")))
  "trustsProxies" (not (empty (get $found "registry.trusted_proxies")))
  "hasKey" (not (empty (get $found "secrets.key_file")))
  "allowsUnencrypted" (not (empty (get $found "secrets.allow_unencrypted")))
) }}
{{- end }}

{{/* Refuses values that would expose credentials, admit the wrong clients or leave the registry without backups. */}}
{{- define "roadstead.checkSafety" -}}
{{- $node := include "roadstead.safety" . | fromJson }}
{{- if not (or $node.hasKey $node.allowsUnencrypted) }}{{ fail (printf "cluster.keyFileSecret is not set, so volumes and backups would hold passwords and private keys in clear text. Generate one key with `openssl rand -base64 32`, store it in every region with `kubectl -n %s create secret generic roadstead-key --from-literal=secrets-key=THE-KEY`, then pass --set cluster.keyFileSecret=roadstead-key. To store them unencrypted, pass --set cluster.allowUnencryptedSecrets=true" .Release.Namespace) }}{{ end }}
{{- if not $node.allowsPlain }}
{{- if $node.isPlain }}{{ fail "clients would send their passwords over plain HTTP. With an Ingress, cover each of ingress.hosts in ingress.tls. If a Gateway, a load balancer or a wildcard Ingress terminates TLS, list only its https:// URLs in registry.externalUrls. To terminate TLS in the node, set registry.tlsSecret. To use plain HTTP on a network that you trust, pass --set registry.allowPlainHttp=true" }}{{ end }}
{{- if and (eq .Values.service.type "LoadBalancer") (ne .Values.cluster.role "witness") (not (or $node.hasCert $node.hasListedUrls)) }}{{ fail "service.type is LoadBalancer, which would publish the registry over plain HTTP beside the Ingress. Set service.type=ClusterIP. If that load balancer terminates TLS, list the https:// URLs in registry.externalUrls. To use plain HTTP on a network that you trust, pass --set registry.allowPlainHttp=true" }}{{ end }}
{{- end }}
{{- if and $node.trustsProxies (not (and .Values.networkPolicy.enabled .Values.networkPolicy.registryFrom)) }}{{ fail "registry.trustedProxies is set without a network policy, so any Pod in those networks could forge its client address. Set networkPolicy.enabled=true, and list only your proxies in networkPolicy.registryFrom: by their namespace, as in [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gateways}}}], or with ipBlock if they run outside Kubernetes" }}{{ end }}
{{- if and .Values.backup.location (not .Values.backup.enabled) (not .Values.recovery.enabled) (has (.Values.jobs.region | default "") (list "" .Values.cluster.region)) }}{{ fail "backup.location is set, but backup.enabled is not, so no backup would run. Pass --set backup.enabled=true, or remove backup.location. If another region runs the backups, name it in jobs.region" }}{{ end }}
{{- end }}
