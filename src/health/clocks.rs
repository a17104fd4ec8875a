//! Status warnings about clock skew between regions.
//!
//! Credentials expire by the median clock, so one wrong clock does no immediate harm. It still
//! distorts log timestamps, and two wrong clocks out of three shift the median.

use std::collections::BTreeMap;

use crate::model::conditions::{Condition, codes};
use crate::model::topology::NodeId;

const MAX_SKEW_MS: u64 = 5000;

fn seconds(ms: u64) -> u64 {
    (ms + 500) / 1000
}

/// Returns the conditions about skew. Each offset is relative to the median clock.
pub fn conditions(
    offsets_ms: &BTreeMap<NodeId, i64>,
    name: impl Fn(NodeId) -> String,
) -> Vec<Condition> {
    let hint = "check its time synchronization (NTP)";
    let skewed = offsets_ms
        .iter()
        .filter(|(_, ms)| ms.unsigned_abs() > MAX_SKEW_MS);
    let warning = |(node, ms): (&NodeId, &i64)| {
        let (region, seconds) = (name(*node), seconds(ms.unsigned_abs()));
        let direction = if *ms > 0 { "ahead" } else { "behind" };
        let message = format!("the clock of region {region} is {seconds} s {direction}; {hint}");
        codes::CLOCK_SKEW.of_region(region, [*node], message)
    };
    match offsets_ms.len() {
        // With two clocks, there is no way to tell which one is wrong.
        2 => {
            let apart = offsets_ms.values().map(|ms| ms.unsigned_abs()).sum::<u64>();
            let names: Vec<String> = offsets_ms.keys().map(|node| name(*node)).collect();
            let (names, seconds) = (names.join(" and "), seconds(apart));
            let apart = (apart > MAX_SKEW_MS).then(|| {
                format!("the clocks of regions {names} are {seconds} s apart; check their time synchronization (NTP)")
            });
            Vec::from_iter(apart.map(|it| codes::CLOCK_SKEW.of_cluster(it)))
        }
        _ => skewed.map(warning).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_skewed_region_if_identifiable() {
        let warnings_for = |offsets_ms: &[i64]| {
            let ids = (1..).map(NodeId);
            conditions(&ids.zip(offsets_ms.iter().copied()).collect(), |id| {
                format!("r{}", id.0)
            })
        };
        assert!(
            warnings_for(&[0, 900, -4000]).is_empty() && warnings_for(&[2000, -2000]).is_empty()
        );
        let one = warnings_for(&[0, 0, 3_600_000]);
        assert_eq!(one.len(), 1);
        assert!(
            one[0]
                .message
                .starts_with("the clock of region r3 is 3600 s ahead")
        );
        let two = warnings_for(&[-1_800_000, 1_800_000]);
        assert!(
            two[0]
                .message
                .starts_with("the clocks of regions r1 and r2 are 3600 s apart")
        );
    }
}
