# Creates the Secret `roadstead` with the External Secrets Operator. Apply it in every region. All regions must read the same
# values, so store them in your secret manager instead of generating them in each Kubernetes cluster.
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata:
  name: roadstead
  namespace: registry
spec:
  refreshInterval: 1h
  secretStoreRef: {kind: ClusterSecretStore, name: platform}
  target:
    name: roadstead
    # Keep the Secret if this object or the remote secrets are deleted.
    creationPolicy: Orphan
    deletionPolicy: Retain
  data:
    - secretKey: join-secret
      remoteRef: {key: roadstead-join-secret}
    # The keys that encrypt stored secrets. Never rotate this value automatically.
    - secretKey: secrets-key
      remoteRef: {key: roadstead-secrets-key}
    # The admin token: `rst_` followed by at least 32 random characters.
    - secretKey: token
      remoteRef: {key: roadstead-admin-token}
    # The initial password of `admin`.
    - secretKey: password
      remoteRef: {key: roadstead-admin-password}
