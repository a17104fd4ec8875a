//! Fetches a whole blob as a delta from its nearest holder.
//!
//! The response covers the blob from its start. Meanwhile, the parallel fetch requests the segments
//! that the response has skipped. When the response ends, for any reason, it requests the rest too.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::timeout;

use crate::blobs::ByteStream;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::registry::delta::records::{Record, read_records};
use crate::registry::delta::service::{Conditions, MIN_BLOB_BYTES, STEP_TIMEOUT};
use crate::registry::pull::download::Download;

/// How long a holder may send nothing if a delta must not slow the client, plus four round trips.
const CLIENT_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_CONCURRENT_FRAMES: usize = 2;

/// A decision to request a delta.
pub(super) struct DeltaPlan {
    from: NodeId,
    /// The other holders.
    others: VecDeque<NodeId>,
    candidates: Vec<Digest>,
    conditions: Conditions,
}

impl Download {
    /// Returns the conditions for a delta from node `from`, if the fetch meets them. `wanted` are
    /// the ranges that clients are reading.
    fn delta_conditions(&self, from: NodeId, wanted: &[Weak<Range<u64>>]) -> Option<Conditions> {
        let (fetcher, size) = (&self.fetcher, self.fetch.size);
        let mut wanted = wanted.iter().filter_map(Weak::upgrade);
        if wanted.any(|range| *range != (0..size)) {
            return None;
        }
        // A client follows a prefetch at once.
        let conditions = if self.kind == "repair" && self.fetch.is_background() {
            fetcher.deltas.in_background()
        } else {
            let round_trip = fetcher.node.peers.min_round_trip(from).unwrap_or_default();
            let link = fetcher.pacers.get(from);
            fetcher.deltas.for_client(&link, round_trip)
        };
        conditions.filter(|conditions| size >= conditions.min_size)
    }

    /// Returns how to request a delta from the first of `holders`, if that is worth trying.
    pub async fn plan_delta(&self, holders: &[NodeId]) -> Option<DeltaPlan> {
        let (fetcher, repository) = (&self.fetcher, self.repository.as_ref()?);
        let (&from, others) = holders.split_first()?;
        // Only the releases that report their health serve deltas.
        fetcher.node.peers.health(from)?;
        if self.assembly.bytes() > 0 || fetcher.fetches.has_suspect(&self.digest) {
            return None;
        }
        let conditions = self.delta_conditions(from, &self.fetch.wanted.borrow())?;
        let find = fetcher.deltas.candidates(repository, from, MIN_BLOB_BYTES);
        let mut candidates = timeout(CLIENT_IDLE_TIMEOUT, find).await.ok()?.ok()?;
        candidates.retain(|candidate| *candidate != self.digest);
        (!candidates.is_empty()).then(|| DeltaPlan {
            from,
            others: others.iter().copied().collect(),
            candidates,
            conditions,
        })
    }

    /// Receives a delta, and then leaves all missing bytes to the parallel fetch. The caller must
    /// have set `delta_start` to 0.
    pub async fn read_delta(self: &Arc<Self>, plan: DeltaPlan) {
        let node = &self.fetcher.node;
        let mut wanted = self.fetch.wanted.subscribe();
        let is_unsuitable = |wanted: &Vec<_>| self.delta_conditions(plan.from, wanted).is_none();
        let result = tokio::select! {
            result = self.receive_frames(&plan) => result,
            () = async { drop(wanted.wait_for(is_unsuitable).await) } => Ok(()),
            () = node.peers.wait_for_failover(Some(plan.from), &plan.others) => {
                Err(io::Error::other("the holder is unreachable"))
            }
        };
        if let Err(error) = result {
            node.count_delta("failed");
            let (digest, from) = (&self.digest, plan.from);
            tracing::info!(%digest, %from, %error, "failed to fetch a delta; fetching the rest of the blob in full");
        }
        self.delta_start.store(self.fetch.size, Ordering::Relaxed);
        // Wakes the parallel fetch.
        self.fetch.wanted.send_modify(|_| ());
    }

    async fn receive_frames(self: &Arc<Self>, plan: &DeltaPlan) -> io::Result<()> {
        let (peers, min_rate) = (&self.fetcher.node.peers, plan.conditions.min_rate);
        let idle_timeout = min_rate.map_or(STEP_TIMEOUT, |_| {
            CLIENT_IDLE_TIMEOUT + peers.round_trip(plan.from).unwrap_or_default() * 4
        });
        let (digest, is_repair) = (&self.digest, self.kind == "repair");
        let request = peers.read_frames(plan.from, digest, &plan.candidates, min_rate, is_repair);
        let response = timeout(idle_timeout, request).await?;
        let Some((base, bytes)) = response.map_err(io::Error::other)? else {
            return Ok(());
        };
        let bytes = tokio_stream::StreamExt::timeout(bytes, idle_timeout).map(|chunk| chunk?);
        let bytes = self.accept(plan.from, Box::pin(bytes));
        let bytes = self.throttled(bytes.ok_or(io::ErrorKind::NotFound)?, plan.from);
        let mut offset = 0;
        let written = read_records(bytes).map_ok(|record| {
            let range = offset..offset + record.len;
            offset = range.end;
            self.clone().write_record(base.clone(), record, range)
        });
        let mut written = pin!(written.try_buffered(MAX_CONCURRENT_FRAMES));
        while self.delta_start.load(Ordering::Relaxed) < self.fetch.size
            && let Some(end) = written.try_next().await?
        {
            self.delta_start.store(end, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Decodes and writes the frame of `record`, if it has one. Returns the end of its `range`.
    async fn write_record(
        self: Arc<Self>,
        base: Digest,
        record: Record,
        range: Range<u64>,
    ) -> io::Result<u64> {
        let mismatch = || io::Error::other("a delta frame does not fit the blob");
        if range.end > self.fetch.size {
            return Err(mismatch());
        }
        if !record.frame.is_empty() {
            let bytes = self.fetcher.deltas.decode(&base, record.frame).await?;
            if bytes.len() as u64 != record.len {
                return Err(mismatch());
            }
            let bytes: ByteStream = Box::pin(stream::iter([Ok(bytes)]));
            let written = self.write(range.clone(), bytes).await;
            written.map_err(io::Error::other)?;
        }
        Ok(range.end)
    }
}
