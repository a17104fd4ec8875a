//! Reads failures from the cluster status, and tells those that a drill simulates from real ones.

use std::collections::BTreeMap;

use crate::api::types::{DrillPlan, Scenario, State, Status};

/// Describes the unreachable regions, stalled disks and broken links in `status`. The value is true
/// for a failure that the drill does not explain. Omits the `absent` regions, which were down before the
/// drill.
pub fn failures(status: &Status, plan: &DrillPlan, absent: &[String]) -> BTreeMap<String, bool> {
    let (mut failures, scenario) = (BTreeMap::new(), plan.scenario);
    let is_target = |name: &String| *name == plan.region || Some(name) == plan.peer_region.as_ref();
    let is_disturbed = |name: &String| {
        is_target(name) && (scenario.partitions_region() || scenario.affects_link())
    };
    for region in &status.regions {
        let name = &region.name;
        if absent.contains(name) {
            continue;
        }
        // One end of a broken link reports the other as unreachable until it has found a relay.
        if region.state == State::Unreachable
            && !(scenario == Scenario::BrokenLink && is_target(name))
        {
            failures.insert(
                format!("{name} is unreachable from the other regions"),
                !is_disturbed(name),
            );
        }
        if region.has_stalled_disk() {
            let is_simulated = scenario == Scenario::StalledDisk && is_target(name);
            failures.insert(format!("{name} reports a stalled disk"), !is_simulated);
        }
    }
    for link in &status.broken_links {
        let (from, to, relays) = (&link.from, &link.to, link.relays.join(", "));
        if absent.contains(from) || absent.contains(to) {
            continue;
        }
        let is_simulated = match scenario.affects_link() {
            true => is_target(from) && is_target(to),
            false => is_disturbed(from) || is_disturbed(to),
        };
        failures.insert(
            format!("{from} reaches {to} through {relays}"),
            !is_simulated,
        );
    }
    failures
}
