//! Passes overlapping appends to openraft in the order in which the leader sent them.
//!
//! Each append is handled by a task of its own, so one can overtake another. openraft would reject
//! it, and the leader would need a round trip to send it again (`pipeline.rs`). It therefore waits
//! briefly for its predecessor. Safety does not depend on this.

use std::time::Duration;

use futures_util::future::join;
use tokio::sync::watch;

use crate::consensus::raft::types::LogId;

/// A leader's search for the matching entry can look like a reordering, and then waits this long.
const MAX_WAIT: Duration = Duration::from_millis(50);

/// Tracks the highest entry of the appends that this node has passed to openraft.
#[derive(Default)]
pub struct AppendOrder {
    submitted: watch::Sender<Option<LogId>>,
}

impl AppendOrder {
    /// Waits briefly for the append that contains `previous`, if an append has brought an earlier
    /// entry of the same term.
    pub async fn wait_for(&self, previous: LogId) {
        let is_missing = |submitted: &Option<LogId>| {
            submitted.is_some_and(|last| last.leader_id == previous.leader_id && last < previous)
        };
        let mut changes = self.submitted.subscribe();
        let arrival = changes.wait_for(|submitted| !is_missing(submitted));
        let _ = tokio::time::timeout(MAX_WAIT, arrival).await;
    }

    /// Runs `append`, which ends with `last` and enters openraft's queue when it is first polled.
    /// Its successor proceeds from then on, so that both can share a sync.
    pub async fn submit<T>(&self, last: Option<LogId>, append: impl Future<Output = T>) -> T {
        let record = async {
            self.submitted.send_if_modified(|submitted| {
                let is_higher = last > *submitted;
                *submitted = last.max(*submitted);
                is_higher
            });
        };
        join(append, record).await.0
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::consensus::raft::types::log_id_from_pb;
    use crate::model::proto::state::v1 as pb;
    use crate::util::locks::Locked;

    fn id(term: u64, index: u64) -> LogId {
        let node = 1;
        log_id_from_pb(&pb::LogId { term, node, index })
    }

    #[tokio::test(start_paused = true)]
    async fn overtaking_appends_follow_their_predecessor_before_its_sync() {
        const SYNC_TIME: Duration = Duration::from_millis(20);
        let (order, queue) = (&AppendOrder::default(), &Mutex::new(Vec::new()));
        let handle = |index: u64| async move {
            order.wait_for(id(2, index - 1)).await;
            let append = async move {
                queue.locked().push(index);
                sleep(SYNC_TIME).await;
            };
            order.submit(Some(id(2, index)), append).await;
        };
        handle(5).await;
        let started_at = Instant::now();
        tokio::join!(handle(8), handle(7), handle(6));
        assert_eq!(*queue.locked(), [5, 6, 7, 8]);
        assert_eq!(started_at.elapsed(), SYNC_TIME);
    }

    #[tokio::test(start_paused = true)]
    async fn waits_briefly_and_only_for_a_gap_in_one_term() {
        let (order, started_at) = (AppendOrder::default(), Instant::now());
        order.wait_for(id(2, 9)).await;
        order.submit(Some(id(2, 5)), async {}).await;
        order.submit(Some(id(2, 3)), async {}).await;
        for previous in [id(2, 4), id(2, 5), id(1, 9), id(3, 9)] {
            order.wait_for(previous).await;
        }
        assert!(started_at.elapsed().is_zero());
        order.wait_for(id(2, 6)).await;
        assert_eq!(started_at.elapsed(), MAX_WAIT);
    }
}
