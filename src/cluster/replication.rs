//! Starts the background work that keeps the required number of replicas of every referenced blob.
//!
//! The leader detects failed nodes, fails over to standby nodes, repairs under-replicated blobs,
//! applies changed `copies` (replica count) policies and runs state migrations. Every node that
//! stores blobs also *links* those that arrived after the manifests that reference them, which
//! makes them readable in those repositories.

use std::io;
use std::time::Duration;

use futures_util::FutureExt;

use crate::cluster::region_cleanup::RegionCleanup;
use crate::cluster::repair::Repair;
use crate::cluster::scheduler::{Job, JobError, Jobs, LONG_RUN_TIME, commit};
use crate::cluster::{failover, liveness};
use crate::consensus::Metadata;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::net::peers::Peers;
use crate::registry::Registry;
use crate::state::View;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between checks for blobs that arrived after their manifests.
const LATE_BLOB_INTERVAL: Duration = Duration::from_secs(10);

/// Starts the jobs and loops, which run until the node stops. `registry` is `None` on a witness,
/// which stores no blobs but can still be the leader.
pub fn start(
    metadata: &Metadata,
    peers: &Peers,
    registry: Option<&Registry>,
    repair: &Repair,
    tasks: &Tasks,
) {
    let jobs = Jobs::new(metadata, tasks);
    let policy = ReplicationPolicy(metadata.clone());
    let migration = Migration(metadata.clone());
    let cleanup = RegionCleanup(metadata.clone());
    jobs.spawn(move || policy.clone());
    jobs.spawn(move || migration.clone());
    jobs.spawn(move || cleanup.clone());
    liveness::start(metadata, peers, &jobs);
    failover::start(metadata, peers, &jobs);
    if let Some(registry) = registry {
        // Links the blobs that arrived after their manifests.
        Loop::restarting(tasks, "late-blobs").every(
            LATE_BLOB_INTERVAL,
            registry.clone(),
            |registry| async { Ok(registry.manifest_writer().link_late_blobs().await?) }.boxed(),
        );
    }
    if !metadata.tuning().is_repair_enabled {
        return;
    }
    let state = (
        repair.clone(),
        metadata.clone(),
        peers.clone(),
        registry.cloned(),
    );
    Loop::restarting(tasks, "repair").run(state, |(repair, metadata, peers, registry)| {
        repair.run(metadata, peers, registry)
    });
}

/// Commits the command that `next` returns until there is none. A refusal ends the run with an
/// error, so that the scheduler reports it and retries after a delay.
async fn run_steps(
    metadata: &Metadata,
    next: impl Fn(&View) -> io::Result<Option<Body>>,
) -> Result<(), JobError> {
    loop {
        let Some(step) = next(&metadata.view())? else {
            return Ok(());
        };
        commit(metadata, step).await?;
    }
}

/// Applies a changed `copies` policy to existing blobs, one bounded step per log entry.
#[derive(Clone)]
struct ReplicationPolicy(Metadata);

impl Job for ReplicationPolicy {
    const NAME: &'static str = "replication-policy";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        run_steps(&self.0, |view| {
            // The next prefix whose blobs have not been updated since its policy changed.
            let prefix = view.copies_walk()?;
            Ok(prefix.map(|prefix| Body::CountCopies(pb::CountCopies { prefix })))
        })
        .await
    }
}

/// Runs the migrations that a raise of the cluster version started, one bounded step per log entry.
#[derive(Clone)]
struct Migration(Metadata);

impl Job for Migration {
    const NAME: &'static str = "migration";
    const MAX_RUN_TIME: Duration = LONG_RUN_TIME;

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        run_steps(&self.0, |view| {
            // Provenance is whether a tag or manifest was pushed, imported or cached.
            if view.is_migrating_provenance()? {
                return Ok(Some(Body::MigrateProvenance(pb::MigrateProvenance {})));
            }
            let is_backfilling = view.is_backfilling_usage()?;
            Ok(is_backfilling.then_some(Body::CountUsage(pb::CountUsage {})))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::cluster::tests::SingleNode;

    #[tokio::test]
    async fn a_refused_step_ends_the_run() {
        let node = SingleNode::start().await;
        let steps = AtomicU32::new(0);
        let result = run_steps(&node.metadata, |_| {
            let is_due = steps.fetch_add(1, Ordering::Relaxed) < 10;
            Ok(is_due.then_some(Body::Gone(pb::Gone { node: 7 })))
        });
        let error = result.await.unwrap_err().to_string();
        assert!(error.contains("is not a member"), "{error}");
        assert_eq!(steps.into_inner(), 1);
    }
}
