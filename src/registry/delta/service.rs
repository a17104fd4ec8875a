//! Decides when a transfer uses deltas, and runs the codec within this node's limits.

use std::io;
use std::num::NonZero;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Semaphore;

use crate::model::oci::Digest;
use crate::model::topology::DeltaMode;
use crate::registry::delta::codec::{Extent, Frame, Sketch};
use crate::registry::engine::pacer::{Pacer, Pacers};
use crate::registry::local::node::LocalNode;
use crate::util::cache::Cache;
use crate::util::tasks::blocking;

/// A smaller blob is neither encoded nor used as a base.
pub const MIN_BLOB_BYTES: u64 = 256 << 10;
/// On a faster link, in bytes per second, encoding takes longer than a plain transfer.
const MAX_LINK_RATE: u64 = 12_500_000;
/// About how long it takes to find out that the first segment of a blob does not shrink.
pub(super) const START_TIME: Duration = Duration::from_millis(60);
/// A futile attempt may delay a waiting client by the plain transfer's duration divided by this.
pub(super) const MAX_DELAY_DIVISOR: u32 = 20;
/// Limits each step of a transfer. It is shorter than the time after which a push counts as stalled.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(8);
/// Limits the threads that run the codec, if the machine has more cores.
const MAX_WORKERS: usize = 4;
/// Further outgoing transfers are sent plain.
const MAX_ENCODERS: usize = 16;
/// A sketch has at most 1.3 KiB.
const MAX_CACHED_SKETCHES: usize = 2048;
const MAX_CONCURRENT_READS: usize = 8;
const INITIAL_WINDOW_BYTES: u64 = 512 << 10;

/// The conditions under which a transfer uses deltas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub min_size: u64,
    /// The link's rate in bytes per second, if the encoder must keep up with it.
    pub min_rate: Option<NonZero<u64>>,
}

impl Conditions {
    const ANY: Conditions = Conditions {
        min_size: MIN_BLOB_BYTES,
        min_rate: None,
    };

    /// Returns the conditions for a transfer that a client waits for, or `None` if it is sent plain.
    /// `rate` is known only for a link that has been saturated.
    fn for_client(mode: DeltaMode, rate: Option<u64>, latency: Duration) -> Option<Conditions> {
        match mode {
            DeltaMode::Off => None,
            DeltaMode::Always => Some(Conditions::ANY),
            DeltaMode::Auto => {
                let rate = rate.filter(|rate| *rate <= MAX_LINK_RATE)?;
                let min_time = (START_TIME + latency) * MAX_DELAY_DIVISOR;
                let min_size = (rate as f64 * min_time.as_secs_f64()) as u64;
                Some(Conditions {
                    min_size: min_size.max(MIN_BLOB_BYTES),
                    min_rate: NonZero::new(rate),
                })
            }
        }
    }
}

/// Encodes and decodes deltas for all transfers of this node.
pub(crate) struct Deltas {
    pub(super) node: Arc<LocalNode>,
    workers: Arc<Semaphore>,
    pub(super) encoders: Arc<Semaphore>,
    pub(super) sketches: Cache<Digest, Arc<Sketch>, MAX_CACHED_SKETCHES>,
    /// Paces the responses to fetching nodes. Their confirmations also wait for decoding and for
    /// rate limits, so they must not affect the measurements of pushes.
    pub(super) pacers: Pacers,
}

impl Deltas {
    pub fn new(node: &Arc<LocalNode>) -> Arc<Self> {
        let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
        Arc::new(Self {
            node: node.clone(),
            workers: Arc::new(Semaphore::new(cores.min(MAX_WORKERS))),
            encoders: Arc::new(Semaphore::new(MAX_ENCODERS)),
            sketches: Cache::default(),
            pacers: Pacers::new(INITIAL_WINDOW_BYTES),
        })
    }

    pub fn is_enabled(&self) -> bool {
        self.node.delta_mode != DeltaMode::Off
    }

    /// Counts a transfer that is plain for `reason`, or because deltas are off.
    pub fn record_plain(&self, reason: &'static str) {
        self.node
            .metrics
            .record_plain(if self.is_enabled() { reason } else { "off" });
    }

    /// Returns the conditions for a transfer that no client waits for.
    pub fn in_background(&self) -> Option<Conditions> {
        self.is_enabled().then_some(Conditions::ANY)
    }

    /// Returns the conditions for a transfer that a client waits for. A delta would use the first of
    /// `links`, and a plain transfer all of them. `latency` is the network delay that an attempt adds.
    pub fn for_client(&self, links: &[Pacer], latency: Duration) -> Option<Conditions> {
        let is_limited = links.first().is_some_and(Pacer::has_been_saturated);
        let rate = is_limited.then(|| links.iter().filter_map(Pacer::measured_rate).sum());
        Conditions::for_client(self.node.delta_mode, rate, latency)
    }

    /// Runs `work` on a blocking thread, once fewer than the maximum are busy.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let permit = self.workers.clone().acquire_owned().await;
        blocking(move || {
            let _permit = permit;
            Ok(work())
        })
        .await
    }

    /// Reads a range of a local blob. The read does not protect the blob from eviction.
    pub(super) async fn read(&self, digest: &Digest, range: Range<u64>) -> io::Result<Bytes> {
        let opened = self.node.blobs.open_blob(digest, range.clone()).await;
        let mut chunks = opened.map_err(io::Error::other)?;
        let len = (range.end - range.start) as usize;
        let mut bytes = Vec::with_capacity(len);
        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
        }
        if bytes.len() != len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(bytes.into())
    }

    pub(super) async fn read_extents(
        &self,
        base: &Digest,
        extents: &[Extent],
    ) -> io::Result<Vec<Bytes>> {
        let ranges: Vec<_> = extents.iter().map(|extent| extent.range.clone()).collect();
        let reads = stream::iter(ranges).map(|range| self.read(base, range));
        reads.buffered(MAX_CONCURRENT_READS).try_collect().await
    }

    /// Returns the bytes that `frame` encodes against the local blob `base`.
    pub async fn decode(&self, base: &Digest, frame: Bytes) -> io::Result<Bytes> {
        if !self.is_enabled() {
            return Err(io::Error::other("the receiver has `replication.delta` off"));
        }
        let frame = Frame::parse(frame)?;
        let decode = async {
            let Some(size) = self.node.blobs.stat(base).await? else {
                self.node.suspect_missing(base);
                return Err(io::Error::other(format!("the base {base} is missing")));
            };
            if frame.extents.iter().any(|extent| extent.range.end > size) {
                return Err(io::Error::other(format!("the base {base} is too short")));
            }
            let contents = self.read_extents(base, &frame.extents).await?;
            self.run(move || frame.decode(&contents)).await?
        };
        tokio::time::timeout(STEP_TIMEOUT, decode).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_needs_a_slow_link_and_a_long_transfer() {
        let latency = Duration::from_millis(40);
        let conditions = |mode, rate| Conditions::for_client(mode, rate, latency);
        let slow = conditions(DeltaMode::Auto, Some(2_000_000)).unwrap();
        assert_eq!(slow.min_size, 4_000_000);
        assert_eq!(slow.min_rate, NonZero::new(2_000_000));
        for rate in [None, Some(100_000_000)] {
            assert_eq!(conditions(DeltaMode::Auto, rate), None);
            assert_eq!(conditions(DeltaMode::Always, rate), Some(Conditions::ANY));
        }
        assert_eq!(conditions(DeltaMode::Off, Some(2_000_000)), None);
    }
}
