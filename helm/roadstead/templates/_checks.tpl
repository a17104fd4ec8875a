{{/* Validation that values.schema.json cannot express. Each message says how to fix the problem. */}}
{{- define "roadstead.check" -}}
{{- $c := .Values.cluster -}}
{{- if eq (toString .Values.enabled) "false" }}{{ fail "enabled is false, but the chart is being rendered. In the parent chart, give the dependency `condition: roadstead.enabled`" }}{{ end }}
{{- if not (or .Values.image.repository (index .Chart.Annotations "roadstead/image")) }}{{ fail (printf "image.repository is not set, and a chart from a checkout has no default image. Build one with `just image`, push it with `skopeo copy oci-archive:target/image/roadstead.tar docker://YOUR-REGISTRY/roadstead:%s`, then pass --set image.repository=YOUR-REGISTRY/roadstead" .Chart.AppVersion) }}{{ end }}
{{- if not $c.region }}{{ fail "cluster.region is not set. Name the region that this release runs, for example with --set cluster.region=eu-west" }}{{ end }}
{{- if not (or $c.regions $c.bootstrap $c.join) }}{{ fail "cluster.regions is empty, and neither cluster.bootstrap nor cluster.join is set. List all regions, for example with --set cluster.regions[0].name=eu-west" }}{{ end }}
{{- include "roadstead.checkRename" . }}
{{- if and $c.bootstrap (ne $c.role "voter") }}{{ fail "cluster.role must be voter when cluster.bootstrap is set, because the first node has to vote and store blobs" }}{{ end }}
{{- if and $c.join (not $c.bootstrap) (not .Values.peer.advertise) }}{{ fail "peer.advertise is not set. To join a cluster, set it to the HOST:PORT at which the other regions can reach this one" }}{{ end }}
{{- if and $c.join (not $c.bootstrap) (not $c.joinTokenSecret) (not (include "roadstead.peerSecret" .)) }}{{ fail (printf "cluster.joinTokenSecret is not set, and a new region needs a join token. Run `roadstead region add %s --peer-advertise %s` in an existing region, store the token in this Kubernetes cluster with `kubectl -n %s create secret generic roadstead-join --from-literal=token=THE-TOKEN`, then pass --set cluster.joinTokenSecret=roadstead-join" $c.region (default "HOST:PORT" .Values.peer.advertise) .Release.Namespace) }}{{ end }}
{{- if gt (int .Values.replicas) 1 }}
{{- if eq $c.role "witness" }}{{ fail "replicas is greater than 1, but a witness region can have only one node. Set replicas=1" }}{{ end }}
{{- if not (contains "://" (dig "blobs" "store" "" .Values.extraConfig)) }}{{ fail "replicas is greater than 1, but this region stores its blobs on a volume. Multiple nodes require object storage: pass --set extraConfig.blobs.store=s3://BUCKET/PREFIX" }}{{ end }}
{{- if not (or $c.regions $c.joinTokenSecret (include "roadstead.peerSecret" .)) }}{{ fail (printf "cluster.joinTokenSecret is not set, and additional nodes need a join token. Pass --set cluster.joinTokenSecret=roadstead-nodes. Once the region's first node is running, run `roadstead region add-node %s --hours 87600`, and store the token with `kubectl -n %s create secret generic roadstead-nodes --from-literal=token=THE-TOKEN`" $c.region .Release.Namespace) }}{{ end }}
{{- if and .Values.peer.advertise (not (contains "$(POD_INDEX)" .Values.peer.advertise)) }}{{ fail "replicas is greater than 1, but peer.advertise gives every node the same address. Include $(POD_INDEX), which is replaced by each Pod's index" }}{{ end }}
{{- if .Values.peer.tlsRoute.enabled }}{{ fail "replicas is greater than 1, but peer.tlsRoute cannot route to an individual node. Use peer.service instead, which creates one Service per node" }}{{ end }}
{{- end }}
{{- if and .Values.peer.tls.certManager.enabled (not .Values.peer.tls.certManager.issuerRef.name) }}{{ fail "peer.tls.certManager.issuerRef.name is not set. Set it to the cert-manager issuer that signs node certificates" }}{{ end }}
{{- if and .Values.peer.tls.certManager.enabled .Values.peer.tls.existingSecret }}{{ fail "both peer.tls.existingSecret and peer.tls.certManager are set. Choose one of them as the source of the node certificate" }}{{ end }}
{{- if and .Values.backup.enabled (not .Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and the backup job needs a token. Supply one in cluster.adminTokenSecret. Or create one with `roadstead robot create backup --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- if and .Values.backup.enabled .Values.backup.location }}
{{- if .Values.backup.existingClaim }}{{ fail "both backup.location and backup.existingClaim are set. Choose either a bucket or a volume for backups" }}{{ end }}
{{- $store := dig "blobs" "store" "" .Values.extraConfig | trimSuffix "/" }}
{{- if and $store (hasPrefix (printf "%s/" $store) (printf "%s/" .Values.backup.location)) }}{{ fail "backup.location is inside extraConfig.blobs.store. Give backups their own bucket or prefix" }}{{ end }}
{{- end }}
{{- if and .Values.backup.endpoint (not .Values.backup.location) }}{{ fail "backup.endpoint is set, but backup.location is not. Set backup.location=s3://BUCKET/PREFIX" }}{{ end }}
{{- if and .Values.arbiter.endpoint (not (include "roadstead.arbiter" . | fromJson).store) }}{{ fail "arbiter.endpoint is set, but arbiter.store is not. Set arbiter.store=s3://BUCKET/PREFIX. To remove the arbiter, clear both" }}{{ end }}
{{- if and .Values.recovery.enabled (not .Values.persistence.enabled) }}{{ fail "recovery.enabled requires persistence.enabled, because the Pods are replaced when recovery mode starts and ends" }}{{ end }}
{{- if and .Values.upstreams (not .Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and upstream jobs need a token. Supply one in cluster.adminTokenSecret. Or create one with `roadstead robot create jobs --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- if and .Values.transfers (not .Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and transfer jobs need a token. Supply one in cluster.adminTokenSecret. Or create one with `roadstead robot create jobs --grant '*:pull,push'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- range $name, $set := .Values.transfers }}{{ if not (has (first $set.command) (list "import" "export")) }}{{ fail (printf "transfers.%s.command must start with import or export" $name) }}{{ end }}{{ end }}
{{- $cronJobs := ternary (list (printf "%s-backup" (include "roadstead.fullname" .))) list .Values.backup.enabled }}
{{- if and (or .Values.apply.config .Values.apply.existingConfigMap) (or $c.regions (not (has .Values.jobs.resyncSchedule (list nil "" "auto")))) }}{{ $cronJobs = append $cronJobs (printf "%s-apply" (include "roadstead.fullname" .)) }}{{ end }}
{{- if .Values.drills.schedule }}{{ $cronJobs = append $cronJobs (printf "%s-drill" (include "roadstead.fullname" .)) }}{{ end }}
{{- range $name, $_ := .Values.transfers }}
{{- $cronJob := printf "%s-%s" (include "roadstead.fullname" $) $name | trunc 52 | trimSuffix "-" }}
{{- if has $cronJob $cronJobs }}{{ fail (printf "transfers.%s would share the name %s with another CronJob. Rename the transfer" $name $cronJob) }}{{ end }}
{{- $cronJobs = append $cronJobs $cronJob }}
{{- end }}
{{- if and .Values.backup.enabled (not (regexMatch `^@|(\S+\s+){4}\S` .Values.backup.schedule)) }}{{ fail "backup.schedule is not a cron schedule. Set it to five fields, such as \"0 3 * * *\"" }}{{ end }}
{{- with .Values.apply }}
{{- if and .config .existingConfigMap }}{{ fail "both apply.config and apply.existingConfigMap are set. Choose one of them as the source of the configuration file" }}{{ end }}
{{- if and (or .config .existingConfigMap) (not $.Values.jobs.tokenSecret) }}{{ fail "jobs.tokenSecret is not set, and the apply job needs a token. Supply one in cluster.adminTokenSecret. Or create one with `roadstead robot create jobs --grant '*:admin'`, store it with `kubectl create secret generic roadstead-jobs --from-literal=token=THE-TOKEN`, then pass --set jobs.tokenSecret=roadstead-jobs" }}{{ end }}
{{- end }}
{{- range $key, $service := dict "service" .Values.service "peer.service" .Values.peer.service }}
{{- if and (gt (len ($service.ipFamilies | default list)) 1) (not (contains "Dual" ($service.ipFamilyPolicy | default ""))) }}{{ fail (printf "%s.ipFamilies lists two families. Set %s.ipFamilyPolicy to PreferDualStack or RequireDualStack" $key $key) }}{{ end }}
{{- end }}
{{- if and .Values.ingress.enabled (not .Values.ingress.hosts) }}{{ fail "ingress.hosts is empty. List the host names that clients use to reach this region" }}{{ end }}
{{- if and .Values.ingress.enabled .Values.registry.tlsSecret }}{{ fail "both ingress.enabled and registry.tlsSecret are set, but the Ingress terminates TLS and connects to the node over HTTP. Remove registry.tlsSecret and set ingress.tls instead" }}{{ end }}
{{- include "roadstead.checkSafety" . }}
{{- end }}

{{/* A renamed StatefulSet would start with empty volumes. Tools that render without `lookup` rely on the hook that takes the turn. */}}
{{- define "roadstead.checkRename" -}}
{{- $owned := list }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $isOwnChart := regexMatch (printf "^%s-[0-9]" $.Chart.Name) (dig "metadata" "labels" "helm.sh/chart" "" .) }}
{{- if and $isOwnChart (eq (dig "spec" "selector" "matchLabels" "app.kubernetes.io/instance" "" .) $.Release.Name) }}{{ $owned = append $owned .metadata.name }}{{ end }}
{{- end }}
{{- $full := include "roadstead.fullname" . }}
{{- if and $owned (not (has $full $owned)) }}{{ fail (printf "the new values rename the StatefulSet %s to %s, which would abandon its volumes. Restore nameOverride and fullnameOverride. To rename it deliberately, run `kubectl -n %s delete statefulset %s` in one region at a time, upgrade again, and replace that region with `roadstead region replace`. A single region needs a restore from a backup instead" (first $owned) $full .Release.Namespace (first $owned)) }}{{ end }}
{{- end }}
