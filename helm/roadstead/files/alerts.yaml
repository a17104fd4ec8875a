# Prometheus recording and alerting rules. The chart installs them as a PrometheusRule.
#
# A critical alert pages: clients are failing, or data or failover is at risk. On each node, one cause raises one of them.
# The label `code` names the condition that an alert reports. RoadsteadCondition reports all the others.
# A warning that waits ten minutes or more reads `roadstead_condition`, so that it agrees with `roadstead status`. A page reads
# its own gauge where there is one, which stays current if the evaluation of the status is stuck.
alerts:
  # Only a 5xx response to a client is a failure. Login challenges, missing tags and refusals count neither way.
  # The 503 responses of a drill, a drained region and a stopping node are deliberate.
  - record: roadstead:requests:rate3m
    expr: sum without (route, status) (rate(roadstead_http_requests_total{route=~"token|get-manifest|get-blob",status!~"4.."}[3m]))
    labels: {requests: pulls}
  - record: roadstead:failures:rate3m
    expr: sum without (route, status) (rate(roadstead_http_requests_total{route=~"token|get-manifest|get-blob",status=~"5.."}[3m]) or -rate(roadstead_background_failures_total{route=~"token|get-manifest|get-blob"}[3m])) unless on (instance) max_over_time(roadstead_drill_active[4m]) > 0 unless on (instance) max_over_time(roadstead_serving_problem{cause="stopping"}[4m]) > 0
    labels: {requests: pulls}
  - record: roadstead:requests:rate3m
    expr: sum without (route, status) (rate(roadstead_http_requests_total{route=~"put-manifest|start-upload|append-upload|finish-upload",status!~"4.."}[3m]))
    labels: {requests: pushes}
  - record: roadstead:failures:rate3m
    expr: sum without (route, status) (rate(roadstead_http_requests_total{route=~"put-manifest|start-upload|append-upload|finish-upload",status=~"5.."}[3m]) or -rate(roadstead_background_failures_total{route=~"put-manifest|start-upload|append-upload|finish-upload"}[3m])) unless on (instance) max_over_time(roadstead_drill_active[4m]) > 0 unless on (instance) max_over_time(roadstead_serving_problem{cause=~"draining|stopping"}[4m]) > 0
    labels: {requests: pushes}
  # The regions of the cluster that this Prometheus has not scraped for a day.
  - record: roadstead:unscraped_regions
    expr: max(last_over_time(roadstead_regions[24h])) - count(count by (from) (last_over_time(roadstead_regions[24h])))
  # The objective is 99.9%. `for` exceeds the short window, so that one burst never pages.
  # Requests that the node is known to refuse have already paged under another name.
  - alert: RoadsteadErrorBudgetBurning
    expr: >-
      roadstead:failures:rate3m > 0.0144 * roadstead:requests:rate3m
      and sum_over_time(roadstead:failures:rate3m[1h]) > 0.0144 * sum_over_time(roadstead:requests:rate3m[1h])
      and sum_over_time(roadstead:failures:rate3m[1h:1m]) * 60 > 5
      unless on (instance, requests) (min_over_time(roadstead_serving[5m]) < 1 and on (instance)
      max_over_time(ALERTS{alertstate="firing",alertname=~"Roadstead(RequestsBlocked|NoPushes|LogHalted|VolumeStalled|StoreFailing|BlobLost)"}[5m]))
    for: 4m
    labels: {severity: critical}
    annotations:
      summary: More than 1.4% of the requests for {{ $labels.requests }} fail
      description: >-
        {{ range printf "roadstead_serving_problem{instance='%s'} > 0" $labels.instance | query }}Cause: {{ . | label "cause" }}. {{ end }}Run `roadstead status`, and look for 5xx responses in this node's access log.
      runbook: docs/reference/conditions.md#causes
  - alert: RoadsteadErrorBudgetAtRisk
    expr: sum_over_time(roadstead:failures:rate3m[30m]) > 0.006 * sum_over_time(roadstead:requests:rate3m[30m]) and sum_over_time(roadstead:failures:rate3m[6h]) > 0.006 * sum_over_time(roadstead:requests:rate3m[6h]) and sum_over_time(roadstead:failures:rate3m[6h:1m]) * 60 > 5
    for: 35m
    labels: {severity: warning}
    annotations:
      summary: More than 0.6% of the requests for {{ $labels.requests }} keep failing
      description: Run `roadstead status`, and look for 5xx responses in this node's access log.
      runbook: docs/reference/conditions.md#causes
  # Three causes stop both pulls and pushes, and page here. For the others, a node that accepts no
  # pushes or has lost a blob pages under that name. Failing new connections alone do not page, because
  # the open ones usually suffice. If they do not, the error budget pages. A quota or a stop alone is deliberate.
  - alert: RoadsteadRequestsBlocked
    expr: >-
      (roadstead_serving{requests="pulls"} < 1 or roadstead_serving == 0.5)
      unless on (instance) max_over_time(roadstead_drill_active[1m]) > 0
      unless on (instance, requests) (roadstead_serving{requests="pulls"}
      and on (instance) (roadstead_writable == 0 or roadstead_blobs_lost > 0)
      unless on (instance) roadstead_serving_problem{cause=~"certificate|auth_max_stale|other_cluster"} > 0)
      unless on (instance) (roadstead_serving_problem{cause="new_connections"} > 0 unless on (instance)
      roadstead_serving_problem{cause=~"ack|address|auth_max_stale|certificate|full_disk|other_cluster|replicas|server_errors"} > 0)
      unless on (instance, requests) (roadstead_serving{requests="pushes"} and on (instance) roadstead_serving_problem{cause="quota"} > 0
      unless on (instance) roadstead_serving_problem{cause=~"ack|address|full_disk|server_errors"} > 0)
      unless on (instance) roadstead_serving_problem{cause="stopping"} > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: Some or all {{ $labels.requests }} through this node cannot succeed
      description: >-
        {{ range printf "roadstead_serving_problem{instance='%s'} > 0" $labels.instance | query }}Cause: {{ . | label "cause" }}. {{ end }}Run `roadstead status` against this region. If it cannot connect, use `--data-dir` on the node.
      runbook: docs/reference/conditions.md#causes
  # The node decides by account whether rejections persist, and never reports a person here.
  - alert: RoadsteadCredentialsRejected
    expr: roadstead_condition{code="logins_failing"} > 0
    labels: {severity: critical, code: logins_failing}
    annotations:
      summary: A robot account or CI identity that recently worked keeps failing to log in
      description: Run `roadstead status` as an administrator to see the account and the reason.
      runbook: docs/reference/conditions.md#logins_failing
  - alert: RoadsteadCredentialsRejected
    expr: roadstead_condition{code="logins_rejected"} > 0
    for: 5m
    labels: {severity: warning, code: logins_rejected}
    annotations:
      summary: A robot account or CI identity that recently worked has failed to log in
      description: Run `roadstead status` as an administrator to see the account and the reason.
      runbook: docs/reference/conditions.md#logins_rejected
  - alert: RoadsteadExpiring
    expr: roadstead_expiry_timestamp_seconds > 0
    for: 2m
    labels: {severity: warning, code: expiring}
    annotations:
      summary: "Something in use expires soon or has expired: {{ $labels.kind }}"
      description: Run `roadstead status` as an administrator to see what it is and how to renew it.
      runbook: docs/reference/conditions.md#expiring
  - alert: RoadsteadCertificateFilesWrong
    expr: roadstead_serving_problem{cause="certificate_files"} > 0
    for: 2m
    labels: {severity: warning, code: certificate_files}
    annotations:
      summary: This node's certificate files were rejected, or do not suit all clients
      description: Run `roadstead status` as an administrator to see why. Correct the files before the node restarts.
      runbook: docs/reference/conditions.md#certificate_files
  - alert: RoadsteadTrustedRootOutdated
    expr: roadstead_serving_problem{cause="trusted_root"} > 0
    for: 1m
    labels: {severity: warning, code: trusted_root_outdated}
    annotations:
      summary: A signer's trusted root lacks the authority of a new signature
      description: Newly signed images count as unsigned. Run `roadstead status` as an administrator to see the signer.
      runbook: docs/reference/conditions.md#trusted_root_outdated
  - alert: RoadsteadUpstreamFailing
    expr: increase(roadstead_upstream_failures_total[3m]) > 0
    for: 4m
    labels: {severity: warning, code: upstream_failing}
    annotations:
      summary: Requests to upstream {{ $labels.upstream }} are failing
      description: Only cached images can be pulled. Run `roadstead upstream test {{ $labels.upstream }}`.
      runbook: docs/reference/conditions.md#upstream_failing
  - alert: RoadsteadQuotaNearlyFull
    expr: roadstead_condition{code="quota_nearly_full"} > 0
    for: 15m
    labels: {severity: warning, code: quota_nearly_full}
    annotations:
      summary: A prefix uses at least 85% of a quota
      description: Pushes to it are refused once the quota is reached. Run `roadstead usage`.
      runbook: docs/reference/conditions.md#quota_nearly_full
  - alert: RoadsteadBlobLost
    expr: roadstead_scrub_lost > 0 or min_over_time(roadstead_blobs_lost[2m]) > 0
    labels: {severity: critical, code: blobs_lost}
    annotations:
      summary: Some blobs have no intact replica in any region
      description: Run `roadstead risk` to list the affected images, then import them from a restored backup or another registry.
      runbook: docs/reference/conditions.md#blobs_lost
  - alert: RoadsteadBlobsAwaited
    expr: roadstead_condition{code="blobs_awaited"} > 0
    for: 2m
    labels: {severity: warning, code: blobs_awaited}
    annotations:
      summary: Images are unavailable until a region has joined and checked its files
      description: >-
        {{ range printf "roadstead_region_up{instance='%s'} == 0" $labels.instance | query }}Region {{ . | label "to" }} is down. {{ end }}Run `roadstead risk` to list the images and the awaited regions. Delete nothing, because the images may be intact there.
      runbook: docs/reference/conditions.md#blobs_awaited
  - alert: RoadsteadStatesDiffer
    expr: roadstead_state_differs > 0
    for: 5m
    labels: {severity: critical, code: states_differ}
    annotations:
      summary: Regions have different metadata at the same log index
      description: Run `roadstead verify --metadata` to see which regions differ. A node stops automatically if it disagrees with most of the others, but no node has stopped in this case.
      runbook: docs/reference/conditions.md#states_differ
  - alert: RoadsteadLogHalted
    expr: roadstead_halted_log_index > 0
    labels: {severity: critical, code: log_halted}
    annotations:
      summary: '{{ $labels.instance }} cannot apply log entry {{ printf "%.0f" $value }} ({{ $labels.kind }})'
      description: Pulls continue, but pushes and revocations have stopped. Leave the nodes running, and install a fixed release.
      runbook: docs/reference/conditions.md#log_halted
  - alert: RoadsteadOldClusterRunning
    expr: roadstead_old_cluster_running > 0
    for: 2m
    labels: {severity: warning, code: old_cluster_running}
    annotations:
      summary: The cluster from before a restore is running too
      description: Both clusters may accept pushes. Run `roadstead status` to see the addresses, and disable one cluster.
      runbook: docs/reference/conditions.md#old_cluster_running
  - alert: RoadsteadBadCopiesStay
    expr: roadstead_condition{code="replicas_corrupt"} > 0
    for: 1h
    labels: {severity: warning, code: replicas_corrupt}
    annotations:
      summary: Corrupt or missing replicas are not being repaired
      description: A region with an intact replica may be down. Run `roadstead status` to find unreachable regions.
      runbook: docs/reference/conditions.md#replicas_corrupt
  - alert: RoadsteadDiskGoesBad
    expr: increase(roadstead_blob_blocks_bad_total[1h]) > 0
    labels: {severity: warning}
    annotations:
      summary: Blocks on disk failed checksum verification
      description: Clients were served from other replicas. Repeated errors indicate a failing disk.
      runbook: docs/reference/conditions.md#replicas_corrupt
  # Prefetches and repairs fail too, so this also requires failures that clients see. The error budget pages for those.
  - alert: RoadsteadPullsFail
    expr: increase(roadstead_blob_fetches_total{result="failed"}[10m]) > 0 and on (instance) roadstead:failures:rate3m{requests="pulls"} > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Blobs cannot be fetched from any other region
      description: Run `roadstead status` to find unreachable regions, and `roadstead risk` to list the images that only those regions store.
      runbook: docs/reference/conditions.md#blobs_unavailable
  - alert: RoadsteadRequestsWait
    expr: min_over_time(roadstead_held_requests[2m]) > 0 unless on (instance) max_over_time(roadstead_drill_active[1m]) > 0
    for: 3m
    labels: {severity: warning}
    annotations:
      summary: Requests are waiting for a leader or for other regions
      description: Pushes are delayed and then rejected. Run `roadstead status` to check whether the cluster has a quorum.
      runbook: docs/reference/conditions.md#no_quorum
  # `for` exceeds the window, so that one burst raises no alert.
  - alert: RoadsteadReadsAreOld
    expr: increase(roadstead_marked_reads_total[2m]) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: This region may be serving stale tags
      description: The region cannot reach the leader. It serves its local data and reports the staleness in each response.
      runbook: docs/reference/conditions.md#stale
  - alert: RoadsteadDown
    expr: absent(roadstead_writable) unless on () roadstead:unscraped_regions > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: Prometheus cannot scrape any Roadstead node
      description: Every node is down or unreachable, so no other alert can fire. Run `roadstead status` and read the nodes' logs.
      runbook: docs/reference/conditions.md#region_unreachable
  # A Prometheus that scrapes only some regions cannot tell a restart from an outage of the cluster.
  - alert: RoadsteadDown
    expr: absent(roadstead_writable) and on () roadstead:unscraped_regions > 0
    for: 2m
    labels: {severity: warning, scope: regional}
    annotations:
      summary: The Roadstead regions that this Prometheus scrapes are down
      description: The other regions may still be serving. Run `roadstead status` against one of them.
      runbook: docs/reference/conditions.md#region_unreachable
  # If all regions were down, no other Prometheus would page.
  - alert: RoadsteadDown
    expr: absent(roadstead_writable) and on () roadstead:unscraped_regions > 0
    for: 15m
    labels: {severity: critical, scope: regional}
    annotations:
      summary: The Roadstead regions that this Prometheus scrapes have not come back
      description: This Prometheus cannot see whether the other regions are serving. Run `roadstead status` against one of them.
      runbook: docs/reference/conditions.md#region_unreachable
  - alert: RoadsteadRegionDown
    expr: roadstead_region_up == 0
    for: 2m
    labels: {severity: warning, code: region_unreachable}
    annotations:
      summary: Region {{ $labels.to }} is unreachable
      description: The other regions keep serving pulls, and accept pushes if they have a quorum. After 30 minutes, the replicas in the unreachable region are recreated elsewhere.
      runbook: docs/reference/conditions.md#region_unreachable
  - alert: RoadsteadLinkBroken
    expr: roadstead_region_relayed > 0
    for: 5m
    labels: {severity: warning, code: link_broken}
    annotations:
      summary: Region {{ $labels.to }} is reachable only through a relay
      description: Pushes and pulls continue, but depend on the region that relays them. Run `roadstead status` to see the relay, and check the network and firewalls between the two regions.
      runbook: docs/reference/conditions.md#link_broken
  - alert: RoadsteadRegionStale
    expr: roadstead_staleness_seconds > 15
    for: 2m
    labels: {severity: warning, code: stale}
    annotations:
      summary: This region cannot confirm that it is up to date
      description: The region serves known tags marked as stale, and returns 503 for unknown ones. Run `roadstead status` against this region to find the cause.
      runbook: docs/reference/conditions.md#stale
  - alert: RoadsteadVolumeStalled
    expr: roadstead_volume_stalled > 0 unless on (instance) max_over_time(roadstead_drill_active[1m]) > 0
    for: 1m
    labels: {severity: critical, code: volume_stalled}
    annotations:
      summary: Writes to this node's {{ $labels.volume }} volume hang or fail
      description: The node accepts no pushes, and its region counts as failed. Run `roadstead status` to see the directory and the error, and check the disk and the kernel log.
      runbook: docs/reference/conditions.md#volume_stalled
  - alert: RoadsteadClockWrong
    expr: abs(roadstead_clock_ahead_seconds) > 5
    for: 5m
    labels: {severity: warning, code: clock_skew}
    annotations:
      summary: This region's clock differs from the other regions' clocks
      description: Check time synchronization (NTP). Authentication uses the median of all clocks. If half or more of the clocks are wrong, this one may be right, so run `roadstead status`.
      runbook: docs/reference/conditions.md#clock_skew
  # A cause that has its own critical alert pages under that name. A node that finishes its transfers before a stop does not page.
  - alert: RoadsteadNoPushes
    expr: >-
      roadstead_writable == 0
      unless on (instance) max_over_time(roadstead_drill_active[1m]) > 0
      unless on (instance) roadstead_serving_problem{cause=~"certificate|auth_max_stale|other_cluster|stopping"} > 0
      unless on (instance) ALERTS{alertname=~"Roadstead(VolumeStalled|StoreFailing)"}
      unless on (instance) (roadstead_serving_problem{cause="log_entry"} > 0 and on () ALERTS{alertname="RoadsteadLogHalted"})
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: This region cannot accept pushes
      description: >-
        {{ range printf "roadstead_serving_problem{instance='%s'} > 0" $labels.instance | query }}Cause: {{ . | label "cause" }}. {{ end }}Run `roadstead status` against this region.
      runbook: docs/reference/conditions.md#causes
  - alert: RoadsteadStoreFailing
    expr: roadstead_store_failing{operation!="delete"} > 0
    for: 2m
    labels: {severity: critical, code: bucket_failing}
    annotations:
      summary: This region's bucket is failing {{ $labels.operation }} requests
      description: >-
        {{ with printf "roadstead_store_last_error_timestamp_seconds{instance='%s',operation='%s'}" $labels.instance $labels.operation | query }}The last error was {{ . | first | label "code" }}. {{ end }}Run `roadstead status` to see the store's message. Pulls are served from the cache and from other regions.
      runbook: docs/reference/conditions.md#bucket_failing
  - alert: RoadsteadStoreDeletesFailing
    expr: roadstead_condition{code="bucket_deletes_failing"} > 0
    for: 30m
    labels: {severity: warning, code: bucket_deletes_failing}
    annotations:
      summary: Objects cannot be deleted from this region's bucket
      description: >-
        {{ with printf "roadstead_store_last_error_timestamp_seconds{instance='%s',operation='delete'}" $labels.instance | query }}The last error was {{ . | first | label "code" }}. {{ end }}Garbage collection frees no space. Run `roadstead status` to see the store's message.
      runbook: docs/reference/conditions.md#bucket_deletes_failing
  - alert: RoadsteadStoreOwnershipConflict
    expr: roadstead_store_ownership_conflict > 0
    labels: {severity: critical, code: bucket_conflict}
    annotations:
      summary: Another node or cluster uses this region's bucket prefix
      description: Deletion is suspended. Run `roadstead status` to see the conflict and how to resolve it.
      runbook: docs/reference/conditions.md#bucket_conflict
  - alert: RoadsteadCopiesShort
    expr: sum without (severity) (roadstead_condition{code="under_replicated"}) > 0
    for: 1h
    labels: {severity: warning, code: under_replicated}
    annotations:
      summary: Blobs are under-replicated
      description: Run `roadstead status` to see how many blobs are affected and how long replication will take.
      runbook: docs/reference/conditions.md#under_replicated
  - alert: RoadsteadRegionBehind
    expr: roadstead_condition{code="region_behind"} > 0
    for: 15m
    labels: {severity: warning, code: region_behind}
    annotations:
      summary: This region has lacked a replica for more than 30 minutes
      description: The region needs other regions to serve some images. Run `roadstead status`, and read the columns STORED and BEHIND.
      runbook: docs/reference/conditions.md#region_behind
  - alert: RoadsteadDiskFull
    expr: sum without (severity, code) (roadstead_condition{code=~"disk_low|disk_nearly_full|disk_full"}) > 0
    for: 10m
    labels: {severity: warning, code: disk_low}
    annotations:
      summary: The blob volume is running out of space
      description: Pushes are rejected before the volume is full, while pulls continue. Enlarge the volume, or follow the advice of `roadstead status`.
      runbook: docs/reference/conditions.md#disk_low
  - alert: RoadsteadMetadataDiskFull
    expr: sum without (severity, code) (roadstead_condition{code=~"metadata_volume_low|metadata_volume_full"}) > 0
    for: 10m
    labels: {severity: warning, code: metadata_volume_low}
    annotations:
      summary: The metadata volume has less than 20% and less than 10 GiB free
      description: Manifest pushes are rejected before the volume is full. Enlarge the volume, or delete images.
      runbook: docs/reference/conditions.md#metadata_volume_low
  - alert: RoadsteadSnapshotOverdue
    expr: roadstead_metadata_log_since_snapshot_bytes > 320 * 1024 * 1024 and roadstead_metadata_snapshot_age_seconds > 900
    for: 5m
    labels: {severity: warning, code: snapshot_overdue}
    annotations:
      summary: The Raft log keeps growing without a new metadata snapshot
      description: The log fills the metadata volume, and a restart after a crash takes longer. Check the node's log and the volume's free space.
      runbook: docs/reference/conditions.md#snapshot_overdue
  - alert: RoadsteadSecretsKeyMissing
    expr: roadstead_secrets_key_missing == 1
    for: 2m
    labels: {severity: critical, code: secrets_key_missing}
    annotations:
      summary: This node's key file lacks the key of the cluster's secrets
      description: The node works, but could not restart. Put the key back before you restart any node, and check with `roadstead secrets status`.
      runbook: docs/reference/conditions.md#secrets_key_missing
  - alert: RoadsteadCertificateEnds
    expr: 0 < roadstead_certificate_expires_timestamp_seconds < time() + 604800 unless on (instance) roadstead_expiry_timestamp_seconds{kind="certificate"} == 0
    for: 1h
    labels: {severity: critical}
    annotations:
      summary: This node's peer certificate expires within a week
      description: Other regions will reject the node once the certificate expires. Inspect the certificate with `roadstead certs check`.
      runbook: docs/reference/conditions.md#expiring
  - alert: RoadsteadRegistryCertificateExpiring
    expr: 0 < roadstead_registry_certificate_expires_timestamp_seconds < time() + 604800 unless on (instance) roadstead_expiry_timestamp_seconds{kind="certificate"} == 0
    for: 15m
    labels: {severity: critical}
    annotations:
      summary: The certificate that this node presents to clients expires within a week
      description: Clients cannot push or pull through this node once the certificate expires. Replace the certificate and key files, which the node reloads without a restart.
      runbook: docs/reference/conditions.md#expiring
  - alert: RoadsteadJobFailing
    expr: roadstead_condition{code="job_failing"} > 0
    for: 15m
    labels: {severity: warning, code: job_failing}
    annotations:
      summary: A background job is failing
      description: The job is retried automatically. Run `roadstead jobs` to see its last error.
      runbook: docs/reference/conditions.md#job_failing
  - alert: RoadsteadJobStalled
    expr: roadstead_condition{code="job_stalled"} > 0
    for: 15m
    labels: {severity: warning, code: job_stalled}
    annotations:
      summary: A background job is stalled
      description: The current run is taking much longer than expected. Run `roadstead jobs`, and check this node's log and disks.
      runbook: docs/reference/conditions.md#job_stalled
  - alert: RoadsteadLoopPanicked
    expr: roadstead_loop_panicked > 0
    labels: {severity: warning, code: loop_panicked}
    annotations:
      summary: Background loop {{ $labels.name }} has {{ $labels.state }} after a panic
      description: Restart the node if the loop has stopped or keeps panicking. Report the `panicked at` message in its log as a bug.
      runbook: docs/reference/conditions.md#loop_panicked
  - alert: RoadsteadTransferFailing
    expr: roadstead_condition{code="replication_rule_failing"} > 0
    for: 15m
    labels: {severity: warning, code: replication_rule_failing}
    annotations:
      summary: A scheduled import or export is failing or overdue
      description: New images are not being copied. Run `roadstead transfers` to see the last run and its error.
      runbook: docs/reference/conditions.md#replication_rule_failing
  - alert: RoadsteadInUseReportOverdue
    expr: roadstead_in_use_reports_overdue > 0
    for: 5m
    labels: {severity: warning, code: reports_overdue}
    annotations:
      summary: A Kubernetes cluster has stopped reporting the images that it uses
      description: Automatic deletions skip the images that were pushed since its last report. Run `roadstead in-use list` to find the cluster.
      runbook: docs/reference/conditions.md#reports_overdue
  - alert: RoadsteadInUseReportDenied
    expr: roadstead_in_use_reports_denied > 0
    for: 5m
    labels: {severity: warning, code: reports_denied}
    annotations:
      summary: A Kubernetes cluster uses images that its reporter may not protect
      description: Retention can delete the images that it deploys from those repositories. Run `roadstead in-use list`, and grant the reporter pull and report.
      runbook: docs/reference/conditions.md#reports_denied
  - alert: RoadsteadPullSecretFailing
    expr: roadstead_condition{code="pull_secret_failing"} > 0
    for: 12m
    labels: {severity: warning, code: pull_secret_failing}
    annotations:
      summary: A pull secret does not work, or is not being refreshed
      description: Run `roadstead in-use list` to find the namespace, and check the CronJob roadstead-refresher in its cluster.
      runbook: docs/reference/conditions.md#pull_secret_failing
  - alert: RoadsteadRunningImagesNotCached
    expr: roadstead_condition{code="running_images_not_cached"} > 0
    for: 15m
    labels: {severity: warning, code: running_images_not_cached}
    annotations:
      summary: Running images would not survive an outage of their registry
      description: Their upstream has `--cache-running`, but fetching them fails. Run `roadstead in-use list` for the reasons.
      runbook: docs/reference/conditions.md#running_images_not_cached
  - alert: RoadsteadPrefixFrozen
    expr: roadstead_condition{code="frozen"} > 0
    for: 15m
    labels: {severity: warning, code: frozen}
    annotations:
      summary: A freeze refuses pushes and suspends retention
      description: Run `roadstead status` to find the prefix. Silence this alert if the freeze is meant to last.
      runbook: docs/reference/conditions.md#frozen
  - alert: RoadsteadClusterWithoutFallback
    expr: roadstead_condition{code="consumer_without_fallback"} > 0
    # Longer than two reports, so that one failed probe raises no alert.
    for: 12m
    labels: {severity: warning, code: consumer_without_fallback}
    annotations:
      summary: A Kubernetes cluster has no working fallback region
      description: Its pulls stop if one region fails. Run `roadstead in-use list` to find the cluster and the failing addresses.
      runbook: docs/reference/conditions.md#consumer_without_fallback
  - alert: RoadsteadRolloutFailed
    expr: roadstead_rollout_failed > 0
    for: 2m
    labels: {severity: critical, code: rollout_failed}
    annotations:
      summary: A rollout has left a region worse than before
      description: The other regions keep their old version. Run `roadstead status` for the reason, and correct or revert the change.
      runbook: docs/reference/conditions.md#rollout_failed
  - alert: RoadsteadBackupOld
    expr: roadstead_condition{code="backup_old"} > 0
    for: 15m
    labels: {severity: warning, code: backup_old}
    annotations:
      summary: The last successful backup is more than two days old
      description: Check the output of the scheduled `roadstead backup create`. `roadstead backup list LOCATION` shows the existing restore points.
      runbook: docs/reference/conditions.md#backup_old
  - alert: RoadsteadDrillOverdue
    expr: roadstead_drill_overdue > 0
    for: 5m
    labels: {severity: warning, code: drill_overdue}
    annotations:
      summary: The scheduled drill of region {{ $labels.to }} is overdue
      description: Look for refused drills in `roadstead drill history`, and read the output of the scheduled job.
      runbook: docs/reference/conditions.md#drill_overdue
  - alert: RoadsteadNoTolerance
    expr: roadstead_condition{code="no_tolerance"} > 0
    for: 10m
    labels: {severity: warning, code: no_tolerance}
    annotations:
      summary: The cluster has three or more regions, but the loss of any voter would stop all pushes
      description: Promote a learner, or add a witness. Run `roadstead status` to see the roles.
      runbook: docs/reference/conditions.md#no_tolerance
  - alert: RoadsteadNewConnectionsFail
    expr: roadstead_condition{code="new_connections_fail"} > 0
    for: 2m
    labels: {severity: warning, code: new_connections_fail}
    annotations:
      summary: This node cannot open new connections to another region
      description: Restart no node, because only the open connections work. Run `roadstead status --check-connections`, and correct the firewall or the certificates.
      runbook: docs/reference/conditions.md#new_connections_fail
  # Every failure or warning in the status reaches this alert, unless one with its code is pending or firing.
  - alert: RoadsteadCondition
    expr: >-
      sum without (severity) (roadstead_condition{severity!="notice"}) > 0
      unless on (instance, code) ALERTS{alertname!="RoadsteadCondition"}
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: The status has reported {{ $labels.code }} for 15 minutes
      description: Run `roadstead status` as an administrator to see the message and the next step.
      runbook: docs/reference/conditions.md#{{ $labels.code }}
