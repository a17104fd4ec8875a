# Deploys one region with Flux 2.7 or later. Each Kubernetes cluster needs its own copy of this file, the namespace `registry`
# and the Secret `roadstead`. Generate the ConfigMap from your copy of helm/examples/three-regions.yaml in kustomization.yaml:
#
#   configMapGenerator:
#     - name: roadstead-values
#       namespace: registry
#       files: [values.yaml=three-regions.yaml]
#       options:
#         disableNameSuffixHash: true
#         labels: {reconcile.fluxcd.io/watch: Enabled} # Upgrade as soon as the ConfigMap changes.
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata:
  name: roadstead
  namespace: registry
spec:
  interval: 10m
  url: https://git.example.com/roadstead.git
  ref:
    commit: REPLACE_WITH_COMMIT # The commit from which you copied this file and the values.
    branch: main
---
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata:
  name: registry
  namespace: registry
  annotations:
    # Removing this file from Git must not uninstall the region.
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  interval: 10m
  releaseName: registry
  chart:
    spec:
      chart: ./helm/roadstead
      sourceRef: {kind: GitRepository, name: roadstead}
      # Use a new revision even if the chart's version is unchanged.
      reconcileStrategy: Revision
  # Readiness depends on the other regions, so do not wait for it, and never uninstall or roll back.
  # Check the result with `roadstead status --wait-healthy`.
  install:
    disableWait: true
    disableWaitForJobs: true
    strategy: {name: RetryOnFailure, retryInterval: 2m}
  upgrade:
    disableWait: true
    disableWaitForJobs: true
    strategy: {name: RetryOnFailure, retryInterval: 2m}
  valuesFrom:
    - {kind: ConfigMap, name: roadstead-values, valuesKey: values.yaml}
  values:
    cluster: {region: eu-west}
    image: {tag: "0.9.0"} # The tag under which you pushed the image of that commit.
    # After you turn recovery mode on or off, delete the region's Pods.
    # recovery: {enabled: true}
