//! Logs a warning when the round-trip time to another voter exceeds the Raft profile's limit, and a
//! notice when it recovers.
//!
//! Each voter reports its own round trips, which covers every pair. Short spikes are not logged,
//! because an operator cannot act on them.
//!
//! A *Raft profile* is a preset of election and heartbeat timeouts for a given network latency.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::consensus::{Metadata, Profile};
use crate::model::topology::NodeId;
use crate::net::peers::Peers;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The number of consecutive samples that must agree before a change is logged.
const SAMPLES_TO_CONFIRM: u32 = 6;

/// The debounced latency state of one voter.
#[derive(Clone, Default)]
struct LatencyState {
    exceeds_limit: bool,
    /// The number of consecutive samples that contradict the current state.
    contrary_samples: u32,
}

impl LatencyState {
    /// Records a sample. Returns the new state if this sample confirms a change.
    fn record_sample(&mut self, exceeds_limit: bool) -> Option<bool> {
        if exceeds_limit == self.exceeds_limit {
            self.contrary_samples = 0;
            return None;
        }
        self.contrary_samples += 1;
        if self.contrary_samples < SAMPLES_TO_CONFIRM {
            return None;
        }
        self.contrary_samples = 0;
        self.exceeds_limit = exceeds_limit;
        Some(exceeds_limit)
    }
}

/// Starts a task that samples round-trip times until the node stops.
pub fn start(metadata: Metadata, peers: Peers, profile: Profile, tasks: &Tasks) {
    let mut states = BTreeMap::new();
    Loop::restarting(tasks, "latency").every_sync(SAMPLE_INTERVAL, move || {
        sample(&metadata, &peers, profile, &mut states);
        Ok(())
    });
}

/// Samples the round-trip time to each voter and logs confirmed changes. Only voters do this.
fn sample(
    metadata: &Metadata,
    peers: &Peers,
    profile: Profile,
    states: &mut BTreeMap<NodeId, LatencyState>,
) {
    let voters = metadata.status().voters;
    states.retain(|node, _| voters.contains(node));
    if !voters.contains(&peers.identity().node()) {
        return;
    }
    for (node, round_trip) in peers.round_trips() {
        if !voters.contains(&node) {
            continue;
        }
        let Some((region, _)) = peers.address(node) else {
            continue;
        };
        let advice = profile.advice(round_trip);
        let changed = states
            .entry(node)
            .or_default()
            .record_sample(advice.is_some());
        match (changed, advice) {
            (Some(true), Some(advice)) => {
                tracing::warn!(%node, %region, ?round_trip, advice, "the round-trip time to a voter exceeds the Raft profile's limit, which can \
                    cause unnecessary leader elections");
            }
            (Some(false), _) => {
                tracing::info!(%node, %region, ?round_trip, "the round-trip time to a voter is back within the Raft profile's limit");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_sustained_changes() {
        let mut state = LatencyState::default();
        let mut sample = |exceeds_limit: bool, times: u32| -> Vec<bool> {
            (0..times)
                .filter_map(|_| state.record_sample(exceeds_limit))
                .collect()
        };
        assert!(sample(true, SAMPLES_TO_CONFIRM - 1).is_empty());
        assert!(sample(false, 1).is_empty());
        assert_eq!(sample(true, SAMPLES_TO_CONFIRM * 9), [true]);
        assert!(sample(false, SAMPLES_TO_CONFIRM - 1).is_empty());
        assert!(sample(true, 1).is_empty());
        assert_eq!(sample(false, SAMPLES_TO_CONFIRM * 9), [false]);
    }
}
