//! The [`Registry`] handle, which owns all components and answers questions about the whole node.
//!
//! Components never hold a `Registry`, so they can call only the components that they were given.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use crate::audit::Audit;
use crate::consensus::{Metadata, Read};
use crate::model::access::Principal;
use crate::model::policy::KeylessSigner;
use crate::model::proto::peer::v1::{Savings, Traffic};
use crate::model::topology::RegionName;
use crate::net::certs::ListenerTls;
use crate::registry::admission::cache::AdmissionCaches;
use crate::registry::delta::service::Deltas;
use crate::registry::error::Error;
use crate::registry::gc::collector::GarbageCollector;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::drain::Drain;
use crate::registry::placement::first_fill::wait::FirstFill;
use crate::registry::placement::inventory::Inventory;
use crate::registry::placement::repair::Repairer;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::pull::prefetch::Prefetcher;
use crate::registry::pull::records::PullRecords;
use crate::registry::pull::tracker::PullTracker;
use crate::registry::push::manifest::ManifestWriter;
use crate::registry::push::replicator::Replicator;
use crate::registry::scrub::scrubber::Scrubber;
use crate::registry::server_errors::ServerErrors;
use crate::registry::storage::backend::StorageBackend;
use crate::registry::uploads::service::Uploads;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::claims::Claims;
use crate::state::View;
use crate::util::shared::Shared;
use crate::util::volume::Volume;

/// The registry of one node. Cheap to clone.
#[derive(Clone)]
pub struct Registry {
    pub(super) inner: Shared<Inner>,
}

/// The components, which `Registry::start` builds.
pub(super) struct Inner {
    pub node: Arc<LocalNode>,
    pub local_blobs: Arc<LocalBlobs>,
    pub links: Arc<Links>,
    pub claims: Arc<Claims>,
    pub deltas: Arc<Deltas>,
    pub fetcher: Arc<BlobFetcher>,
    pub prefetcher: Arc<Prefetcher>,
    pub pull_tracker: Arc<PullTracker>,
    pub pull_records: Arc<PullRecords>,
    pub inventory: Arc<Inventory>,
    pub replicator: Arc<Replicator>,
    pub manifest_writer: Arc<ManifestWriter>,
    pub uploads: Arc<Uploads>,
    pub upstream_cache: Arc<UpstreamCache>,
    pub gc: Arc<GarbageCollector>,
    /// Whether this node is full while another region has room.
    pub diverts_pushes: AtomicBool,
    /// Whether the blob volume has room only for small layers, even without its cached copies.
    pub is_nearly_full: AtomicBool,
    pub scrubber: Arc<Scrubber>,
    pub repairer: Arc<Repairer>,
    pub first_fill: Arc<FirstFill>,
    pub drain: Arc<Drain>,
    pub storage: Arc<StorageBackend>,
    pub admission: AdmissionCaches,
    pub server_errors: Arc<ServerErrors>,
    pub audit: Audit,
    /// If false, every client may do everything.
    pub has_accounts: bool,
    pub urls: Vec<String>,
    pub tls: Option<ListenerTls>,
    /// Set once the node is stopping, to the time from which it starts no more transfers.
    pub closes_at: OnceLock<tokio::time::Instant>,
}

/// Defines a crate-visible accessor for each listed field of [`Inner`].
macro_rules! accessors {
    ($($field:ident: $component:ty,)*) => {
        $(pub(crate) fn $field(&self) -> &Arc<$component> {
            &self.inner.$field
        })*
    };
}

impl Registry {
    accessors! {
        node: LocalNode,
        local_blobs: LocalBlobs,
        links: Links,
        claims: Claims,
        deltas: Deltas,
        fetcher: BlobFetcher,
        prefetcher: Prefetcher,
        inventory: Inventory,
        replicator: Replicator,
        manifest_writer: ManifestWriter,
        upstream_cache: UpstreamCache,
        gc: GarbageCollector,
        scrubber: Scrubber,
        repairer: Repairer,
        first_fill: FirstFill,
        drain: Drain,
        storage: StorageBackend,
        pull_tracker: PullTracker,
        pull_records: PullRecords,
        server_errors: ServerErrors,
    }

    /// Returns the region of this node.
    pub fn region(&self) -> &RegionName {
        self.node().region()
    }

    pub(super) fn view(&self) -> View {
        self.node().view()
    }

    /// Returns the URLs at which clients reach this node.
    pub(crate) fn urls(&self) -> Vec<String> {
        self.inner.urls.clone()
    }

    /// Returns whether this node has recently refused a signature that needs a newer root than `signer` has.
    pub(crate) fn has_outdated_root(&self, signer: &KeylessSigner) -> bool {
        self.inner.admission.signatures.has_outdated_root(signer)
    }

    /// Returns the TLS configuration of the listener for clients, if it has one.
    pub(crate) fn tls(&self) -> Option<&ListenerTls> {
        self.inner.tls.as_ref()
    }

    /// Returns the handle to the replicated state.
    pub fn metadata(&self) -> &Metadata {
        &self.node().metadata
    }

    /// Returns the blob bytes that this node has exchanged with each region since it started.
    pub fn traffic(&self) -> Vec<Traffic> {
        let totals = self.node().metrics.traffic().into_iter();
        let traffic = totals.map(|((from, to), bytes)| Traffic { from, to, bytes });
        traffic.collect()
    }

    /// Returns the blob bytes that deltas have saved in the transfers that this node has started.
    pub(crate) fn savings(&self) -> Savings {
        let totals = self.node().metrics.saved_traffic().into_iter();
        let traffic = totals.map(|((from, to), bytes)| Traffic { from, to, bytes });
        Savings {
            traffic: traffic.collect(),
        }
    }

    /// Returns the total and free bytes of the blob volume as of its last probe, or zeros if they
    /// are unknown.
    pub fn disk(&self) -> (u64, u64) {
        self.blob_volume().space().unwrap_or_default()
    }

    /// Returns the volume of the blob directory, which also stages the uploads of a node on a bucket.
    pub fn blob_volume(&self) -> &Volume {
        self.node().blobs.volume()
    }

    /// Returns this node's position in the log, as `<lineage>:<applied index>`. The lineage
    /// identifies the log's history, and changes when the cluster is restored or recovered.
    pub(crate) fn index_token(&self) -> String {
        let cluster = self.metadata().identity().cluster();
        let lineage = cluster.map(|cluster| cluster.lineage).unwrap_or_default();
        format!("{lineage}:{}", *self.metadata().applied().borrow())
    }

    /// Returns whether this node can serve pulls, which it can once it has applied a log entry.
    pub(crate) fn takes_pulls(&self) -> bool {
        *self.metadata().applied().borrow() > 0
    }

    /// Returns whether this region is in maintenance or in a failover drill. Load balancers should
    /// then avoid it, but it still serves requests.
    pub(crate) fn is_aside(&self) -> Result<bool, Error> {
        let region = self.view().region_in_maintenance(true)?;
        Ok(region.as_deref() == Some(self.region().as_str()))
    }

    /// Returns up to `limit` repositories after `after` that `principal` may pull, in byte order.
    pub async fn repositories(
        &self,
        principal: &Principal,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Read<Vec<String>>, Error> {
        let now_ms = self.metadata().wall_ms();
        let query = |view: &View| view.repositories_seen_by(principal, after, limit, now_ms);
        Ok(self.metadata().full_read(query).await?)
    }
}
