# Deploys three regions with Argo CD 3.2 or later. Register each Kubernetes cluster under its region's name, and create the namespace
# `registry` and the Secret `roadstead` in each one. On the first install, no Pod is ready until all regions are reachable.
apiVersion: argoproj.io/v1alpha1
kind: AppProject
metadata:
  name: roadstead
  namespace: argocd
spec:
  sourceRepos:
    - https://git.example.com/roadstead.git
    - https://git.example.com/platform.git
  destinations:
    - {name: "*", namespace: registry}
  # Argo CD may not manage or prune Namespaces. The chart marks its backup volume as not to be pruned.
  clusterResourceBlacklist:
    - {group: "*", kind: "*"}
---
apiVersion: argoproj.io/v1alpha1
kind: ApplicationSet
metadata:
  name: roadstead
  namespace: argocd
spec:
  goTemplate: true
  goTemplateOptions: [missingkey=error]
  generators:
    - list:
        # Set chartRevision to the commit from which you copied this file and the values. imageTag is the tag under which you
        # pushed the image of that commit.
        elements:
          - region: eu-west
            chartRevision: REPLACE_WITH_COMMIT
            imageTag: "0.9.0"
            # After you turn recovery mode on or off, delete the region's Pods.
            # extraValues: {recovery: {enabled: true}}
          - region: us-east
            chartRevision: REPLACE_WITH_COMMIT
            imageTag: "0.9.0"
          - region: ap-south
            chartRevision: REPLACE_WITH_COMMIT
            imageTag: "0.9.0"
  syncPolicy:
    # Removing an element deletes its Application, but leaves the region running.
    preserveResourcesOnDeletion: true
  template:
    metadata:
      name: "roadstead-{{ .region }}"
    spec:
      project: roadstead
      destination:
        name: "{{ .region }}"
        namespace: registry
      sources:
        - repoURL: https://git.example.com/roadstead.git
          targetRevision: "{{ .chartRevision }}"
          path: helm/roadstead
          helm:
            releaseName: registry
            # Your copy of helm/examples/three-regions.yaml.
            valueFiles: [$values/roadstead/three-regions.yaml]
            values: '{{ dig "extraValues" (dict) . | toJson }}'
            parameters:
              - {name: cluster.region, value: "{{ .region }}", forceString: true}
              - {name: image.tag, value: "{{ .imageTag }}", forceString: true}
        # This must not be the chart's repository: Argo CD rejects two revisions of one repository.
        - repoURL: https://git.example.com/platform.git
          targetRevision: main
          ref: values
      syncPolicy:
        automated:
          prune: true
        # A region that has not got its turn tries again, with the newest commit.
        retry: {limit: -1, refresh: true, backoff: {duration: 10s, factor: 2, maxDuration: 1m}}
