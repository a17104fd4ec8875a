//! Fetches a whole blob as a delta from its nearest holder.
//!
//! The response covers the blob from its start. Meanwhile, the parallel fetch requests the segments
//! that the response has skipped. When the response ends, for any reason, it requests the rest too.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};

use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::registry::delta::outcome::Outcome;
use crate::registry::delta::records::{Record, read_records};
use crate::registry::delta::service::{Conditions, STEP_TIMEOUT};
use crate::registry::pull::download::Download;
use crate::registry::pull::parallel::MAX_CONCURRENT_HOLDERS;

/// A delta that must not slow its client is compared with the link once in this period, plus four
/// round trips.
const PROGRESS_PERIOD: Duration = Duration::from_secs(1);
/// Any other delta ends below this rate, in bytes per second, if a client waits and another holder
/// could be faster.
const MIN_CLIENT_RATE: u64 = 100_000;
const MAX_CONCURRENT_FRAMES: usize = 2;
/// The repair of a smaller blob does not wait for its base.
const MIN_WAITING_BYTES: u64 = 4 << 20;
const BASE_TIMEOUT: Duration = Duration::from_secs(60);

/// The delta part of a fetch.
pub(super) struct DeltaFetch {
    download: Arc<Download>,
    from: NodeId,
    /// The other holders, nearest first.
    others: VecDeque<NodeId>,
    /// The length of the response so far.
    received: Arc<AtomicU64>,
    /// Set when the holder has chosen a base.
    outcome: OnceLock<Arc<Outcome>>,
}

impl DeltaFetch {
    /// Delays a repair while an earlier fetch delivers its likely base, until a client wants the blob.
    pub async fn wait_for_base(download: &Download) {
        let Download {
            fetcher,
            fetch,
            digest,
            kind,
            ..
        } = download;
        let wait = async {
            let base = fetcher
                .deltas
                .predecessor(fetch.base_repository()?, digest)
                .await?;
            let base = fetcher.in_flight(&base).filter(|base| {
                base.started_at < fetch.started_at
                    && base.size.abs_diff(fetch.size) < fetch.size / 4
            })?;
            tokio::time::timeout(BASE_TIMEOUT, base.finished())
                .await
                .ok()
        };
        if *kind == "repair" && fetch.size >= MIN_WAITING_BYTES {
            let mut wanted = fetch.wanted.subscribe();
            tokio::select! {
                _ = wait => {}
                () = async { drop(wanted.wait_for(|_| !fetch.is_background()).await) } => {}
            }
        }
    }

    /// Prepares a delta from the first of `holders`, if one is worth trying. Until [`Self::run`] has
    /// returned, the parallel fetch then requests only the bytes that the delta skips.
    pub fn claim(download: &Arc<Download>, holders: &[NodeId]) -> Option<DeltaFetch> {
        let (&from, others) = holders.split_first()?;
        let delta = DeltaFetch {
            download: download.clone(),
            from,
            others: others.iter().copied().collect(),
            received: Arc::default(),
            outcome: OnceLock::new(),
        };
        let fetcher = &download.fetcher;
        // Only the releases that report their health serve deltas.
        let is_possible = fetcher.node.peers.health(from).is_some()
            && !fetcher.fetches.has_suspect(&download.digest);
        let conditions = delta.conditions(&download.fetch.wanted.borrow());
        if let Some(reason) = conditions.err().or((!is_possible).then_some("unsuitable")) {
            fetcher.deltas.record_plain(reason);
            return None;
        }
        download.delta_start.store(0, Ordering::Relaxed);
        Some(delta)
    }

    /// Returns the conditions for the delta, or the reason for a plain fetch. `wanted` are the ranges that
    /// clients are reading.
    fn conditions(&self, wanted: &[Weak<Range<u64>>]) -> Result<Conditions, &'static str> {
        let Download {
            fetcher,
            fetch,
            kind,
            ..
        } = &*self.download;
        let mut wanted = wanted.iter().filter_map(Weak::upgrade);
        if fetch.base_repository().is_none() || wanted.any(|range| *range != (0..fetch.size)) {
            return Err("unsuitable");
        }
        // A client follows a prefetch at once.
        let conditions = if *kind == "repair" && fetch.is_background() {
            fetcher.deltas.in_background()
        } else {
            let holders = std::iter::once(&self.from).chain(&self.others);
            let links = holders.map(|node| fetcher.pacers.get(*node));
            let links: Vec<_> = links.take(MAX_CONCURRENT_HOLDERS).collect();
            fetcher.deltas.for_client(&links, self.round_trip())
        };
        let conditions = conditions.ok_or("fast_link")?;
        (fetch.size >= conditions.min_size)
            .then_some(conditions)
            .ok_or("small")
    }

    fn round_trip(&self) -> Duration {
        let peers = &self.download.fetcher.node.peers;
        peers.min_round_trip(self.from).unwrap_or_default()
    }

    /// Receives the delta, and then leaves all missing bytes to the parallel fetch.
    pub async fn run(self) {
        let Download {
            fetcher,
            fetch,
            delta_start,
            ..
        } = &*self.download;
        let mut wanted = fetch.wanted.subscribe();
        let is_unsuitable = |wanted: &Vec<_>| self.conditions(wanted).is_err();
        let result = tokio::select! {
            result = self.receive() => result,
            () = async { drop(wanted.wait_for(is_unsuitable).await) } => Ok(()),
            () = self.wait_until_slow() => Err(io::Error::other("the delta is too slow")),
            () = fetcher.node.peers.wait_for_failover(Some(self.from), &self.others) => {
                Err(io::Error::other("the holder is unreachable"))
            }
        };
        match (result, self.outcome.get()) {
            (Err(error), Some(outcome)) => outcome.fail(&error),
            (Err(error), None) => tracing::debug!(%error, "failed to request a delta"),
            (Ok(()), _) => {}
        }
        delta_start.store(fetch.size, Ordering::Relaxed);
        // Wakes the parallel fetch.
        fetch.wanted.send_modify(|_| ());
    }

    /// Waits until the delta has stalled, or a plain transfer would serve its client better.
    async fn wait_until_slow(&self) {
        let Download {
            fetcher,
            fetch,
            delta_start,
            ..
        } = &*self.download;
        let progress =
            || delta_start.load(Ordering::Relaxed) + self.received.load(Ordering::Relaxed);
        let is_responsive = |node: &NodeId| fetcher.node.peers.is_responsive(*node);
        loop {
            let conditions = self.conditions(&fetch.wanted.borrow());
            let (period, rate) = match conditions.ok().and_then(|conditions| conditions.min_rate) {
                // Progress comes in whole segments, so one period can fall short of the average.
                Some(rate) => (PROGRESS_PERIOD + self.round_trip() * 4, rate.get() / 2),
                None if fetch.is_background() || !self.others.iter().any(is_responsive) => {
                    (STEP_TIMEOUT, 0)
                }
                None => (STEP_TIMEOUT, MIN_CLIENT_RATE),
            };
            let before = progress();
            tokio::time::sleep(period).await;
            if (progress() - before) as f64 <= rate as f64 * period.as_secs_f64() {
                return;
            }
        }
    }

    async fn receive(&self) -> io::Result<()> {
        let (download, from) = (&*self.download, self.from);
        let Download {
            fetcher,
            fetch,
            digest,
            kind,
            delta_start,
            ..
        } = download;
        let (node, conditions) = (&fetcher.node, self.conditions(&fetch.wanted.borrow()));
        let (Ok(conditions), Some(repository), Some((region, _))) = (
            conditions,
            fetch.base_repository(),
            node.peers.address(from),
        ) else {
            return Ok(());
        };
        let bases = fetcher
            .deltas
            .candidates(repository, Some(digest), from, conditions)
            .await;
        if bases.is_empty() {
            fetcher.deltas.record_plain("no_base");
            return Ok(());
        }
        let (min_rate, is_repair) = (conditions.min_rate, *kind == "repair");
        let response = node
            .peers
            .read_frames(from, digest, &bases, min_rate, is_repair);
        let Some((base, bytes)) = response.await.map_err(io::Error::other)? else {
            fetcher.deltas.record_plain("no_match");
            return Ok(());
        };
        let outcome = Outcome::new(
            base,
            repository,
            [&region, node.region()],
            kind,
            &node.metrics,
        );
        let outcome = self.outcome.get_or_init(|| outcome);
        let received = self.received.clone();
        let count = move |chunk: &Bytes| {
            received.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        };
        let bytes = download.accept(from, region, Box::pin(bytes.inspect_ok(count)));
        let (mut offset, mut base) = (0, Some(&outcome.base));
        let written = read_records(bytes).map_ok(|record| {
            let range = offset..offset + record.len;
            offset = range.end;
            if record.len == 0 {
                base = bases.iter().find(|base| base.to_string() == record.frame);
            }
            self.write(record, range, base, outcome)
        });
        let mut written = pin!(written.try_buffered(MAX_CONCURRENT_FRAMES));
        while delta_start.load(Ordering::Relaxed) < fetch.size
            && let Some(end) = written.try_next().await?
        {
            delta_start.store(end, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Decodes and writes the frame of `record`, if it has one. Returns the end of its `range`.
    async fn write(
        &self,
        record: Record,
        range: Range<u64>,
        base: Option<&Digest>,
        outcome: &Outcome,
    ) -> io::Result<u64> {
        let Download { fetcher, fetch, .. } = &*self.download;
        let mismatch = || io::Error::other("a delta frame does not fit the blob");
        let base = base
            .filter(|_| range.end <= fetch.size)
            .ok_or_else(mismatch)?;
        let frame_len = record.frame.len();
        if frame_len == 0 || record.len == 0 {
            return Ok(range.end);
        }
        if fetch.is_background() {
            fetcher.throttle(self.from, frame_len as u64).await;
        }
        let bytes = fetcher.deltas.decode(base, record.frame).await?;
        if bytes.len() as u64 != record.len {
            return Err(mismatch());
        }
        let saved = bytes.len() - frame_len;
        let written = self
            .download
            .write(range.clone(), Box::pin(stream::iter([Ok(bytes)])));
        written.await.map_err(io::Error::other)?;
        outcome.save(saved);
        Ok(range.end)
    }
}
