# The values that all regions share. Install each region in its own Kubernetes cluster, in any order:
#   helm upgrade --install registry helm/roadstead -n registry -f three-regions.yaml --set cluster.region=eu-west
#
# The chart replaces $(REGION) with the name of a region. See docs/install/kubernetes.md for the Secret `roadstead`.
image: {repository: images.example.com/roadstead}
imagePullSecrets: [{name: pull}]
cluster:
  regions:
    - name: eu-west
    - name: us-east
    - name: ap-south
  # For round-trip times of up to 200 ms, as between Europe, America and Asia.
  profile: global
  joinSecret: roadstead
  keyFileSecret: roadstead
  adminTokenSecret: roadstead
  adminPasswordSecret: roadstead
peer:
  advertise: $(REGION).peers.example.com:5010
  service:
    type: LoadBalancer
    annotations: # ExternalDNS reads the first from version 0.22, and the second before.
      external-dns.kubernetes.io/hostname: $(PEER_HOST)
      external-dns.alpha.kubernetes.io/hostname: $(PEER_HOST)
    # The networks from which the regions connect.
    loadBalancerSourceRanges: [192.0.2.0/24]
registry:
  # The first name points to any healthy region. See docs/install/load-balancing.md.
  externalUrls: ["https://registry.example.com", "https://$(REGION).registry.example.com"]
  # The Pod network, in which the Gateway forwards the client's address.
  trustedProxies: [10.244.0.0/16]
httpRoute:
  enabled: true
  parentRefs: [{name: public, namespace: gateways}]
  hostnames: [registry.example.com, $(REGION).registry.example.com]
jobs:
  region: eu-west
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}
backup: {enabled: true, keep: 14}
networkPolicy:
  enabled: true
  # Other Pods could forge their client address. This needs a network plugin that enforces policies.
  registryFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gateways}}}]
  peers:
    # The networks from which the regions connect.
    - ipBlock: {cidr: 192.0.2.0/24}
    # The networks of their peer load balancers.
    - ipBlock: {cidr: 198.51.100.0/24}
    - ipBlock: {cidr: 203.0.113.0/24}
  # After a change, the nodes check that their region's URL still responds.
  egress: [{to: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: gateways}}}]}]
metrics:
  serviceMonitor: {enabled: true}
  prometheusRule: {enabled: true}
  dashboard: {enabled: true}
