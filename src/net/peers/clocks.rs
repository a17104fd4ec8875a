//! Cluster time: the median of all nodes' wall clocks.
//!
//! Credentials are checked against this time, so they expire at the same moment in every region
//! even if one machine's clock is wrong. With three clocks, a single wrong one has no effect. Nodes
//! that can reach each other agree on the time.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::topology::NodeId;
use crate::net::peers::client::Peers;
use crate::util::clock::{Clock, wall_ms};
use crate::util::locks::RwLocked;

fn saturating_i64(ms: impl TryInto<i64>) -> i64 {
    ms.try_into().unwrap_or(i64::MAX)
}

/// Returns the local monotonic clock, against which wall clock offsets are measured.
fn monotonic_ms() -> i64 {
    saturating_i64(Clock::System.now().as_millis())
}

/// Returns the median. For an even count it is the mean of the middle two, so two nodes also agree.
fn median(mut values: Vec<i64>) -> i64 {
    values.sort_unstable();
    let half = values.len() / 2;
    match values.len() % 2 {
        0 => values[half - 1].midpoint(values[half]),
        _ => values[half],
    }
}

impl Peers {
    /// Records the wall clock that `node` reported in a ping. Older releases report 0.
    pub(super) fn record_clock(&self, node: NodeId, reported_ms: u64, round_trip: Duration) {
        if reported_ms == 0 {
            return;
        }
        let now =
            saturating_i64(reported_ms).saturating_add(saturating_i64(round_trip.as_millis()) / 2);
        let mut links = self.inner.links.write_locked();
        if let Some(link) = links.get_mut(&node) {
            link.clock_offset_ms = Some(now.saturating_sub(monotonic_ms()));
        }
    }

    /// Returns each node's wall clock as an offset from the local monotonic clock. Unreachable
    /// nodes keep their last reported offset.
    fn clock_offsets(&self) -> BTreeMap<NodeId, i64> {
        let own = saturating_i64(wall_ms()).saturating_sub(monotonic_ms());
        let links = self.inner.links.read_locked();
        let others = links.iter();
        let others = others.filter_map(|(node, link)| Some((*node, link.clock_offset_ms?)));
        others.chain([(self.identity().node(), own)]).collect()
    }

    /// Describes the nodes whose clocks cannot be compared, because TLS fails on a date.
    pub(crate) fn date_errors(&self) -> Option<String> {
        let links = self.inner.links.read_locked();
        let failing = links.values().filter(|link| link.has_date_error);
        let regions = Vec::from_iter(failing.map(|link| link.region.as_str())).join(", ");
        let own = self.identity().region();
        (!regions.is_empty()).then(|| {
            format!(
                "TLS between {own} and {regions} fails, because a certificate has expired or is \
                 not valid yet; check the clock of {regions} and of {own}"
            )
        })
    }

    /// Returns the cluster time in milliseconds since the Unix epoch.
    pub fn wall_ms(&self) -> u64 {
        let median = median(self.clock_offsets().into_values().collect());
        u64::try_from(median.saturating_add(monotonic_ms())).unwrap_or(0)
    }

    /// Returns how many milliseconds each node's clock is ahead of the cluster time.
    pub(crate) fn clocks_ahead(&self) -> BTreeMap<NodeId, i64> {
        let mut clock_offsets = self.clock_offsets();
        let median = median(clock_offsets.values().copied().collect());
        for offset in clock_offsets.values_mut() {
            *offset = offset.saturating_sub(median);
        }
        clock_offsets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_ignores_outlier_and_averages_even_count() {
        let hour = 3_600_000;
        assert_eq!(median(vec![5]), 5);
        assert_eq!(median(vec![hour, 2, 1]), 2);
        assert_eq!(median(vec![-hour, 2, 1]), 1);
        assert_eq!(median(vec![hour, 0]), hour / 2);
        assert_eq!(median(vec![0, 3, hour, 1]), 2);
    }
}
