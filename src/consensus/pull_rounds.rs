//! Lets the concurrent requests of one node share the rounds in which all nodes report their pulls.
//!
//! A new round replaces an open one, so overlapping requests could keep each other from finishing.
//!
//! Invariant: a caller gets the result of a round that began after its call.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

use crate::model::policy::PullCoverage;

#[derive(Default)]
pub(super) struct PullRounds {
    /// The number of rounds that have begun.
    begun: AtomicU64,
    /// The number and the result of the last finished round. Locked while a round is open.
    last: Mutex<(u64, Option<PullCoverage>)>,
}

impl PullRounds {
    /// Waits for the open round, if any. Then runs `round`, unless another caller has just done so.
    pub async fn share(
        &self,
        round: impl Future<Output = Option<PullCoverage>>,
    ) -> Option<PullCoverage> {
        let begun_earlier = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.0 <= begun_earlier {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            *last = (number, round.await);
        }
        last.1
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn callers_share_the_round_after_the_open_one() {
        let rounds = PullRounds::default();
        let collect = |until_ms: u64| {
            rounds.share(async move {
                tokio::task::yield_now().await;
                let since_ms = 0;
                Some(PullCoverage { since_ms, until_ms })
            })
        };
        let results = join_all([1, 2, 3, 4].map(collect)).await;
        let ends = Vec::from_iter(results.iter().flatten().map(|coverage| coverage.until_ms));
        assert_eq!(ends, [1, 2, 2, 2]);
        assert_eq!(collect(5).await.unwrap().until_ms, 5);
    }
}
