//! Limits the space of unfinished uploads, and ends those that must give it up.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::blobs::SpaceNeed;
use crate::model::oci::RepositoryName;
use crate::model::policy::is_under;
use crate::model::space::{UploadOwner, UploadUse};
use crate::model::units;
use crate::registry::error::Error;
use crate::registry::uploads::service::Uploads;
use crate::registry::uploads::session::{Session, State};
use crate::util::durability::blob_reserve;

/// A prefix may hold this multiple of its quota in unfinished pushes: an image, and two failed attempts.
const QUOTA_FACTOR: u64 = 3;
/// The limit for unfinished pushes under a prefix with a very small quota.
const MIN_UNFINISHED_BYTES: u64 = 16 << 20;
/// An upload's limits are checked each time that it crosses a multiple of this size.
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;
/// An upload without a request for this long is idle.
const IDLE_TIME: Duration = Duration::from_secs(30);

impl Uploads {
    /// Returns by how many bytes the unfinished pushes under `prefix` exceed their limit on this node.
    pub fn excess(&self, prefix: &str, quota: u64) -> u64 {
        let sessions = self
            .sessions
            .all()
            .into_iter()
            .filter(|it| is_under(&it.owner.repository, prefix));
        let uploading: u64 = sessions.map(|it| it.length.load(Ordering::Relaxed)).sum();
        // A prefix that exceeds its quota may still push its existing layers again, so the limit
        // grows with its usage.
        let used = self
            .node
            .view()
            .usage(prefix)
            .map_or(0, |usage| usage.bytes);
        let limit = quota
            .max(used)
            .saturating_mul(QUOTA_FACTOR)
            .max(MIN_UNFINISHED_BYTES);
        (uploading + self.links.unfinished.bytes_under(prefix)).saturating_sub(limit)
    }

    /// Returns the size of the largest blob that the empty volume could take.
    pub(super) fn capacity(&self) -> u64 {
        let (total, _) = self.node.blobs.volume().space().unwrap_or((u64::MAX, 0));
        total.saturating_sub(blob_reserve(total))
    }

    /// Fails if a blob of at least `size` bytes alone exceeds a quota or the volume.
    pub(super) fn check_size(&self, name: &RepositoryName, size: u64) -> Result<(), Error> {
        match self.node.view().upload_quota_error(name, None, size)? {
            Some(reason) => Err(Error::Denied(reason)),
            None if size > self.capacity() => Err(Error::DiskFull),
            None => Ok(()),
        }
    }

    /// Records that an upload has reached `length`, and fails if it may not continue.
    pub(super) async fn grow(
        &self,
        name: &RepositoryName,
        session: &Session,
        length: u64,
    ) -> Result<(), Error> {
        let before = session.length.swap(length, Ordering::Relaxed);
        self.links.unfinished.record_activity(name);
        if before.div_ceil(CHECK_INTERVAL_BYTES) == length.div_ceil(CHECK_INTERVAL_BYTES) {
            return Ok(());
        }
        self.check_size(name, length)?;
        for (prefix, quota) in self.node.view().byte_quotas(name)? {
            if self.excess(prefix, quota) > 0 {
                self.node
                    .blobs
                    .staging()
                    .space()
                    .reclaim(SpaceNeed::PrefixOverLimit)
                    .await;
                if self.excess(prefix, quota) > 0 {
                    // This upload is about to end. It stops counting immediately, so that
                    // concurrent uploads under the prefix do not fail too.
                    session.length.store(0, Ordering::Relaxed);
                    return Err(Error::TooMany(format!(
                        "unfinished pushes to {prefix} hold {QUOTA_FACTOR} times its quota of {}; check that the images fit \
                         the quota, and try again in 15 minutes, when failed pushes give up their space",
                        units::bytes(quota)
                    )));
                }
            }
        }
        Ok(())
    }

    /// Ends a session, whose lock is held through `state`, and frees its space before it returns.
    pub(super) async fn abort(&self, session: &Session, state: &mut State) -> io::Result<()> {
        *state = State::Ended;
        // After a failure, deleting the file still frees the space.
        let _ = self.node.blobs.staging().truncate(&session.file).await;
        self.sessions.end(session, None)
    }

    /// Ends idle uploads under `prefix`, longest idle first, until `bytes` are freed. `is_waiting`
    /// means that a write needs the space now. An interrupted upload is then ended before
    /// `IDLE_TIME`.
    pub async fn end_idle(&self, prefix: &str, mut bytes: u64, is_waiting: bool) -> io::Result<()> {
        let mut sessions = self.sessions.all();
        sessions.sort_by_cached_key(|it| std::cmp::Reverse(it.idle_time()));
        for session in sessions
            .iter()
            .filter(|it| is_under(&it.owner.repository, prefix))
        {
            let length = session.length.load(Ordering::Relaxed);
            let is_idle = session.idle_time() >= IDLE_TIME
                || is_waiting && session.is_interrupted.load(Ordering::Relaxed);
            // A session that is locked has a request in progress, and is skipped.
            if bytes > 0
                && length > 0
                && is_idle
                && let Some(mut state) = session
                    .try_lock()
                    .filter(|it| !matches!(**it, State::Ended))
            {
                self.abort(session, &mut state).await?;
                let UploadOwner {
                    repository,
                    account,
                } = &session.owner;
                tracing::info!(
                    repository,
                    account,
                    bytes = length,
                    "ended an idle upload to reclaim its space"
                );
                bytes = bytes.saturating_sub(length);
            }
        }
        Ok(())
    }

    /// Returns the unfinished uploads by repository and account, largest first.
    pub fn by_owner(&self) -> Vec<UploadUse> {
        let mut totals = BTreeMap::<UploadOwner, (u64, u64)>::new();
        for session in self.sessions.all() {
            let (count, bytes) = totals.entry(session.owner.clone()).or_default();
            *count += 1;
            *bytes += session.length.load(Ordering::Relaxed);
        }
        let mut uploads =
            Vec::from_iter(totals.into_iter().map(|(owner, (count, bytes))| UploadUse {
                owner,
                count,
                bytes,
            }));
        uploads.sort_by_key(|it| std::cmp::Reverse(it.bytes));
        uploads
    }
}
