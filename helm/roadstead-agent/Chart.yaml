apiVersion: v2
name: roadstead-agent
description: Connects a Kubernetes cluster to a Roadstead registry. Reports the images in use, and prepares nodes to pull without secrets.
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.30.0-0"
keywords: [oci, registry, credential-provider]
annotations:
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
