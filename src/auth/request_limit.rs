//! Limits each account's concurrent requests, so that one account cannot monopolize a node.
//!
//! Excess requests are queued instead of rejected, because most clients do not retry after a 429.
//! See `docs/reference/limits.md`.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::auth::error::Denied;
use crate::model::access::{AccountName, Principal};
use crate::util::budget::Budget;
use crate::util::per_client::PerKey;

/// The limit per account, which is high because a whole company's machines may share one account.
/// Streaming a response body does not count, and uploads have their own limit.
const MAX_CONCURRENT_REQUESTS: usize = 512;

/// One semaphore for each account that holds or awaits a permit.
pub struct RequestLimits {
    semaphores: PerKey<AccountName, Semaphore>,
}

impl Default for RequestLimits {
    fn default() -> RequestLimits {
        let semaphores = PerKey::new();
        RequestLimits { semaphores }
    }
}

/// Counts a request toward its account's limit until dropped.
pub struct RequestPermit {
    _permit: Option<OwnedSemaphorePermit>,
}

impl RequestLimits {
    fn semaphore_for(&self, name: &AccountName) -> Arc<Semaphore> {
        let create = || Semaphore::new(MAX_CONCURRENT_REQUESTS);
        self.semaphores.get_or(name.clone(), create)
    }

    /// Waits until the principal's account is below its limit, and fails if the request's time
    /// budget runs out first. Principals without an account are not limited.
    pub async fn admit(&self, principal: &Principal) -> Result<RequestPermit, Denied> {
        let Some(account) = principal.account() else {
            return Ok(RequestPermit { _permit: None });
        };
        let permit = self.acquire(account, Budget::default()).await;
        permit.ok_or(Denied::NotYet(
            "this account has too many concurrent requests",
        ))
    }

    async fn acquire(&self, name: &AccountName, budget: Budget) -> Option<RequestPermit> {
        let acquired =
            tokio::time::timeout_at(budget.deadline(), self.semaphore_for(name).acquire_owned())
                .await;
        let permit = acquired.ok()?.ok()?;
        Some(RequestPermit {
            _permit: Some(permit),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn limits_each_account_separately() {
        let limits = RequestLimits::default();
        let (ann, bob) = ("ann".parse().unwrap(), "bob".parse().unwrap());
        let one_second = || Budget::new(Duration::from_secs(1));
        let mut permits = Vec::new();
        for _ in 0..MAX_CONCURRENT_REQUESTS {
            permits.push(limits.acquire(&ann, one_second()).await.unwrap());
        }
        assert!(limits.acquire(&ann, one_second()).await.is_none());
        assert!(limits.acquire(&bob, one_second()).await.is_some());
        permits.pop();
        assert!(limits.acquire(&ann, one_second()).await.is_some());
    }
}
