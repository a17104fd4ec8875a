//! Deprecated names of methods and associated constants that have only been renamed.

use std::collections::BTreeSet;
use std::hash::Hash;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use http::request::Parts;
use prometheus_client::metrics::counter::Counter;
use reqwest::Url;
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::futures::TaskLocalFuture;
use tracing::Span;
use tracing::instrument::Instrumented;

use crate::api::admin::Api;
use crate::api::ops::{Health, Purpose};
use crate::api::types::Scenario;
use crate::auth::request_limit::RequestPermit;
use crate::auth::{Denied, Login, RequestOrigin, ReverseProxies};
use crate::blobs::migration::location::StorageLocation;
use crate::blobs::{
    BlobStore, Bucket, Staging, StoredBlob, UploadReader, Verification, VerificationResult,
};
use crate::consensus::offline::store::{OfflineNode, OfflineStore};
use crate::consensus::raft::log_store::LogStore;
use crate::consensus::raft::types::LogId;
use crate::consensus::snapshot::file;
use crate::consensus::{Metadata, Profile};
use crate::db::kv::batch::Pair;
use crate::db::kv::{Kv, OpenError, Tree};
use crate::jobs::retention::plan::{Plan, PlannedTag};
use crate::model::access::{Action, Grant, Principal, Provider, ProviderInvalid, Rights};
use crate::model::oci::{Algorithm, Digest, Hasher, Manifest, RepositoryName, Tag};
use crate::model::policy::{
    CopyRules, Demand, Immutable, Keep, ReplicaRequirements, RetentionDecision, Settings, Severity,
    TagFacts,
};
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::scanner::{Scanner, ScannerInvalid};
use crate::model::topology::{NodeId, RegionName, Role};
use crate::model::upstream::{Upstream, UpstreamInvalid};
use crate::model::webhook::{Webhook, WebhookInvalid};
use crate::net::certs;
use crate::net::certs::{FileError, PeerCertificate, PeerTls, SubjectNames};
use crate::net::peers::link::AdvertisedAddress;
use crate::net::peers::{Isolation, Peers};
use crate::net::remote::{RateLimitQuota, Remote, RemoteError};
use crate::node::certificates::{Certificates, Prepared};
use crate::node::config::{Config, Draft};
use crate::node::lifecycle::Node;
use crate::node::{NodeError, backup};
use crate::registry::Registry;
use crate::state::View;
use crate::state::query::{
    Binned, Blob, BlobReferences, CachedImage, Image, Incomplete, NodeInfo, UnderReplicated,
    UnderReplicatedPush,
};
use crate::transfer::{AttributeFilter, Counts, Transfer, TransferError};
use crate::util::audit::Event;
use crate::util::last_used::LastUsed;
use crate::util::request_id::RequestId;
use crate::util::tasks::{RunToCompletion, Tasks};
use crate::util::telemetry::{HttpMetrics, Metrics};

/// Defines a hidden, deprecated wrapper for each entry of the form `fn old => new(..) -> T;` or
/// `const OLD => NEW: T;`. A function may be `async` or `const`.
macro_rules! renamed {
    ($(impl $type:ty { $($entries:tt)* })*) => {$(
        #[doc(hidden)]
        impl $type {
            renamed!(@entries $($entries)*);
        }
    )*};

    (@entries $(
        $($words:ident)+ => $new:ident $(($($params:tt)*))? $(-> $output:ty)? $(: $type:ty)?;
    )*) => {$(
        renamed!(@entry [$($words)+] $new $(($($params)*))? $(-> $output)? $(: $type)?);
    )*};

    (@entry [const $old:ident] $new:ident: $type:ty) => {
        #[deprecated = concat!("renamed to `", stringify!($new), "`")]
        pub const $old: $type = Self::$new;
    };

    // Spells out the receiver, so that it can be forwarded like any other parameter.
    (@entry $words:tt $new:ident (&mut $this:ident $($rest:tt)*) $(-> $output:ty)?) => {
        renamed!(@entry $words $new ($this: &mut Self $($rest)*) $(-> $output)?);
    };
    (@entry $words:tt $new:ident (&$this:ident $($rest:tt)*) $(-> $output:ty)?) => {
        renamed!(@entry $words $new ($this: &Self $($rest)*) $(-> $output)?);
    };
    (@entry $words:tt $new:ident ($this:ident $(, $($rest:tt)*)?) $(-> $output:ty)?) => {
        renamed!(@entry $words $new ($this: Self $(, $($rest)*)?) $(-> $output)?);
    };

    (@entry [async fn $old:ident] $new:ident ($($param:ident: $type:ty),*) $(-> $output:ty)?) => {
        #[deprecated = concat!("renamed to `", stringify!($new), "`")]
        pub async fn $old($($param: $type),*) $(-> $output)? {
            Self::$new($($param),*).await
        }
    };
    (@entry [$($words:ident)+] $new:ident ($($param:ident: $type:ty),*) $(-> $output:ty)?) => {
        #[deprecated = concat!("renamed to `", stringify!($new), "`")]
        pub $($words)+($($param: $type),*) $(-> $output)? {
            Self::$new($($param),*)
        }
    };
}

renamed! {
    impl Api {
        fn registry_of => local_registry(&self, node: NodeId) -> Option<&Registry>;
    }
    impl Health {
        fn stopping => mark_stopping(&self);
    }
    impl Scenario {
        fn aside => suspended_duties(self) -> pb::Aside;
        fn cuts_off => partitions_region(self) -> bool;
        fn of => from_name(name: &str) -> Option<Self>;
        fn word => as_str(self) -> &'static str;
    }
    impl ReverseProxies {
        fn visitor => request_origin(&self, request: &Parts) -> RequestOrigin;
    }
    impl Login {
        fn is_called => is_external_host(&self, host: &str) -> bool;
        async fn turn => admit(&self, principal: &Principal) -> Result<RequestPermit, Denied>;
        fn visitor => request_origin(&self, request: &Parts) -> RequestOrigin;
    }
    impl Bucket {
        async fn part => list_shard(&self, shard: usize) -> io::Result<Vec<StoredBlob>>;
        async fn signed => presigned_url(&self, digest: &Digest) -> io::Result<Option<Url>>;
        fn signs => allows_redirects(&self) -> bool;
        async fn sweep => abort_stale_uploads(&self) -> io::Result<()>;
    }
    impl Staging {
        fn check_room_for => check_space_for(&self, bytes: u64) -> io::Result<()>;
    }
    impl BlobStore {
        async fn begin_into => begin_migration_to_bucket(
            &self, bucket: Bucket, node: NodeId
        ) -> io::Result<()>;
        async fn begin_to_disk => begin_migration_to_disk(&self) -> io::Result<()>;
        fn home => location(&self) -> &StorageLocation;
        async fn judge => finish_verification(
            &self, verification: Verification
        ) -> io::Result<VerificationResult>;
        async fn move_on => complete_migration(&self) -> io::Result<()>;
        async fn part => list_shard(&self, shard: usize) -> io::Result<Vec<Digest>>;
        fn part_of => shard_of(digest: &Digest) -> usize;
        async fn read_through => start_verification(
            &self, digest: &Digest
        ) -> io::Result<Option<Verification>>;
        async fn set_aside => quarantine_inode(
            &self, digest: &Digest, inode: u64
        ) -> io::Result<VerificationResult>;
        fn set_keeps => set_active(&self, is_active: bool);
        async fn shed => evict_if_needed(&self) -> io::Result<u64>;
        async fn signed => presigned_url(&self, digest: &Digest) -> io::Result<Option<Url>>;
        async fn touched_ms => last_used_ms(&self, digest: &Digest) -> io::Result<Option<u64>>;
        fn unfinished => multipart_dir(&self) -> PathBuf;
    }
    impl UploadReader {
        async fn sum => hash_prefix(&self, len: u64, algorithm: Algorithm) -> io::Result<Hasher>;
    }
    impl Metadata {
        async fn hear_leader => probe_leader(&self, timeout: Duration) -> bool;
        fn hears_a_quorum => has_recent_quorum(&self) -> bool;
        fn leads => is_leader(&self) -> bool;
    }
    impl OfflineStore {
        fn own => node(&self) -> io::Result<OfflineNode>;
    }
    impl LogStore {
        fn has => contains(&self, id: LogId) -> bool;
        fn synced => last_synced(&self) -> io::Result<Option<LogId>>;
    }
    impl Profile {
        fn reach => max_round_trip(self) -> Duration;
    }
    impl file::Reader {
        fn pairs => next_pairs(&mut self) -> io::Result<Vec<Pair>>;
    }
    impl file::Writer {
        fn pair => write_pair(&mut self, key: &[u8], value: &[u8]) -> io::Result<()>;
    }
    impl Kv {
        fn compact_notes => compact_journal(&self) -> io::Result<()>;
        fn damaged => corruption(&self) -> Option<OpenError>;
        fn note_damage => report_corruption(&self, description: String);
    }
    impl Tree {
        fn deferred => with_write_behind(self, cached_prefixes: &'static [u8]) -> io::Result<Self>;
        fn each_page => for_each_page(
            &self, limit: usize, visit: impl FnMut(Vec<Pair>) -> io::Result<()>
        ) -> io::Result<()>;
        fn settle => flush(&self) -> io::Result<()>;
    }
    impl Plan {
        fn going => tags_to_delete(&self) -> impl Iterator<Item = &PlannedTag>;
    }
    impl Action {
        fn words => scope_actions(self) -> &'static str;
    }
    impl Principal {
        fn is_unbound => is_unrestricted(&self) -> bool;
        fn limit => scope_limit(&self, repository: &RepositoryName) -> Rights;
    }
    impl Provider {
        fn read => from_record(
            name: &str, settings: pb::ProviderRecord
        ) -> Result<Self, ProviderInvalid>;
    }
    impl Grant {
        fn is_good => is_valid_at(&self, now_ms: u64) -> bool;
    }
    impl Manifest {
        fn is_only_said => is_metadata_artifact(&self) -> bool;
    }
    impl Immutable {
        fn holds => applies_to(&self, tag: &Tag) -> bool;
    }
    impl Keep {
        fn asks_for_pulls => has_pull_rule(&self) -> bool;
        fn judge => evaluate_pushed(
            &self, tags: &[TagFacts], now_ms: u64, knows_pulls: bool
        ) -> Vec<RetentionDecision>;
    }
    impl CopyRules {
        fn number => target_replica_count(&self, wanted: &ReplicaRequirements) -> usize;
        fn short => repair_candidates(
            &self, wanted: &ReplicaRequirements, live: &BTreeSet<RegionName>
        ) -> Option<BTreeSet<RegionName>>;
        fn short_of => repair_candidates_capped(
            &self, wanted: &ReplicaRequirements, live: &BTreeSet<RegionName>, max_copies: u32
        ) -> Option<BTreeSet<RegionName>>;
    }
    impl Demand {
        fn is_by_default => is_default(&self) -> bool;
    }
    impl Settings {
        fn change => merge(&mut self, changes: Self);
    }
    impl Severity {
        fn read => parse_lenient(text: &str) -> Self;
    }
    impl Scanner {
        fn looks_at => covers(&self, repository: &RepositoryName) -> bool;
        fn read => from_record(
            name: &str, settings: pb::ScannerRecord
        ) -> Result<Self, ScannerInvalid>;
    }
    impl Role {
        fn keeps_blobs => stores_blobs(self) -> bool;
    }
    impl Upstream {
        fn meets => conflict_with(&self, other: &Self) -> Option<String>;
        fn name_here => local_name(&self, requested: &RepositoryName) -> Option<RepositoryName>;
        fn read => from_record(
            name: &str, settings: pb::UpstreamRecord
        ) -> Result<Self, UpstreamInvalid>;
        fn tag_age => tag_ttl(&self, tag: &Tag) -> Duration;
    }
    impl Webhook {
        fn read => from_record(
            name: &str, settings: pb::WebhookRecord
        ) -> Result<Self, WebhookInvalid>;
    }
    impl PeerCertificate {
        fn is_to_be_renewed => needs_renewal(&self, now: SystemTime) -> bool;
        fn left => remaining(&self, now: SystemTime) -> Duration;
    }
    impl PeerTls {
        fn is_to_be_renewed => needs_renewal(&self) -> bool;
    }
    impl certs::Store {
        fn forget_ca_key => remove_ca_key(&self) -> Result<(), FileError>;
        fn found => bootstrap_ca(
            &self, cluster: &str, names: &SubjectNames, lifetime: Duration
        ) -> Result<(), FileError>;
        fn is_filled => has_certificate(&self) -> bool;
    }
    impl Peers {
        fn hear_place => record_advertised_address(
            &self, node: NodeId, advertised: AdvertisedAddress
        );
        fn is_prompt => is_responsive(&self, node: NodeId) -> bool;
        fn is_strained => is_congested(&self, node: NodeId) -> bool;
        fn is_worth_a_try => may_be_reachable(&self, node: NodeId) -> bool;
        fn keep_only => retain_members(&self, members: &BTreeSet<NodeId>);
        fn learn => set_address(&self, node: NodeId, region: &RegionName, address: &str);
        async fn look_at => probe_address(&self, address: &str);
        fn told_round_trips => encoded_round_trips(&self) -> Vec<peer::RoundTrip>;
    }
    impl Isolation {
        fn allow => enable(&self, max_duration: Duration);
        async fn begins => wait_until_isolated(&self);
        fn cut_off => isolate(
            &self, drill: &str, rejects_clients: bool, duration: Duration
        ) -> Result<(), String>;
        async fn ends => wait_until_healed(&self);
        fn is_on => is_active(&self) -> bool;
        fn longest => max_duration(&self) -> Option<Duration>;
    }
    impl Remote {
        fn allowance => rate_limit_quota(&self) -> Option<RateLimitQuota>;
        async fn named => resolve_tag(
            &self, repository: &str, tag: &str, allow_incomplete: bool
        ) -> Result<Option<Digest>, RemoteError>;
        fn rests => suspended_by(&self) -> Option<RemoteError>;
        fn trouble => last_error(&self) -> Option<RemoteError>;
    }
    impl backup::Error {
        fn next => next_step(&self) -> &'static str;
    }
    impl Certificates {
        fn of => from_config(config: &Config) -> Self;
    }
    impl Prepared {
        fn keep => start_renewal(self, metadata: &Metadata, tasks: &Tasks) -> Result<(), NodeError>;
    }
    impl Draft {
        fn with_gaps_filled => with_placeholders(self) -> (Self, Vec<String>);
    }
    impl Config {
        fn is_peer_open => is_peer_listener_exposed(&self) -> bool;
    }
    impl NodeError {
        fn next => next_step(&self) -> &'static str;
    }
    impl Node {
        async fn enter => enter_cluster(&self) -> Result<(), NodeError>;
    }
    impl NodeInfo {
        fn to_be => target_role(&self) -> Role;
    }
    impl View {
        fn comes_back_with => restored_with(
            &self, repository: &RepositoryName, images: &[Digest]
        ) -> io::Result<Vec<Digest>>;
        fn counts_usage_still => is_backfilling_usage(&self) -> io::Result<bool>;
        fn events_there => event_range(&self) -> io::Result<Range<u64>>;
        fn goes_with => dependents(
            &self, repository: &RepositoryName, digest: &Digest
        ) -> io::Result<Vec<Digest>>;
        fn is_any_missing => has_absent_blobs(&self) -> io::Result<bool>;
        fn is_raised => is_at_least_v5(&self) -> io::Result<bool>;
        fn is_short => is_under_replicated(&self, blob: &Blob) -> io::Result<bool>;
        fn is_whole => has_all_parts(
            &self, repository: &RepositoryName, digest: &Digest
        ) -> io::Result<bool>;
        fn judge_join_token => check_join_token(
            &self, request: &pb::UseJoinToken
        ) -> io::Result<Result<(), String>>;
        fn kept_of => evictable_images(&self, upstream: &Upstream) -> io::Result<Vec<CachedImage>>;
        fn missed_by => manifests_missing_blob(
            &self, repository: &RepositoryName, blob: &Digest, after: Option<&Digest>, limit: usize
        ) -> io::Result<Vec<Digest>>;
        fn named => blob_references(&self, digest: &Digest) -> io::Result<BlobReferences>;
        fn nearly_full_for => quota_warning(
            &self, repository: &RepositoryName
        ) -> io::Result<Option<String>>;
        fn no_room_for => quota_error(
            &self, repository: &RepositoryName, bytes: u64
        ) -> io::Result<Option<String>>;
        fn not_counted_in => blobs_without_replica_in(
            &self, image: &Image, region: &RegionName
        ) -> io::Result<Vec<(Digest, u64)>>;
        fn only_in_bin => bytes_only_in_bin(
            &self, repository: &RepositoryName, binned: &[Binned]
        ) -> io::Result<u64>;
        fn region_aside => region_in_maintenance(
            &self, for_clients: bool
        ) -> io::Result<Option<String>>;
        fn short_without => under_replicated_without(
            &self, node: NodeId
        ) -> io::Result<UnderReplicated>;
        fn sort_images => visit_images(
            &self, has_blob: impl FnMut(&Digest, u64) -> io::Result<bool>,
            f: impl FnMut(&RepositoryName, &Digest, &[String], Option<Incomplete>) -> io::Result<()>
        ) -> io::Result<()>;
        fn unmet => under_replicated_pushes(
            &self, after: Option<(&RepositoryName, &Digest)>, limit: usize
        ) -> io::Result<Vec<UnderReplicatedPush>>;
        fn unnamed_since => unreferenced_since(
            &self, zero_until_ms: u64, after: Option<&Digest>
        ) -> io::Result<(Vec<Digest>, Option<Digest>)>;
        fn verdict => scan_record(&self, digest: &Digest) -> io::Result<pb::VerdictRecord>;
    }
    impl AttributeFilter {
        fn are_none => is_empty(&self) -> bool;
    }
    impl Counts {
        fn arrived => completed(&self) -> u64;
    }
    impl TransferError {
        fn is_of_all => is_outage(&self) -> bool;
    }
    impl Transfer {
        fn at_most => with_rate_limit(self, bytes_per_second: u64) -> Self;
    }
    impl Event {
        fn because => with_detail(self, detail: impl ToString) -> Self;
    }
    impl HttpMetrics {
        fn note => record(&self, route: &'static str, status: u16, elapsed: Duration);
    }
    impl Metrics {
        fn fetched_from => upstream_bytes_counter(&self, upstream: &str) -> Counter;
        fn upstream_failed => record_upstream_failure(&self, upstream: &str);
    }
}

// The macro does not support generic parameters.

#[doc(hidden)]
impl<K: Clone + Eq + Hash> LastUsed<K> {
    #[deprecated = "renamed to `unreported`"]
    pub fn news(
        &self,
        now_ms: u64,
        resolution_ms: u64,
        reported: impl Fn(&K) -> io::Result<u64>,
    ) -> io::Result<Vec<(K, u64)>> {
        self.unreported(now_ms, resolution_ms, reported)
    }

    #[deprecated = "renamed to `record`"]
    pub fn note(&self, key: &K, at_ms: u64) {
        self.record(key, at_ms);
    }

    #[deprecated = "renamed to `get`"]
    pub fn of(&self, key: &K) -> Option<u64> {
        self.get(key)
    }
}

#[doc(hidden)]
impl PeerTls {
    #[deprecated = "renamed to `probe`"]
    pub async fn look<S>(&self, stream: S) -> io::Result<CertificateDer<'static>>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        self.probe(stream).await
    }
}

#[doc(hidden)]
impl RequestId {
    #[deprecated = "renamed to `scope`"]
    pub fn serve<F: Future>(
        self,
        span: Span,
        future: F,
    ) -> Instrumented<TaskLocalFuture<Option<RequestId>, F>> {
        self.scope(span, future)
    }
}

#[doc(hidden)]
impl Health {
    #[deprecated = "use `mark_started`"]
    pub fn entered(&self, readiness: impl Fn(Purpose) -> bool + Send + Sync + 'static) {
        self.mark_started(move |purpose| {
            // Callers of this method do not know `Purpose::Fresh`.
            let is_ready = purpose != Purpose::Fresh && readiness(purpose);
            is_ready.then_some(()).ok_or("this node is not ready")
        });
    }
}

#[doc(hidden)]
impl Tasks {
    #[deprecated = "renamed to `run_to_completion`"]
    pub fn to_the_end<F>(&self, future: F) -> RunToCompletion<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.run_to_completion(future)
    }
}

#[doc(hidden)]
impl Upstream {
    #[deprecated = "renamed to `remote_name`"]
    pub fn name_there<'a>(&self, repository: &'a RepositoryName) -> Option<&'a str> {
        self.remote_name(repository)
    }

    /// Returns the local repository for a name that may include the prefix or not. A name that
    /// starts with the prefix is taken as local, although the upstream may have it too.
    pub fn local_name(&self, requested: &RepositoryName) -> Option<RepositoryName> {
        self.readings(requested, None).into_iter().next()
    }
}
