//! The server errors of a node that no other condition explains.

use crate::health::inputs::{StatusInputs, about_node};
use crate::model::conditions::{Code, Condition, codes};
use crate::model::service::Availability::{Degraded, Yes};
use crate::model::service::{Explained, Requests};
use crate::state::query::NodeInfo;

/// The conditions under which a region refuses some requests, wherever in the cluster they occur.
const OUTAGES: [Code; 8] = [
    codes::REGION_UNREACHABLE,
    codes::ACTIVE_NODE_UNREACHABLE,
    codes::NODE_STOPPING,
    codes::SURVIVOR_AWAITED,
    codes::REPLACEMENT_AWAITED,
    codes::BLOBS_AWAITED,
    codes::BLOBS_LOST,
    codes::MAINTENANCE,
];
/// The conditions that have an effect on requests, but cause no server error.
const NO_EXPLANATIONS: [Code; 5] = [
    codes::SERVER_ERRORS,
    codes::ADDRESS_UNREACHABLE,
    codes::REGISTRY_CERTIFICATE_INVALID,
    codes::FROZEN,
    codes::NOTHING_TRUSTED,
];

impl StatusInputs {
    pub(super) fn check_server_errors(&self, node: &NodeInfo, all: &mut Vec<Condition>) {
        let report = self.reports.get(&node.id).into_iter();
        for errors in report.flat_map(|it| &it.unexplained_errors) {
            let (share, effect) = match errors.affects_most {
                true => ("most", Degraded),
                false => ("some", Yes),
            };
            let (requests, pulls, pushes) = match errors.requests {
                Requests::Pulls => ("pulls", effect, Yes),
                Requests::Pushes => ("pushes", Yes, effect),
            };
            // The cause can name repositories and directories.
            let detail = match self.is_for_admin {
                true => format!("the latest was {}", errors.last_cause),
                false => "an administrator's status shows the latest cause".to_owned(),
            };
            let message = format!(
                "region {} fails {share} {requests} with server errors that no other condition \
                 explains; {detail}",
                node.region
            );
            all.push(about_node(codes::SERVER_ERRORS, node, message).with_effect(pulls, pushes));
        }
    }

    /// Returns which server errors of this node the `conditions` explain.
    pub(in crate::health) fn explained_errors(&self, conditions: &[Condition]) -> Explained {
        let is_among = |codes: &[Code], it: &Condition| codes.iter().any(|code| code.matches(it));
        let own = conditions
            .iter()
            .filter(|it| it.concerns(self.local_id) && !is_among(&NO_EXPLANATIONS, it));
        let service = self.service(own.clone(), self.local_id);
        let (pulls, pushes) = (service.pulls != Yes, service.pushes != Yes);
        Explained {
            pulls,
            pushes,
            // For example, a node without a quorum also refuses the pull of a tag that it does not know.
            unavailability: pulls
                || pushes
                || own.clone().any(|it| codes::REGION_DRAINING.matches(it))
                || conditions.iter().any(|it| is_among(&OUTAGES, it)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::{three_regions, with_stalled_blobs};
    use crate::model::service::UnexplainedErrors;
    use crate::model::topology::NodeId;

    #[test]
    fn only_a_condition_that_causes_errors_explains_them() {
        let (mut frozen, mut failing) = (three_regions(&[1, 2, 3]), three_regions(&[1, 2, 3]));
        frozen.frozen.push("*".to_owned());
        failing
            .reports
            .entry(NodeId(2))
            .or_default()
            .unexplained_errors = vec![UnexplainedErrors {
            requests: Requests::Pushes,
            affects_most: true,
            last_cause: String::new(),
        }];
        for (case, inputs, expected) in [
            ("healthy", three_regions(&[1, 2, 3]), [false; 3]),
            ("frozen", frozen, [false; 3]),
            ("the errors themselves", failing, [false; 3]),
            ("another region's disk", with_stalled_blobs(3), [false; 3]),
            ("its own disk", with_stalled_blobs(2), [false, true, true]),
            (
                "a region is down",
                three_regions(&[1, 2]),
                [false, false, true],
            ),
        ] {
            let it = inputs.explained_errors(&inputs.verdict().conditions);
            assert_eq!([it.pulls, it.pushes, it.unavailability], expected, "{case}");
        }
    }
}
