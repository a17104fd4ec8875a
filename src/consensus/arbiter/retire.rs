//! Retires the arbiter of a lineage before a recovery starts a new one.
//!
//! From outside, a destroyed holder looks like one that is cut off and still accepts writes. The latter
//! rewrites the object regularly, and stops when it no longer can.

use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::arbiter::acknowledgments::MAX_TIME_ALONE;
use crate::consensus::arbiter::object;
use crate::consensus::arbiter::object::Problem;
use crate::model::topology::NodeId;
use crate::util::conditional_store::{ConditionalStore, WriteError};

/// How long the object must be unchanged before its holder is known to have stopped writing.
pub(crate) const WATCH_TIME: Duration = MAX_TIME_ALONE.saturating_add(Duration::from_secs(5));
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The reason that the arbiter was not retired.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RetireError {
    #[error("a voter is still writing to the arbiter")]
    InUse,
    /// Whether a voter still uses the object is unknown.
    #[error("{0}")]
    Unusable(String),
}

impl From<Problem> for RetireError {
    fn from(problem: Problem) -> RetireError {
        RetireError::Unusable(problem.to_string())
    }
}

/// Returns the voter that may have entries that the other lacks, or `None` if there is none, or if
/// an earlier recovery has retired the object.
pub(crate) async fn holder(
    store: &dyn ConditionalStore,
    id: u64,
) -> Result<Option<NodeId>, RetireError> {
    match object::read(store, id).await {
        Err(Problem::Retired) => Ok(None),
        found => Ok(found?.0.holder()),
    }
}

/// Makes the object `id` grant nothing from now on. `survivor` is stopped. If another voter holds the
/// object, this takes [`WATCH_TIME`]. Succeeds if the object is already retired.
pub(crate) async fn retire(
    store: &dyn ConditionalStore,
    id: u64,
    survivor: NodeId,
) -> Result<(), RetireError> {
    let (record, version) = match object::read(store, id).await {
        Err(Problem::Retired) => return Ok(()),
        found => found?,
    };
    let deadline = Instant::now() + WATCH_TIME;
    while record.holder().is_some_and(|holder| holder != survivor) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        if object::read(store, id).await?.0 != record {
            return Err(RetireError::InUse);
        }
    }
    match object::write(store, &record.retired(), Some(version)).await {
        Ok(()) => Ok(()),
        Err(WriteError::Conflict) => Err(RetireError::InUse),
        Err(error) => Err(Problem::from(error).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::arbiter::record::Record;
    use crate::consensus::arbiter::test_store::{Behavior, MemoryStore};
    use crate::consensus::raft::types::LeaderId;

    const OBJECT: u64 = 7;
    const SURVIVOR: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    async fn claim(store: &MemoryStore, node: NodeId) {
        let leader = LeaderId {
            term: 3,
            node_id: node.0,
        };
        let (record, version) = object::read(store, OBJECT).await.unwrap();
        let held = record.held_by(leader, None);
        object::write(store, &held, Some(version)).await.unwrap();
    }

    async fn store_held_by(node: Option<NodeId>) -> MemoryStore {
        let store = MemoryStore::default();
        let record = Record::new(OBJECT);
        object::write(&store, &record, None).await.unwrap();
        if let Some(node) = node {
            claim(&store, node).await;
        }
        store
    }

    #[tokio::test(start_paused = true)]
    async fn waits_only_for_another_holder_to_stop_being_alone() {
        for node in [None, Some(SURVIVOR), Some(OTHER)] {
            let store = store_held_by(node).await;
            assert_eq!(holder(&store, OBJECT).await.unwrap(), node);
            let started_at = Instant::now();
            retire(&store, OBJECT, SURVIVOR).await.unwrap();
            assert_eq!(started_at.elapsed() > MAX_TIME_ALONE, node == Some(OTHER));
            assert_eq!(object::read(&store, OBJECT).await, Err(Problem::Retired));
            retire(&store, OBJECT, SURVIVOR).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refuses_while_the_holder_renews_its_claim() {
        let store = store_held_by(Some(OTHER)).await;
        let renew = async {
            tokio::time::sleep(MAX_TIME_ALONE).await;
            claim(&store, OTHER).await;
        };
        let (result, ()) = tokio::join!(retire(&store, OBJECT, SURVIVOR), renew);
        assert!(matches!(result, Err(RetireError::InUse)), "{result:?}");
        assert_eq!(holder(&store, OBJECT).await.unwrap(), Some(OTHER));
    }

    #[tokio::test(start_paused = true)]
    async fn refuses_if_the_store_does_not_confirm() {
        for behavior in [Behavior::Hangs, Behavior::DelaysWrites] {
            let store = store_held_by(None).await;
            store.set_behavior(behavior);
            let result = retire(&store, OBJECT, SURVIVOR).await;
            assert!(
                matches!(result, Err(RetireError::Unusable(_))),
                "{result:?}"
            );
        }
    }
}
