//! Reports the regions that wait for their first fill.
//!
//! The wait is planned, so its condition is a notice. It is not among those of `node_conditions`,
//! because the region serves every request that reaches it.

use std::collections::BTreeMap;

use crate::health::inputs::StatusInputs;
use crate::model::conditions::{Condition, codes};
use crate::model::proto::peer::v1::FirstFill;
use crate::model::units;

fn describe(region: &str, fill: &FirstFill) -> String {
    let progress = match fill.total_images {
        0 => "has yet to choose the images of its first fill".to_owned(),
        total => format!(
            "has {} of the {total} image(s) of its first fill, with {} left",
            fill.done_images,
            units::bytes(fill.bytes_left)
        ),
    };
    let effect = if fill.is_only_region {
        "it passes the load balancer's health checks only because no other region can serve"
    } else {
        "it fails the load balancer's health checks until the fill is complete"
    };
    let problem = match fill.problem.as_str() {
        "" => String::new(),
        problem => format!("; {problem}"),
    };
    format!(
        "region {region} {progress}; {effect}{problem}; to stop waiting, run \
         `roadstead region end-wait {region}`"
    )
}

impl StatusInputs {
    pub(super) fn check_first_fills(&self, all: &mut Vec<Condition>) {
        let mut fills = BTreeMap::new();
        for node in &self.nodes {
            let status = self.statuses.get(&node.id);
            // A standby repeats an earlier report of its active node.
            if let Some(fill) = status.and_then(|status| status.first_fill.as_ref())
                && (node.keeps_blobs() || !fills.contains_key(node.region.as_str()))
            {
                fills.insert(node.region.as_str(), fill);
            }
        }
        for (region, fill) in fills {
            all.push(self.about_region(codes::FIRST_FILL, region, describe(region, fill)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::three_regions;
    use crate::model::conditions::Severity;
    use crate::model::topology::NodeId;

    #[test]
    fn first_fill_is_a_notice_with_its_progress_that_fails_no_rollout() {
        let mut inputs = three_regions(&[1, 2, 3]);
        let before = inputs.verdict();
        inputs.statuses.get_mut(&NodeId(2)).unwrap().first_fill = Some(FirstFill {
            done_images: 12,
            total_images: 100,
            problem: "its disk is full".to_owned(),
            ..Default::default()
        });
        let verdict = inputs.verdict();
        let mut conditions = verdict.conditions.iter();
        let notice = conditions.find(|condition| codes::FIRST_FILL.matches(condition));
        let notice = notice.unwrap();
        assert_eq!(notice.severity, Severity::Notice);
        for part in ["r2 has 12 of the 100", "disk is full", "end-wait r2"] {
            assert!(notice.message.contains(part), "{}", notice.message);
        }
        assert!(verdict.status.healthy && verdict.status.writable);
        assert_eq!(
            inputs.check_own_region(&verdict, &verdict.status.regions[1]),
            inputs.check_own_region(&before, &before.status.regions[1])
        );
    }
}
