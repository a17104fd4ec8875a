//! The light, continuous client load in every region. Requests may fail during faults, so only
//! their results are checked here; `availability.rs` checks that they succeed when they must.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::images::{Class, Images, Layer, Retention};
use super::report::Report;
use super::retention::{KEPT_PULL_REQUESTS, run_retention, set_retention_rule};
use super::tags::{SharedTag, TagReads};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;

/// Half of the pulls choose among this many of the newest images, which may still be replicating.
const RECENT_IMAGES: usize = 5;

#[derive(Clone, Copy)]
enum Action {
    /// Reads the shared tag with this index.
    ReadTag(usize),
    WriteTag(usize),
    Push,
    Pull,
    RunRetention,
}

/// The clients of each region, with the mean interval between their actions.
const CLIENTS: [(Action, Duration); 7] = [
    (Action::ReadTag(0), Duration::from_secs(2)),
    (Action::ReadTag(1), Duration::from_secs(2)),
    (Action::WriteTag(0), Duration::from_secs(8)),
    (Action::WriteTag(1), Duration::from_secs(8)),
    (Action::Push, Duration::from_secs(15)),
    (Action::Pull, Duration::from_secs(4)),
    (Action::RunRetention, Duration::from_secs(60)),
];

pub struct Workload {
    pub tags: [SharedTag; 2],
    pub images: Images,
    clients: Vec<Client>,
    report: Arc<Report>,
}

impl Workload {
    /// Sets the policies, and pushes enough images for both of them to take effect.
    pub async fn create(cluster: &Cluster, report: &Arc<Report>) -> Arc<Workload> {
        let client = cluster.client(0);
        let tags = [
            SharedTag::create(&client, TagReads::Local, report.clone()).await,
            SharedTag::create(&client, TagReads::Linearizable, report.clone()).await,
        ];
        let images = Images::create(&client, report.clone()).await;
        set_retention_rule(&client).await;
        let classes = [Class::PullRequest; KEPT_PULL_REQUESTS + 1];
        for class in classes.into_iter().chain([Class::Release, Class::Unsigned]) {
            images.push(&client, class, Layer::Small).await.unwrap();
        }
        // The first round needs a base to corrupt, and one that stays intact.
        for _ in 0..2 {
            let push = images.push(&client, Class::Release, Layer::Rebuilt);
            push.await.unwrap();
        }
        let clients = (0..cluster.data_regions())
            .map(|i| cluster.client(i))
            .collect();
        Arc::new(Workload {
            tags,
            images,
            clients,
            report: report.clone(),
        })
    }

    /// Starts the clients of all regions. They run until they are aborted.
    pub fn start(self: &Arc<Self>, rng: &mut StdRng) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for region in 0..self.clients.len() {
            for (action, interval) in CLIENTS {
                let (workload, mut rng) = (self.clone(), StdRng::seed_from_u64(rng.random()));
                tasks.spawn(async move {
                    loop {
                        tokio::time::sleep(interval.mul_f64(rng.random_range(0.0..2.0))).await;
                        if let Err(error) = workload.act(action, region, &mut rng).await {
                            workload
                                .report
                                .log(format!("a client of r{} failed: {error}", region + 1));
                        }
                    }
                });
            }
        }
        tasks
    }

    async fn act(&self, action: Action, region: usize, rng: &mut StdRng) -> Result<(), String> {
        let client = &self.clients[region];
        match action {
            Action::ReadTag(tag) => self.tags[tag].read(client, region).await,
            Action::WriteTag(tag) => {
                self.tags[tag].write(client, region).await?;
                // An outdated read is most likely right after the acknowledgment.
                let other = (region + rng.random_range(1..self.clients.len())) % self.clients.len();
                let _ = self.tags[tag].read(&self.clients[other], other).await;
                Ok(())
            }
            Action::Push => {
                let class =
                    [Class::Release, Class::PullRequest, Class::Unsigned][rng.random_range(0..3)];
                let layer = match rng.random_range(0..8) {
                    0..2 => Layer::Large,
                    2..5 => Layer::Rebuilt,
                    _ => Layer::Small,
                };
                self.images.push(client, class, layer).await.map(drop)
            }
            Action::Pull => {
                let ids = self.images.acknowledged();
                let oldest = if rng.random() {
                    ids.len() - RECENT_IMAGES
                } else {
                    0
                };
                let id = ids[rng.random_range(oldest..ids.len())];
                self.images.pull(client, region, id, rng.random()).await;
                Ok(())
            }
            Action::RunRetention => self.run_retention(region).await,
        }
    }

    async fn run_retention(&self, region: usize) -> Result<(), String> {
        let result = run_retention(&self.clients[region], &self.images, &self.report).await;
        let outcome = if result.is_ok() {
            "completed"
        } else {
            "failed"
        };
        self.report.count("retention runs", outcome);
        result
    }

    /// Checks every acknowledged image and both tag histories. The cluster must be healthy, and the
    /// clients stopped.
    pub async fn audit(&self) {
        // An earlier run with an unknown outcome may have deleted every image that was due.
        for class in [Class::PullRequest; KEPT_PULL_REQUESTS + 1] {
            let push = self.images.push(&self.clients[0], class, Layer::Small);
            if let Err(error) = push.await {
                self.report
                    .violation(format!("a final push failed: {error}"));
            }
        }
        if let Err(error) = self.run_retention(0).await {
            self.report
                .violation(format!("the final retention run failed: {error}"));
        }
        let ids = self.images.acknowledged();
        if !ids
            .iter()
            .any(|id| self.images.entry(*id).retention == Retention::Deleted)
        {
            self.report.violation("retention deleted no image");
        }
        let audit = |id: usize| {
            let region = id % self.clients.len();
            self.images.audit(&self.clients[region], region, id)
        };
        stream::iter(ids).for_each_concurrent(4, audit).await;
        self.tags.iter().for_each(SharedTag::check_history);
    }
}
