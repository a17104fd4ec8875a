# The values of all regions. `prepare` fills in the variables.
image: {repository: ${image}}
cluster:
  regions:${region_list}
  profile: global
  joinSecret: roadstead
  keyFileSecret: roadstead
  adminTokenSecret: roadstead
  adminPasswordSecret: roadstead
# Only two regions use an arbiter.
arbiter: {${arbiter}}
# Workload identity requires both this label and AZURE_STORAGE_ACCOUNT_NAME.
podLabels: {azure.workload.identity/use: "true"}
peer:
  service:
    type: LoadBalancer
    annotations: {service.beta.kubernetes.io/azure-dns-label-name: ${prefix}-$(REGION)-peer}
    # The outbound addresses of the clusters.
    loadBalancerSourceRanges: [${outbound}]
registry:
  externalUrls: ["https://registry.${zone}", "https://$(REGION).registry.${zone}"]
  # The Pod networks, from which the Gateways forward the client's address.
  trustedProxies: [${pod_networks}]
httpRoute:
  enabled: true
  parentRefs: [{name: public, namespace: gateways}]
  hostnames: [registry.${zone}, $(REGION).registry.${zone}]
networkPolicy:
  # Azure assigns the peer addresses later, so only the load balancer filters peers, and outgoing connections are not limited.
  enabled: true
  registryFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gateways}}}]
persistence:
  # Premium SSDs for the Raft log. The blob cache uses the default class.
  meta: {storageClass: managed-csi-premium}
jobs:
  region: ${first}
  podLabels: {azure.workload.identity/use: "true"}
  serviceAccount:
    create: true
    annotations: {azure.workload.identity/client-id: ${backup_client}}
backup:
  enabled: true
  keep: 14
  location: az://backups/registry
  extraEnv: [{name: AZURE_STORAGE_ACCOUNT_NAME, value: ${prefix}backup}]
drills: {enabled: true}
apply:
  config:
    # Each namespace pulls from apps/NAMESPACE, and each cluster reports its images.
    ci:${identities}
