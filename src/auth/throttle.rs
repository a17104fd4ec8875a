//! Slows down password guessing with an exponential delay after repeated failures from one network.
//!
//! Accounts are never locked out: logins from other networks and recently verified passwords are
//! not delayed.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::Instant;

use crate::util::backoff::Backoff;
use crate::util::locks::Locked;
use crate::util::per_client::{PerClient, network_of};

/// The number of failures for one account from one network before delays start.
const FREE_ATTEMPTS_PER_ACCOUNT: u32 = 3;
/// The number of failures across all accounts from one network before delays start.
const FREE_ATTEMPTS_PER_NETWORK: u32 = 20;
const INITIAL_DELAY: Duration = Duration::from_millis(250);
const MAX_DELAY: Duration = Duration::from_secs(8);
/// A failure count is reset after this long without another failure.
const FAILURE_TTL: Duration = Duration::from_secs(15 * 60);
/// The soft limit on tracked keys. Network-wide keys may grow the table to twice this size.
const MAX_TRACKED_KEYS: usize = 20_000;
/// The limit on logins that are being checked concurrently.
const MAX_PENDING_LOGINS: usize = 512;
/// The limit on one network's logins that are being delayed or checked.
const MAX_PENDING_PER_NETWORK: usize = 256;

/// The key under which failures are counted.
#[derive(Clone, PartialEq, Eq, Hash)]
struct FailureKey {
    /// The client's IPv4 address or IPv6 /64 prefix.
    network: Option<IpAddr>,
    /// `None` counts the network's failures across all accounts.
    account: Option<String>,
}

struct Failures {
    count: u32,
    last: Instant,
}

/// Counts failed logins and delays further attempts.
pub struct Throttle {
    failures: Mutex<HashMap<FailureKey, Failures>>,
    pending: Semaphore,
    pending_per_network: PerClient,
}

impl Default for Throttle {
    fn default() -> Throttle {
        Throttle {
            failures: Mutex::default(),
            pending: Semaphore::new(MAX_PENDING_LOGINS),
            pending_per_network: PerClient::new(MAX_PENDING_PER_NETWORK),
        }
    }
}

/// Returns the per-account and per-network keys of a login, each with its number of free attempts.
fn failure_keys(account: &str, client: Option<IpAddr>) -> [(FailureKey, u32); 2] {
    let network = client.map(network_of);
    let key = |account: Option<String>| FailureKey { network, account };
    let account = account.chars().take(128).collect();
    [
        (key(Some(account)), FREE_ATTEMPTS_PER_ACCOUNT),
        (key(None), FREE_ATTEMPTS_PER_NETWORK),
    ]
}

fn delay_after(count: u32, free_attempts: u32) -> Duration {
    Backoff::new(INITIAL_DELAY, MAX_DELAY)
        .delay(count.saturating_add(1).saturating_sub(free_attempts))
}

impl Throttle {
    /// Waits for the delay that earlier failures impose, and returns a permit to hold during the
    /// check. Returns `None` if too many logins are pending.
    pub async fn wait(
        &self,
        account: &str,
        client: Option<IpAddr>,
    ) -> Option<(OwnedSemaphorePermit, SemaphorePermit<'_>)> {
        let share = self
            .pending_per_network
            .of(client)
            .try_acquire_owned()
            .ok()?;
        let wait = self.delay(account, client);
        if !wait.is_zero() {
            tokio::time::sleep(wait).await;
        }
        Some((share, self.pending.try_acquire().ok()?))
    }

    fn delay(&self, account: &str, client: Option<IpAddr>) -> Duration {
        let failures = self.failures.locked();
        let delay_for = |(key, free_attempts): (FailureKey, u32)| match failures.get(&key) {
            Some(failures) if failures.last.elapsed() < FAILURE_TTL => {
                delay_after(failures.count, free_attempts)
            }
            _ => Duration::ZERO,
        };
        failure_keys(account, client)
            .map(delay_for)
            .into_iter()
            .max()
            .unwrap_or_default()
    }

    pub fn record_failure(&self, account: &str, client: Option<IpAddr>) {
        let mut failures = self.failures.locked();
        if failures.len() >= MAX_TRACKED_KEYS {
            failures.retain(|_, failures| failures.last.elapsed() < FAILURE_TTL);
        }
        for (key, _) in failure_keys(account, client) {
            let is_tracked = failures.contains_key(&key);
            // Above the soft limit, only network-wide keys are added.
            if failures.len() >= 2 * MAX_TRACKED_KEYS
                || failures.len() >= MAX_TRACKED_KEYS && !is_tracked && key.account.is_some()
            {
                continue;
            }
            let entry = failures.entry(key).or_insert(Failures {
                count: 0,
                last: Instant::now(),
            });
            if entry.last.elapsed() >= FAILURE_TTL {
                entry.count = 0;
            }
            entry.count = entry.count.saturating_add(1);
            entry.last = Instant::now();
        }
    }

    /// Resets the account's failure count. The network's count is kept, because other clients on
    /// that network may still be guessing.
    pub fn record_success(&self, account: &str, client: Option<IpAddr>) {
        let [(account_key, _), _] = failure_keys(account, client);
        self.failures.locked().remove(&account_key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> Option<IpAddr> {
        Some(text.parse().unwrap())
    }

    #[tokio::test(start_paused = true)]
    async fn delays_repeated_failures_only_for_their_network() {
        let throttle = Throttle::default();
        let (attacker, victim) = (ip("192.0.2.1"), ip("192.0.2.2"));
        for _ in 0..FREE_ATTEMPTS_PER_ACCOUNT {
            assert_eq!(throttle.delay("ann", attacker), Duration::ZERO);
            throttle.record_failure("ann", attacker);
        }
        assert_eq!(throttle.delay("ann", attacker), INITIAL_DELAY);
        for _ in 0..10 {
            throttle.record_failure("ann", attacker);
        }
        assert_eq!(throttle.delay("ann", attacker), MAX_DELAY);
        assert_eq!(throttle.delay("ann", victim), Duration::ZERO);
        assert_eq!(throttle.delay("bob", attacker), Duration::ZERO);
        throttle.record_success("ann", attacker);
        assert_eq!(throttle.delay("ann", attacker), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn delays_failures_across_accounts_until_they_expire() {
        let throttle = Throttle::default();
        for i in 0..=FREE_ATTEMPTS_PER_NETWORK {
            throttle.record_failure(&format!("user{i}"), ip("2001:db8::1"));
        }
        let delay = |address: &str| throttle.delay("another", ip(address));
        assert!(delay("2001:db8::2") > Duration::ZERO, "the same network");
        assert_eq!(delay("2001:db8:0:1::1"), Duration::ZERO);
        tokio::time::advance(FAILURE_TTL).await;
        assert_eq!(delay("2001:db8::2"), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn limits_pending_logins() {
        let throttle = Throttle::default();
        let mut permits = Vec::new();
        for client in [ip("192.0.2.1"), ip("192.0.2.2")] {
            for _ in 0..MAX_PENDING_PER_NETWORK {
                permits.push(throttle.wait("ann", client).await.unwrap());
            }
            assert!(throttle.wait("ann", client).await.is_none());
        }
        assert!(throttle.wait("ann", None).await.is_none());
        permits.pop();
        assert!(throttle.wait("ann", None).await.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_logins_hold_no_shared_permit() {
        let (throttle, mut delayed) = (Throttle::default(), Vec::new());
        for client in ["192.0.2.1", "192.0.2.2", "192.0.2.3"].map(ip) {
            (0..12).for_each(|_| throttle.record_failure("ci", client));
            delayed.extend((0..280).map(|_| throttle.wait("ci", client)));
        }
        tokio::select! {
            biased;
            _ = futures_util::future::join_all(delayed) => panic!("the logins were not delayed"),
            permit = async {
                tokio::time::sleep(INITIAL_DELAY).await;
                throttle.wait("ann", ip("192.0.2.4")).await
            } => assert!(permit.is_some()),
        }
    }
}
