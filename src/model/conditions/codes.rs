//! The code of every condition, with its meaning and the next step.
//!
//! The status lists conditions in this order, most urgent first. A released code is never renamed or
//! reused. `ROADSTEAD_BLESS=1 cargo test --lib docs_tests` updates `docs/reference/conditions.md`.

use crate::model::conditions::code::{AtFinalize, Code};
use crate::model::conditions::condition::Condition;
use crate::model::service::Availability::{Degraded, No, Yes};

/// Defines a constant for each code, and lists all of them in `GROUPS`.
macro_rules! codes {
    ($($group:literal { $($name:ident = $code:expr;)* })*) => {
        $($(pub(crate) const $name: Code = $code;)*)*

        /// Every code, under the heading of its group.
        pub(crate) const GROUPS: &[(&str, &[Code])] = &[$(($group, &[$($name),*])),*];
    };
}

/// Returns every code, most urgent first.
pub(crate) fn all() -> impl Iterator<Item = &'static Code> {
    GROUPS.iter().flat_map(|(_, codes)| *codes)
}

/// Returns whether the effect of `condition` on requests is an operator's choice, and not a fault.
pub(crate) fn is_deliberate(condition: &Condition) -> bool {
    [FROZEN, REGION_DRAINING, QUOTA_NEARLY_FULL]
        .iter()
        .any(|code| code.matches(condition))
}

codes! {
"Consensus" {
    OTHER_CLUSTER = Code::failure("other_cluster")
    .with_cause("other_cluster", Degraded, No)
    .described(
        "Another lineage of this cluster has a quorum, so this one refuses pushes and may serve \
         old tags.",
        "Choose the lineage that continues, and disable the nodes of the other one.",
        "operate/disaster-recovery.md#two-clusters",
    );
    LOG_HALTED = Code::failure("log_halted").with_cause("log_entry", Yes, No).described(
        "A node cannot apply a log entry. It serves the state from before that entry, without \
         later revocations.",
        "Leave the nodes running, and install a fixed release.",
        "operate/halted-log.md",
    );
    MIGRATION_WAITING = Code::failure("migration_waiting")
    .with_cause("upgrade", No, No)
    .described(
        "A node serves no client, because the cluster runs a release before 0.8.0 or still has its \
         data.",
        "Follow the message, which says what the node is waiting for.",
        "operate/upgrades.md#upgrade-from-an-older-release",
    );
    RELEASE_TOO_OLD = Code::failure("release_too_old").described(
        "A node runs a release before 0.8.0. It prevents the migration, or receives no changes if the \
         cluster is already migrated.",
        "Start the current release on that node.",
        "operate/upgrades.md#upgrade-from-an-older-release",
    );
    NO_QUORUM = Code::failure("no_quorum").with_cause("quorum", Yes, No).described(
        "A node has no contact with a leader that has a majority of the voters. For another \
         region's learner or standby, this is only a warning.",
        "Restart the other voters, or repair the network. To recover from a permanent loss of \
         the quorum, see `roadstead recover --help`.",
        "operate/troubleshooting.md#pushes-fail-with-503",
    );
    WRITES_STALLED = Code::failure("writes_stalled").with_cause("quorum", Yes, No).described(
        "A majority of the voters answers the leader's heartbeats, but the leader has committed no \
         write for 10 seconds. The usual cause is a path that drops large packets.",
        "Check the MTU and the packet loss between the voters, or bring back a voter that is down.",
        "operate/troubleshooting.md#large-packets-are-lost",
    );
    ARBITER_CANNOT_DECIDE = Code::failure("arbiter_cannot_decide").described(
        "One of two voters is unreachable, and the other may not take over. It may lack the latest \
         writes, has restarted, or cannot use the arbiter.",
        "Bring the other region back, or restore access to the arbiter's store. If that region is \
         permanently lost, see `roadstead recover --help`.",
        "install/two-regions.md#when-the-arbiter-cannot-decide",
    );
    LEADER_UNKNOWN = Code::failure("leader_unknown").with_cause("quorum", Yes, No).described(
        "The responding node cannot follow the leader, because its metadata volume is stalled.",
        "Push to another region, and request the status there. Then check the disk of this \
         node.",
        "operate/troubleshooting.md#a-disk-is-stalled",
    );
    NOT_JOINED = Code::failure("not_joined").with_cause("quorum", Yes, No).described(
        "The responding node has not joined a cluster yet.",
        "Check that the other nodes can reach the address in `peer.advertise`, and read this \
         node's log.",
        "operate/troubleshooting.md#a-node-cannot-join-or-start",
    );
    TAG_READS_FAIL = Code::failure("tag_reads_fail").with_cause("quorum", Degraded, Yes).described(
        "There is no quorum, and a policy sets `tag-reads=linearizable`. Pulls by tag fail \
         under that policy, while pulls by digest work.",
        "Restore the quorum.",
        "operate/troubleshooting.md#pulls-fail-with-503",
    );
}

"Regions and their storage" {
    REGION_UNREACHABLE = Code::failure("region_unreachable")
    .with_cause("unreachable", No, No)
    .described(
        "No node of a region responds, or all of them are shutting down. For a learner, this is \
         only a warning.",
        "Start the region's node, or repair its network. Replace or remove a region that has \
         failed permanently.",
        "operate/troubleshooting.md#a-region-is-unreachable",
    );
    REGION_JOINING = Code::failure("region_joining").described(
        "A region is a member, but has not assumed its role yet.",
        "Wait until the region has caught up. If it makes no progress, read its log.",
        "operate/troubleshooting.md#a-node-cannot-join-or-start",
    );
    REGION_DRAINING = Code::failure("region_draining").with_cause("draining", Yes, No).described(
        "A region is handing over its replicas, and accepts no new ones. After the grace period, it \
         refuses pushes. This pages nobody, and does not change `writable`.",
        "Remove the region when the drain is complete, or cancel the drain.",
        "operate/regions.md",
    );
    VOLUME_STALLED = Code::failure("volume_stalled").with_cause("stalled_disk", Yes, No).described(
        "Writes to a volume hang or keep failing, or the blob volume is not mounted. On a standby, \
         this is only a warning.",
        "Check the disk, its mount, its permissions and the kernel log, or replace the node.",
        "operate/troubleshooting.md#a-disk-is-stalled",
    );
    DISK_FULL = Code::failure("disk_full").with_cause("full_disk", Yes, No).described(
        "A blob volume has only its reserve left. On a standby, this is only a warning.",
        "Expand the volume, or free space. `roadstead gc plan` shows what uses it.",
        "operate/troubleshooting.md#pushes-fail-with-507-disk-full",
    );
    METADATA_VOLUME_FULL = Code::failure("metadata_volume_full")
    .with_cause("full_disk", Yes, No)
    .described(
        "A metadata volume lacks the free space for further manifests. On a standby, this is \
         only a warning.",
        "Expand the volume, or delete images and empty the recycle bin.",
        "operate/troubleshooting.md#pushes-fail-with-507-disk-full",
    );
    BUCKET_FAILING = Code::failure("bucket_failing").with_cause("bucket", Yes, No).described(
        "A region cannot read from or write to its bucket. It serves pulls from its cache and \
         from other regions.",
        "Push to another region. Check the bucket's credentials, permissions and network.",
        "operate/troubleshooting.md#object-storage-is-failing",
    );
    BUCKET_CONFLICT = Code::failure("bucket_conflict").described(
        "Another node or cluster uses a region's bucket prefix, so the region has suspended \
         deletion.",
        "Stop the other user of the prefix, and then run `roadstead region reclaim-blobs`.",
        "operate/troubleshooting.md#object-storage-is-failing",
    );
    PUSHES_UNDER_REPLICATED = Code::failure("pushes_under_replicated").described(
        "Pushes that `on-unmet=accept` allowed are still stored in fewer regions than their \
         policy requires. Each manifest counts, so one push of a multi-platform image counts once \
         for each platform and attestation.",
        "Restore the missing regions. `roadstead risk` lists the images.",
        "operate/troubleshooting.md#blobs-are-under-replicated",
    );
    ACTIVE_NODE_UNREACHABLE = Code::failure("active_node_unreachable").described(
        "A region's active node does not respond, and no standby has taken over.",
        "Wait for the failover, or restart the active node.",
        "operate/troubleshooting.md#a-region-is-unreachable",
    );
    REGION_GONE = Code::failure("region_gone").described(
        "A region was unreachable for so long that its replicas are being recreated in other \
         regions.",
        "Bring the region back, or replace or remove it.",
        "operate/troubleshooting.md#a-region-is-unreachable",
    );
    NO_UPDATES = Code::failure("no_updates").with_cause("stale", Yes, No).described(
        "A node responds, but the leader cannot connect to it, so it receives no changes. For \
         another region's learner or standby, this is only a warning.",
        "Check the firewall in front of the node, and its `peer.advertise`.",
        "operate/troubleshooting.md#pulls-return-an-old-image",
    );
    STALE = Code::failure("stale").with_cause("stale", Yes, No).described(
        "No leader has recently confirmed that a node is up to date.",
        "Check the network between the node and the leader, and the node's disk.",
        "operate/troubleshooting.md#pulls-return-an-old-image",
    );
    INVENTORY_UNFINISHED = Code::failure("inventory_unfinished").described(
        "A node has not compared its blobs with the metadata since it started, so its replicas \
         are not confirmed.",
        "Wait for the inventory to finish. It needs a quorum and working storage.",
        "operate/troubleshooting.md#blobs-are-under-replicated",
    );
    STATES_DIFFER = Code::failure("states_differ").described(
        "Nodes have different metadata at the same log index, and no majority shows which of \
         them is wrong.",
        "Run `roadstead verify --metadata` to see which regions differ.",
        "operate/troubleshooting.md#metadata-is-corrupt-or-differs-between-regions",
    );
}

"Replicas" {
    BLOBS_UNAVAILABLE = Code::failure("blobs_unavailable")
    .with_cause("replicas", Degraded, Yes)
    .described(
        "Some blobs have no replica in a working region.",
        "Restore the regions that store them. `roadstead risk` lists the images that cannot be \
         pulled.",
        "operate/troubleshooting.md#pulls-fail-with-503",
    );
    BLOBS_AWAITED = Code::failure("blobs_awaited").described(
        "Images need blobs that no member is known to store, but a region that has yet to rejoin \
         or to finish its inventory may have them.",
        "Start the regions that the message names, and delete nothing. `roadstead risk` lists the \
         images.",
        "operate/integrity-checks.md#recover-a-lost-blob",
    );
    BLOBS_LOST = Code::failure("blobs_lost").described(
        "Images need blobs that no member stores, and no awaited region can have. It is a warning \
         while only an integrity check reports the loss.",
        "Import the images from a restored backup or another registry. `roadstead risk` lists the \
         images.",
        "operate/integrity-checks.md#recover-a-lost-blob",
    );
    UNDER_REPLICATED = Code::failure("under_replicated").described(
        "Blobs have fewer replicas than their policy requires. It is a warning while \
         replication progresses. The first minute of routine replication after a push is not \
         reported.",
        "If replication has stopped, restore the regions that should store the replicas, or \
         expand their volumes.",
        "operate/troubleshooting.md#blobs-are-under-replicated",
    );
    BELOW_ACK = Code::failure("below_ack").described(
        "Blobs are available in fewer regions than the lowest `ack` of any policy.",
        "Restore the missing regions, and stop no other region until then. `roadstead risk` \
         lists the images.",
        "operate/troubleshooting.md#blobs-are-under-replicated",
    );
    REGION_BEHIND = Code::warning("region_behind").described(
        "A region has lacked a replica that its policies require for more than 15 minutes. It \
         fetches such a blob from another region on a pull, which fails if it is partitioned.",
        "Wait if `STORED` rises in `roadstead status`. Otherwise, check the region's free space \
         and its links to the other regions.",
        "operate/monitoring.md#replication-lag",
    );
}

"Nodes" {
    LOGINS_STALE = Code::failure("logins_stale")
    .with_cause("auth_max_stale", Degraded, No)
    .described(
        "A node has had no contact with a leader for longer than `registry.auth_max_stale`, so \
         it serves only anonymous pulls.",
        "Restore the quorum, or restart the node without that setting.",
        "operate/troubleshooting.md#pulls-fail-with-503",
    );
    DISK_NEARLY_FULL = Code::failure("disk_nearly_full")
    .with_cause("full_disk", Yes, Degraded)
    .described(
        "A blob volume has too little free space for large layers.",
        "Expand the volume, or free space. `roadstead gc plan` shows what uses it.",
        "operate/troubleshooting.md#pushes-fail-with-507-disk-full",
    );
    LOOP_PANICKED = Code::failure("loop_panicked").described(
        "A background loop has stopped after a panic. A loop that has restarted is a warning \
         for 15 minutes.",
        "Restart the node if the loop has stopped or keeps panicking. Report the `panicked at` \
         message in its log as a bug.",
        "operate/troubleshooting.md#a-background-loop-has-panicked",
    );
    REGISTRY_CERTIFICATE_INVALID = Code::failure("registry_certificate_invalid")
    .with_cause("certificate", No, No)
    .described(
        "The certificate that a node presents to clients has expired, is not valid yet, is not for \
         servers, or covers none of `registry.external_urls`. With `registry.trusted_proxies`, the \
         names do not count.",
        "Replace the certificate and key files, which the node reloads without a restart.",
        "operate/troubleshooting.md#registry-certificate-is-about-to-expire",
    );
    ADDRESS_UNREACHABLE = Code::failure("address_unreachable")
    .with_cause("address", Degraded, Degraded)
    .described(
        "A region's registry address keeps failing for every other region that used to reach it. \
         If only one region can test the address, this is a warning without an effect.",
        "Check the firewall, the load balancer, the DNS record and the certificate of the address. \
         If it is closed to the other regions on purpose, set `registry.check_addresses = false`.",
        "operate/troubleshooting.md#a-registry-address-is-unreachable",
    );
    SERVER_ERRORS = Code::warning("server_errors").with_cause("server_errors", Yes, Yes).described(
        "A node keeps answering valid requests with server errors, and no other condition explains \
         them. Pulls or pushes are degraded if most of them fail, for several clients.",
        "Run `roadstead status` as an administrator to see the latest cause, and search the node's \
         log for its request ID.",
        "operate/troubleshooting.md#requests-fail-with-server-errors",
    );
    PEER_CERTIFICATE_INVALID = Code::failure("peer_certificate_invalid").described(
        "A node's peer certificate has expired, or is not valid yet. Open connections keep \
         working, but new ones fail.",
        "Replace the certificate before any node restarts.",
        "operate/troubleshooting.md#peer-certificate-is-rejected-or-about-to-expire",
    );
    NODE_STOPPING = Code::failure("node_stopping").with_cause("stopping", Degraded, No).described(
        "A node is shutting down, and refuses new transfers near the end. For another region's \
         learner or standby, this is only a warning.",
        "Wait for the node to restart, and stop no other region until then.",
        "operate/troubleshooting.md#a-region-is-unreachable",
    );
    SURVIVOR_AWAITED = Code::failure("survivor_awaited").described(
        "A region survived a recovery, and has not rejoined yet. It counts as down. For a learner, \
         this is only a warning.",
        "Apply the recovery plan on the region's node, and start it. If a node is running, the \
         message says what it waits for. Give up with `roadstead region cancel-add` only if the \
         disk is destroyed.",
        "operate/disaster-recovery.md#several-survivors",
    );
    REPLACEMENT_AWAITED = Code::failure("replacement_awaited").described(
        "A region awaits its replacement. For a learner, this is only a warning.",
        "Start the region's new node, or give up with `roadstead region cancel-add`.",
        "operate/regions.md",
    );
    ROLLOUT_FAILED = Code::failure("rollout_failed").described(
        "A Helm rollout has left a region worse than before. The other regions keep their old \
         version.",
        "Correct or revert the change.",
        "operate/rollouts.md#failed-rollouts",
    );
    SECRETS_KEY_MISSING = Code::failure("secrets_key_missing").described(
        "A node's key file lacks the key of the cluster's secrets. The node works, but could \
         not restart.",
        "Put the key back before you restart any node, and check with `roadstead secrets \
         status`.",
        "operate/secrets.md#the-key-file",
    );
    ACK_UNMET = Code::failure("ack_unmet").with_cause("ack", Yes, No).described(
        "Fewer regions can store blobs than an `ack` policy requires. If that policy covers \
         only a prefix, pushes are degraded.",
        "Restore a region, or accept fewer replicas with `roadstead policy set PREFIX \
         on-unmet=accept`.",
        "operate/troubleshooting.md#pushes-fail-with-503",
    );
}

"Failover" {
    NO_TOLERANCE = Code::warning("no_tolerance").described(
        "The cluster has three or more regions, but fewer than three voters. The loss of any \
         voter would stop all pushes.",
        "Promote a learner with `roadstead region promote`, or add a witness.",
        "operate/regions.md",
    );
    ARBITER_MISMATCH = Code::warning("arbiter_mismatch").described(
        "Only one of the two voters has an arbiter in its configuration, or they name different \
         stores. The loss of a region can stop all pushes.",
        "Give `arbiter.store` the same value in both regions, and restart one region at a time.",
        "install/two-regions.md#set-up-an-arbiter",
    );
    ARBITER_UNUSABLE = Code::warning("arbiter_unusable").described(
        "A voter cannot reach the arbiter's store, the store ignores conditional writes, or the \
         object is missing or damaged. This stops nothing while both regions work, but that voter \
         cannot continue alone.",
        "Check the store's credentials, permissions and network, and that it enforces conditional \
         writes. The leader replaces a missing or damaged object while both regions work.",
        "install/two-regions.md#check-the-arbiter",
    );
    ARBITER_MISSING_ON_STANDBY = Code::warning("arbiter_missing_on_standby").described(
        "The cluster uses an arbiter, but a standby has none in its configuration. After that node \
         has taken over, the loss of a region would stop all pushes.",
        "Give the standby the same `[arbiter]` settings and credentials as its region's active \
         node, and restart it.",
        "install/two-regions.md#set-up-an-arbiter",
    );
    ARBITER_ENROLLMENT_FAILING = Code::warning("arbiter_enrollment_failing").described(
        "The leader has failed to add, replace or remove the arbiter's object, and keeps trying.",
        "Run `roadstead status` as an administrator to see the error. Check that both regions can \
         read and write the same store.",
        "install/two-regions.md#check-the-arbiter",
    );
    ARBITER_AWAITS_FINALIZE = Code::warning("arbiter_awaits_finalize").described(
        "An arbiter is configured, but the cluster version does not allow one yet.",
        "Upgrade every node, and run `roadstead upgrade finalize`.",
        "install/two-regions.md#set-up-an-arbiter",
    );
    ARBITER_HELD = Code::warning("arbiter_held").described(
        "One of two voters holds the arbiter, and may have writes that the other lacks. The other \
         region cannot take over.",
        "Bring the other region back, and keep the holder running. The holder releases the arbiter \
         when the other region has caught up.",
        "install/two-regions.md#when-a-region-fails",
    );
    NEW_CONNECTIONS_FAIL = Code::warning("new_connections_fail")
    .with_cause("new_connections", Yes, Yes)
    .described(
        "A node reaches a peer only over connections that are already open, so a restart of \
         either node would cut the link. Pulls and pushes are degraded if they depend on such \
         peers.",
        "Correct the firewall, the load balancer or the peer certificates before any node \
         restarts. Confirm with `roadstead status --check-connections`.",
        "operate/troubleshooting.md#new-connections-between-regions-fail",
    );
    LINK_BROKEN = Code::warning("link_broken").described(
        "A region reaches another one only through a relay.",
        "Check the network and the firewalls between the two regions.",
        "operate/troubleshooting.md#a-link-is-broken",
    );
    NODE_UNREACHABLE = Code::warning("node_unreachable").described(
        "A node does not respond, but the other nodes of its region do.",
        "Restart the node, or remove it with `roadstead region remove-node`.",
        "operate/troubleshooting.md#a-region-is-unreachable",
    );
    STANDBY_BUCKET_FAILING = Code::warning("standby_bucket_failing").described(
        "A standby cannot use the bucket that works for its region's active node, so a failover \
         would fail.",
        "Check the standby's credentials and network.",
        "operate/troubleshooting.md#object-storage-is-failing",
    );
    MAINTENANCE = Code::warning("maintenance").described(
        "A region is in maintenance, in a drill or in its turn of a rollout. Its health checks \
         may fail, but direct requests succeed.",
        "End a forgotten one with `roadstead maintenance end` or `roadstead drill abort`.",
        "operate/failover-drills.md",
    );
    ROLLOUT_VERIFYING = Code::warning("rollout_verifying").described(
        "A region has changed its revision, and fails a check that it passed before. It may still \
         be starting, or waiting for a load balancer to register it.",
        "Wait up to ten minutes for the rollout to be accepted or to fail. If the change is wrong, \
         correct it without waiting.",
        "operate/rollouts.md#slow-rollouts",
    );
    SHARED_STORE = Code::warning("shared_store").described(
        "Several regions use one bucket or storage account, so their replicas can fail \
         together.",
        "Give each region its own store, or set `blobs.geo_replicated` if the store is geo-replicated.",
        "install/object-storage.md",
    );
    CONSUMER_CUT_OFF = Code::warning("consumer_cut_off").described(
        "A Kubernetes cluster that reports its images in use can reach no working region.",
        "Run `roadstead in-use list` to see the failing addresses.",
        "administer/images-in-use.md#failover-paths",
    );
    CONSUMER_WITHOUT_FALLBACK = Code::warning("consumer_without_fallback").described(
        "A Kubernetes cluster has no verified path to a second region.",
        "Run `roadstead in-use list` to see its paths, and add or repair one.",
        "administer/images-in-use.md#failover-paths",
    );
    WARM_REGION_MISSING = Code::warning("warm_region_missing").described(
        "A report of images in use names a warm region that stores no replicas.",
        "Name another region in that report.",
        "administer/images-in-use.md",
    );
    DRILL_FAILED = Code::warning("drill_failed").described(
        "A check failed in a drill of a region, and has not passed in a later drill of the same \
         scenario.",
        "Read the report with `roadstead drill report`, correct the cause, and repeat the drill. If \
         layer files are missing, `roadstead scrub run` corrects the replica records and repairs the \
         files.",
        "operate/failover-drills.md#results-and-reports",
    );
    DRILL_IMAGES_UNREADABLE = Code::warning("drill_images_unreadable").described(
        "A drill could not read some running or recently pulled images even before its fault. An \
         image that a policy denies, or that the registry does not have, does not count.",
        "Find the images with `roadstead drill report`. If layer files are missing, `roadstead scrub \
         run` corrects the replica records and repairs the files. Then repeat a drill.",
        "operate/failover-drills.md#unreadable-images",
    );
    DRILL_OVERDUE = Code::warning("drill_overdue").described(
        "Drills run on a schedule, but a region has not completed one in its turn or in the run \
         after it. A cluster without a schedule does not report this.",
        "Look for refused drills in `roadstead drill history`, and read the output of the scheduled \
         job. If you have removed that job, run `roadstead drill unschedule`.",
        "operate/failover-drills.md#overdue-drills",
    );
    BACKUP_OLD = Code::warning("backup_old").described(
        "The last successful backup is more than two days old. A cluster that has never made a \
         backup does not report this.",
        "Check the output of the scheduled `roadstead backup create`.",
        "operate/backup-and-restore.md#monitor-backups",
    );
}

"Membership and network" {
    OTHER_LINEAGE_RUNNING = Code::warning("other_lineage_running").described(
        "Nodes of another lineage of this cluster are running, without a quorum.",
        "Unless that lineage should continue, disable its nodes and keep their data \
         directories.",
        "operate/disaster-recovery.md#two-clusters",
    );
    LINEAGE_ABANDONED = Code::warning("lineage_abandoned").described(
        "This lineage was abandoned for a newer one.",
        "Disable its nodes, or choose it again with `roadstead recover reinstate`.",
        "operate/disaster-recovery.md#two-clusters",
    );
    OLD_CLUSTER_RUNNING = Code::warning("old_cluster_running").described(
        "The cluster from before a restore is running too, and may accept pushes.",
        "Disable one of the clusters, unless the restore is a test.",
        "operate/disaster-recovery.md#two-clusters",
    );
    EXCLUDED_NODE_RETURNED = Code::warning("excluded_node_returned").described(
        "A node that a recovery excluded has returned in the last 24 hours, and was stopped. It \
         may have pushes that this cluster lacks.",
        "Run `roadstead recover export` on it before you erase it.",
        "operate/disaster-recovery.md",
    );
    ADDRESS_REJECTS_CALLS = Code::warning("address_rejects_calls").described(
        "The node at a member's address rejects the calls to that member.",
        "Check its certificate, and whether a restore or recovery has made it a second cluster.",
        "operate/troubleshooting.md#peer-certificate-is-rejected-or-about-to-expire",
    );
    JOIN_PENDING = Code::warning("join_pending").described(
        "A region has a join token, but has not joined yet.",
        "Read the log of its node, or run `roadstead region cancel-add`.",
        "operate/troubleshooting.md#a-node-cannot-join-or-start",
    );
    REGION_LIST_INCOMPLETE = Code::warning("region_list_incomplete").described(
        "A node's `cluster.regions` does not list all members. If the first listed node lost its \
         data while they were down, it could create a second cluster.",
        "Add the missing regions to `cluster.regions`.",
        "reference/configuration.md",
    );
    REGION_NOT_MEMBER = Code::warning("region_not_member").described(
        "A node's `cluster.regions` lists a region that has not joined, or that was removed.",
        "Delete a removed region from `cluster.regions`, or start the node of a new region.",
        "operate/regions.md#roles-and-the-region-list",
    );
    ROLE_DIFFERS = Code::warning("role_differs").described(
        "A node is configured with another role than its region has. The configured role has no \
         effect on a member.",
        "Correct the configuration, or run `roadstead region promote` or `roadstead region \
         demote`.",
        "operate/regions.md#roles-and-the-region-list",
    );
    ROUND_TRIP_TOO_LONG = Code::warning("round_trip_too_long").described(
        "The round trip between two voters is too long for the Raft profile.",
        "Choose the profile that the message names, or make the distant region a learner.",
        "operate/troubleshooting.md#pushes-are-slow-or-the-leader-changes-often",
    );
    FIRST_FILL = Code::notice("first_fill").described(
        "A new region is fetching the running and the recently used images. Until it has them, it \
         fails the load balancer's health checks, unless no other region can serve.",
        "Wait until the region has them, or end the wait with `roadstead region end-wait`.",
        "operate/regions.md#first-fill",
    );
    LEARNER_DISTANT = Code::warning("learner_distant").described(
        "A learner is so far from the leader that it delays every write.",
        "Run `roadstead region remote` for it.",
        "operate/remote-learners.md",
    );
    LEARNER_HANDOVER = Code::warning("learner_handover").described(
        "A remote learner still has replicas, and writes wait for it until it has handed them \
         over.",
        "Wait for the handover, and check that other regions can store the replicas.",
        "operate/remote-learners.md",
    );
    CLOCK_SKEW = Code::warning("clock_skew").described(
        "A node's clock differs from the median by more than five seconds. If the median is more \
         than a day outside the dates of a certificate, a clock that fits all certificates replaces it.",
        "Check the time synchronization (NTP).",
        "operate/troubleshooting.md#clock-skew",
    );
    PEER_CERTIFICATE_DATES = Code::warning("peer_certificate_dates")
    .with_cause("new_connections", Yes, Yes)
    .described(
        "TLS between two nodes fails, because one clock is outside the dates of a certificate. Open \
         connections keep working. Pulls and pushes are degraded if they depend on such peers.",
        "Check the clocks of both nodes, and their certificates.",
        "operate/troubleshooting.md#clock-skew",
    );
}

"Space" {
    DISK_LOW = Code::warning("disk_low").described(
        "A blob volume is running out of space.",
        "Expand the volume, or free space. `roadstead gc plan` shows what uses it.",
        "operate/troubleshooting.md#pushes-fail-with-507-disk-full",
    );
    DISK_TOO_SMALL = Code::warning("disk_too_small").described(
        "The blobs that a region has yet to receive do not fit on its blob volume. The region \
         fetches the missing ones from other regions when they are pulled.",
        "Expand the volume, or limit the region's blobs with the `regions` or `copies` policy.",
        "administer/geo-replication.md#replica-count",
    );
    METADATA_VOLUME_LOW = Code::warning("metadata_volume_low").described(
        "A metadata volume has less than 20% and less than 10 GiB free.",
        "Expand the volume.",
        "operate/troubleshooting.md#pushes-fail-with-507-disk-full",
    );
    INODES_LOW = Code::warning("inodes_low").described(
        "A volume has less than 20% of its inodes free.",
        "Expand the volume, or delete images.",
        "operate/troubleshooting.md#pushes-fail-with-507-disk-full",
    );
    UPLOADS_NEAR_LIMIT = Code::warning("uploads_near_limit").described(
        "A node is close to its limit of open uploads.",
        "Find the accounts that leave uploads open with `roadstead gc plan`.",
        "reference/limits.md",
    );
    SNAPSHOT_OVERDUE = Code::warning("snapshot_overdue").described(
        "A node's Raft log keeps growing without a new metadata snapshot.",
        "Read the node's log, and check the free space of its metadata volume.",
        "operate/troubleshooting.md#a-snapshot-is-overdue",
    );
    BUCKET_DELETES_FAILING = Code::warning("bucket_deletes_failing").described(
        "A region cannot delete objects from its bucket, so garbage collection frees no space.",
        "Check the permissions of the bucket.",
        "operate/troubleshooting.md#object-storage-is-failing",
    );
    REDIRECTS_FAILING = Code::warning("redirects_failing").described(
        "A region has `blobs.redirect`, but cannot sign download URLs. Pulls work, and its node \
         serves the blobs itself.",
        "Give the region's identity the permission to sign, or turn the redirects off.",
        "reference/object-storage.md#redirects",
    );
    REPLICAS_CORRUPT = Code::warning("replicas_corrupt").described(
        "Corrupt or missing replicas are waiting for their repair.",
        "If this lasts, restore the regions that have an intact replica. `roadstead scrub \
         report` lists the blobs.",
        "operate/troubleshooting.md#blobs-are-corrupt-or-missing",
    );
    PAUSED_BY_RESTORE = Code::warning("paused_by_restore").for_admins().described(
        "A restore or recovery has paused replication rules or webhooks, so that they do not act on \
         old data.",
        "Check that the cluster has the images that it should have. Then run `roadstead replication \
         set NAME --paused=false` or `roadstead webhook resume NAME`.",
        "operate/backup-and-restore.md#resume-rules-and-webhooks",
    );
    GC_PAUSED = Code::warning("gc_paused").described(
        "Garbage collection is paused in all regions, so the disks fill up.",
        "Resume it with `roadstead gc resume`.",
        "operate/garbage-collection.md",
    );
    ADOPTED_BLOBS = Code::warning("adopted_blobs").described(
        "A region has adopted the blobs of another cluster, and deletes no blob.",
        "Restore that cluster's backup, or delete the blobs with `roadstead region \
         reclaim-blobs --delete-adopted`.",
        "install/object-storage.md",
    );
    QUOTA_NEARLY_FULL = Code::warning("quota_nearly_full")
    .for_admins()
    .with_cause("quota", Yes, Yes)
    .described(
        "A prefix uses at least 85% of a quota. From 100%, the condition has its cause, and pushes \
         that add to the usage are refused. Only the quota of `*` then shows as `pushes degraded`, \
         and to every account.",
        "Run `roadstead usage`, and delete images or raise the quota.",
        "administer/quotas.md",
    );
}

"Logins and certificates" {
    LOGINS_FAILING = Code::warning("logins_failing")
    .for_admins()
    .with_cause("credentials", Yes, Yes)
    .described(
        "The logins of a robot account or CI identity that recently worked have kept failing \
         for four minutes.",
        "Correct the cause that the message names: extend the account, give its clients the \
         current secret, or replace the keys of the CI identity. If the account was deleted on \
         purpose, stop its clients.",
        "operate/troubleshooting.md#login-fails-with-401",
    );
    LOGINS_REJECTED = Code::warning("logins_rejected")
    .for_admins()
    .with_cause("credentials", Yes, Yes)
    .described(
        "A login of a robot account or CI identity that recently worked was rejected in the \
         last 30 minutes.",
        "Find the client with `roadstead audit --since 1h --outcome denied`.",
        "operate/troubleshooting.md#login-fails-with-401",
    );
    PERSONAL_LOGINS_REJECTED = Code::notice("personal_logins_rejected")
    .for_admins()
    .with_cause("credentials", Yes, Yes)
    .described(
        "A user's password or access key that recently worked was rejected in the last 30 \
         minutes.",
        "The user must log in again, or replace the access key.",
        "operate/troubleshooting.md#login-fails-with-401",
    );
    ISSUER_UNREACHABLE = Code::warning("issuer_unreachable").for_admins().described(
        "A node cannot fetch the keys of a token issuer. Only tokens that are signed with its \
         recorded keys work.",
        "Check the issuer, and the network between it and the node.",
        "operate/troubleshooting.md#login-fails-with-401",
    );
    PROXY_UNTRUSTED = Code::warning("proxy_untrusted").for_admins().described(
        "In the last hour, a node received requests through a proxy that is not in \
         `registry.trusted_proxies`. These requests match no network rule.",
        "If the address is your load balancer, add it to `registry.trusted_proxies` in every region.",
        "administer/network-rules.md#behind-a-proxy",
    );
    PROVIDER_UNREACHABLE = Code::warning("provider_unreachable").for_admins().described(
        "A login has failed to reach an LDAP directory or an OpenID Connect provider, and the \
         node's own test of that provider fails too. New users cannot log in.",
        "Run `roadstead sso test` against that region, and check the provider and the network.",
        "operate/troubleshooting.md#login-fails-with-401",
    );
    ADMIN_TOKEN_NOT_APPLIED = Code::warning("admin_token_not_applied").for_admins().described(
        "The secret in a node's `cluster.admin_token_file` is not the secret of the account \
         `installer`, so the jobs that use the file cannot log in.",
        "Give every region the same new token. A token that was replaced or revoked never works \
         again.",
        "operate/troubleshooting.md#the-administrator-token-is-not-in-effect",
    );
    EXPIRING = Code::warning("expiring").described(
        "A certificate, robot account, secret, grant or exception that is in use expires soon, \
         or has expired. Only `*:admin` sees more than the nodes' certificates.",
        "Renew it as the message describes.",
        "operate/monitoring.md#expiries",
    );
    PERSONAL_EXPIRY = Code::notice("personal_expiry").for_admins().described(
        "A user's account, access key or grant that is in use expires soon, or has expired.",
        "Renew it if the user still needs it.",
        "operate/monitoring.md#expiries",
    );
    CERTIFICATE_FILES = Code::warning("certificate_files")
    .for_admins()
    .with_cause("certificate_files", Yes, Yes)
    .described(
        "A node has rejected its new certificate files, or its certificate does not suit all \
         clients.",
        "Correct the files before the node restarts.",
        "operate/troubleshooting.md#registry-certificate-is-about-to-expire",
    );
    SECRETS_NOT_ENCRYPTED = Code::warning("secrets_not_encrypted").described(
        "The encryption of the stored secrets has not started, or has not finished.",
        "Run `roadstead secrets encrypt`.",
        "operate/secrets.md#encrypt-an-existing-cluster",
    );
    CREDENTIAL_DISCARDED = Code::warning("credential_discarded").for_admins().described(
        "A restore without the key has discarded a stored credential.",
        "Enter the credential again.",
        "operate/secrets.md#lost-key",
    );
}

"Policies and integrations" {
    FROZEN = Code::warning("frozen").with_cause("frozen", Yes, No).described(
        "A freeze refuses pushes and deletions under a prefix. Only a freeze of `*` shows as \
         `pushes no`, and it changes neither `healthy` nor `writable`.",
        "When the freeze has served its purpose, run `roadstead policy unset PREFIX frozen`.",
        "administer/immutability-and-legal-hold.md#freezes",
    );
    POLICY_APPLYING = Code::warning("policy_applying").described(
        "A changed policy is still being applied to existing images, so more blobs may be \
         under-replicated than the status shows.",
        "Wait with `roadstead status --wait-healthy`.",
        "administer/geo-replication.md",
    );
    POLICY_REGION_UNKNOWN = Code::warning("policy_region_unknown").described(
        "A `regions` policy names a region that is not a member.",
        "Add the region, or change the policy.",
        "administer/geo-replication.md",
    );
    PREFERRED_LEADER_UNKNOWN = Code::warning("preferred_leader_unknown").described(
        "The preferred leader is not a member.",
        "Choose another one with `roadstead region prefer`.",
        "operate/regions.md",
    );
    NOTHING_TRUSTED = Code::warning("nothing_trusted")
    .with_cause("nothing_trusted", No, Yes)
    .described(
        "`*` has `unsigned=refuse`, and no prefix has a trusted key, a keyless signer or \
         `unsigned=allow`, so no image can be pulled.",
        "Set `signed-by`, run `roadstead signer add`, or set `unsigned=allow`.",
        "administer/signatures.md#remove-a-key-or-signer",
    );
    NO_TRUSTED_SIGNER = Code::warning("no_trusted_signer").for_admins().described(
        "A prefix has `unsigned=refuse`, but neither a trusted key nor a keyless signer, so its \
         images cannot be pulled.",
        "Set `signed-by`, run `roadstead signer add`, or set `unsigned=allow`.",
        "administer/signatures.md#remove-a-key-or-signer",
    );
    TAGS_HELD_BACK = Code::notice("tags_held_back").for_admins().described(
        "Cached tags do not have their upstream's newest image, because it is below `min-age`.",
        "No action is needed. To get the newest image now, lower `min-age` for the repository.",
        "administer/pull-through-cache.md#minimum-age-and-signatures",
    );
    TRUSTED_ROOT_OUTDATED = Code::warning("trusted_root_outdated")
    .for_admins()
    .with_cause("trusted_root", Yes, Yes)
    .described(
        "A signer's trusted root lacks the authority of a new signature, so newly signed images \
         count as unsigned.",
        "Run `roadstead signer add` with a current trusted root.",
        "administer/signatures.md#update-the-trusted-root",
    );
    SIGNER_TOO_BROAD = Code::warning("signer_too_broad").for_admins().described(
        "A signer has a pattern that is so broad that it would be refused today.",
        "Narrow the pattern that the message names.",
        "administer/signatures.md",
    );
    UPSTREAM_FAILING = Code::warning("upstream_failing").with_cause("upstream", Yes, Yes).described(
        "Requests to an upstream registry fail, so only its cached images can be pulled.",
        "Run `roadstead upstream test` for it.",
        "operate/troubleshooting.md#pulls-fail-with-503",
    );
    UPSTREAM_MISSING = Code::warning("upstream_missing").for_admins().described(
        "A Kubernetes cluster uses this registry as the mirror of a host that has no upstream, for \
         example because the upstream was removed. Its pulls depend on that host.",
        "Add the upstream again with its earlier prefix, which also serves its cached images \
         again. Otherwise, remove the host from the agent's `nodes.mirrors`.",
        "use/registry-outage.md#3-check-the-coverage",
    );
    MIRROR_NAME_AMBIGUOUS = Code::warning("mirror_name_ambiguous").for_admins().described(
        "A pull was refused in the last 30 minutes, because its client's mirror configuration \
         does not show which of two existing images it means.",
        "Change the client's configuration. For containerd, use the `hosts.toml` from \
         `roadstead upstream client` or from the agent chart.",
        "administer/pull-through-cache.md#ambiguous-names",
    );
    RUNNING_IMAGES_NOT_CACHED = Code::warning("running_images_not_cached").for_admins().described(
        "An upstream with `--cache-running` fails to fetch images that are running.",
        "Run `roadstead in-use list` for the reasons.",
        "use/registry-outage.md#3-check-the-coverage",
    );
    REPORTS_OVERDUE = Code::warning("reports_overdue").described(
        "A Kubernetes cluster has stopped reporting its images in use, so automatic deletions \
         skip the images that were pushed since its last report.",
        "Find the cluster with `roadstead in-use list`, and check its reporter.",
        "administer/images-in-use.md#when-protection-ends",
    );
    REPORTS_DENIED = Code::warning("reports_denied").for_admins().described(
        "A report lists images that its reporter may not protect.",
        "Find the repositories with `roadstead in-use list`, and grant the reporter `pull` and \
         `report`.",
        "administer/images-in-use.md#permissions",
    );
    PULL_SECRET_FAILING = Code::warning("pull_secret_failing").described(
        "A refreshed pull secret does not work, or is not being refreshed.",
        "Find the namespace with `roadstead in-use list`, and check the refresher in its \
         cluster.",
        "use/kubernetes.md#refreshed-pull-secrets",
    );
    NODE_LOGIN_FAILING = Code::warning("node_login_failing").described(
        "The token with which Kubernetes nodes log in to the mirror is refused, lacks a permission, \
         or is not being renewed. Their pulls then depend on the original registry.",
        "Find the cause with `roadstead in-use list`, and check the nodes' CI identity and the \
         logs of the agent's DaemonSet.",
        "use/registry-outage.md#the-token-of-the-kubernetes-nodes",
    );
    REPLICATION_RULE_FAILING = Code::warning("replication_rule_failing").described(
        "The last run of a replication rule, or of an administrator's repeated `import` or `export`, \
         has failed, or its next run is overdue.",
        "Run `roadstead transfers` to see the error.",
        "operate/troubleshooting.md#an-import-or-export-is-overdue-or-failing",
    );
    SCANNER_DATABASE_OLD = Code::warning("scanner_database_old").for_admins().described(
        "A scanner's vulnerability database is at least three days old, so scans miss newer \
         vulnerabilities.",
        "Run `roadstead scanner list`, and check that the scanner can download its database.",
        "administer/vulnerability-scanning.md#database-updates",
    );
    JOB_FAILING = Code::warning("job_failing").described(
        "The last run of a background job has failed. The job is retried automatically.",
        "Run `roadstead jobs` to see the error.",
        "operate/troubleshooting.md#a-background-job-is-failing-or-stalled",
    );
    JOB_STALLED = Code::warning("job_stalled").described(
        "A run of a background job is taking much longer than expected.",
        "Run `roadstead jobs`, and check the leader's log and disks.",
        "operate/troubleshooting.md#a-background-job-is-failing-or-stalled",
    );
}

"Releases" {
    UNSAFE_CONFIGURATION = Code::warning("unsafe_configuration")
    .for_admins()
    .at_finalize(AtFinalize::Refused)
    .described(
        "A node has an unsafe configuration that 0.8.0 accepted. The upgrade cannot be finalized \
         until it is corrected.",
        "Change the setting that the message names, and restart the node.",
        "operate/upgrades.md#unsafe-settings",
    );
    UNSAFE_UNTIL_FINALIZED = Code::warning("unsafe_until_finalized")
    .for_admins()
    .at_finalize(AtFinalize::Confirmed)
    .described(
        "A setting keeps its unsafe meaning from 0.8.0, because the safe one could stop clients or \
         delete more.",
        "Prepare for the change that the message names, and run `roadstead upgrade finalize`.",
        "operate/upgrades.md#unsafe-settings",
    );
    COMMAND_REFUSED = Code::warning("command_refused")
    .for_admins()
    .with_cause("refused_command", Yes, Yes)
    .described(
        "The leader has refused a change, because applying it would have halted the log.",
        "Report the message as a bug.",
        "operate/halted-log.md",
    );
    TEST_OVERRIDES = Code::warning("test_overrides").described(
        "A node obeys `ROADSTEAD_TEST__*` variables, which are unsafe in production.",
        "Unset the variables, and restart the node.",
        "operate/troubleshooting.md#a-node-obeys-test-overrides",
    );
}
}
