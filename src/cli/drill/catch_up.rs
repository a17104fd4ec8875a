//! Decides whether the regions of a drill have caught up after its fault. Performs no I/O.

use crate::api::types::{DrillPlan, State, Status};
use crate::cli::drill::partial::is_relayed;

/// Follows the statuses after the fault.
#[derive(Default)]
pub struct CatchUp {
    /// The highest applied log index in the first status. The goal is fixed, because a distant region
    /// always lags under steady pushes.
    goal_index: Option<u64>,
}

impl CatchUp {
    /// Returns whether the drill's regions have applied every entry from the time of the fault, and
    /// `status` shows no trace of the fault.
    pub fn is_complete(&mut self, status: &Status, plan: &DrillPlan) -> bool {
        let applied = status.regions.iter().map(|region| region.applied_index);
        let goal_index = *self.goal_index.get_or_insert(applied.max().unwrap_or(0));
        let has_recovered = |name: &String| {
            let region = status.regions.iter().find(|region| region.name == *name);
            region.is_some_and(|region| {
                region.active_node_state() == State::Up
                    && region.applied_index >= goal_index
                    && region.catching_up.is_none()
                    && !region.has_stalled_disk()
            })
        };
        let mut names = [&plan.region].into_iter().chain(&plan.peer_region);
        status.leader.is_some() && names.all(has_recovered) && !is_relayed(status, plan)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::admin::sample_status;
    use crate::api::types::Scenario;

    #[test]
    fn a_region_catches_up_although_steady_pushes_keep_it_lagging() {
        let plan = DrillPlan {
            scenario: Scenario::RegionDown,
            region: "r3".to_owned(),
            peer_region: None,
            bytes_per_second: None,
            seconds: 60,
            stops_pushes: false,
            checks: Vec::new(),
        };
        let mut status = sample_status();
        let mut catch_up = CatchUp::default();
        for (head, applied, expected) in [(500, 100, false), (600, 499, false), (700, 500, true)] {
            for region in &mut status.regions {
                region.applied_index = if region.name == "r3" { applied } else { head };
                region.lag = head - region.applied_index;
            }
            assert_eq!(catch_up.is_complete(&status, &plan), expected, "{applied}");
        }
    }
}
