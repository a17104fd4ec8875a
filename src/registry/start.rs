//! Builds the components of the registry, connects them, and starts their background tasks.

use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc;

use crate::audit::Audit;
use crate::blobs::{Access, BadCopy, BlobStore};
use crate::consensus::Metadata;
use crate::flow::rate_limit::RateLimit;
use crate::model::topology::DeltaMode;
use crate::net::certs::ListenerTls;
use crate::net::peers::Peers;
use crate::registry::admission::cache::AdmissionCaches;
use crate::registry::background;
use crate::registry::delta::service::Deltas;
use crate::registry::gc::collector::GarbageCollector;
use crate::registry::handle::{Inner, Registry};
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::drain::Drain;
use crate::registry::placement::eviction::Evictor;
use crate::registry::placement::first_fill::wait::FirstFill;
use crate::registry::placement::inventory::Inventory;
use crate::registry::placement::queue::RepairQueue;
use crate::registry::placement::repair::Repairer;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::pull::prefetch::Prefetcher;
use crate::registry::pull::records::PullRecords;
use crate::registry::pull::tracker::PullTracker;
use crate::registry::push::manifest::ManifestWriter;
use crate::registry::push::replicator::Replicator;
use crate::registry::scrub::scrubber::Scrubber;
use crate::registry::scrub::state::ScrubState;
use crate::registry::server_errors::ServerErrors;
use crate::registry::storage::backend::StorageBackend;
use crate::registry::uploads::service::Uploads;
use crate::registry::uploads::table::Sessions;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::claims::Claims;
use crate::util::shared::share;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

/// The dependencies and settings of a [`Registry`].
pub struct Parts {
    pub metadata: Metadata,
    pub blobs: BlobStore,
    /// Receives the corrupt or missing files that `blobs` detects.
    pub bad_copies: mpsc::Receiver<BadCopy>,
    /// The credentials for a bucket that the blobs are moved to.
    pub bucket_access: Access,
    pub peers: Peers,
    pub metrics: Metrics,
    /// Records garbage collection and exemptions from pull policies.
    pub audit: Audit,
    pub tasks: Tasks,
    /// The bandwidth limit of background replication, or 0 for none.
    pub repair_bytes_per_second: u64,
    /// The default rate limit of integrity checks, or 0 for none.
    pub scrub_bytes_per_second: u64,
    /// The size above which cached copies are evicted. A nearly full disk also causes eviction.
    pub cache_bytes: Option<u64>,
    /// Whether reading a manifest starts fetching its missing blobs.
    pub prefetch: bool,
    /// When blobs are transferred as deltas.
    pub delta_mode: DeltaMode,
    /// If false, every client may do everything.
    pub has_accounts: bool,
    /// The URLs at which clients reach this node.
    pub urls: Vec<String>,
    /// The TLS configuration of the listener for clients.
    pub tls: Option<ListenerTls>,
}

impl Registry {
    /// Builds the registry and starts its background tasks.
    ///
    /// Must be called within a Tokio runtime, and before the node catches up with the log.
    pub fn start(parts: Parts) -> io::Result<Registry> {
        let node = Arc::new(LocalNode {
            metadata: parts.metadata,
            blobs: parts.blobs,
            peers: parts.peers,
            metrics: parts.metrics,
            tasks: parts.tasks,
            delta_mode: parts.delta_mode,
            inventoried_snapshot: AtomicU64::new(0),
            missing_files: Default::default(),
        });
        let (tree, scrub_rate) = (node.metadata.local(), parts.scrub_bytes_per_second);
        let links = Links::new(&node)?;
        let scrub_interval = node.metadata.tuning().scrub_interval;
        let scrub_state = ScrubState::load(
            tree.clone(),
            node.metrics.clone(),
            scrub_interval,
            scrub_rate,
        )?;
        let sessions = Sessions::load(node.id(), tree, node.blobs.staging().clone())?;
        let (repairs, queues) = RepairQueue::new();
        let (repairs, scrub_state) = (Arc::new(repairs), Arc::new(scrub_state));
        let admission = AdmissionCaches::default();
        let (signatures, audit) = (admission.signatures.clone(), parts.audit.clone());
        let repair_rate = RateLimit::new(parts.repair_bytes_per_second);
        let local = LocalBlobs::new(&node);
        let claims = Claims::new(&node);
        let deltas = Deltas::new(&node);
        let fetcher = BlobFetcher::new(
            &node,
            &local,
            &links,
            &claims,
            &repairs,
            &deltas,
            repair_rate,
        );
        let prefetcher = Prefetcher::start(&fetcher, parts.prefetch, parts.cache_bytes);
        let replicator = Replicator::new(&node, &local, &links, &fetcher, &deltas);
        let uploads = Uploads::new(&node, &local, &links, &replicator, sessions);
        let manifests = Arc::new(ManifestWriter {
            node: node.clone(),
            links: links.clone(),
            replicator: replicator.clone(),
        });
        let upstream_cache =
            UpstreamCache::new(&node, &links, &claims, &fetcher, &manifests, signatures);
        let gc = GarbageCollector::new(&node, &local, &links, &fetcher, &replicator, audit);
        let inventory = Arc::new(Inventory {
            node: node.clone(),
            local: local.clone(),
            fetcher: fetcher.clone(),
            repairs: repairs.clone(),
            scrub_state: scrub_state.clone(),
        });
        let scrubber = Arc::new(Scrubber {
            node: node.clone(),
            fetcher: fetcher.clone(),
            inventory: inventory.clone(),
            repairs: repairs.clone(),
            scrub_state: scrub_state.clone(),
            resolving: Default::default(),
        });
        let evictor = Arc::new(Evictor {
            node: node.clone(),
            local: local.clone(),
            links: links.clone(),
            inventory: inventory.clone(),
            gc: gc.clone(),
            prefetcher: prefetcher.clone(),
        });
        let repairer = Arc::new(Repairer {
            node: node.clone(),
            fetcher: fetcher.clone(),
            inventory: inventory.clone(),
            repairs: repairs.clone(),
            headroom: Default::default(),
        });
        let first_fill = FirstFill::load(&node, &repairer)?;
        let drain = Arc::new(Drain {
            node: node.clone(),
            links: links.clone(),
            replicator: replicator.clone(),
            uploads: uploads.clone(),
        });
        let storage =
            StorageBackend::new(&node, &local, &inventory, &scrub_state, parts.bucket_access);
        let inner = share(Inner {
            server_errors: Arc::new(ServerErrors::new(node.metadata.tuning().status_minute)),
            pull_tracker: PullTracker::new(&node),
            pull_records: PullRecords::new(&node),
            node,
            local_blobs: local,
            links,
            claims,
            deltas,
            fetcher,
            prefetcher,
            inventory,
            replicator,
            manifest_writer: manifests,
            uploads,
            upstream_cache,
            gc,
            scrubber,
            repairer,
            first_fill,
            drain,
            storage,
            admission,
            audit: parts.audit,
            has_accounts: parts.has_accounts,
            diverts_pushes: Default::default(),
            is_nearly_full: Default::default(),
            urls: parts.urls,
            tls: parts.tls,
            closes_at: OnceLock::new(),
        });

        inner.node.blobs.volume().start_monitor(&inner.node.tasks);
        background::start_deleting_loops(&inner, &evictor, parts.cache_bytes);
        let registry = Registry { inner };
        background::start_repeatable_loops(&registry, &evictor, queues, parts.bad_copies);
        Ok(registry)
    }
}
