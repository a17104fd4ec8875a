# Each Helm release runs one region. helm-docs copies the comments that start with "# --" into README.md.
#
# $(REGION) is replaced by cluster.region everywhere except in apply, upstreams, transfers and the Secret names in cluster.

# -- For the `condition` of a parent chart that has this chart as a dependency.
enabled: true

image:
  # -- Repository of the Roadstead image. Required, unless the chart comes from a published release.
  repository: ""
  # -- Image tag. Defaults to the chart's `appVersion`. If no `image` value is set, a published chart uses its release's digest.
  tag: ""
  # -- Image digest (`sha256:…`). Overrides the tag.
  digest: ""
  # -- Image pull policy.
  pullPolicy: IfNotPresent
# -- Pull secrets for the Roadstead image, as `[{name: …}]`. Do not host this image in the registry that you are installing.
imagePullSecrets: []

# -- Number of nodes in this region. More than one requires object storage (`extraConfig.blobs.store`). With
# `cluster.regions`, set it in the region's entry.
replicas: 1
# -- Pod management policy of the StatefulSet: `Parallel` or `OrderedReady`. With `cluster.regions`, the default is `Parallel`.
# Otherwise an existing StatefulSet keeps its policy, `helm install` chooses `Parallel`, and `helm template` `OrderedReady`.
podManagementPolicy: ""

cluster:
  # -- Name of this region. Required. It must be unique in the Roadstead cluster and cannot be changed later.
  region: ""
  # -- All regions, in a values file that they share. Each entry has a `name` and, optionally, a `role`, `replicas` and an
  # `advertise` address, which defaults to `peer.advertise`. Its `store`, `env` and `serviceAccountAnnotations` override
  # `extraConfig.blobs.store`, and add to `extraEnv` and `serviceAccount.annotations`. The first voter creates the cluster once all others confirm that
  # they have none. Example: `[{name: eu-west}, {name: us-east}, {name: vote, role: witness}]`.
  regions: []
  # -- Secret with at least 32 random characters under the key `join-secret`, the same in all regions. It admits the nodes in
  # `cluster.regions`. Ignored if `peer.tls` provides the certificate.
  joinSecret: ""
  # -- Secret that holds the secret of the robot account `installer` under the key `token`, the same in all regions: `rst_`
  # and at least 32 random characters. The nodes create the account with `*:admin`, and the jobs use it.
  adminTokenSecret: ""
  # -- Secret with the keys that [encrypt stored secrets](../../docs/operate/secrets.md) under the key `secrets-key`, the same in
  # all regions. Required. Generate a key with `openssl rand -base64 32`. Never replace or delete a key that is still needed.
  keyFileSecret: ""
  # -- Run without `cluster.keyFileSecret`. Volumes and backups then hold passwords and private keys in clear text.
  allowUnencryptedSecrets: false
  # -- `voter`, `learner` (serves clients but does not vote) or `witness` (votes but stores no blobs and serves no clients).
  # Applies only to the first start. To change the role later, use `roadstead region promote` or `roadstead region demote`, and then
  # set it here too.
  role: voter
  # -- Without `cluster.regions`: create a new Roadstead cluster. Set this only in the first region. Ignored once the node has data.
  bootstrap: false
  # -- Without `cluster.regions`: peer addresses (`HOST:PORT`) of existing nodes, ideally two or three. Set it in the first region
  # too once the others have joined, so that the region does not create a second cluster if it loses its volumes.
  join: []
  # -- With `cluster.bootstrap`, create a new cluster even if this region may belong to an existing one.
  forceNew: false
  # -- Without `cluster.regions`: Secret that holds a join token under the key `token`, with which a new node joins.
  # Create the token with `roadstead region add`, or with `roadstead region add-node` for additional nodes. Ignored if
  # `peer.tls` provides the certificate.
  joinTokenSecret: ""
  # -- Secret that holds the initial password of `admin` under the key `password`. If empty, a password is generated and stored
  # on the first node's volume.
  adminPasswordSecret: ""
  # -- Raft timing profile, chosen by the round-trip time between voters: `local` (50 ms), `continental` (100 ms) or `global`
  # (200 ms). Must be the same in all regions.
  profile: continental

arbiter:
  # -- Bucket and prefix of the [arbiter](../../docs/install/two-regions.md), with which two regions fail over: `s3://`, `az://` or
  # `gs://`. It must be in a third location, and the same in both regions. The nodes take their credentials from `extraEnv` or
  # `serviceAccount`.
  store: ""
  # -- Endpoint of the arbiter's store, if it is self-hosted, or in another AWS region or Azure storage account than the
  # environment selects.
  endpoint: ""

peer:
  # -- Address (`HOST:PORT`) at which other regions reach this one. It can be changed later. Defaults to the Pod's DNS name,
  # which resolves only inside this Kubernetes cluster. If `replicas` is greater than 1, include `$(POD_INDEX)`, which is
  # replaced by each Pod's index.
  advertise: ""
  tls:
    # -- Secret with `ca.crt`, `tls.crt` and `tls.key` from your own CA, for mTLS between nodes. If neither this nor
    # `certManager` is set, Roadstead issues and renews node certificates itself.
    existingSecret: ""
    certManager:
      # -- Issue the node certificate with cert-manager. The issuers of all regions must use the same CA.
      enabled: false
      issuerRef: {name: "", kind: ClusterIssuer, group: cert-manager.io}
      duration: 2160h
      renewBefore: 720h
  service:
    # -- Type of the Service that other regions connect to: `none`, `LoadBalancer`, `NodePort` or `ClusterIP` (for a flat
    # network). Proxies on this path must not terminate TLS.
    type: none
    # -- Port of the peer Service.
    port: 5010
    # -- Node port of the peer Service. If null, Kubernetes assigns one.
    nodePort: null
    # -- Annotations of the peer Service, such as `external-dns.alpha.kubernetes.io/hostname`. `$(POD_INDEX)` is replaced by
    # each Pod's index, and `$(PEER_HOST)` by the host name in its peer address.
    annotations: {}
    # -- Networks that may connect to the peer Service. List those of the other regions. If empty, all sources are allowed.
    loadBalancerSourceRanges: []
    # -- Class of the load balancer. If empty, the default controller creates it.
    loadBalancerClass: ""
    # -- `SingleStack`, `PreferDualStack` or `RequireDualStack`. If empty, the Service has the primary IP family.
    ipFamilyPolicy: ""
    # -- IP families of the Service, such as `[IPv6, IPv4]`.
    ipFamilies: []
    # -- `Local` or `Cluster`.
    externalTrafficPolicy: Local
  tlsRoute:
    # -- Create a Gateway API TLSRoute for peer traffic. The Gateway's listener must use TLS passthrough and accept the server
    # names `*.roadstead.internal`.
    enabled: false
    parentRefs: []

registry:
  # -- URLs that clients use to reach this region, such as `https://registry.example.com`. A client is sent to log in at the URL
  # that it used, or otherwise at the first one. Defaults to the URLs of `ingress.hosts` if `ingress.tls` covers them.
  externalUrls: []
  # -- Networks of the proxies that may set `X-Forwarded-For`, `X-Forwarded-Host` and `X-Forwarded-Proto`. List the ingress
  # controller's network, or the audit log and login rate limits see only the controller's address. Requires
  # `networkPolicy.enabled` and `networkPolicy.registryFrom`.
  trustedProxies: []
  # -- Secret of type `kubernetes.io/tls`. Set it to terminate client TLS in the node instead of in a proxy. Cannot be combined
  # with `ingress.enabled`. The chart's jobs must be able to verify the certificate: see `jobs.server` and `extraCAs`.
  tlsSecret: ""
  # -- Let clients send their passwords over plain HTTP. Otherwise the chart requires `ingress.tls`, `registry.tlsSecret` or HTTPS
  # URLs in `registry.externalUrls`.
  allowPlainHttp: false

service:
  # -- Type of the Service for registry clients: `ClusterIP`, `NodePort` or `LoadBalancer`.
  type: ClusterIP
  # -- Port of the registry Service.
  port: 5000
  nodePort: null
  annotations: {}
  # -- `Local` preserves the addresses of clients behind a `LoadBalancer` or `NodePort` Service.
  externalTrafficPolicy: ""
  # -- Networks that may connect to the load balancer. If empty, all sources are allowed.
  loadBalancerSourceRanges: []
  # -- Class of the load balancer. If empty, the default controller creates it.
  loadBalancerClass: ""
  # -- `SingleStack`, `PreferDualStack` or `RequireDualStack`. If empty, the Service has the primary IP family.
  ipFamilyPolicy: ""
  # -- IP families of the Service, such as `[IPv6, IPv4]`.
  ipFamilies: []

ingress:
  # -- Create an Ingress for the registry.
  enabled: false
  className: ""
  # -- Annotations of the Ingress. The defaults allow large layer uploads through ingress-nginx.
  annotations:
    nginx.ingress.kubernetes.io/proxy-body-size: "0"
    nginx.ingress.kubernetes.io/proxy-request-buffering: "off"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
    nginx.ingress.kubernetes.io/proxy-send-timeout: "600"
  # -- Host names of the Ingress. Required if the Ingress is enabled.
  hosts: []
  # -- TLS settings of the Ingress, as `[{secretName: …, hosts: […]}]`.
  tls: []

httpRoute:
  # -- Create a Gateway API HTTPRoute for the registry.
  enabled: false
  parentRefs: []
  hostnames: []
  annotations: {}
  # -- Time limit for a request. `0s` disables it, because a large layer can take an hour. Set `""` for a Gateway that does not
  # support this optional field, and raise the limit in the Gateway's own settings.
  requestTimeout: 0s

persistence:
  # -- Store data on persistent volumes. If false, the chart uses `emptyDir`, which is suitable only for evaluation: a node that
  # loses its data must be removed from the cluster and added again.
  enabled: true
  # -- Volume for the Raft log, the metadata and the node's identity. 10Gi holds about 138,000 manifests with three new blobs each. To enlarge it
  # later, see "Resize a volume" in the README.
  meta:
    size: 10Gi
    # -- Storage class. If null, the default class is used.
    storageClass: null
    accessModes: [ReadWriteOnce]
  # -- Volume for this region's blob replicas and for blobs cached by pulls. With the default policy, `copies=all`,
  # it must hold the layers of all images.
  blobs:
    size: 100Gi
    storageClass: null
    accessModes: [ReadWriteOnce]
    # -- Reuse the blobs that a removed region left on this volume. Corrupt blobs are discarded.
    # Applies only if `replicas` is 1. Remove it once the region has joined.
    adopt: false

networkPolicy:
  # -- Create a NetworkPolicy for the node Pods.
  enabled: false
  # -- Sources that may reach the registry port, as NetworkPolicy `from` entries. If empty, all sources are allowed. The chart's
  # jobs are always allowed.
  registryFrom: []
  # -- Nodes of the other regions, as NetworkPolicy `from` and `to` entries. List both the networks from which they connect and
  # those of their peer addresses, which differ behind a load balancer. If empty, peer connections from any source and all
  # outgoing TCP connections are allowed.
  peers: []
  # -- Destinations that a node may reach on port 443 when `peers` is set, as NetworkPolicy `to` entries. Include identity
  # providers, CI token issuers, webhook receivers, scanners, and upstream registries. If empty, all destinations are allowed on
  # that port.
  issuers: []
  # -- Networks of the stores of blobs and of the arbiter, and of their token service, as NetworkPolicy `to` entries, for use with
  # `peers`. The port is taken from each store's endpoint.
  # If empty, all destinations are allowed on that port, unless it is 443 and `issuers` is set.
  store: []
  # -- Additional NetworkPolicy `egress` rules for use with `peers`, such as one for an LDAP server on port 636.
  egress: []

metrics:
  serviceMonitor:
    # -- Create a ServiceMonitor for the Prometheus Operator.
    enabled: false
    # -- API group of the ServiceMonitor. Azure's managed Prometheus reads only `azmonitoring.coreos.com`.
    apiGroup: monitoring.coreos.com
    interval: 30s
    labels: {}
  prometheusRule:
    # -- Create a PrometheusRule with the alerts in `files/alerts.yaml`.
    enabled: false
    labels: {}
    # -- Names of alerts to omit.
    disabled: []
  dashboard:
    # -- Create a ConfigMap with the dashboard, for the Grafana sidecar to load.
    enabled: false
    labels: {grafana_dashboard: "1"}

jobs:
  # -- Secret that holds a robot account's secret (from `roadstead robot create`) under the key `token`. Required for `backup`,
  # `apply`, `upstreams`, `drills.schedule`, `transfers` and `helm test`. The first four need the permission `*:admin`. `helm test` needs
  # `roadstead-selftest:pull,push,delete`. Defaults to `cluster.adminTokenSecret`.
  tokenSecret: ""
  # -- The only region that runs `backup`, `apply`, `upstreams`, `transfers` and scheduled drills, so that they can be in a shared values file. If
  # empty, every release that has these values runs them.
  region: ""
  # -- Cron schedule on which `apply` and `upstreams` are repeated, so that rotated Secrets take effect. `auto` means every 15
  # minutes with `cluster.regions`, and otherwise never. `""` means never.
  resyncSchedule: auto
  # -- Registry URL that the jobs connect to. Defaults to this release's Service or, with `registry.tlsSecret`, to the last HTTPS
  # URL in `registry.externalUrls`.
  server: ""
  serviceAccount:
    # -- Create a separate service account for the jobs and for recovery mode, so that the nodes cannot read or delete backups.
    create: false
    # -- Name of that service account. If empty and `create` is false, the jobs use the nodes' service account.
    name: ""
    annotations: {}
  # -- Requests and limits of each job. A namespace with a compute quota may require them.
  resources: {}
  # -- Additional labels of the jobs' Pods.
  podLabels: {}
  # -- Annotations of the jobs' Pods, for example to turn off a service mesh's sidecar.
  podAnnotations: {}
  # -- Additional environment variables for the jobs, in the format of a container's `env`.
  extraEnv: []
  # -- Additional volumes for the jobs, in the format of a Pod's `volumes`.
  extraVolumes: []
  # -- Additional mounts for the jobs, in the format of a container's `volumeMounts`.
  extraVolumeMounts: []

apply:
  # -- (object or string) [Configuration file](#apply-a-configuration-file) that `roadstead apply` applies. It applies to
  # all regions, so set it in only one release, or set `jobs.region`. Secrets in it must be references.
  config: null
  # -- ConfigMap that holds the configuration file. Cannot be combined with `apply.config`.
  existingConfigMap: ""
  # -- Key of the configuration file in the ConfigMap.
  key: config.yaml
  # -- Delete objects that `roadstead apply` created and that the file no longer declares.
  prune: false
  # -- Names of Secrets whose keys become environment variables of the apply job.
  envSecrets: []
  # -- Names of Secrets whose keys become files of the apply job, at `/etc/roadstead/secrets/SECRET/KEY`.
  fileSecrets: []

# -- Pull-through caches, by name. They apply to all regions, so define them in only one release. Each entry has a `registry`
# and, optionally, `options` for `roadstead upstream set`, a `user`, and a `passwordSecret` with the key `password`. `ecr: true`
# renews Amazon ECR passwords, using the AWS access key in `user` and `passwordSecret` or else the Pods' AWS identity.
# `acr: true` logs in to Azure Container Registry with the Pods' Azure workload identity. Example:
# `hub: {registry: docker.io, options: [--keep=30d], user: me, passwordSecret: hub}`.
upstreams: {}

# -- Scheduled imports and exports, by name. Define them in only one release. Each entry has a cron `schedule`, a `command` (the
# arguments to `roadstead`) and, optionally, a `user` and a `passwordSecret` with the key `password`. Example: `old: {schedule:
# "*/5 * * * *", command: [import, old.example.com]}`.
transfers: {}

backup:
  # -- Create a CronJob that backs up the registry to a bucket or a volume.
  enabled: false
  # -- Cron schedule of the backup.
  schedule: "17 2 * * *"
  # -- Bucket and prefix for backups, such as `s3://backups/registry`. Requires `backup.enabled`. If empty, backups go to a
  # volume. Backups contain all images, so restrict who can read the bucket.
  location: ""
  # -- Endpoint of the backup bucket, for a self-hosted or third-party store.
  endpoint: ""
  # -- Number of backup generations to retain. Older generations and the blobs that only they reference are deleted. If 0,
  # nothing is deleted.
  keep: 0
  # -- Environment variables for the backup job and for recovery mode, such as the bucket's credentials and `AWS_REGION`. The job
  # does not get the nodes' `extraEnv`.
  extraEnv: []
  # -- Additional labels of the backup Pods, such as `azure.workload.identity/use`.
  podLabels: {}
  # -- Include blobs. If false, the backup contains only the metadata and a list of the blobs.
  blobs: true
  # -- Existing PersistentVolumeClaim for the backup. If empty, the chart creates one.
  existingClaim: ""
  # -- Size of the backup volume that the chart creates.
  size: 100Gi
  storageClass: null

restarts:
  # -- Wait for this region's [turn](../../docs/install/kubernetes.md#upgrade-one-region-at-a-time) before its Pods or routes change.
  # `auto` waits if `cluster.adminTokenSecret` is set. `true` also works with a `jobs.tokenSecret` that has `*:admin`.
  takeTurns: auto
  # -- Apply one change in one region without a turn. Use the value that the hook's error prints. It works once, so later changes take turns again.
  skipTurn: ""

recovery:
  # -- Stop the nodes, and keep their Pods and volumes available for `roadstead backup restore` and `roadstead recover`. See
  # [Restore and recover on Kubernetes](../../docs/operate/kubernetes-recovery.md).
  enabled: false
  # -- Image with a statically linked `/bin/busybox`, which provides a shell and `tar` in recovery mode. Do not pull it through
  # the registry that you are recovering.
  toolsImage: docker.io/library/busybox:1.37.0-musl
  # -- PersistentVolumeClaim to mount read-only at `/backup` in recovery mode, such as `registry-roadstead-backup`.
  backupClaim: ""

replication:
  # -- When to transfer a layer between regions as a delta against a similar layer: `auto` (unless that would slow a waiting
  # client), `always` (fewest bytes) or `off` (this region neither sends nor accepts deltas).
  delta: auto

drills:
  # -- Allow `roadstead drill` to simulate outages, link faults and stalled disks in this region. Each fault expires automatically.
  enabled: false
  # -- Maximum duration of a drill, in seconds.
  maxSeconds: 600
  # -- Cron schedule of a CronJob that [drills the regions in turn](../../docs/operate/failover-drills.md#schedule-drills), such as
  # `0 10 * * 2`. If empty, there is no CronJob. It runs in `jobs.region`, or else in the first voter of `cluster.regions`. Without
  # either, set it in only one release.
  schedule: ""
  # -- Scenario of the scheduled drills: `region-down`, `partition`, `region-drain`, `leader-move` or `stalled-disk`.
  scenario: region-down
  # -- Longest time between two runs, such as `7d`, from which an overdue drill is detected. If empty, it is estimated from
  # `drills.schedule`. It is part of the node's configuration, so a change restarts the node.
  interval: ""
  # -- Registry URLs that the drill job measures: any shared name, and then the URL of every data region. With `cluster.regions`,
  # a URL with `$(REGION)` stands for all of them. Defaults to `registry.externalUrls`, if that has such a URL.
  servers: []
  # -- Additional options for `roadstead drill run`, such as `[--for=180s, --max-write-outage=90s]`.
  extraArgs: []

log:
  # -- Log level: `error`, `warn`, `info`, `debug` or `trace`.
  level: info
  # -- Log format: `json` or `text`.
  format: json
  # -- Also write the audit entries to the log, so that your log collector keeps them when a region is lost. Everyone who can read
  # the Pod's log can then read them.
  audit: true

traces:
  # -- URL of an OpenTelemetry collector that accepts OTLP over HTTP, such as `http://otel-collector.monitoring:4318`. If empty,
  # tracing is off.
  collector: ""

# -- Additional keys for the node's configuration file, by section, such as `{cache: {max_gib: 200}}`. They override the keys
# that the chart sets.
extraConfig: {}
# -- Additional environment variables for the node, in the format of a container's `env`.
extraEnv: []
# -- Additional volumes for the node, in the format of a Pod's `volumes`.
extraVolumes: []
# -- Additional mounts for the node, in the format of a container's `volumeMounts`.
extraVolumeMounts: []

extraCAs:
  # -- Secret with CA certificates under the key `ca.crt`. Nodes and jobs trust them in addition to the public CAs, for example for
  # object storage, upstream registries and `registry.tlsSecret`. They do not apply to connections between nodes.
  secret: ""
  # -- ConfigMap with CA certificates under the key `ca.crt`, used like `extraCAs.secret`.
  configMap: ""

serviceAccount:
  create: true
  name: ""
  annotations: {}

podAnnotations: {}
podLabels: {}
# -- Omit the user and group IDs from `podSecurityContext`, so that OpenShift can assign them.
openShift: false
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
resources:
  requests: {cpu: 250m, memory: 512Mi}
  limits: {memory: 2Gi}
nodeSelector: {}
tolerations: []
affinity: {}
# -- How the nodes of this region are spread. An entry without `labelSelector` selects them. If empty, several nodes are spread over
# zones where possible.
topologySpreadConstraints: []
podDisruptionBudget:
  # -- Number of this region's Pods that may be evicted at once. If null, it is 1 with several nodes, and one node has no budget.
  # 0 blocks every drain until you delete the Pod, which keeps automatic upgrades from stopping two regions at once.
  maxUnavailable: null
priorityClassName: ""
# -- Time that a stopping node has to finish requests in flight and to transfer leadership.
terminationGracePeriodSeconds: 90
# -- DNS settings of the node Pods. The low `ndots` value avoids search-domain lookups for the fully qualified names of other
# regions.
dnsConfig:
  options: [{name: ndots, value: "2"}]
# -- DNS suffix of this Kubernetes cluster.
clusterDomain: cluster.local
nameOverride: ""
fullnameOverride: ""
# -- Labels added to every resource. They are not used in selectors.
commonLabels: {}
