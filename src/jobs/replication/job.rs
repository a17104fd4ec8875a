//! The `replication-rules` job: assigns the runs of replication rules to data nodes.

use std::time::Duration;

use crate::cluster::scheduler::{Job, JobError, Jobs, submit};
use crate::consensus::Metadata;
use crate::jobs::replication::plan::plan;
use crate::model::policy::{Prefix, Regions};
use crate::model::proto::state::v1::ReplicationSettings;
use crate::model::proto::state::v1::command::Body;
use crate::util::tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the `replication-rules` job.
pub fn start(metadata: &Metadata, tasks: &Tasks) {
    let jobs = Jobs::new(metadata, tasks);
    let metadata = metadata.clone();
    jobs.spawn(move || ReplicationRules(metadata.clone()));
}

struct ReplicationRules(Metadata);

impl ReplicationRules {
    /// Returns the commands for the assignments that are needed now.
    fn assignments(&self) -> std::io::Result<Vec<Body>> {
        let (view, peers) = (self.0.view(), self.0.peers());
        let rules = view.replication_rules()?;
        if rules.is_empty() {
            return Ok(Vec::new());
        }
        let (mut nodes, this_node) = (view.nodes()?, self.0.identity().node());
        nodes.retain(|node| {
            let is_reachable = node.id == this_node || peers.may_be_reachable(node.id);
            is_reachable && node.is_live() && peers.can_store(node.id)
        });
        let residency = |settings: &ReplicationSettings| {
            let prefix = settings.prefix.parse().unwrap_or(Prefix::All);
            view.policy(&prefix)
                .map_or(Regions::Any, |policy| policy.regions.value)
        };
        let assignments = plan(&rules, &nodes, residency, self.0.wall_ms());
        Ok(assignments
            .into_iter()
            .map(Body::AssignReplicationRun)
            .collect())
    }
}

impl Job for ReplicationRules {
    const NAME: &'static str = "replication-rules";

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let assignments = self.assignments()?;
        for assignment in assignments {
            submit(&self.0, assignment).await?;
        }
        Ok(())
    }
}
