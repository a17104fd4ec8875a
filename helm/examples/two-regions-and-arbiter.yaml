# A list to use in three-regions.yaml. Either region continues alone through the arbiter, one small object in a bucket at a third
# location. Both regions need credentials for that bucket, in extraEnv or through serviceAccount. See docs/install/two-regions.md.
cluster:
  regions:
    - name: eu-west
    - name: us-east
arbiter:
  store: s3://roadstead-arbiter/registry
apply:
  config:
    policies:
      # With `accept`, pushes continue while a region is down. Those images have one replica until it returns, and are lost if
      # the other region is lost first. With `hold`, the default, pushes fail during the outage instead.
      "*": {on-unmet: accept}
