//! Translates between conditions and the sentences of releases up to 0.6.0, which have no codes.
//!
//! Those releases recognize some conditions by their words, so the sentences here must not change.
//! No other code may compare the text of a condition.

use crate::model::conditions::codes;
use crate::model::conditions::condition::{Audience, Condition, Severity};
use crate::model::service::ServiceReport;

/// The message of `leader_unknown`.
pub(crate) const CANNOT_FOLLOW_LEADER: &str = "this node cannot follow the leader because its \
    metadata volume is stalled; use another region for pushes and for the current status";

/// The message of `policy_applying`.
pub(crate) const POLICY_IS_BEING_APPLIED: &str = "a changed policy is still being applied to \
    existing images, so more blobs may be under-replicated";

/// The message of `tag_reads_fail`.
pub(crate) const TAG_READS_FAIL: &str =
    "pulls by tag fail where the policy is tag-reads=linearizable";

/// Part of the message of `blobs_unavailable`.
pub(crate) const WITHOUT_REPLICA: &str = "without a replica in a working region";

/// Follows `region NAME` at the start of the message of `adopted_blobs`.
pub(crate) const HAS_ADOPTED: &str = "has adopted";

/// Returns the conditions behind the `reasons` and `warnings` of an earlier release.
pub(crate) fn from_sentences(reasons: &[String], warnings: &[String]) -> Vec<Condition> {
    let known = [
        (CANNOT_FOLLOW_LEADER, codes::LEADER_UNKNOWN),
        (POLICY_IS_BEING_APPLIED, codes::POLICY_APPLYING),
        (TAG_READS_FAIL, codes::TAG_READS_FAIL),
        (WITHOUT_REPLICA, codes::BLOBS_UNAVAILABLE),
        (HAS_ADOPTED, codes::ADOPTED_BLOBS),
    ];
    let reasons = reasons.iter().map(|it| (it, Severity::Failure));
    let warnings = warnings.iter().map(|it| (it, Severity::Warning));
    let convert = |(sentence, severity): (&String, Severity)| {
        let found = known.iter().find(|(words, _)| sentence.contains(words));
        let code = found.map_or(codes::EARLIER_RELEASE, |(_, code)| *code);
        Condition {
            severity,
            ..code.of_cluster(sentence)
        }
    };
    reasons.chain(warnings).map(convert).collect()
}

/// Returns the conditions that a node of an earlier release reports about itself. Their effects are
/// in `report.service`.
pub(crate) fn from_report(report: &ServiceReport, notices: &[String]) -> Vec<Condition> {
    let for_admins = from_sentences(&[], &report.warnings).into_iter();
    let for_admins = for_admins.map(|it| Condition {
        audience: Audience::Admins,
        ..it
    });
    let for_everyone = from_sentences(&report.failures, notices);
    for_everyone.into_iter().chain(for_admins).collect()
}

/// Adds this node's `conditions` to the fields that a node of an earlier release reads.
pub(crate) fn add_to_report(
    conditions: Vec<Condition>,
    report: &mut ServiceReport,
    notices: &mut Vec<String>,
) {
    for condition in conditions {
        if let Some(cause) = &condition.cause {
            report
                .service
                .add(cause, (condition.pulls, condition.pushes));
        }
        let lines = match condition.audience {
            Audience::Admins => &mut report.warnings,
            Audience::Everyone if condition.is_failure() => &mut report.failures,
            Audience::Everyone => &mut *notices,
        };
        lines.push(condition.message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::service::Availability;

    #[test]
    fn sentences_of_released_programs_keep_their_words_and_codes() {
        // Copied from release 0.6.0.
        for (sentence, code) in [
            (
                "this node cannot follow the leader because its metadata volume is stalled; use another region for pushes and for the current status",
                "leader_unknown",
            ),
            (
                "a changed policy is still being applied to existing images, so more blobs may be under-replicated",
                "policy_applying",
            ),
            (
                "pulls by tag fail where the policy is tag-reads=linearizable",
                "tag_reads_fail",
            ),
            (
                "2 blobs are without a replica in a working region; `roadstead risk` lists",
                "blobs_unavailable",
            ),
            ("region r1 has adopted the blobs of", "adopted_blobs"),
            ("region r1 is unreachable", "earlier_release"),
        ] {
            assert_eq!(from_sentences(&[sentence.to_owned()], &[])[0].code, code);
        }
    }

    #[test]
    fn earlier_release_gets_the_effects_and_keeps_the_audience() {
        let own = [
            codes::DISK_NEARLY_FULL.of_cluster("full"),
            codes::DISK_LOW.of_cluster("low"),
            codes::PERSONAL_LOGINS_REJECTED.of_cluster("ann"),
        ];
        let (mut report, mut notices) = (ServiceReport::default(), Vec::new());
        add_to_report(own.to_vec(), &mut report, &mut notices);
        assert_eq!(report.service.pushes, Availability::Degraded);
        assert_eq!(report.service.causes, ["full_disk", "credentials"]);
        let facts = |it: &Condition| (it.message.clone(), it.is_failure(), it.audience);
        let received = from_report(&report, &notices);
        assert!(received.iter().map(facts).eq(own.iter().map(facts)));
    }
}
