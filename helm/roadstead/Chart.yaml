apiVersion: v2
name: roadstead
description: A geo-replicated container registry. Each Helm release runs one region.
type: application
version: 0.9.0
appVersion: "0.9.0"
kubeVersion: ">=1.30.0-0"
keywords: [oci, registry, raft, replication]
annotations:
  artifacthub.io/category: storage
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
