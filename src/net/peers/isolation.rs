//! The lease under which a drill simulates a fault on this node, and the simulated partition with
//! which an operator rehearses the loss of a region.
//!
//! An isolated node neither calls nor responds to peers, as if its region were down. Transfers that
//! are already in flight may finish. Link and disk faults are simulated elsewhere, until the time
//! that the lease grants.
//!
//! Invariants:
//! - A lease expires unless the drill keeps renewing it, and does not survive a restart, so the
//!   node always recovers without an operator.
//! - Only a node with drills enabled grants a lease, to one drill at a time and for at most its
//!   configured maximum.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// The traffic that a drill blocks entirely.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Blocked {
    Nothing,
    Peers,
    PeersAndClients,
}

/// One drill's permission to simulate a fault. It is active only before `until`.
#[derive(Clone, Debug)]
struct Lease {
    drill: String,
    blocked: Blocked,
    started_at: Instant,
    until: Instant,
}

/// This node's drill lease and isolation state. Cheap to clone.
#[derive(Clone, Default)]
pub struct Isolation {
    lease: Arc<watch::Sender<Option<Lease>>>,
    max_duration: Arc<OnceLock<Duration>>,
}

impl Isolation {
    /// Enables drills and limits the duration of each.
    pub(crate) fn enable(&self, max_duration: Duration) {
        // The configuration is applied once, so later calls are ignored.
        let _ = self.max_duration.set(max_duration);
    }

    /// Returns the maximum duration of a drill, or `None` if drills are disabled.
    pub(crate) fn max_duration(&self) -> Option<Duration> {
        self.max_duration.get().copied()
    }

    /// Starts or renews isolation for `drill`. The error is a message for the operator.
    pub(crate) fn isolate(
        &self,
        drill: &str,
        rejects_clients: bool,
        duration: Duration,
    ) -> Result<(), String> {
        let blocked = if rejects_clients {
            Blocked::PeersAndClients
        } else {
            Blocked::Peers
        };
        self.grant(drill, blocked, duration).map(drop)
    }

    /// Starts or renews the lease of a drill that does not isolate the node, and returns when its
    /// fault must end. The error is a message for the operator.
    pub(crate) fn lease_partial_fault(
        &self,
        drill: &str,
        duration: Duration,
    ) -> Result<Instant, String> {
        self.grant(drill, Blocked::Nothing, duration)
    }

    fn grant(&self, drill: &str, blocked: Blocked, duration: Duration) -> Result<Instant, String> {
        let now = Instant::now();
        let Some(max_duration) = self.max_duration() else {
            return Err(
                "drills are disabled on this node; set `[drills] enabled = true`".to_owned(),
            );
        };
        if let Some(other) = self.active_lease(now)
            && other.drill != drill
        {
            return Err(format!(
                "drill {} is already simulating a fault on this node",
                other.drill
            ));
        }
        // A renewal after expiry keeps the original start time, so the limit still applies.
        let previous = self.lease.borrow().clone();
        let previous = previous.filter(|lease| lease.drill == drill);
        let started_at = previous.map_or(now, |lease| lease.started_at);
        let end = started_at + max_duration;
        if now >= end {
            return Err(format!(
                "a drill may simulate a fault on this node for at most {} s; see `[drills] max_seconds`",
                max_duration.as_secs()
            ));
        }
        let until = (now + duration.min(max_duration)).min(end);
        self.lease.send_replace(Some(Lease {
            drill: drill.to_owned(),
            blocked,
            started_at,
            until,
        }));
        Ok(until)
    }

    /// Ends the lease, and any isolation, if `drill` holds it.
    pub fn heal(&self, drill: &str) {
        self.lease.send_if_modified(|lease| {
            let ended = lease.take_if(|lease| lease.drill == drill);
            ended.is_some()
        });
    }

    /// Returns whether `drill` holds a lease that has not expired.
    pub(crate) fn is_leased_by(&self, drill: &str) -> bool {
        self.active_lease(Instant::now())
            .is_some_and(|lease| lease.drill == drill)
    }

    /// Returns whether a drill simulates any fault on this node.
    pub(crate) fn is_leased(&self) -> bool {
        self.active_lease(Instant::now()).is_some()
    }

    /// Returns whether this node is isolated from its peers.
    pub fn is_active(&self) -> bool {
        self.active_partition().is_some()
    }

    pub(crate) fn refuses_clients(&self) -> bool {
        self.active_partition()
            .is_some_and(|lease| lease.blocked == Blocked::PeersAndClients)
    }

    fn active_partition(&self) -> Option<Lease> {
        self.active_lease(Instant::now())
            .filter(|lease| lease.blocked != Blocked::Nothing)
    }

    fn active_lease(&self, now: Instant) -> Option<Lease> {
        let lease = self.lease.borrow();
        lease.as_ref().filter(|lease| now < lease.until).cloned()
    }

    /// Waits until this node is isolated.
    pub(crate) async fn wait_until_isolated(&self) {
        let mut changes = self.lease.subscribe();
        while !self.is_active() {
            // Cannot fail: `self` owns the sender.
            let _ = changes.changed().await;
        }
    }

    /// Waits until this node is no longer isolated.
    pub(crate) async fn wait_until_healed(&self) {
        let mut changes = self.lease.subscribe();
        while let Some(partition) = self.active_partition() {
            tokio::select! {
                () = tokio::time::sleep_until(partition.until) => {}
                _ = changes.changed() => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn isolation_expires_unless_renewed() {
        let isolation = Isolation::default();
        let reason = isolation.isolate("a", true, SECOND).unwrap_err();
        assert!(reason.contains("[drills]"), "{reason}");
        isolation.enable(30 * SECOND);
        isolation.isolate("a", false, 10 * SECOND).unwrap();
        assert!(isolation.is_active() && !isolation.refuses_clients());
        assert!(
            isolation.isolate("b", true, SECOND).is_err(),
            "one drill at a time"
        );
        isolation.heal("b");
        tokio::time::sleep(8 * SECOND).await;
        isolation.isolate("a", true, 10 * SECOND).unwrap();
        assert!(isolation.refuses_clients());
        let started_at = Instant::now();
        isolation.wait_until_healed().await;
        assert_eq!(started_at.elapsed().as_secs(), 10);
        assert!(!isolation.is_active());
    }

    #[tokio::test(start_paused = true)]
    async fn partial_fault_follows_the_same_rules_without_isolating() {
        let isolation = Isolation::default();
        assert!(isolation.lease_partial_fault("a", SECOND).is_err());
        isolation.enable(15 * SECOND);
        let started_at = Instant::now();
        let lease = || isolation.lease_partial_fault("a", 10 * SECOND);
        assert_eq!(lease(), Ok(started_at + 10 * SECOND));
        assert!(isolation.is_leased_by("a") && !isolation.is_leased_by("b"));
        assert!(!isolation.is_active() && !isolation.refuses_clients());
        assert!(isolation.isolate("b", true, SECOND).is_err());
        tokio::time::sleep(8 * SECOND).await;
        assert_eq!(lease(), Ok(started_at + 15 * SECOND));
        tokio::time::sleep(7 * SECOND).await;
        assert!(!isolation.is_leased_by("a"));
        assert!(lease().is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn drill_cannot_exceed_max_duration() {
        let isolation = Isolation::default();
        isolation.enable(25 * SECOND);
        let started_at = Instant::now();
        for _ in 0..5 {
            isolation.isolate("a", true, Duration::MAX).unwrap();
            tokio::time::sleep(4 * SECOND).await;
        }
        isolation.wait_until_healed().await;
        assert_eq!(started_at.elapsed().as_secs(), 25);
        let reason = isolation.isolate("a", true, SECOND).unwrap_err();
        assert!(reason.contains("25 s"), "{reason}");
    }
}
