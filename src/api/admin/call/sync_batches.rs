//! Combines concurrent writes to the sync ledger into one log entry.
//!
//! A few commits for the same repository and peer run concurrently. The next request opens a batch,
//! which later requests join until one of those commits ends. Each request still responds only after
//! its tag has been committed.

use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::model::proto::state::v1 as pb;
use crate::util::locks::Locked;
use crate::util::per_client::PerKey;

/// The number of large images that a transfer copies concurrently, so that those never wait.
const MAX_CONCURRENT_COMMITS: usize = 6;
/// The most requests that join a batch. The state machine accepts 1000 tags in a command.
const MAX_MEMBERS: usize = 500;

/// A tag that has joined a batch, and the channel for the batch's log index.
type Member = (pb::SyncedTag, oneshot::Sender<u64>);

struct Queue {
    commits: Arc<Semaphore>,
    /// Leads to the newest batch, and is closed once that is being committed.
    open: Mutex<Option<mpsc::Sender<Member>>>,
}

impl Queue {
    fn new() -> Queue {
        Queue {
            commits: Arc::new(Semaphore::new(MAX_CONCURRENT_COMMITS)),
            open: Mutex::default(),
        }
    }

    /// Adds `member` to the open batch. If there is none, opens one and returns its further members.
    fn join_or_open(&self, member: Member) -> Option<mpsc::Receiver<Member>> {
        let mut open = self.open.locked();
        if open
            .as_ref()
            .is_some_and(|batch| batch.try_send(member).is_ok())
        {
            return None;
        }
        let (batch, members) = mpsc::channel(MAX_MEMBERS);
        *open = Some(batch);
        Some(members)
    }
}

/// The batches of each repository and peer. Cheap to clone.
#[derive(Clone)]
pub struct SyncBatches(Arc<PerKey<(String, String), Queue>>);

impl Default for SyncBatches {
    fn default() -> SyncBatches {
        SyncBatches(Arc::new(PerKey::new()))
    }
}

/// A request's part in the commit of its tag.
pub(crate) enum SyncRole {
    /// The request commits the batch.
    Committer(SyncBatch),
    /// Another request commits the tag. The channel yields the log index, or closes if the outcome is
    /// unknown.
    Member(oneshot::Receiver<u64>),
}

pub(crate) struct SyncBatch {
    pub record: pb::RecordSync,
    members: Vec<oneshot::Sender<u64>>,
    _permit: OwnedSemaphorePermit,
    /// Keeps the limit on concurrent commits alive.
    _queue: Arc<Queue>,
}

impl SyncBatch {
    /// Tells the members that the log has the record at `index`.
    pub fn confirm(self, index: u64) {
        for member in self.members {
            // The member's client may have disconnected.
            let _ = member.send(index);
        }
    }
}

impl SyncBatches {
    /// Adds a tag to the open batch, or else opens one and waits until it may be committed.
    pub(crate) async fn join(
        &self,
        repository: String,
        peer: String,
        tag: pb::SyncedTag,
    ) -> SyncRole {
        let queue = self
            .0
            .get_or((repository.clone(), peer.clone()), Queue::new);
        let (sender, index) = oneshot::channel();
        let Some(mut joined) = queue.join_or_open((tag.clone(), sender)) else {
            return SyncRole::Member(index);
        };
        let permit = queue.commits.clone().acquire_owned().await;
        joined.close();
        let (mut tags, mut members) = (vec![tag], Vec::new());
        while let Some((tag, member)) = joined.recv().await {
            tags.push(tag);
            members.push(member);
        }
        SyncRole::Committer(SyncBatch {
            record: pb::RecordSync {
                repository,
                peer,
                tags,
            },
            members,
            _permit: permit.expect("the semaphore is never closed"),
            _queue: queue,
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    async fn join(batches: &SyncBatches, peer: &str, number: usize) -> SyncRole {
        let tag = pb::SyncedTag {
            tag: format!("v{number}"),
            digest: String::new(),
        };
        batches.join("app".to_owned(), peer.to_owned(), tag).await
    }

    fn committer(role: Option<SyncRole>) -> SyncBatch {
        match role {
            Some(SyncRole::Committer(batch)) => batch,
            _ => panic!("the request does not commit"),
        }
    }

    #[test]
    fn waiting_records_share_one_commit_and_its_outcome() {
        for is_committed in [true, false] {
            let batches = SyncBatches::default();
            let now = |peer: &str, number: usize| join(&batches, peer, number).now_or_never();
            let alone = (0..MAX_CONCURRENT_COMMITS).map(|number| committer(now("old", number)));
            let mut running = Vec::from_iter(alone);
            let mut opener = Box::pin(join(&batches, "old", 10));
            assert!(opener.as_mut().now_or_never().is_none());
            let mut members = Vec::from_iter((11..60).map(|number| match now("old", number) {
                Some(SyncRole::Member(index)) => index,
                _ => panic!("the request does not join the batch"),
            }));
            assert_eq!(committer(now("other", 0)).record.tags.len(), 1);
            running.clear();
            let batch = committer(opener.now_or_never());
            assert_eq!(batch.record.tags.len(), 50);
            assert_eq!(committer(now("old", 60)).record.tags.len(), 1);
            assert_eq!(members[0].try_recv(), Err(TryRecvError::Empty));
            let expected = if is_committed {
                batch.confirm(7);
                Ok(7)
            } else {
                drop(batch);
                Err(TryRecvError::Closed)
            };
            for member in &mut members {
                assert_eq!(member.try_recv(), expected);
            }
        }
    }
}
