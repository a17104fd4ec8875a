//! Tracks last-pull times and reports them to the cluster in batches: per repository to the hour,
//! and per image to the day.
//!
//! A request only updates maps in memory. Image pulls, which retention and cache eviction depend
//! on, are also journaled until the cluster has recorded them, so that they survive partitions and
//! restarts. The journal has at most one entry per manifest.
//!
//! Before retention treats an image as unused, it needs the pulls of every node. The `CollectPulls`
//! command therefore opens a round, which each node answers with `PullsReported`. The covered
//! period is the time for which all nodes have answered.
//!
//! Invariant: a node answers a round only after the cluster has recorded every pull that the node
//! served before it saw the round.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use prost::Message;
use tokio::sync::Notify;

use crate::db::kv::{Batch, Tree};
use crate::model::access::AccountName;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::PULL_RESOLUTION_MS;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::local::node::LocalNode;
use crate::state::View;
use crate::util::budget::Budget;
use crate::util::disk_io::may_block;
use crate::util::last_used::LastUsed;
use crate::util::locks::Locked;
use crate::util::loops::Loop;
use crate::util::tasks::blocking;

const PREFIX: &str = "pull/";
const MAX_PULLS_PER_REPORT: usize = 500;
const REPOSITORY_RESOLUTION_MS: u64 = 3600 * 1000;
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between journal writes. A crash loses the pulls of about this long.
const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// An image and the account that pulled it (`None`: anonymous).
type PulledImage = (RepositoryName, Digest, Option<AccountName>);

/// The image pulls that the cluster has not recorded yet.
#[derive(Default)]
struct PullJournal {
    buffer: Mutex<HashMap<PulledImage, u64>>,
    has_buffered: Notify,
    /// Serializes access to the stored entries. Requests never take it.
    writer: Mutex<()>,
}

fn key(pull: &pb::Pull) -> Vec<u8> {
    format!("{PREFIX}{}@{}", pull.repository, pull.digest).into_bytes()
}

fn stored_at_ms(local: &Tree, pull: &pb::Pull) -> io::Result<u64> {
    Ok(pb::Pull::decode(local.get(&key(pull))?.unwrap_or_default())?.at_ms)
}

/// Returns the pull to store, unless a recent one is known or a scanner made it.
fn new_pull(
    view: &View,
    local: &Tree,
    image: &PulledImage,
    at_ms: u64,
    resolution_ms: u64,
) -> io::Result<Option<pb::Pull>> {
    let (repository, digest, account) = image;
    let is_recent = |known_ms: u64| at_ms <= known_ms.saturating_add(resolution_ms);
    let record = view.held_manifest(repository, digest)?;
    if record.is_none_or(|record| is_recent(record.pulled_at_ms)) {
        return Ok(None);
    }
    let pull = pb::Pull {
        repository: repository.to_string(),
        digest: digest.to_string(),
        at_ms,
    };
    let account = account.as_ref().map_or("anonymous", AccountName::as_str);
    if is_recent(stored_at_ms(local, &pull)?)
        || view.policy(&repository.into())?.scanners.value.has(account)
        || view
            .scanners()?
            .iter()
            .any(|scanner| scanner.pulls_as(account, repository))
    {
        return Ok(None);
    }
    Ok(Some(pull))
}

impl PullJournal {
    /// Buffers a pull without any I/O.
    fn record(&self, image: &PulledImage, at_ms: u64) {
        let mut buffer = self.buffer.locked();
        if let Some(last_ms) = buffer.get_mut(image) {
            *last_ms = at_ms.max(*last_ms);
        } else {
            buffer.insert(image.clone(), at_ms);
            self.has_buffered.notify_one();
        }
    }

    /// Moves buffered pulls to `local` and returns whether it wrote. On failure they stay buffered.
    fn flush(&self, view: &View, local: &Tree, resolution_ms: u64) -> io::Result<bool> {
        let _writer = self.writer.locked();
        let pulls = std::mem::take(&mut *self.buffer.locked());
        let write = || {
            let mut batch = Batch::default();
            for (image, at_ms) in &pulls {
                if let Some(pull) = new_pull(view, local, image, *at_ms, resolution_ms)? {
                    batch.put(key(&pull), pull.encode_to_vec());
                }
            }
            let has_pulls = !batch.is_empty();
            local.apply(batch).map(|()| has_pulls)
        };
        let written = write();
        if written.is_err() {
            for (image, at_ms) in &pulls {
                self.record(image, *at_ms);
            }
        }
        written
    }

    /// Removes the pulls that the cluster has `recorded` and returns the batch that follows them.
    fn advance(&self, local: &Tree, recorded: &[pb::Pull]) -> io::Result<Vec<pb::Pull>> {
        let _writer = self.writer.locked();
        let mut batch = Batch::default();
        for pull in recorded {
            if stored_at_ms(local, pull)? == pull.at_ms {
                batch.delete(key(pull));
            }
        }
        local.apply(batch)?;
        let after = recorded.last().map(key);
        let page = local.prefix_page(PREFIX.as_bytes(), after.as_deref(), MAX_PULLS_PER_REPORT)?;
        page.into_iter()
            .map(|(_, value)| Ok(pb::Pull::decode(value)?))
            .collect()
    }
}

/// Records when each repository and image was last pulled.
pub(crate) struct PullTracker {
    node: Arc<LocalNode>,
    repositories: LastUsed<RepositoryName>,
    images: PullJournal,
}

impl PullTracker {
    pub fn new(node: &Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            repositories: LastUsed::default(),
            images: PullJournal::default(),
        })
    }

    /// Records a pull of a manifest in memory. `account` is `None` for an anonymous pull.
    pub fn record(&self, name: &RepositoryName, digest: &Digest, account: Option<&AccountName>) {
        let now_ms = self.node.metadata.wall_ms();
        self.repositories.record(name, now_ms);
        let image = (name.clone(), digest.clone(), account.cloned());
        self.images.record(&image, now_ms);
    }

    /// Starts the journal writer and the reporters.
    ///
    /// A panic that may have lost pulls poisons the journal's lock. This node then answers no further
    /// round, which suspends retention by last pull, so the loops are safe to restart.
    pub fn start(self: &Arc<Self>) {
        let tasks = &self.node.tasks;
        Loop::restarting(tasks, "pull-journal")
            .finishing_on(&tasks.stop_token())
            .run(self.clone(), Self::journal_pulls);
        // Until its boot is applied, the node may be replaying old entries.
        Loop::restarting(tasks, "pull-rounds")
            .after(self.node.booted())
            .run(self.clone(), Self::answer_pull_rounds);
        Loop::restarting(tasks, "repository-pulls")
            .run(self.clone(), Self::report_repository_pulls);
        Loop::restarting(tasks, "image-pulls").every(REPORT_INTERVAL, self.clone(), |tracker| {
            async { Ok(tracker.report_image_pulls().await?) }.boxed()
        });
    }

    async fn report_repository_pulls(self: Arc<Self>) {
        let metadata = self.node.metadata.clone();
        let report = move || {
            let view = self.node.view();
            let recorded = |name: &RepositoryName| {
                let record = view.repository(name)?;
                Ok(record.map_or(u64::MAX, |record| record.pulled_at_ms))
            };
            let latest = &self.repositories;
            let unreported = latest.unreported(
                self.node.metadata.wall_ms(),
                REPOSITORY_RESOLUTION_MS,
                recorded,
            )?;
            let pulls = unreported.into_iter().map(|(name, at_ms)| pb::Pull {
                repository: name.to_string(),
                at_ms,
                digest: String::new(),
            });
            let pulls: Vec<_> = pulls.collect();
            Ok((!pulls.is_empty()).then_some(Body::Pulled(pb::Pulled { pulls })))
        };
        metadata.report_usage("repository pulls", report).await;
    }

    /// Writes buffered pulls to disk, for the last time when the node stops.
    async fn journal_pulls(self: Arc<Self>) {
        let stop = self.node.tasks.stop_token();
        // Syncs are deferred so that they rarely compete with those of pushes.
        let mut sync_at = None;
        loop {
            let now = tokio::time::Instant::now();
            tokio::select! {
                () = stop.cancelled() => {}
                () = self.images.has_buffered.notified() => {}
                () = tokio::time::sleep_until(sync_at.unwrap_or(now)), if sync_at.is_some() => {}
            }
            let (is_last, now) = (stop.is_cancelled(), tokio::time::Instant::now());
            let mut written = self.flush_pulls().await;
            if sync_at.take_if(|at| *at <= now).is_some() {
                let store = self.node.metadata.store();
                written = written.and(store.sync().await.map(|()| false));
            }
            let mut pause = FLUSH_INTERVAL;
            match written {
                Ok(true) => sync_at = sync_at.or(Some(now + SYNC_INTERVAL)),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(%error, "failed to write the pull journal; will retry");
                    pause = REPORT_INTERVAL;
                }
            }
            if is_last {
                return;
            }
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
        }
    }

    async fn flush_pulls(self: &Arc<Self>) -> io::Result<bool> {
        let (tracker, view, local) = (self.clone(), self.node.view(), self.node.metadata.local());
        // The `untagged` policy needs one pull per day, also where tests shorten the day.
        let resolution_ms = PULL_RESOLUTION_MS.min(self.node.metadata.tuning().day_ms);
        // Waits out a hung disk, so that the pulls are written as soon as it recovers.
        blocking(move || may_block(|| tracker.images.flush(&view, &local, resolution_ms))).await
    }

    async fn report_image_pulls(self: &Arc<Self>) -> Result<(), Error> {
        self.flush_pulls().await?;
        let mut batch = Vec::new();
        loop {
            let (tracker, local) = (self.clone(), self.node.metadata.local());
            batch = blocking(move || tracker.images.advance(&local, &batch)).await?;
            if batch.is_empty() {
                return Ok(());
            }
            let pulls = batch.clone();
            self.node
                .commit(Body::Pulled(pb::Pulled { pulls }), Budget::default())
                .await?;
        }
    }

    async fn answer_pull_rounds(self: Arc<Self>) {
        let mut applied = self.node.metadata.applied();
        loop {
            if let Err(error) = self.answer_pull_round().await {
                tracing::debug!(%error, "failed to report pulls; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else if applied.changed().await.is_err() {
                return;
            }
        }
    }

    /// Answers the open round, or starts the covered period if there is none.
    async fn answer_pull_round(self: &Arc<Self>) -> Result<(), Error> {
        let (view, metadata) = (self.node.view(), &self.node.metadata);
        let body = match view.pull_coverage_record()? {
            None => {
                let at_ms = metadata.wall_ms();
                Body::CollectPulls(pb::CollectPulls { at_ms })
            }
            Some(record) if record.pending.contains(&self.node.id().0) => {
                self.report_image_pulls().await?;
                let round = record.round;
                Body::PullsReported(pb::PullsReported { round })
            }
            _ => return Ok(()),
        };
        self.node.commit(body, Budget::default()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::db::kv::Kv;
    use crate::model::oci::Algorithm;
    use crate::state::keys;

    #[test]
    fn journals_one_pull_per_day_until_recorded() {
        let kv = Kv::memory();
        let (state, local) = (kv.tree("state").unwrap(), kv.tree("local").unwrap());
        let digest = Digest::of(Algorithm::Sha256, b"image");
        let policy = pb::PolicyRecord {
            scanners: Some("trivy".to_owned()),
            ..Default::default()
        };
        let mut batch = Batch::default();
        batch.put(keys::repository_manifest("app", &digest), Vec::new());
        batch.put(keys::policy("app"), policy.encode_to_vec());
        let scanner = pb::ScannerRecord {
            url: "http://adapter".to_owned(),
            registry: "http://registry".to_owned(),
            prefix: "app".to_owned(),
            ..Default::default()
        };
        batch.put(keys::scanner("grype"), scanner.encode_to_vec());
        state.apply(batch).unwrap();
        let (view, journal) = (View::new(state), PullJournal::default());
        let pull = |account: &str, day: u64| {
            let image = ("app".parse().unwrap(), digest.clone(), account.parse().ok());
            journal.record(&image, day * PULL_RESOLUTION_MS);
            journal.flush(&view, &local, PULL_RESOLUTION_MS).unwrap()
        };
        assert!(!pull("trivy", 10) && !pull("scanner-grype", 10));
        assert!(pull("ann", 10) && !pull("bob", 10));

        let in_flight = journal.advance(&local, &[]).unwrap();
        assert!(pull("ann", 12));
        assert_eq!(journal.advance(&local, &in_flight).unwrap(), []);

        let restarted = PullJournal::default();
        let unreported = restarted.advance(&local, &[]).unwrap();
        assert_eq!(unreported[0].at_ms, 12 * PULL_RESOLUTION_MS);
        restarted.advance(&local, &unreported).unwrap();
        assert_eq!(restarted.advance(&local, &[]).unwrap(), []);
    }
}
