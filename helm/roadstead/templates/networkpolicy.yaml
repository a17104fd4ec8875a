{{- include "roadstead.prepare" . }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "roadstead.fullname" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "roadstead.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "roadstead.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{port: registry}]
      {{- with .Values.networkPolicy.registryFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        - podSelector:
            matchLabels: {{- include "roadstead.jobLabels" $ | nindent 14 }}
      {{- end }}
    - ports: [{port: ops}]
    - ports: [{port: peer}]
      {{- with .Values.networkPolicy.peers }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- if gt (int $.Values.replicas) 1 }}
        - podSelector:
            matchLabels: {{- include "roadstead.selector" $ | nindent 14 }}
        {{- end }}
        {{- if $.Values.peer.tlsRoute.enabled }}
        # Peer connections arrive from the Gateway's Pods.
        {{- $.Values.networkPolicy.registryFrom | default (list (dict "namespaceSelector" dict)) | toYaml | nindent 8 }}
        {{- end }}
      {{- end }}
  egress:
    - ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
    # Other regions may advertise any port.
    - {{- if .Values.networkPolicy.peers }}
      to:
        {{- toYaml .Values.networkPolicy.peers | nindent 8 }}
        {{- if gt (int .Values.replicas) 1 }}
        - podSelector:
            matchLabels: {{- include "roadstead.selector" . | nindent 14 }}
        {{- end }}
      {{- else }}
      ports: [{protocol: TCP}]
      {{- end }}
    {{- if .Values.networkPolicy.peers }}
    - ports: [{port: 443, protocol: TCP}]
      {{- with .Values.networkPolicy.issuers }}
      to: {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- with include "roadstead.storeEgress" . | trim }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- end }}
    {{- with .Values.networkPolicy.egress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- with .Values.traces.collector }}
    - ports: [{port: {{ regexFind ":[0-9]+$" (urlParse .).host | trimPrefix ":" | default (ternary 443 80 (hasPrefix "https:" .)) }}}]
    {{- end }}
{{- end }}

{{/* Egress rules for the stores of blobs and of the arbiter, and for the services that issue cloud credentials. */}}
{{- define "roadstead.storeEgress" -}}
{{- $env := dict }}
{{- range .Values.extraEnv }}{{ $_ := set $env .name (.value | default "") }}{{ end }}
{{- $stores := list (dict
  "store" (or $env.ROADSTEAD_BLOBS__STORE (dig "blobs" "store" "" .Values.extraConfig))
  "endpoint" (or $env.ROADSTEAD_BLOBS__ENDPOINT (dig "blobs" "endpoint" "" .Values.extraConfig))
) }}
{{- $arbiter := include "roadstead.arbiter" . | fromJson }}
{{- if $arbiter.store }}{{ $stores = append $stores $arbiter }}{{ end }}
{{- range $stores }}
{{- $store := .store }}
{{- $endpoint := or .endpoint $env.AWS_ENDPOINT_URL_S3 $env.AWS_ENDPOINT_URL $env.AWS_ENDPOINT $env.AZURE_STORAGE_ENDPOINT "" }}
{{- if or (contains "://" $store) $endpoint }}
{{- $host := (urlParse $endpoint).host }}
{{- $port := regexFind ":[0-9]+$" $host | trimPrefix ":" | default (ternary "80" "443" (hasPrefix "http:" $endpoint)) }}
{{- if regexMatch "^[^.]+\\.[^.]+\\.svc([.:]|$)" $host }}
# A policy sees the port of the store's Pods, which can differ from the port of its Service.
- ports: [{protocol: TCP}]
  to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: {{ index (splitList "." $host) 1 | quote }}}}}]
{{- else if or $.Values.networkPolicy.store (ne $port "443") }}
- ports: [{port: {{ $port }}, protocol: TCP}]
  {{- with $.Values.networkPolicy.store }}
  to: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if and (hasPrefix "gs:" $store) (not (regexMatch "GOOGLE_(SERVICE_ACCOUNT|APPLICATION_CREDENTIALS)" (keys $env | join " "))) }}
# The GKE metadata server, with and without Dataplane V2.
- ports: [{port: 80, protocol: TCP}, {port: 988, protocol: TCP}]
  to: [{ipBlock: {cidr: 169.254.169.254/32}}, {ipBlock: {cidr: 169.254.169.252/32}}]
{{- end }}
{{- end }}
{{- end }}
{{- if not (hasKey $env "AWS_ACCESS_KEY_ID") }}
# The EKS Pod Identity agent. Every region renews the passwords of ECR upstreams, wherever they were defined.
- ports: [{port: 80, protocol: TCP}]
  to: [{ipBlock: {cidr: 169.254.170.23/32}}, {ipBlock: {cidr: "fd00:ec2::23/128"}}]
{{- end }}
{{- end }}
