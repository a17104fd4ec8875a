# A list to use in three-regions.yaml. The witness adds a third vote. It stores no blobs, so its release can set
# persistence.blobs.size=1Gi and lower resources.
cluster:
  regions:
    - name: eu-west
    - name: us-east
    - {name: vote, role: witness}
apply:
  config:
    policies:
      # With `accept`, pushes continue while a data region is down. Those images have one replica until it returns, and
      # are lost if the other region is lost first. With `hold`, the default, pushes fail during the outage instead.
      "*": {on-unmet: accept}
