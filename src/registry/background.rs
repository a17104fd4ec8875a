//! Starts the background loops of the registry, and decides what a panic does to each.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::FutureExt;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::blobs::{BadCopy, BlobStore};
use crate::registry::engine::warm_up;
use crate::registry::gc::collector::{self, GarbageCollector};
use crate::registry::handle::{Inner, Registry};
use crate::registry::placement::eviction::Evictor;
use crate::registry::placement::first_fill::wait::FirstFill;
use crate::registry::placement::inventory::Inventory;
use crate::registry::placement::queue::RepairReceivers;
use crate::registry::placement::repair::Repairer;
use crate::registry::pull::records::PullRecords;
use crate::registry::scrub::scrubber::Scrubber;
use crate::registry::space::reclaim::{Reclaimer, restore_unfinished};
use crate::registry::storage::backend::StorageBackend;
use crate::registry::upstream::cache::UpstreamCache;
use crate::util::loops::Loop;
use crate::util::shared::Shared;

/// The interval between sweeps of expired transfers, upload sessions and pins.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(30);

/// Starts the loops that delete files, or the records that protect files. Each stays stopped after
/// a panic, which keeps the data. `cache_bytes` limits the size of all cached copies.
pub(super) fn start_deleting_loops(
    inner: &Shared<Inner>,
    evictor: &Arc<Evictor>,
    cache_bytes: Option<u64>,
) {
    let (node, storage, scrubber) = (&inner.node, &inner.storage, &inner.scrubber);
    let now = |name| Loop::stopping(&node.tasks, name);
    let after_boot = |name| now(name).after(node.booted());

    now("upload-expiry").every(EXPIRY_INTERVAL, inner.clone(), |inner| {
        remove_expired(inner).boxed()
    });
    now("link-expiry").run(inner.clone(), remove_expired_links);
    inner.drain.start(now("drain"));
    now("bucket-cleanup").run(storage.clone(), StorageBackend::clean_up_bucket);
    after_boot("blob-migration").run(storage.clone(), StorageBackend::run_moves);
    after_boot("surplus-replicas").run(evictor.clone(), Evictor::delete_surplus);
    after_boot(collector::LOOP_NAME).run(inner.gc.clone(), GarbageCollector::run);
    let reclaimer = Reclaimer {
        parts: inner.clone(),
        evictor: evictor.clone(),
        next_scan: Instant::now(),
    };
    now("space-reclaim").run(reclaimer, Reclaimer::run);
    // The list decides which blobs `space-reclaim` may delete.
    after_boot("unfinished-pushes").run(inner.clone(), restore_unfinished);
    evictor.start_eviction(after_boot("blob-eviction"), cache_bytes);
    after_boot("scrub-resolution").run(scrubber.clone(), Scrubber::resolve_findings);
    scrubber.start_quarantine_cleanup(after_boot("quarantine-cleanup"));
    now("pull-records")
        .finishing_on(&node.tasks.stop_token())
        .run(inner.pull_records.clone(), PullRecords::run);
}

/// Starts the loops that observe or copy. Each restarts after a panic.
pub(super) fn start_repeatable_loops(
    registry: &Registry,
    evictor: &Arc<Evictor>,
    queues: RepairReceivers,
    bad_copies: mpsc::Receiver<BadCopy>,
) {
    let inner = &registry.inner;
    let (node, storage, scrubber) = (&inner.node, &inner.storage, &inner.scrubber);
    let (inventory, repairer, upstreams) =
        (&inner.inventory, &inner.repairer, &inner.upstream_cache);
    let now = |name| Loop::restarting(&node.tasks, name);
    let after_boot = |name| now(name).after(node.booted());

    warm_up::start(now("peer-warm-up"), node);
    now("bucket-probe").run(node.blobs.clone(), BlobStore::probe_bucket);
    storage.start_health_tracking(now("bucket-health"));
    storage.start_recording_failure_domain(after_boot("failure-domain"));
    storage.start_following_role(after_boot("standby-role"));
    after_boot("bucket-ownership").run(storage.clone(), StorageBackend::maintain_ownership);
    after_boot("inventory").run(inventory.clone(), Inventory::run);
    after_boot("lost-replicas").consume(
        inventory.clone(),
        bad_copies,
        Inventory::report_bad_copies,
    );
    inner.links.presence.start(now("presence"));
    registry.start_watching_space(now("space-warnings"), evictor);
    after_boot("scrub").run(scrubber.clone(), Scrubber::run);
    after_boot("object-recovery").run(scrubber.clone(), Scrubber::recover_objects);
    inner.pull_tracker.start();

    upstreams.start_refreshing_pins(now("upstream-pins"));
    upstreams.start_caching_running_images(now("running-images"));
    now("cache-completion").run(upstreams.clone(), UpstreamCache::complete_cached_images);

    // A panic loses the requests that a loop has taken from its queue. The leader repeats a repair,
    // and the next inventory registers a replica.
    let RepairReceivers {
        queue,
        replicated,
        cached,
        prefetches,
    } = queues;
    now("replica-fetch").consume(repairer.clone(), queue, Repairer::run_repairs);
    now("replica-registration").consume(
        repairer.clone(),
        replicated,
        Repairer::register_replicas_in_batches,
    );
    now("cache-registration").consume(repairer.clone(), cached, Repairer::register_cached_copies);
    now("requested-prefetch").consume(repairer.clone(), prefetches, Repairer::run_prefetches);
    repairer.start_warming(after_boot("images-in-use"));
    repairer.start_backfill(after_boot("backfill"));
    if inner.first_fill.is_waiting() {
        after_boot("first-fill").run(inner.first_fill.clone(), FirstFill::fetch_set);
        after_boot("first-fill-peers").run(inner.first_fill.clone(), FirstFill::watch_others);
    }
}

/// Drops expired transfers, upload sessions and pins, which protect a file from deletion.
async fn remove_expired(inner: &Shared<Inner>) -> anyhow::Result<()> {
    inner.replicator.sweep();
    let now_ms = inner.node.view().log_time_ms();
    let expired = now_ms.map(|now_ms| inner.node.blobs.pins().expire(now_ms));
    let swept = expired.and_then(|()| inner.uploads.sessions.sweep());
    inner.fetcher.sweep().await;
    swept.context("failed to clean up expired uploads")
}

/// Periodically drops expired local links, which let a repository read a blob before a manifest
/// references it. There is one for each recently pushed blob, so a scan can take seconds.
async fn remove_expired_links(inner: Shared<Inner>) {
    let tuning = inner.node.metadata.tuning();
    let mut interval = tuning.gc_interval();
    loop {
        tokio::time::sleep(interval.max(EXPIRY_INTERVAL)).await;
        interval = Duration::from_millis(tuning.gc_grace_ms / 2);
        let removed = inner
            .links
            .remove_expired()
            .await
            .and(inner.local_blobs.forget_old_arrivals().await);
        if let Err(error) = removed {
            tracing::warn!(%error, "failed to clean up expired blob links");
        }
    }
}
