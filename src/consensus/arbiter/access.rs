//! This node's access to the arbiter's store: its requests, its regular checks, and what they found.
//!
//! The node changes the object only after it has seen the store reject an outdated condition.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::consensus::arbiter::member::{enrolled_object, is_in_transition, partner};
use crate::consensus::arbiter::object;
use crate::consensus::arbiter::object::Problem;
use crate::consensus::arbiter::record::Record;
use crate::consensus::node::RaftNode;
use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::util::conditional_store::{ConditionalStore, Version, WriteError};
use crate::util::locks::Locked;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// A probe writes twice. A failed one is repeated after [`READ_INTERVAL`].
const PROBE_INTERVAL: Duration = Duration::from_secs(60);

/// What the requests for one object have found.
#[derive(Default)]
struct Observed {
    id: u64,
    /// The record with the highest counter.
    record: Option<Record>,
    /// The problem of the latest request.
    problem: Option<Problem>,
}

struct Checks {
    object: Observed,
    probe: Result<(), Problem>,
    /// Whether the last probe that reached a verdict passed.
    enforces_conditions: bool,
}

/// This node's access to the arbiter's store.
pub(crate) struct Access {
    node: Arc<RaftNode>,
    store: Option<Arc<dyn ConditionalStore>>,
    boot_applied: watch::Receiver<bool>,
    checks: Mutex<Checks>,
    /// Brings the next read forward, after a write whose outcome is unknown.
    read_soon: Notify,
}

impl Access {
    pub fn new(
        node: Arc<RaftNode>,
        store: Option<Arc<dyn ConditionalStore>>,
        boot_applied: watch::Receiver<bool>,
    ) -> Access {
        Access {
            node,
            store,
            boot_applied,
            checks: Mutex::new(Checks {
                object: Observed::default(),
                probe: Err(Problem::Unchecked),
                enforces_conditions: false,
            }),
            read_soon: Notify::new(),
        }
    }

    pub fn is_configured(&self) -> bool {
        self.store.is_some()
    }

    pub(super) fn is_boot_applied(&self) -> bool {
        *self.boot_applied.borrow()
    }

    fn store(&self) -> Result<&dyn ConditionalStore, Problem> {
        // A region that a drill has cut off must not win the arbiter.
        if self.node.peers.isolation().is_active() {
            let reason = "a drill has cut this node off".to_owned();
            return Err(Problem::Unreachable(reason));
        }
        self.store.as_deref().ok_or(Problem::NotConfigured)
    }

    fn writable_store(&self) -> Result<&dyn ConditionalStore, Problem> {
        let store = self.store()?;
        let checks = self.checks.locked();
        match &checks.probe {
            Err(problem) if !checks.enforces_conditions => Err(problem.clone()),
            _ => Ok(store),
        }
    }

    fn observe(&self, id: u64, result: Result<&Record, &Problem>) {
        let observed = &mut self.checks.locked().object;
        if observed.id != id {
            *observed = Observed {
                id,
                ..Observed::default()
            };
        }
        observed.problem = result.err().cloned();
        let known_counter = observed.record.as_ref().map(|record| record.counter);
        if let Ok(record) = result
            && Some(record.counter) >= known_counter
        {
            observed.record = Some(record.clone());
        }
    }

    fn newest_record(&self, id: u64) -> Option<Record> {
        let checks = self.checks.locked();
        checks
            .object
            .record
            .clone()
            .filter(|record| record.id == id)
    }

    /// Returns the newest known record of the object `id`, or the problem of the latest request.
    pub(super) fn last_observed(&self, id: u64) -> Result<Record, Problem> {
        self.writable_store()?;
        let checks = self.checks.locked();
        let observed = Some(&checks.object).filter(|observed| observed.id == id);
        let observed = observed.ok_or(Problem::Unchecked)?;
        match &observed.problem {
            Some(problem) => Err(problem.clone()),
            None => observed.record.clone().ok_or(Problem::Unchecked),
        }
    }

    /// Reads the enrolled object `id`.
    pub(super) async fn read(&self, id: u64) -> Result<(Record, Version), Problem> {
        // Taken first, because a concurrent write can raise it.
        let min_counter = self.newest_record(id).map(|record| record.counter);
        let read = async {
            let (record, version) = object::read(self.store()?, id).await?;
            if Some(record.counter) < min_counter {
                let reason = "it was restored to an earlier version".to_owned();
                return Err(Problem::Damaged(reason));
            }
            Ok((record, version))
        };
        let result = read.await;
        self.observe(id, result.as_ref().map(|(record, _)| record));
        result
    }

    /// Replaces the version `expected` of the enrolled object. After an error, the outcome is unknown.
    pub(super) async fn write(&self, record: &Record, expected: Version) -> Result<(), Problem> {
        let written = object::write(self.writable_store()?, record, Some(expected)).await;
        let is_conflict = matches!(written, Err(WriteError::Conflict));
        let result = written.map_err(Problem::from);
        if !is_conflict {
            self.observe(record.id, result.as_ref().map(|()| record));
        }
        if result.is_err() {
            self.read_soon.notify_one();
        }
        result
    }

    /// Creates an object that no membership has yet, and returns its ID.
    pub(super) async fn create(&self) -> Result<u64, Problem> {
        let record = Record::new(rand::random_range(1..=u64::MAX));
        object::write(self.writable_store()?, &record, None).await?;
        Ok(record.id)
    }

    /// Checks that this node could use the object `id`, which no membership has yet.
    pub(super) async fn verify(&self, id: u64) -> Result<(), Problem> {
        object::read(self.writable_store()?, id).await.map(drop)
    }

    /// Tries to delete an object that is not in use. Only an old copy of a disk could use it again.
    pub(super) async fn delete(&self, id: u64) {
        if let Ok(store) = self.store()
            && let Err(error) = object::delete(store, id).await
        {
            tracing::info!(%error, "failed to delete an unused arbiter object");
        }
    }

    /// Returns the enrolled object, if any, or `None` unless this node is one of two voters.
    fn object_of_pair(&self) -> Option<Option<u64>> {
        let members = self.node.membership();
        partner(members.membership(), self.node.id())?;
        Some(enrolled_object(members.membership()))
    }

    /// Reads the enrolled object regularly, and publishes whether it may vote for this node.
    pub async fn read_regularly(self: Arc<Self>) {
        let mut last_read: Option<(u64, Instant)> = None;
        loop {
            let object = self.object_of_pair().flatten();
            let is_recent =
                |(id, at): (u64, Instant)| Some(id) == object && at.elapsed() < READ_INTERVAL;
            if let Some(id) = object.filter(|_| !last_read.is_some_and(is_recent)) {
                let _ = self.read(id).await;
                last_read = Some((id, Instant::now()));
            }
            let refusal = object.and_then(|id| {
                refusal_of(
                    self.last_observed(id),
                    self.node.id(),
                    self.is_boot_applied(),
                )
            });
            *self.node.arbiter_refusal.locked() = refusal;
            tokio::select! {
                biased;
                () = self.node.stop.cancelled() => return,
                () = self.read_soon.notified() => last_read = None,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Probes the store's conditional writes regularly, while this node is one of two voters.
    pub async fn probe_regularly(self: Arc<Self>) {
        let mut delay = POLL_INTERVAL;
        while !self.node.sleep_or_stop(delay).await {
            delay = POLL_INTERVAL;
            let (Some(_), Some(cluster), Ok(store)) = (
                self.object_of_pair(),
                self.node.identity.cluster(),
                self.store(),
            ) else {
                continue;
            };
            // A restored copy of the cluster can have the same node ID, but not the same lineage.
            let name = format!("probe-{}-{}", cluster.lineage, self.node.id());
            let probe = object::probe(store, &name);
            let Some(probe) = self.node.stop.run_until_cancelled(probe).await else {
                return;
            };
            let mut checks = self.checks.locked();
            if matches!(probe, Ok(()) | Err(Problem::IgnoresConditions)) {
                checks.enforces_conditions = probe.is_ok();
            }
            delay = match probe {
                Ok(()) => PROBE_INTERVAL,
                Err(_) => READ_INTERVAL,
            };
            checks.probe = probe;
        }
    }

    /// Returns what this node knows about the arbiter, or `None` if it has none and wants none.
    pub(super) fn status(&self) -> Option<pb::ArbiterStatus> {
        let members = self.node.membership();
        let id = enrolled_object(members.membership());
        if id.is_none() && !self.is_configured() {
            return None;
        }
        let usability = || -> Result<(), Problem> {
            self.store.as_ref().ok_or(Problem::NotConfigured)?;
            let object = self.object_of_pair().ok_or(Problem::Unchecked)?;
            object.map(|id| self.last_observed(id)).transpose()?;
            self.checks.locked().probe.clone()?;
            if is_in_transition(members.membership()) {
                return Err(Problem::Unchecked);
            }
            Ok(())
        };
        let problem = usability().err();
        let record = id.and_then(|id| self.newest_record(id));
        let holder = record.as_ref().and_then(Record::holder);
        let location = self.store.as_ref().map(|store| store.location());
        Some(pb::ArbiterStatus {
            location: location.unwrap_or_default(),
            object: id.unwrap_or(0),
            state: state_of(problem.as_ref()).into(),
            problem: problem.map(|it| it.to_string()).unwrap_or_default(),
            counter: record.map(|record| record.counter),
            holder: holder.map_or(0, |node| node.0),
            is_boot_applied: self.is_boot_applied(),
            ..Default::default()
        })
    }
}

/// Returns why the arbiter does not vote for `node`. Clients read the reason, so it has neither the
/// store's location nor its error.
fn refusal_of(
    observed: Result<Record, Problem>,
    node: NodeId,
    is_boot_applied: bool,
) -> Option<&'static str> {
    Some(match observed {
        Ok(record) if record.is_current(node, is_boot_applied) => return None,
        Err(Problem::Unchecked) => return None,
        Ok(record) if record.holder().is_some() => {
            "the other region is unreachable and holds the arbiter, so it may have newer writes; \
             use that region, or bring it back online"
        }
        Ok(_) => {
            "this node has restarted, and cannot know that it is up to date while the other region \
             is unreachable; use that region, or bring it back online"
        }
        Err(Problem::Unreachable(_)) => {
            "the other region and the arbiter are both unreachable; if only this region is cut off, \
             use the other one"
        }
        Err(Problem::NotConfigured) => {
            "the other region is unreachable, and this node lacks the setting `arbiter.store`; use \
             that region, or bring it back online"
        }
        Err(_) => {
            "the other region is unreachable, and the arbiter is unusable; see `roadstead status`"
        }
    })
}

fn state_of(problem: Option<&Problem>) -> pb::ArbiterState {
    match problem {
        None => pb::ArbiterState::Usable,
        Some(Problem::NotConfigured) => pb::ArbiterState::NotConfigured,
        Some(Problem::Unchecked) => pb::ArbiterState::Unchecked,
        Some(Problem::Unreachable(_)) => pb::ArbiterState::Unreachable,
        Some(Problem::Missing) => pb::ArbiterState::Missing,
        Some(Problem::Damaged(_)) => pb::ArbiterState::Damaged,
        Some(Problem::Retired) => pb::ArbiterState::Retired,
        Some(Problem::IgnoresConditions) => pb::ArbiterState::IgnoresConditions,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_names_its_cause_but_not_the_store() {
        let held_by = |node: u64| {
            let record = serde_json::json!({
                "id": 7, "counter": 1, "vote": {"term": 2, "node": node},
                "is_held": true, "last_entry": null, "is_retired": false,
            });
            Ok(Record::decode(record.to_string().as_bytes()).unwrap())
        };
        let unreachable = Problem::Unreachable("s3://private".to_owned());
        let damaged = Problem::Damaged("s3://private".to_owned());
        for (observed, is_boot_applied, expected) in [
            (Ok(Record::new(7)), true, None),
            (held_by(1), false, None),
            (Err(Problem::Unchecked), true, None),
            (held_by(2), true, Some("holds the arbiter")),
            (Ok(Record::new(7)), false, Some("has restarted")),
            (Err(unreachable), true, Some("both unreachable")),
            (Err(Problem::NotConfigured), true, Some("`arbiter.store`")),
            (Err(damaged), true, Some("is unusable")),
        ] {
            let refusal = refusal_of(observed, NodeId(1), is_boot_applied);
            assert_eq!(refusal.is_some(), expected.is_some(), "{refusal:?}");
            let text = refusal.unwrap_or_default();
            assert!(text.contains(expected.unwrap_or_default()), "{text}");
            assert!(!text.contains("private"), "{text}");
        }
    }
}
