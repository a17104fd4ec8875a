# Exposes the registry through Traefik. Traefik does not limit layer size, but by default it aborts uploads after one
# minute. No annotation changes this timeout, so start Traefik with:
#   --entryPoints.websecure.transport.respondingTimeouts.readTimeout=0s
# Its HTTP/2 window of 1 MiB slows distant pushes. A TLSOption with `alpnProtocols: [http/1.1]` avoids that.
httpRoute: {enabled: false}
ingress:
  enabled: true
  className: traefik
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: websecure
    traefik.ingress.kubernetes.io/router.tls: "true"
    # Remove the chart's default ingress-nginx annotations.
    nginx.ingress.kubernetes.io/proxy-body-size: null
    nginx.ingress.kubernetes.io/proxy-request-buffering: null
    nginx.ingress.kubernetes.io/proxy-read-timeout: null
    nginx.ingress.kubernetes.io/proxy-send-timeout: null
  hosts: [registry.example.com, $(REGION).registry.example.com]
  tls: [{secretName: registry-tls, hosts: [registry.example.com, $(REGION).registry.example.com]}]
registry:
  externalUrls: ["https://registry.example.com", "https://$(REGION).registry.example.com"]
  trustedProxies: [10.244.0.0/16]
networkPolicy:
  enabled: true
  # Other Pods could forge their client address. This needs a network plugin that enforces policies.
  registryFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: traefik}}}]
