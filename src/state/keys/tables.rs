//! The list of tables, from which the key list in `data-format.md` is generated.
//!
//! ```text
//! TAGS = b'g' [Rebuilt], tag(repository: Name => tags, tag: Tail) -> Proto<pb::TagRecord>;
//! ```
//!
//! This declares the table `TAGS` with its byte, its properties, the parts of its key and the codec
//! of its value. `tag(repository, tag)` builds a key, and `tags(repository)` the prefix that ends
//! with the part before `=>`. A table without parts has one record.
//!
//! A new table takes any unused byte, such as `0x8b`. A used one does not compile.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::consumer::PathRecord;
use crate::model::lineage::RestoreRecord;
use crate::model::oci::{Digest, Reference};
use crate::model::policy::ReplicaRequirements;
use crate::model::proto::state::v1 as pb;
use crate::model::running::{RunningCache, RunningRecord};
use crate::model::topology::NodeId;
use crate::state::json_records::{
    BlockRecord, ExpectedRegion, PausedRules, RegionSettings, RetentionRun,
};
use crate::state::keys::codec::{
    Empty, Flag, Json, LedgerEntry, Names, NetworkRule, Number, Proto, Raw, ScanSummary,
    SignerLines, Text,
};
#[cfg(test)]
use crate::state::keys::declare::Description;
use crate::state::keys::declare::{Properties, Property, builders, select, tables};
use crate::state::keys::parts::{Binary, CountedNodes, Name, Nodes, Part, Tail, Wanted};
use crate::state::keys::table::{Key, Table};

const CACHED: &([u8; 256], usize) = &select(PROPERTIES, Property::Cached);
const REBUILT: &([u8; 256], usize) = &select(PROPERTIES, Property::Rebuilt);

/// The bytes of the tables that the store holds in memory.
pub(crate) const CACHED_TABLES: &[u8] = CACHED.0.split_at(CACHED.1).0;
/// The bytes of the tables that a salvage builds again instead of copying them.
pub(crate) const REBUILT_TABLES: &[u8] = REBUILT.0.split_at(REBUILT.1).0;

tables! {
    // The log and the cluster

    /// The last applied entry and the membership.
    pub APPLIED = b'A' [Cached] -> Proto<pb::Applied>;

    /// The hash of all pairs except those of `APPLIED` and `HASH`.
    pub HASH = b'H' [Cached, Rebuilt] -> Raw;

    /// The cluster's ID, lineage, version, defaults, preferred leader, pauses and last backups.
    pub CLUSTER = b'c' [Cached] -> Proto<pb::ClusterRecord>;

    /// Log time.
    pub TIME = b't' [Cached] -> Proto<pb::TimeRecord>;

    /// The node's boot and its resolved requests.
    pub(crate) REQUESTS = b'q' [Cached], requests(node: NodeId) -> Proto<pb::RequestsRecord>;

    /// The outcome of a request.
    pub OUTCOMES = b'p' [Cached], outcome(node: NodeId => outcomes, seq: u64) -> Proto<pb::Outcome>;

    /// The current key, earlier keys, and the index up to which logs must be erased. From version
    /// 14.
    pub(crate) ENCRYPTION = b'$' [Cached] -> Proto<pb::EncryptionRecord>;

    /// An earlier release may have stored responses with secrets. From version 15.
    pub(crate) UNREDACTED = b')' -> Empty;

    /// `roadstead apply` created the account, policy or other object with this key.
    pub(crate) MANAGED = b'5', managed(key: Binary) -> Empty;

    /// A drill report, as JSON inside the record.
    pub(crate) DRILLS = b'D', drill(index: u64) -> Proto<pb::DrillRecord>;

    /// The interval of scheduled drills, and since when each region waits for one. From version 19.
    pub(crate) DRILL_SCHEDULE = 0x8d -> Proto<pb::DrillScheduleRecord>;

    /// The log index at which a region joined, if drills were stored by then. From version 19.
    pub(crate) DRILLS_SINCE = 0x8e, drills_since(region: Tail) -> Number<u64>;

    // Members

    /// A node's region, address, role, boot and progress.
    pub NODES = b'o' [Cached], node(node: NodeId) -> Proto<pb::NodeRecord>;

    /// The log index at which the node was permanently removed.
    pub REMOVED_NODES = b'x' [Cached], removed(node: NodeId) -> Number<u64>;

    /// The cluster's CA and its key.
    pub CA = b'C' [Cached] -> Proto<pb::CaRecord>;

    /// A join token's region, role and hash, and the key that used it.
    pub JOIN_TOKENS = b'J' [Cached], join_token(id: Tail) -> Proto<pb::JoinTokenRecord>;

    /// Certificates from the operator's CA cannot add the region. From version 14.
    pub(crate) BLOCKED_REGIONS = b'2', blocked_region(region: Tail) -> Empty;

    /// The settings with which the region joins next, and whether it survived a recovery. From
    /// version 15.
    pub(crate) EXPECTED_REGIONS = b'>', expected_region(region: Tail) -> Json<ExpectedRegion>;

    /// The regions that await their replacement, or have yet to rejoin after a restore or recovery.
    pub(crate) AWAITED_REGIONS = b'[' -> Json<BTreeMap<String, RegionSettings>>;

    /// The bucket URL and ownership claims of the region with this store. From version 13.
    pub(crate) BUCKETS = b'4', bucket(store: NodeId) -> Proto<pb::BucketRecord>;

    /// The store has the blobs of another cluster. From version 15.
    pub(crate) FOREIGN_STORES = b'?', foreign_store(store: NodeId) -> Empty;

    /// The bucket or storage account of each region.
    pub(crate) FAILURE_DOMAINS = 0x89 -> Proto<pb::FailureDomainsRecord>;

    // Restores and recoveries

    /// The last restore: log index, time and the backup's members.
    pub(crate) RESTORE = b']' -> Json<RestoreRecord>;

    /// A restore or recovery left the region's nodes behind.
    pub(crate) LEFT_BEHIND = 0x8a, left_behind(region: Tail) -> Empty;

    /// The replication rules that a restore or recovery paused.
    pub(crate) RULES_PAUSED_BY_RESTORE = 0x88 -> Json<PausedRules>;

    /// The kinds of commands at which an earlier lineage halted.
    pub(crate) SUSPECT_COMMANDS = b'{' -> Json<BTreeSet<String>>;

    // Images

    /// A repository's manifest count, description and times.
    pub REPOSITORIES = b'r' [Rebuilt], repository(repository: Tail) -> Proto<pb::RepositoryRecord>;

    /// A manifest in a repository: provenance and last pull.
    pub REPOSITORY_MANIFESTS = b'l' [Rebuilt],
        repository_manifest(repository: Name => manifests_of, manifest: Digest)
        -> Proto<pb::RepositoryManifestRecord>;

    /// A tag's digest, provenance and timestamp for retention.
    pub TAGS = b'g' [Rebuilt], tag(repository: Name => tags, tag: Tail) -> Proto<pb::TagRecord>;

    /// An entry of a tag's history, by log index.
    pub(crate) TAG_HISTORIES = b'y',
        tag_history_at(repository: Name => tag_histories, tag: Name => tag_history, index: u64)
        -> Proto<pb::TagRecord>;

    /// The tag points to the manifest.
    pub MANIFEST_TAGS = b'v' [Rebuilt],
        tag_of(repository: Name, manifest: Digest => tags_of, tag: Tail) -> Empty;

    /// The referrer names the subject.
    pub REFERRERS = b'f' [Rebuilt],
        referrer(repository: Name => all_referrers, subject: Digest => referrers, referrer: Digest)
        -> Empty;

    /// The index lists the manifest.
    pub(crate) PARENT_INDEXES = b'e' [Rebuilt],
        index(repository: Name => all_indexes, manifest: Digest => indexes, index: Digest) -> Empty;

    /// A manifest's media type, size, blobs, children and subject.
    pub MANIFESTS = b'm' [Rebuilt], manifest(manifest: Digest) -> Proto<pb::ManifestRecord>;

    /// The manifest, exactly as it was pushed.
    pub MANIFEST_BYTES = b'b' [Rebuilt], manifest_bytes(manifest: Digest) -> Raw;

    /// A blob's size and reference count, and the time at which it became unreferenced.
    pub BLOBS = b'd' [Rebuilt], blob(blob: Digest) -> Proto<pb::BlobRecord>;

    /// The manifest references the blob.
    pub(crate) BLOB_REFERENCES = b'n' [Rebuilt],
        blob_reference(blob: Digest => manifests_with, manifest: Digest) -> Empty;

    /// The number of the repository's manifests that reference and may read the blob.
    pub LINKS = b'k' [Rebuilt], link(blob: Digest => links, repository: Tail) -> Number<u32>;

    /// The log index of the blob's last deletion from the repository.
    pub UNLINKED = b'u', unlinked(repository: Name, blob: Digest) -> Number<u64>;

    /// The manifest references a blob to which the repository has no link.
    pub MISSING = b'z' [Rebuilt],
        missing_in(repository: Name => all_missing, blob: Digest => missing, manifest: Digest)
        -> Empty;

    /// The bytes, blobs and tags under the prefix.
    pub(crate) USAGE = b'Q' [Rebuilt], usage(prefix: Tail) -> Proto<pb::UsageRecord>;

    /// The progress of the usage count for content that predates usage tracking.
    pub(crate) USAGE_WALK = b'Y' [Cached, Rebuilt] -> Proto<pb::UsageWalkRecord>;

    /// The last key that the provenance migration has processed. From version 13.
    pub(crate) PROVENANCE_MIGRATION = b'Z' -> Raw;

    /// No client may read the manifest. From version 15.
    pub(crate) BLOCKS = b'*', block(manifest: Digest) -> Json<BlockRecord>;

    /// The block covers the manifest. From version 15.
    pub(crate) BLOCKED_PARTS = b'/' [Cached],
        blocked_part(manifest: Digest => blocks_covering, block: Digest) -> Empty;

    /// The log index at which a block was last lifted. From version 15.
    pub(crate) LAST_UNBLOCK = b'-' [Cached] -> Number<u64>;

    // Placement and policies

    /// A replica or a cached copy, by blob.
    pub HOLDERS = b'h' [Rebuilt],
        holder(blob: Digest => holders, store: NodeId) -> Proto<pb::HolderRecord>;

    /// True for a replica and false for a cached copy, by store.
    pub HELD = b'i' [Rebuilt], held(store: NodeId => held_by, blob: Digest) -> Flag;

    /// The number and total size of the blobs with exactly these counted holders.
    pub(crate) PLACEMENTS = b'w' [Cached, Rebuilt],
        unrestricted_placement(store: Nodes, wanted: Wanted) -> Proto<pb::PlacementRecord>;

    /// Like `PLACEMENTS`, for the blobs that policies restrict to certain regions.
    pub(crate) PLACEMENTS_WITHIN = b'W' [Cached, Rebuilt],
        restricted_placement(store: CountedNodes, demands: ReplicaRequirements)
        -> Proto<pb::PlacementRecord>;

    /// The push was accepted with too few regions, and is still under-replicated.
    pub UNDER_REPLICATED = b'N' [Rebuilt],
        under_replicated(repository: Name, manifest: Digest) -> Empty;

    /// The policy of a prefix, which is in the form that users type.
    pub POLICIES = b's' [Cached], policy(prefix: Tail) -> Proto<pb::PolicyRecord>;

    /// The progress of the recount after a change to `copies` or `regions`.
    pub COPIES_WALKS = b'j' [Cached], copies_walk(prefix: Tail) -> Proto<pb::CopiesWalkRecord>;

    /// The prefix is frozen.
    pub(crate) FROZEN = b',' [Cached], frozen(prefix: Tail) -> Empty;

    /// The networks of `anonymous-from`. The prefix is also in `POLICIES`. From version 14.
    pub(crate) ANONYMOUS_NETWORKS = b'~' [Cached], anonymous_networks(prefix: Tail) -> NetworkRule;

    // Deletion

    /// The time and account of a deletion. `REPOSITORY/_bin` holds the manifest.
    pub(crate) BINNED = b'B' [Rebuilt],
        binned(repository: Name => binned_of, manifest: Digest) -> Proto<pb::BinnedRecord>;

    /// A legal hold and its end.
    pub(crate) HOLDS = b'L',
        hold(repository: Name => holds, manifest: Digest) -> Proto<pb::HoldRecord>;

    /// The last completed run of the prefix's retention rule.
    pub(crate) RETENTION_RUNS = b':', retention_run(prefix: Tail) -> Json<RetentionRun>;

    /// The prefix's retention rule has had no manual run since it was set. From version 17.
    pub(crate) UNCONFIRMED_RULES = b'`', unconfirmed_rule(prefix: Tail) -> Empty;

    /// The period for which all pulls are recorded, and the nodes yet to report. From version 13.
    pub(crate) PULL_COVERAGE = b'1' [Cached] -> Proto<pb::PullCoverageRecord>;

    // Images in use

    /// A report of the images in use: reporter, time and warm regions. From version 14.
    pub(crate) IN_USE_REPORTS = b'!', in_use_report(report: Tail) -> Proto<pb::InUseRecord>;

    /// Empty while the report lists the tag or digest. From version 14. From 15, it then holds the
    /// log time at which the grace period ends.
    pub(crate) REPORT_ENTRIES = b'@',
        reported_image(report: Name => reported_by, repository: Name => reported_in, reference: Reference)
        -> Number<Option<u64>>;

    /// The reports that list the tag or digest. From version 14.
    pub(crate) IN_USE_IMAGES = b'#',
        in_use(repository: Name => in_use_of, reference: Reference) -> Names;

    /// The probes of the reporting cluster from version 15, its node setup from 16, and the state
    /// of its nodes' tokens from 18.
    pub(crate) CONSUMER_PATHS = b'%', consumer_paths(report: Tail) -> Json<PathRecord>;

    /// An image that the reporting cluster has run, by its reference and digest.
    pub(crate) RUNNING_IMAGES = b'}',
        running_image(report: Name, image: Tail) -> Json<RunningRecord>;

    // Accounts

    /// The grants, groups and secret hashes of a user, robot account, access key or CI identity.
    pub ACCOUNTS = b'a' [Cached], account(account: Tail) -> Proto<pb::AccountRecord>;

    /// An upper bound of the number of accounts, which is recounted at the limit. From version 17.
    pub(crate) ACCOUNT_COUNT = b'_' [Cached] -> Json<usize>;

    /// The account whose secret has this SHA-256.
    pub SECRETS = b'S' [Cached], secret(hash: Binary) -> Text;

    /// The log index at which a robot account lost the secret. From version 15.
    pub(crate) REVOKED_SECRETS = b'^', revoked_secret(hash: Binary) -> Number<u64>;

    /// The account's last use.
    pub(crate) USED = b'U', used(account: Tail) -> Proto<pb::UsedRecord>;

    /// A group's grants.
    pub GROUPS = b'G' [Cached], group(group: Tail) -> Proto<pb::GroupRecord>;

    /// Who issued the membership, or the secret if the group is empty: the end of a prefix
    /// administrator's permission, or empty. From version 14.
    pub(crate) ISSUERS = b'3', issuer(account: Name, group: Tail) -> Number<Option<u64>>;

    /// The networks from which the account may be used. From version 14. From 15, `provider:NAME`
    /// stands for the users of a provider.
    pub(crate) ACCOUNT_NETWORKS = b'&' [Cached], account_networks(account: Tail) -> NetworkRule;

    /// A key that signs tokens.
    pub SIGNING_KEYS = b'K' [Cached], signing_key(kid: Tail) -> Proto<pb::SigningKeyRecord>;

    /// An identity provider's issuer, client and groups.
    pub(crate) PROVIDERS = b'P' [Cached], provider(provider: Tail) -> Proto<pb::ProviderRecord>;

    /// The account with this external identity.
    pub(crate) IDENTITIES = b'I' [Cached], identity(issuer: Name, subject: Tail) -> Text;

    /// The CI identity trusts the issuer. From version 15.
    pub(crate) CI_IDENTITIES = b'<', ci_identity(issuer: Name, account: Tail) -> Empty;

    /// The CI identity is combined with other matching identities. From version 14.
    pub(crate) COMBINING_IDENTITIES = b'+', combining_identity(account: Tail) -> Empty;

    /// The session length of a CI identity, in seconds.
    pub(crate) CI_SESSIONS = b';', ci_session(account: Tail) -> Json<u64>;

    /// The JSON Web Key Set that was last fetched from a CI token issuer. From version 14.
    pub(crate) ISSUER_KEYS = b'=', issuer_keys(issuer: Tail) -> Text;

    // Other registries

    /// An upstream's address, credentials, ECR settings, pins and rate limit.
    pub(crate) UPSTREAMS = b'O' [Cached], upstream(upstream: Tail) -> Proto<pb::UpstreamRecord>;

    /// The hosts of the upstream's approved token servers. From version 17.
    pub(crate) TOKEN_HOSTS = b'.' [Cached], token_hosts(upstream: Tail) -> Json<Vec<String>>;

    /// Whether the upstream logs in to ACR with the nodes' workload identities. From version 18.
    pub(crate) ACR_LOGINS = b'\'' [Cached], acr_login(upstream: Tail) -> Json<bool>;

    /// Whether and for which platforms the upstream's running images are cached.
    pub(crate) RUNNING_CACHES = b'|', running_cache(upstream: Tail) -> Json<RunningCache>;

    /// When `min-age` first saw each waiting image of an upstream's tag or digest. From version 19.
    pub(crate) SIGHTINGS = 0x82, hashed_sightings(hash: Binary) -> Proto<pb::SightingsRecord>;

    /// The status of an import or export.
    pub(crate) TRANSFERS = b'T', transfer(transfer: Tail) -> Proto<pb::TransferRecord>;

    /// A replication rule's settings, credentials, current run and last result.
    pub(crate) REPLICATION_RULES = b'6',
        replication_rule(rule: Tail) -> Proto<pb::ReplicationRuleRecord>;

    /// The sync ledger: the digest on which this registry and the peer last agreed. From version
    /// 13.
    pub(crate) SYNCED_TAGS = b'X',
        synced_tag(repository: Name, peer: Name, tag: Tail) -> LedgerEntry;

    // Webhooks

    /// A webhook's address, delivery position and last error.
    pub(crate) WEBHOOKS = b'V' [Cached], webhook(webhook: Tail) -> Proto<pb::WebhookRecord>;

    /// An image event.
    pub(crate) EVENTS = b'E', event(number: u64) -> Proto<pb::EventRecord>;

    /// The range of stored events.
    pub(crate) EVENT_RANGE = b'M' [Cached] -> Proto<pb::EventsRecord>;

    /// An event that the webhook's receiver rejected.
    pub(crate) REJECTED_EVENTS = b'8',
        rejected_event(webhook: Name => rejected_events, number: u64)
        -> Proto<pb::RejectedEventRecord>;

    /// A push that is waiting for its `pullable` event.
    pub(crate) PENDING_TAGS = b'9',
        pending_tag(repository: Name, tag: Tail) -> Proto<pb::EventRecord>;

    // Scans and signatures

    /// A scanner's address, and the account with which it pulls.
    pub(crate) SCANNERS = b'R' [Cached], scanner(scanner: Tail) -> Proto<pb::ScannerRecord>;

    /// The findings and last failure of each scanner. Below version 13, also the signers.
    pub(crate) SCAN_RESULTS = b'F', scan_results(manifest: Digest) -> Proto<pb::VerdictRecord>;

    /// The summary of `SCAN_RESULTS` for the image search. From version 13.
    pub(crate) SCAN_SUMMARIES = b'7', scan_summary(manifest: Digest) -> ScanSummary;

    /// What the manifest's blobs contain, for pull policies. From version 14.
    pub(crate) INSPECTIONS = b'0', inspection(manifest: Digest) -> Proto<pb::NoteInspection>;

    /// A keyless signer's rules and trusted roots. From version 15.
    pub(crate) SIGNERS = b'(' [Cached], signer(signer: Tail) -> SignerLines;
}
