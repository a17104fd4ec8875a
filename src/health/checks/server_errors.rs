//! The server errors of a node that no other condition explains.

use crate::health::inputs::{StatusInputs, about_node};
use crate::model::conditions::{Code, Condition, codes};
use crate::model::service::Availability::{Degraded, Yes};
use crate::model::service::{Explained, FailureOrigin, Requests};
use crate::state::query::NodeInfo;

/// The conditions whose start or end causes a failover, wherever in the cluster they occur.
const OUTAGES: [Code; 4] = [
    codes::REGION_UNREACHABLE,
    codes::ACTIVE_NODE_UNREACHABLE,
    codes::NODE_STOPPING,
    codes::NO_QUORUM,
];
/// The faults of a node itself. No other condition explains a failure that came from that node.
const OWN_FAULTS: [Code; 10] = [
    codes::OTHER_CLUSTER,
    codes::LOG_HALTED,
    codes::MIGRATION_WAITING,
    codes::LEADER_UNKNOWN,
    codes::NOT_JOINED,
    codes::VOLUME_STALLED,
    codes::DISK_FULL,
    codes::DISK_NEARLY_FULL,
    codes::METADATA_VOLUME_FULL,
    codes::BUCKET_FAILING,
];
/// The conditions under which a node serves what it knows, but cannot ask the leader about the rest.
/// The verdict shows them as `pulls yes` and `pushes no`.
const WITHOUT_LEADER: [Code; 6] = [
    codes::NO_QUORUM,
    codes::LEADER_UNKNOWN,
    codes::NOT_JOINED,
    codes::LOG_HALTED,
    codes::NO_UPDATES,
    codes::STALE,
];
/// The conditions that have an effect on requests, but cause no server error.
const NO_EXPLANATIONS: [Code; 6] = [
    codes::SERVER_ERRORS,
    codes::ADDRESS_UNREACHABLE,
    codes::REGISTRY_CERTIFICATE_INVALID,
    codes::FROZEN,
    codes::QUOTA_NEARLY_FULL,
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
        let own_faults = own.clone().filter(|it| is_among(&OWN_FAULTS, it));
        let by_own_faults = self.service(own_faults, self.local_id);
        let lacks_leader = own.clone().any(|it| is_among(&WITHOUT_LEADER, it));
        let all = [
            (
                Requests::Pulls,
                FailureOrigin::ThisNode,
                by_own_faults.pulls != Yes,
            ),
            (
                Requests::Pushes,
                FailureOrigin::ThisNode,
                by_own_faults.pushes != Yes,
            ),
            (
                Requests::Pulls,
                FailureOrigin::Peer,
                service.pulls != Yes || lacks_leader,
            ),
            (Requests::Pushes, FailureOrigin::Peer, service.pushes != Yes),
        ];
        let failures = all
            .into_iter()
            .filter_map(|(requests, origin, is_shown)| is_shown.then_some((requests, origin)));
        let outages = conditions
            .iter()
            .filter(|it| it.is_failure() && is_among(&OUTAGES, it));
        Explained {
            failures: failures.collect(),
            outages: outages.map(|it| it.subject.clone()).collect(),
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
        let own_disk = vec![
            (Requests::Pushes, FailureOrigin::ThisNode),
            (Requests::Pushes, FailureOrigin::Peer),
        ];
        for (case, inputs, expected) in [
            ("healthy", three_regions(&[1, 2, 3]), Vec::new()),
            ("frozen", frozen, Vec::new()),
            ("the errors themselves", failing, Vec::new()),
            ("another region's disk", with_stalled_blobs(3), Vec::new()),
            ("its own disk", with_stalled_blobs(2), own_disk),
            ("a region is down", three_regions(&[1, 2]), Vec::new()),
        ] {
            let explained = inputs.explained_errors(&inputs.verdict().conditions);
            assert_eq!(explained.failures, expected, "{case}");
        }
    }

    #[test]
    fn a_condition_of_the_cluster_explains_only_the_failures_of_peers() {
        let inputs = three_regions(&[1, 2, 3]);
        let (pulls, pushes) = (Requests::Pulls, Requests::Pushes);
        for (code, requests) in [
            (codes::BLOBS_UNAVAILABLE, vec![pulls]),
            (codes::ACK_UNMET, vec![pushes]),
            (codes::NO_QUORUM, vec![pulls, pushes]),
            (codes::BLOBS_LOST, Vec::new()),
            (codes::MAINTENANCE, Vec::new()),
        ] {
            let explained = inputs.explained_errors(&[code.of_cluster(String::new())]);
            let expected = Vec::from_iter(requests.into_iter().map(|it| (it, FailureOrigin::Peer)));
            assert_eq!(explained.failures, expected);
        }
    }

    #[test]
    fn a_region_that_is_down_is_an_outage() {
        for (reachable, outages) in [(&[1, 2, 3][..], 0), (&[1, 2], 1)] {
            let inputs = three_regions(reachable);
            let explained = inputs.explained_errors(&inputs.verdict().conditions);
            assert_eq!(explained.outages.len().min(1), outages);
        }
    }
}
