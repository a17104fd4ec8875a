//! Confirms that the remaining regions have the files of their replicas, before a region is removed.
//!
//! The state machine counts holder records, which outlive a deleted file until its node notices. A
//! node is therefore made to drop the records of its missing files, so that the drain repairs them
//! from the leaving region. A region that is down is not checked.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::admin::call::{Api, FILE_CHECK_TIMEOUT, FileCheck, FileCheckId, compare_files};
use crate::model::oci::Digest;
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::NodeId;
use crate::state::query::{NodeInfo, Serving};

/// How long a request waits for checks that are running.
const MAX_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const STAT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) const CHECK_IN_PROGRESS: &str = "the other regions are still checking their blob files";

/// Starts the checks that are due for the removal of `leaving`, and returns their combined state.
pub(super) async fn check_remaining_files(
    api: &Api,
    leaving: &NodeInfo,
    serving: &Serving,
) -> io::Result<FileCheck> {
    if !leaving.keeps_blobs() || !leaving.draining || leaving.removing > 0 {
        return Ok(FileCheck::Passed);
    }
    let mut nodes = api.metadata.view().nodes()?;
    nodes.retain(|node| node.id != leaving.id && node.is_live() && serving.has(node.id));
    let deadline = Instant::now() + MAX_WAIT;
    loop {
        let (mut problems, mut is_running) = (Vec::new(), false);
        for node in &nodes {
            match get_or_start(api, leaving, node) {
                FileCheck::Running => is_running = true,
                FileCheck::Passed => {}
                FileCheck::Failed(problem) => problems.push(problem),
            }
        }
        if !problems.is_empty() {
            return Ok(FileCheck::Failed(problems.join("; ")));
        } else if !is_running {
            return Ok(FileCheck::Passed);
        } else if Instant::now() > deadline {
            return Ok(FileCheck::Running);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn get_or_start(api: &Api, leaving: &NodeInfo, node: &NodeInfo) -> FileCheck {
    let id = FileCheckId {
        leaving: leaving.id,
        drained_at_ms: leaving.drained_at_ms,
        node: node.id,
        boot: node.boot,
    };
    if let Some(state) = api.file_checks.get_or_begin(id) {
        return state;
    }
    let (task_api, node) = (api.clone(), node.clone());
    api.tasks.spawn_until_stop(async move {
        let problem = find_problem(&task_api, &node).await;
        task_api.file_checks.finish(id, problem);
    });
    FileCheck::Running
}

/// Compares the files of `node` with its records, and describes what blocks a removal.
async fn find_problem(api: &Api, node: &NodeInfo) -> Option<String> {
    let region = &node.region;
    let comparison = match compare_files(api, node.id, FILE_CHECK_TIMEOUT).await {
        Ok(comparison) => comparison,
        Err(error) => {
            tracing::warn!(%region, %error, "failed to check a region's blob files before a removal");
            return Some(format!(
                "{region} failed to check its blob files (`roadstead verify --blobs` shows the cause)"
            ));
        }
    };
    let missing = comparison.missing.unwrap_or_default();
    let missing_count = count_replicas(api, node.id, &missing);
    if missing_count > 0 {
        report_missing(api, node.id, &missing.first).await;
        return Some(format!(
            "{region} has lost the files of {missing_count} blob(s), which must be repaired first \
             (if this persists, restart {region})"
        ));
    }
    let wrong_size = count_replicas(api, node.id, &comparison.wrong_size.unwrap_or_default());
    (wrong_size > 0).then(|| {
        format!(
            "{region} has {wrong_size} blob file(s) of the wrong size (repair them with \
             `roadstead scrub run --region {region}`)"
        )
    })
}

/// Counts the `differences` of `node`, except those that are known not to be replicas.
fn count_replicas(api: &Api, node: NodeId, differences: &peer::Odd) -> u64 {
    let view = api.metadata.view();
    let digests = differences.first.iter();
    let digests = digests.filter_map(|digest| digest.parse::<Digest>().ok());
    let blobs = digests.filter_map(|digest| view.blob(&digest).ok().flatten());
    let others = blobs.filter(|blob| !blob.replica_holders().contains(&node));
    differences.blobs.saturating_sub(others.count() as u64)
}

/// Makes `node` look up its missing files, after which it reports them as lost. If a request
/// fails, the next check finds the file again.
async fn report_missing(api: &Api, node: NodeId, digests: &[String]) {
    if let Some(registry) = api.local_registry(node) {
        for digest in digests {
            if let Ok(digest) = digest.parse::<Digest>() {
                registry.node().suspect_missing(&digest);
            }
        }
    } else if let Some((digest, further)) = digests.split_first() {
        let request = peer::StatRequest {
            repository: String::new(),
            digest: digest.clone(),
            further: further.to_vec(),
        };
        let _ = api.peers.stat(node, request, STAT_TIMEOUT).await;
    }
}
