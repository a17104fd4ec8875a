//! Runs scrub passes, which reread every blob on this node to find corruption before a client does.
//!
//! A pass starts about every two weeks or on request. A node that stores its blobs in a bucket runs
//! passes only on request. A pass is rate limited and resumes after a restart.
//!
//! Each corrupt or missing blob is tracked as a finding until it is repaired. A pass also counts
//! blobs whose checksums it rebuilt (`mended`) and blobs that it could not read (`unread`).
//!
//! Invariants: a corrupt file is quarantined, never deleted. Corrupt and missing replicas are
//! reported, and repaired like any lost replica. A file that is stored or deleted while it is being
//! checked causes no finding.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::blobs::{BlobStore, Failure, SHARD_COUNT, Verification, VerificationResult};
use crate::flow::rate_limit::RateLimit;
use crate::model::oci::Digest;
use crate::registry::error::Error;
use crate::registry::local::replicas::HeldCursor;
use crate::registry::scrub::progress::{PassStart, due_time_ms};
use crate::registry::scrub::scrubber::Scrubber;
use crate::util::clock::wall_ms;

/// The longest time between two checks of whether a pass is due.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often progress is saved. After a crash, the blobs since the last save are read again.
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Charged to the rate limit for each file, because opening even a small file costs I/O.
const FILE_OVERHEAD_BYTES: u64 = 64 << 10;
/// The OS error for data that the disk cannot read.
const EIO: i32 = 5;

impl Scrubber {
    /// Runs passes until the node stops.
    pub async fn run(self: Arc<Self>) {
        let state = &self.scrub_state;
        state.publish_last_pass();
        loop {
            if let Err(error) = self.wait_for_pass().await {
                tracing::warn!(%error, "failed to start an integrity check; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            let scanned = tokio::select! {
                scanned = self.scan() => scanned,
                // A request replaces the running pass.
                () = state.wait_for_request() => continue,
            };
            let ended = match scanned {
                Ok(()) => self.end_pass().await,
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                tracing::warn!(%error, "integrity check was interrupted by an error; will resume");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Waits until there is a pass to run: an interrupted, due or requested one.
    async fn wait_for_pass(&self) -> Result<(), Error> {
        let state = &self.scrub_state;
        let poll_interval = (state.interval / 10).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        loop {
            let now_ms = self.node.view().log_time_ms()?;
            let progress = state.progress();
            // Reading a bucket costs money, and the inventory already finds missing objects.
            let is_automatic = !self.node.blobs.location().is_in_bucket();
            if progress.request.is_some() || is_automatic && progress.is_due(now_ms) {
                return self.begin_pass(now_ms).await;
            }
            if progress.record.pass.is_some() {
                return Ok(());
            }
            // `due_ms` is 0 if no pass is scheduled. Schedule one if passes are automatic, and
            // clear a leftover schedule if they are not.
            if is_automatic == (progress.record.due_ms == 0) {
                let due_ms = if is_automatic {
                    due_time_ms(now_ms, state.interval, rand::random_range(0.0..1.0))
                } else {
                    0
                };
                state.update(|progress| progress.record.due_ms = due_ms);
                state.save()?;
            }
            tokio::select! {
                () = tokio::time::sleep(poll_interval) => {}
                () = state.wait_for_request() => {}
            }
        }
    }

    async fn begin_pass(&self, now_ms: u64) -> Result<(), Error> {
        let (files, bytes) = self.node.blobs.count().await?;
        let state = &self.scrub_state;
        let start = PassStart {
            wall_ms: wall_ms(),
            files,
            bytes,
            bytes_per_second: state.bytes_per_second,
            next_due_ms: due_time_ms(now_ms, state.interval, rand::random_range(0.7..1.3)),
        };
        state.update(|progress| progress.begin(start));
        state.save()?;
        self.node.metadata.sync().await?;
        tracing::info!(files, bytes, "integrity check started");
        Ok(())
    }

    async fn end_pass(&self) -> Result<(), Error> {
        let state = &self.scrub_state;
        // A blob may have been repaired since the last round.
        let (_, lost) = state.findings.counts();
        if lost > 0 && self.node.is_inventory_current() && self.node.metadata.is_current() {
            self.resolve_round(false).await?;
        }
        state.update(|progress| progress.end(wall_ms()));
        state.save()?;
        self.node.metadata.sync().await?;
        let last = state.publish_last_pass();
        tracing::info!(
            files = last.files,
            bytes = last.bytes,
            corrupt = last.corrupt,
            missing = last.missing,
            mended = last.mended,
            unread = last.unread,
            "integrity check finished"
        );
        Ok(())
    }

    /// Checks the remaining blobs of the current pass: all files, and all registered replicas.
    async fn scan(&self) -> Result<(), Error> {
        let pass = self.scrub_state.progress().record.pass.unwrap_or_default();
        let rate = RateLimit::new(pass.bytes_per_second);
        let after: Option<Digest> = pass.after.parse().ok();
        let mut registered = (VecDeque::new(), HeldCursor::after(after.clone()));
        let mut saved_at = Instant::now();
        for shard in after.as_ref().map_or(0, BlobStore::shard_of)..SHARD_COUNT {
            let mut digests: BTreeSet<Digest> = self.replicas_in_shard(shard, &mut registered)?;
            digests.extend(self.node.blobs.list_shard(shard).await?);
            let is_next = |digest: &&Digest| after.as_ref().is_none_or(|after| *digest > after);
            for digest in digests.iter().filter(is_next) {
                // A damaged file could be neither mended nor quarantined during a stall.
                self.node.blobs.volume().wait_until_writable().await;
                self.scrub_blob(digest, &rate).await;
                let position = digest.to_string();
                self.scrub_state.update_pass(|pass| pass.after = position);
                if saved_at.elapsed() > SAVE_INTERVAL {
                    self.scrub_state.save()?;
                    self.node.metadata.sync().await?;
                    saved_at = Instant::now();
                }
            }
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Returns this node's registered replicas in one directory of the store. Must be called in
    /// directory order, which is also the order of the replica records in the replicated state.
    fn replicas_in_shard(
        &self,
        shard: usize,
        (page, cursor): &mut (VecDeque<(Digest, bool)>, HeldCursor),
    ) -> io::Result<BTreeSet<Digest>> {
        let mut replicas = BTreeSet::new();
        loop {
            while let Some((digest, counted)) = page.front() {
                if BlobStore::shard_of(digest) > shard {
                    return Ok(replicas);
                }
                // `counted` is true for a replica and false for a cached copy.
                if *counted {
                    replicas.insert(digest.clone());
                }
                page.pop_front();
            }
            match self.node.next_held_page(cursor)? {
                Some(next) => *page = next.into(),
                None => return Ok(replicas),
            }
        }
    }

    /// Checks one blob. Errors are logged and counted, so that the pass continues.
    async fn scrub_blob(&self, digest: &Digest, rate: &RateLimit) {
        let result = match self.node.blobs.start_verification(digest).await {
            Ok(None) => self.record_if_missing(digest).await,
            Ok(Some(verification)) => {
                rate.take(FILE_OVERHEAD_BYTES).await;
                let inode = verification.inode();
                match self.verify_file(digest, verification, rate).await {
                    Err(error) if error.raw_os_error() == Some(EIO) => {
                        self.quarantine_unreadable(digest, inode, error).await
                    }
                    read => read,
                }
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!(%digest, %error, "failed to read a blob during the integrity check; leaving it in place");
            self.scrub_state.update_pass(|pass| pass.unread += 1);
            self.scrub_state.count_found("unread");
        }
    }

    async fn verify_file(
        &self,
        digest: &Digest,
        mut verification: Verification,
        rate: &RateLimit,
    ) -> io::Result<()> {
        let (state, metrics) = (&self.scrub_state, &self.node.metrics);
        loop {
            let (next, read) = verification.next().await?;
            verification = next;
            if read == 0 {
                break;
            }
            metrics.scrub_bytes.inc_by(read);
            state.update_pass(|pass| pass.bytes += read);
            rate.take(read).await;
        }
        // Read first, because a failed check removes the replica from the holder records.
        let is_replica = self.node.holds_replica(digest)?;
        let (outcome, failure) = self.node.blobs.finish_verification(verification).await?;
        state.update_pass(|pass| pass.files += 1);
        if outcome == VerificationResult::Mended {
            tracing::info!(%digest, "rebuilt the missing or corrupt checksums of an intact blob");
            state.update_pass(|pass| pass.mended += 1);
            state.count_found("checksums");
        }
        if let Some(failure) = failure {
            state.record_finding(digest, failure == Failure::Corrupt, is_replica)?;
        }
        Ok(())
    }

    /// Quarantines a file that the disk cannot read, if a reachable peer has a replica. Otherwise
    /// returns the error and leaves the file, because a later read may succeed.
    async fn quarantine_unreadable(
        &self,
        digest: &Digest,
        inode: u64,
        error: io::Error,
    ) -> io::Result<()> {
        let own_id = self.node.id();
        let has_peer_replica = self.node.holders(digest)?.iter().any(|holder| {
            holder.counted && holder.node != own_id && self.node.peers.is_reachable(holder.node)
        });
        if !has_peer_replica {
            return Err(error);
        }
        let is_replica = self.node.holds_replica(digest)?;
        match self.node.blobs.quarantine_inode(digest, inode).await? {
            VerificationResult::Bad => self.scrub_state.record_finding(digest, true, is_replica),
            _ => Ok(()),
        }
    }

    /// Records a finding for a missing file if the metadata lists this node as holding a replica.
    /// Does nothing unless this node has a valid read lease and its file inventory is current.
    async fn record_if_missing(&self, digest: &Digest) -> io::Result<()> {
        if !self.node.holds_replica(digest)? {
            return Ok(());
        }
        // The pass counts this as unread, so that it does not end as if it had found the file.
        if !self.node.is_inventory_current() || !self.node.metadata.is_current() {
            let reason = "the file is missing, but this node's metadata may be outdated";
            return Err(io::Error::other(reason));
        }
        self.inventory.record_missing(digest).await
    }
}
