{{/*
Prepares .Values in place. Every template calls this first, because Helm does not guarantee their order.

`helm upgrade --reuse-values` replaces this chart's defaults with those of the installed chart, so a value that was added
after the first release needs its default here too, unless a missing value already behaves like the default.
*/}}
{{- define "roadstead.prepare" -}}
{{- $_ := merge .Values (dict
  "replicas" 1
  "apply" (dict "key" "config.yaml")
  "extraCAs" (dict)
  "recovery" (dict "toolsImage" "docker.io/library/busybox:1.37.0-musl")
) -}}
{{- range $key := list "peer" "registry" "ingress" "httpRoute" "backup" "extraConfig" }}
{{- $json := toJson (index $.Values $key) }}
{{- if contains "$(REGION)" $json }}{{ $_ := set $.Values $key (replace "$(REGION)" $.Values.cluster.region $json | fromJson) }}{{ end }}
{{- end }}
{{- end }}

{{- define "roadstead.fullname" -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- else if contains $name .Release.Name }}{{ .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}{{ printf "%s-%s" .Release.Name $name | trunc 40 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{/* Selector labels. They must never change, because selectors are immutable. */}}
{{- define "roadstead.selector" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "roadstead.labels" -}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{ include "roadstead.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Labels of job Pods. They differ from the node's labels so that no Service selects a job. */}}
{{- define "roadstead.jobLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 50 | trimSuffix "-" }}-job
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "roadstead.image" -}}
{{- if .Values.image.digest }}{{ printf "%s@%s" .Values.image.repository .Values.image.digest }}
{{- else }}{{ printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) }}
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

{{- define "roadstead.peerSecret" -}}
{{- if .Values.peer.tls.certManager.enabled }}{{ include "roadstead.fullname" . }}-peer
{{- else }}{{ .Values.peer.tls.existingSecret }}
{{- end }}
{{- end }}

{{/* Secret with the join token. A node that has a certificate from the operator's CA refuses to start with a token. */}}
{{- define "roadstead.joinSecret" -}}
{{- if not (include "roadstead.peerSecret" .) }}{{ .Values.cluster.joinTokenSecret }}{{ end }}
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

{{/* The node's configuration file. Strings and lists are written as JSON, which is also valid TOML. */}}
{{- define "roadstead.config" -}}
{{- $cluster := dict "join" .Values.cluster.join -}}
{{- $role := .Values.cluster.role -}}
{{- if gt (int .Values.replicas) 1 }}
{{- /* A node that has data keeps its role. ROADSTEAD_FIRST_NODE lets Pod 0 create a region that does not exist yet. */}}
{{- $role = "standby" }}
{{- $names := list }}
{{- range $i := until (int (min 3 .Values.replicas)) }}{{ $names = append $names (include "roadstead.advertised" $ | replace "$(POD_INDEX)" (toString $i)) }}{{ end }}
{{- $_ := set $cluster "join" (concat $names .Values.cluster.join) }}
{{- else if .Values.cluster.bootstrap }}{{ $_ := set $cluster "bootstrap" true }}{{ end -}}
{{- if .Values.cluster.forceNew }}{{ $_ := set $cluster "force_new_cluster" true }}{{ end -}}
{{- if include "roadstead.joinSecret" . }}{{ $_ := set $cluster "join_token_file" "/etc/roadstead/join/token" }}{{ end -}}
{{- $registry := dict "listen" ":5000" -}}
{{- with .Values.registry.externalUrls }}{{ $_ := set $registry "external_urls" . }}{{ end -}}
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
{{- if and .Values.persistence.blobs.adopt (eq (int .Values.replicas) 1) }}{{ $_ := set $config.node "adopt_blobs" true }}{{ end -}}
{{- if ne (int .Values.terminationGracePeriodSeconds) 90 }}{{ $_ := set $config.node "finish_seconds" (max 5 (sub (int .Values.terminationGracePeriodSeconds) 30)) }}{{ end -}}
{{- /* YAML reads an unquoted `off` as false. */ -}}
{{- $delta := dig "delta" "auto" (default dict .Values.replication) | default "off" -}}
{{- if ne $delta "auto" }}{{ $_ := set $config "replication" (dict "delta" $delta) }}{{ end -}}
{{- with .Values.traces.collector }}{{ $_ := set $config "traces" (dict "collector" .) }}{{ end -}}
{{- range $section, $keys := mergeOverwrite $config (deepCopy .Values.extraConfig) }}
[{{ $section }}]
{{- range $key, $value := $keys }}
{{ $key }} = {{ if kindIs "float64" $value }}{{ int64 $value }}{{ else }}{{ toJson $value }}{{ end }}
{{- end }}
{{ end }}
{{- end }}

{{/* Validation that values.schema.json cannot express. Each message says how to fix the problem. */}}
{{- define "roadstead.check" -}}
{{- $c := .Values.cluster -}}
{{- if not .Values.image.repository }}{{ fail "image.repository is not set, and no image is published. Build one with `just image`, push it with `skopeo copy oci-archive:target/image/roadstead.tar docker://YOUR-REGISTRY/roadstead:0.4.0`, then pass --set image.repository=YOUR-REGISTRY/roadstead" }}{{ end }}
{{- if not $c.region }}{{ fail "cluster.region is not set. Name the region that this release runs, for example with --set cluster.region=eu-west" }}{{ end }}
{{- if not (or $c.bootstrap $c.join) }}{{ fail "neither cluster.bootstrap nor cluster.join is set. Set cluster.bootstrap=true to create a cluster, or cluster.join={HOST:PORT} to join an existing one" }}{{ end }}
{{- if and $c.bootstrap (ne $c.role "voter") }}{{ fail "cluster.role must be voter when cluster.bootstrap is set, because the first node has to vote and store blobs" }}{{ end }}
{{- if and $c.join (not $c.bootstrap) (not .Values.peer.advertise) }}{{ fail "peer.advertise is not set. To join a cluster, set it to the HOST:PORT at which the other regions can reach this one" }}{{ end }}
{{- if and $c.join (not $c.bootstrap) (not $c.joinTokenSecret) (not (include "roadstead.peerSecret" .)) }}{{ fail (printf "cluster.joinTokenSecret is not set, and a new region needs a join token. Run `roadstead region add %s --peer-advertise %s` in an existing region, store the token in this Kubernetes cluster with `kubectl -n %s create secret generic roadstead-join --from-literal=token=THE-TOKEN`, then pass --set cluster.joinTokenSecret=roadstead-join" $c.region (default "HOST:PORT" .Values.peer.advertise) .Release.Namespace) }}{{ end }}
{{- if gt (int .Values.replicas) 1 }}
{{- if eq $c.role "witness" }}{{ fail "replicas is greater than 1, but a witness region can have only one node. Set replicas=1" }}{{ end }}
{{- if not (contains "://" (dig "blobs" "store" "" .Values.extraConfig)) }}{{ fail "replicas is greater than 1, but this region stores its blobs on a volume. Multiple nodes require object storage: pass --set extraConfig.blobs.store=s3://BUCKET/PREFIX" }}{{ end }}
{{- if not (or $c.joinTokenSecret (include "roadstead.peerSecret" .)) }}{{ fail (printf "cluster.joinTokenSecret is not set, and additional nodes need a join token. Pass --set cluster.joinTokenSecret=roadstead-nodes. Once the region's first node is running, run `roadstead region add-node %s --hours 87600`, and store the token with `kubectl -n %s create secret generic roadstead-nodes --from-literal=token=THE-TOKEN`" $c.region .Release.Namespace) }}{{ end }}
{{- if and .Values.peer.advertise (not (contains "$(POD_INDEX)" .Values.peer.advertise)) }}{{ fail "replicas is greater than 1, but peer.advertise gives every node the same address. Include $(POD_INDEX), which is replaced by each Pod's index" }}{{ end }}
{{- if .Values.peer.tlsRoute.enabled }}{{ fail "replicas is greater than 1, but peer.tlsRoute cannot route to an individual node. Use peer.service instead, which creates one Service per node" }}{{ end }}
{{- end }}
{{- if and .Values.peer.tls.certManager.enabled (not .Values.peer.tls.certManager.issuerRef.name) }}{{ fail "peer.tls.certManager.issuerRef.name is not set. Set it to the cert-manager issuer that signs node certificates" }}{{ end }}
{{- if and .Values.peer.tls.certManager.enabled .Values.peer.tls.existingSecret }}{{ fail "both peer.tls.existingSecret and peer.tls.certManager are set. Choose one of them as the source of the node certificate" }}{{ end }}
{{- if and .Values.backup.enabled (not .Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and the backup job needs a token. Create one with `roadstead token create backup --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- if and .Values.backup.enabled .Values.backup.location }}
{{- if .Values.backup.existingClaim }}{{ fail "both backup.location and backup.existingClaim are set. Choose either a bucket or a volume for backups" }}{{ end }}
{{- $store := dig "blobs" "store" "" .Values.extraConfig | trimSuffix "/" }}
{{- if and $store (hasPrefix (printf "%s/" $store) (printf "%s/" .Values.backup.location)) }}{{ fail "backup.location is inside extraConfig.blobs.store. Give backups their own bucket or prefix" }}{{ end }}
{{- end }}
{{- if and .Values.backup.endpoint (not .Values.backup.location) }}{{ fail "backup.endpoint is set, but backup.location is not. Set backup.location=s3://BUCKET/PREFIX" }}{{ end }}
{{- if and .Values.recovery.enabled (not .Values.persistence.enabled) }}{{ fail "recovery.enabled requires persistence.enabled, because the Pods are replaced when recovery mode starts and ends" }}{{ end }}
{{- if and .Values.upstreams (not .Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and upstream jobs need a token. Create one with `roadstead token create jobs --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- if and .Values.transfers (not .Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and transfer jobs need a token. Create one with `roadstead token create jobs --grant '*:pull,push'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- range $name, $set := .Values.transfers }}{{ if not (has (first $set.command) (list "import" "export")) }}{{ fail (printf "transfers.%s.command must start with import or export" $name) }}{{ end }}{{ end }}
{{- with .Values.apply }}
{{- if and .config .existingConfigMap }}{{ fail "both apply.config and apply.existingConfigMap are set. Choose one of them as the source of the configuration file" }}{{ end }}
{{- if and (or .config .existingConfigMap) (not $.Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and the apply job needs a token. Install the chart without the apply values, create a token with `roadstead token create jobs --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then upgrade with --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- end }}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) }}{{ fail "ingress.hosts is empty. List the host names that clients use to reach this region" }}{{ end }}
{{- if and .Values.ingress.enabled .Values.registry.tlsSecret }}{{ fail "both ingress.enabled and registry.tlsSecret are set, but the Ingress terminates TLS and connects to the node over HTTP. Remove registry.tlsSecret and set ingress.tls instead" }}{{ end }}
{{- end }}

{{/* Pod settings shared by all jobs. */}}
{{- define "roadstead.jobPod" -}}
restartPolicy: Never
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
serviceAccountName: {{ include "roadstead.serviceAccountName" . }}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The `containers` and `volumes` of a job that connects to the registry. Takes `root`, `name`, `args` and, optionally,
`passwordSecret`, `env`, `envSecrets`, `mounts` and `volumes`.
*/}}
{{- define "roadstead.jobContainer" -}}
{{- $values := .root.Values }}
{{- $trust := include "roadstead.trust" .root | fromYaml }}
{{- $env := list
  (dict "name" "ROADSTEAD_SERVER" "value" (include "roadstead.server" .root))
  (dict "name" "ROADSTEAD_TOKEN" "valueFrom" (dict "secretKeyRef" (dict "name" $values.jobs.tokenSecret "key" "token")))
}}
{{- with .passwordSecret }}{{ $env = append $env (dict "name" "ROADSTEAD_REGISTRY_PASSWORD" "valueFrom" (dict "secretKeyRef" (dict "name" . "key" "password"))) }}{{ end -}}
containers:
  - name: {{ .name }}
    image: {{ include "roadstead.image" .root | quote }}
    imagePullPolicy: {{ $values.image.pullPolicy }}
    args: {{ toJson .args }}
    env: {{- include "roadstead.env" (list $env $trust.env $values.jobs.extraEnv .env) | nindent 6 }}
    {{- with .envSecrets }}
    envFrom:
      {{- range . }}
      - secretRef: {name: {{ . | quote }}}
      {{- end }}
    {{- end }}
    securityContext: {{- toYaml $values.securityContext | nindent 6 }}
    {{- with concat (.mounts | default list) ($trust.mounts | default list) ($values.jobs.extraVolumeMounts | default list) }}
    volumeMounts: {{- toYaml . | nindent 6 }}
    {{- end }}
{{- with concat (.volumes | default list) ($trust.volumes | default list) ($values.jobs.extraVolumes | default list) }}
volumes: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
