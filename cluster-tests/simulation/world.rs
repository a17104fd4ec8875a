//! The simulated machines, their disks and their network. Each runs a real cluster member.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use roadstead::api::peer;
use roadstead::consensus::Metadata;
use roadstead::db::kv::Kv;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;
use roadstead::model::topology::Role;
use roadstead::net::certs::Wire;
use roadstead::net::peers::{Connector, Io};
use roadstead::node::certificates::Certificates;
use roadstead::node::config::{JoinMode, Profile};
use roadstead::node::member::{Member, MemberConfig, Parts};
use roadstead::state::query::NodeInfo;
use roadstead::util::budget::Budget;
use roadstead::util::clock::Clock;
use roadstead::util::tasks::Tasks;
use roadstead::util::telemetry::Metrics;
use tokio::sync::{mpsc, oneshot, watch};

use super::blobs::Disks;
use super::bucket::Bucket;

pub const REGIONS: [&str; 3] = ["r1", "r2", "r3"];
/// Region r2 stores its blobs in a bucket that two nodes share.
pub const NODES: [&str; 4] = ["r1", "r2", "r2b", "r3"];
/// The third node of [`Layout::TwoVoters`].
pub const LEARNER: &str = "r3";
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PORT: u16 = 5010;

pub type Failure = Box<dyn std::error::Error>;
/// A closure to run on a node, inside that node's runtime.
type Job = Box<dyn FnOnce(Metadata) -> BoxFuture<'static, ()> + Send>;

pub fn region_of(node: &str) -> &str {
    &node[..2]
}

/// Returns the node's peer address.
pub fn address_of(node: &str) -> String {
    format!("{node}:{PORT}")
}

/// The nodes of a simulated cluster, and their roles.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Layout {
    /// All of [`NODES`]: three voters and a standby.
    #[default]
    ThreeVoters,
    /// Two voters with an arbiter, and a learner.
    TwoVoters,
    /// Three voters with a round trip of 150 ms.
    Distant,
}

impl Layout {
    pub fn nodes(self) -> &'static [&'static str] {
        match self {
            Layout::ThreeVoters => &NODES,
            Layout::TwoVoters | Layout::Distant => &REGIONS,
        }
    }

    /// Returns the shortest and the longest one-way latency.
    pub fn latency(self, seed: u64) -> (Duration, Duration) {
        let ms = Duration::from_millis;
        match self {
            // Appends overlap only on links whose round trip always takes 10 ms or more.
            Layout::ThreeVoters | Layout::TwoVoters if seed.is_multiple_of(2) => (ms(6), ms(40)),
            Layout::ThreeVoters | Layout::TwoVoters => (ms(1), ms(40)),
            Layout::Distant => (ms(73), ms(75)),
        }
    }

    fn profile(self) -> Profile {
        match self {
            Layout::ThreeVoters | Layout::TwoVoters => Profile::Local,
            Layout::Distant => Profile::Global,
        }
    }

    pub fn nodes_of(self, region: &str) -> impl Iterator<Item = &'static str> {
        let nodes = self.nodes().iter().copied();
        nodes.filter(move |node| region_of(node) == region)
    }
}

/// The state that survives a machine's crash.
#[derive(Default)]
pub struct World {
    pub layout: Layout,
    /// The arbiter's store.
    pub bucket: Arc<Bucket>,
    pub disks: Mutex<BTreeMap<&'static str, Kv>>,
    /// The job queue of each running node.
    pub job_queues: Mutex<BTreeMap<&'static str, mpsc::UnboundedSender<Job>>>,
    /// Power changes that the simulation loop has yet to apply.
    pub power: Mutex<Vec<Power>>,
    pub files: Disks,
    /// The highest log index that any node has applied.
    pub max_applied: AtomicU64,
    /// The directory for snapshot files.
    pub scratch: PathBuf,
}

pub enum Power {
    Cut(&'static str),
    On(&'static str),
}

impl World {
    /// Runs `job` on the node. Returns `None` if the node is down or goes down meanwhile.
    pub async fn run_on<T, F>(
        &self,
        node: &'static str,
        job: impl FnOnce(Metadata) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (result_tx, result_rx) = oneshot::channel();
        let job: Job = Box::new(move |metadata| {
            Box::pin(async move {
                let _ = result_tx.send(job(metadata).await);
            })
        });
        let job_queue = self.job_queues.lock().unwrap().get(node).cloned()?;
        job_queue.send(job).ok()?;
        result_rx.await.ok()
    }

    /// Returns every node but `node`.
    pub fn others(&self, node: &str) -> Vec<&'static str> {
        let nodes = self.layout.nodes().iter().copied();
        nodes.filter(|other| *other != node).collect()
    }

    pub async fn leader(&self) -> &'static str {
        loop {
            for &node in self.layout.nodes() {
                let leads = self.run_on(node, |metadata| async move {
                    metadata.status().leader == Some(metadata.identity().node())
                });
                if leads.await == Some(true) {
                    return node;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails over from `node` to its region's standby, as the leader would, and waits until `node`
    /// is no longer active. Does nothing if the region has only one node.
    pub async fn fail_over_from(&self, node: &'static str) {
        let others = || NODES.into_iter().filter(move |other| *other != node);
        if !others().any(|other| region_of(other) == region_of(node)) {
            return;
        }
        loop {
            for other in others() {
                let attempt = self.run_on(other, move |metadata| try_fail_over(metadata, node));
                if attempt.await == Some(true) {
                    return;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Proposes the failover if this node is the leader and the freshness lease of `old` has expired.
/// Returns whether `old` is no longer the active node.
async fn try_fail_over(metadata: Metadata, old: &str) -> bool {
    let nodes = metadata.view().nodes().unwrap();
    let address = address_of(old);
    let Some(old) = nodes.iter().find(|info| info.peer == address) else {
        return false;
    };
    let is_standby = |info: &&NodeInfo| info.region == old.region && info.id != old.id;
    let Some(new) = nodes.iter().find(is_standby) else {
        return false;
    };
    if old.keeps_blobs() && metadata.is_leader() && !metadata.may_be_fresh(old.id) {
        let (node, from) = (new.id.0, old.id.0);
        let command = Body::TakeOver(pb::TakeOver { node, from });
        let _ = metadata.commit(command, Budget::default()).await;
    }
    !old.keeps_blobs()
}

fn connector() -> Connector {
    Connector(Arc::new(|address| {
        Box::pin(async move {
            let stream = turmoil::net::TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    }))
}

/// Runs one machine from power-on: a real cluster member with a simulated disk, clock and network.
pub async fn run_machine(world: Arc<World>, name: &'static str) -> Result<(), Failure> {
    let first = world.layout.nodes_of(region_of(name)).next();
    let first = first.ok_or("no region")?;
    let has_arbiter = world.layout == Layout::TwoVoters;
    // A standby can join only an existing region, so it waits for the region's first node. Only
    // one node is down at a time.
    while name != first && !world.job_queues.lock().unwrap().contains_key(first) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let tasks = Tasks::new();
    let disk = world.disks.lock().unwrap().get(name).cloned();
    let snapshots = world.scratch.join(name);
    std::fs::create_dir_all(&snapshots)?;
    let parts = Parts {
        kv: disk.ok_or("no disk")?,
        clock: Clock::simulated(),
        connector: connector(),
        source: None,
        snapshots,
        metrics: Metrics::new(),
        tasks: tasks.clone(),
        certificates: Certificates::Plain,
        arbiter: has_arbiter.then(|| world.bucket.client(name)),
    };
    let place = MemberConfig {
        region: Some(region_of(name).parse()?),
        role: if has_arbiter && name == LEARNER {
            Role::Learner
        } else if name == first {
            Role::Voter
        } else {
            Role::Standby
        },
        peer_address: address_of(name),
        entrance: if name == REGIONS[0] {
            JoinMode::Bootstrap
        } else {
            JoinMode::Join(vec![address_of(REGIONS[0])])
        },
        others: Vec::new(),
        profile: world.layout.profile(),
        snapshot_rate: 0,
    };
    let member = Member::start_simulated(place, parts).await?;
    tasks.spawn(listen(member.router(None, None), tasks.clone()));
    tasks.spawn(record_applied(world.clone(), member.metadata().applied()));
    member.enter().await?;
    let (job_queue, mut jobs) = mpsc::unbounded_channel::<Job>();
    world.job_queues.lock().unwrap().insert(name, job_queue);
    while let Some(job) = jobs.recv().await {
        tasks.spawn(job(member.metadata().clone()));
    }
    Ok(())
}

async fn record_applied(world: Arc<World>, mut applied: watch::Receiver<u64>) {
    while applied.changed().await.is_ok() {
        let index = *applied.borrow_and_update();
        world.max_applied.fetch_max(index, Ordering::Relaxed);
    }
}

async fn listen(router: axum::Router, tasks: Tasks) -> io::Result<()> {
    let listener = turmoil::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        tasks.spawn(peer::serve_connection(
            stream,
            Wire::Plain,
            router.clone(),
            tasks.stop_token(),
        ));
    }
}
