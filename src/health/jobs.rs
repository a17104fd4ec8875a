//! Merges the job reports of all nodes into one state per job. Performs no I/O.
//!
//! The current state comes from the node that runs a job. The last success and last error come
//! from whichever node has the most recent one, so they survive a failover.

use std::collections::{BTreeMap, BTreeSet};

use crate::health::statuses::NodeStatuses;
use crate::health::types::{Job, JobFailure, JobState, Jobs};
use crate::model::proto::peer::v1::JobStatus;
use crate::model::topology::NodeId;
use crate::state::query::NodeInfo;

pub fn merge_jobs(nodes: &[NodeInfo], statuses: &NodeStatuses, leader: Option<NodeId>) -> Jobs {
    let mut by_name: BTreeMap<&str, Vec<(&NodeInfo, &JobStatus)>> = BTreeMap::new();
    let mut unreported = BTreeSet::new();
    for node in nodes {
        let reports = statuses
            .get(&node.id)
            .map_or(&[][..], |status| &status.jobs[..]);
        if reports.is_empty() {
            unreported.insert(node.region.to_string());
        }
        for job in reports {
            by_name.entry(&job.name).or_default().push((node, job));
        }
    }
    let merged = |(name, reports): (&str, Vec<_>)| merge_job(name, &reports, leader);
    Jobs {
        jobs: by_name.into_iter().map(merged).collect(),
        unreported_regions: unreported.into_iter().collect(),
    }
}

fn merge_job(name: &str, reports: &[(&NodeInfo, &JobStatus)], leader: Option<NodeId>) -> Job {
    // During a failover, the former leader may still report the job as active.
    let active = reports.iter().filter(|(_, job)| job.active);
    let active = active.max_by_key(|(node, _)| Some(node.id) == leader);
    let history = || reports.iter().map(|(_, job)| *job);
    let last_success_ms = history().map(|job| job.last_success_ms).max();
    let failed = history().filter(|job| job.last_error_ms > 0);
    let last_failed = failed.max_by_key(|job| job.last_error_ms);
    Job {
        name: name.to_owned(),
        region: active.map(|(node, _)| node.region.to_string()),
        state: match active {
            None => JobState::Unknown,
            Some((_, job)) if job.stalled => JobState::Stalled,
            Some((_, job)) if job.consecutive_failures > 0 => JobState::Failing,
            Some(_) => JobState::Ok,
        },
        last_success_ms: last_success_ms.filter(|at_ms| *at_ms > 0),
        last_error: last_failed.map(|job| JobFailure {
            message: job.last_error.clone(),
            at_ms: job.last_error_ms,
        }),
        consecutive_failures: active.map_or(0, |(_, job)| job.consecutive_failures),
    }
}

/// Returns the status warning for a failing or stalled job. Every account can read the status, so
/// the warning omits the error, which may name a repository.
pub fn warning(job: &Job) -> Option<String> {
    let (name, state, region) = (&job.name, job.state, job.region.as_ref()?);
    matches!(state, JobState::Failing | JobState::Stalled).then(|| {
        format!("background job {name} is {state} in region {region}; see `roadstead jobs`")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::voters;
    use crate::model::proto::peer::v1::NodeStatusResponse;

    /// Merges the reports of r1, r2 and so on, in a cluster of three nodes that r1 leads.
    fn merge(reports: &[Option<JobStatus>]) -> Jobs {
        let nodes = voters(3);
        let statuses = nodes.iter().zip(reports).map(|(node, report)| {
            let status = NodeStatusResponse {
                jobs: report.iter().cloned().collect(),
                ..NodeStatusResponse::default()
            };
            (node.id, status)
        });
        merge_jobs(&nodes, &statuses.collect(), Some(NodeId(1)))
    }

    fn report(active: bool, last_success_ms: u64, last_error_ms: u64) -> JobStatus {
        JobStatus {
            name: "retention".to_owned(),
            active,
            last_success_ms,
            last_error_ms,
            last_error: format!("error at {last_error_ms}"),
            consecutive_failures: u32::from(active && last_error_ms > last_success_ms),
            stalled: false,
        }
    }

    #[test]
    fn keeps_history_across_failover_and_prefers_leader() {
        let job = &merge(&[Some(report(true, 0, 30)), Some(report(false, 20, 10))]).jobs[0];
        assert_eq!(job.state, JobState::Failing);
        assert_eq!(job.last_success_ms, Some(20));
        assert_eq!(job.last_error.as_ref().unwrap().message, "error at 30");

        let job = &merge(&[Some(report(true, 40, 0)), Some(report(true, 20, 30))]).jobs[0];
        assert_eq!(job.region.as_deref(), Some("r1"));
        assert_eq!((job.state, job.consecutive_failures), (JobState::Ok, 0));
        assert_eq!(job.last_error.as_ref().unwrap().at_ms, 30);
        assert_eq!(warning(job), None);
    }

    #[test]
    fn state_is_unknown_if_leader_reports_no_jobs() {
        let merged = merge(&[None, Some(report(false, 0, 0))]);
        assert_eq!(merged.unreported_regions, ["r1", "r3"]);
        let job = &merged.jobs[0];
        assert_eq!((job.state, job.last_success_ms), (JobState::Unknown, None));
        assert_eq!((&job.last_error, warning(job)), (&None, None));
    }

    #[test]
    fn warns_about_stalled_job() {
        let stalled = JobStatus {
            stalled: true,
            ..report(true, 10, 0)
        };
        let warning = warning(&merge(&[Some(stalled)]).jobs[0]).unwrap();
        assert!(warning.contains("retention is stalled in region r1"));
    }
}
