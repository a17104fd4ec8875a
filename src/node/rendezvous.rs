//! Lets a node without data find the cluster of the nodes in `cluster.regions`, or found it.
//!
//! The node asks every other listed node whether it has a cluster, and answers the same question.
//! If one has, the node asks to join. The first listed node creates a cluster only if, in a single
//! round, all others confirm that they have none and expect it to be the founder. A silent node may
//! be a member that is down, so it is waited for.
//!
//! The first listed node of a region joins for that region, and the others follow as its standbys.
//! After a recovery, the node that the plan chose takes the place of the first.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep, timeout};

use crate::api::ops::Health;
use crate::blobs::Backend;
use crate::consensus::membership::identity;
use crate::db::kv::Kv;
use crate::model::topology::Role;
use crate::net::certs::{ClientHello, Store};
use crate::net::peers::Connector;
use crate::net::peers::introduction::{ANY_NODE, Answer, Candidate, Introducer, Question, Trust};
use crate::node::backup::recover::Rejoin;
use crate::node::bootstrap_guard::starts_with_tls;
use crate::node::config::{Config, JoinMode, JoinTokenSource, ListedNode};
use crate::node::declared::reread_nodes;
use crate::node::error::NodeError;
use crate::node::waiting::WaitingSocket;
use crate::util::locks::Locked;

const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long the founder listens for members that are not listed, which call once a second.
const LISTEN_PERIOD: Duration = Duration::from_secs(4);
/// For how long the call of a member shows that a cluster exists.
const CALL_MEMORY: Duration = Duration::from_secs(30);
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const MAX_CONNECTIONS: usize = 256;
const CALLED: &str = "a running cluster expects an earlier node at this address";

/// Returns what authenticates this node's introductions, if anything does.
pub(super) fn trust(config: &Config) -> Option<Trust> {
    let certificates = config.peer_tls.clone().map(Trust::Certificates);
    certificates.or(config.join_secret.clone().map(Trust::JoinSecret))
}

/// Returns the configuration with which a listed node bootstraps or joins. A node without data
/// waits here until it may, and reports the reason through `health`.
pub(super) async fn resolve(
    mut config: Config,
    kv: &Kv,
    (listener, connector): (&TcpListener, &Connector),
    health: &Health,
) -> Result<Config, NodeError> {
    if identity::has_cluster(kv).map_err(NodeError::State)? {
        if let Err(error) = Rejoin::forget(&config.data_dir) {
            tracing::warn!(%error, "failed to delete the role that a recovery planned for this node");
        }
        // An interrupted bootstrap must resume. A completed one is not repeated.
        if identity::is_founder(kv).map_err(NodeError::State)? {
            config.entrance = JoinMode::Bootstrap;
        }
        return Ok(config);
    }
    let region = config
        .region
        .clone()
        .ok_or(identity::IdentityError::RegionMissing)?;
    let trust = trust(&config).ok_or(NodeError::NoCertificate)?;
    let listen = listener.local_addr().map_err(NodeError::Serve)?;
    let room = WaitingRoom {
        address: config.peer_advertise.clone().unwrap_or(listen.to_string()),
        introducer: Introducer { region, trust },
        role: config.role,
        rejoin: Rejoin::read(&config.data_dir).map_err(NodeError::State)?,
        has_bucket: matches!(config.store, Some(Backend::Bucket(_))),
        connector,
        nodes: Mutex::new(config.listed_nodes.clone()),
        called_at: Mutex::default(),
    };
    let socket = WaitingSocket::open(&config.data_dir, health);
    let entry = tokio::select! {
        entry = room.wait(&config, health) => entry,
        () = room.listen(listener) => unreachable!("the stream of connections has no end"),
    };
    drop(socket);
    config.others = room.nodes().into_iter().map(|node| node.address).collect();
    let Entry::Join {
        through,
        role,
        token,
    } = entry
    else {
        tracing::info!("no listed region has a cluster; creating one");
        config.entrance = JoinMode::Bootstrap;
        return Ok(config);
    };
    if token.is_some() {
        // A certificate from an earlier attempt belongs to a token that was just replaced.
        let _ = std::fs::remove_file(Store::new(&config.data_dir).files().own.cert);
    }
    let others = config.others.iter().filter(|address| **address != through);
    config.entrance = JoinMode::Join([&through].into_iter().chain(others).cloned().collect());
    (config.role, config.join_token) = (role, token.map(JoinTokenSource::Word));
    Ok(config)
}

/// How the node gets into a cluster.
enum Entry {
    Found,
    Join {
        through: String,
        role: Role,
        token: Option<String>,
    },
}

/// The state of a node that has no cluster yet.
struct WaitingRoom<'a> {
    address: String,
    introducer: Introducer,
    role: Role,
    rejoin: Rejoin,
    has_bucket: bool,
    connector: &'a Connector,
    nodes: Mutex<Vec<ListedNode>>,
    /// When a member of some cluster last asked for a node of this region.
    called_at: Mutex<Option<Instant>>,
}

impl WaitingRoom<'_> {
    fn nodes(&self) -> Vec<ListedNode> {
        self.nodes.locked().clone()
    }

    fn describe_state(&self) -> &'static str {
        match self.rejoin {
            Rejoin::Chosen(_) | Rejoin::Unknown => "this node has survived a recovery",
            Rejoin::NotChosen => "this node has no data",
        }
    }

    fn is_called(&self) -> bool {
        let called_at = *self.called_at.locked();
        called_at.is_some_and(|at| at.elapsed() < CALL_MEMORY)
    }

    /// Answers introductions, and notes the calls of members. Never returns.
    async fn listen(&self, listener: &TcpListener) {
        let connections = stream::repeat(()).then(|()| listener.accept());
        let serve = async |accepted: std::io::Result<(_, _)>| {
            let Ok((stream, _)) = accepted else {
                return sleep(RETRY_INTERVAL).await;
            };
            // A TLS alert would make the probe of a restore or recovery take this node for a member.
            if timeout(STATUS_TIMEOUT, starts_with_tls(&stream)).await != Ok(true) {
                return;
            }
            let Ok(hello) = ClientHello::read(stream).await else {
                return;
            };
            match hello.target() {
                Some((ANY_NODE, _)) => {
                    self.introducer
                        .serve(hello, async |_, _| self.status())
                        .await
                }
                // The caller is not authenticated, so its call can only prevent a new cluster.
                Some((_, region)) if region == self.introducer.region => {
                    *self.called_at.locked() = Some(Instant::now());
                }
                _ => {}
            }
        };
        connections
            .for_each_concurrent(MAX_CONNECTIONS, serve)
            .await;
    }

    fn status(&self) -> Answer {
        if matches!(self.rejoin, Rejoin::Chosen(_)) {
            return Answer::Survivor;
        }
        if self.is_called() {
            return Answer::Wait {
                reason: CALLED.to_owned(),
            };
        }
        Answer::NoCluster {
            founder: self.nodes().swap_remove(0).address,
        }
    }

    /// Repeats rounds until the node can enter a cluster.
    async fn wait(&self, config: &Config, health: &Health) -> Entry {
        let started_at = Instant::now();
        let mut logged = (String::new(), started_at);
        loop {
            let round = async {
                // A corrected list needs no restart.
                *self.nodes.locked() = reread_nodes(config)?;
                self.round().await
            };
            match round.await {
                Ok(Entry::Found) if started_at.elapsed() < LISTEN_PERIOD => {}
                Ok(entry) => return entry,
                Err(reason) => {
                    if reason != logged.0 || logged.1.elapsed() > LOG_INTERVAL {
                        tracing::warn!("{reason}");
                        logged = (reason.clone(), Instant::now());
                    }
                    health.set_waiting(Some(reason));
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn ask(
        &self,
        node: &ListedNode,
        question: &Question,
        limit: Duration,
    ) -> Result<Answer, String> {
        let target = (&node.region, node.address.as_str());
        self.introducer
            .ask(self.connector, target, question, limit)
            .await
    }

    /// Asks all other nodes once. Fails with what this node is waiting for.
    async fn round(&self) -> Result<Entry, String> {
        let (nodes, region) = (self.nodes(), &self.introducer.region);
        let is_own = |node: &ListedNode| node.address == self.address && node.region == *region;
        if !nodes.iter().any(is_own) {
            return Err(format!(
                "waiting for cluster.regions to list this node as {region}={}",
                self.address
            ));
        }
        self.introducer.tls()?;
        let others: Vec<&ListedNode> = nodes.iter().filter(|node| !is_own(node)).collect();
        let answers = others
            .iter()
            .map(|node| self.ask(node, &Question::Status, STATUS_TIMEOUT));
        let (founder, mut members, mut obstacles) = (&nodes[0], Vec::new(), Vec::new());
        let mut may_be_outranked = false;
        for (node, answer) in others.iter().zip(join_all(answers).await) {
            // The chosen node says that it has a cluster shortly before it becomes a member.
            let is_waiting = matches!(answer, Ok(Answer::NoCluster { .. } | Answer::Wait { .. }));
            may_be_outranked |= node.region == *region && !is_waiting;
            let obstacle = match answer {
                Ok(Answer::NoCluster { founder: theirs }) if theirs == founder.address => continue,
                Ok(Answer::NoCluster { founder }) => {
                    format!("its cluster.regions starts with {founder}")
                }
                Ok(Answer::Survivor) => "it waits to rejoin a recovered cluster".to_owned(),
                Ok(Answer::Wait { reason }) | Err(reason) => reason,
                Ok(Answer::HasCluster | Answer::Member(_) | Answer::Admitted { .. }) => {
                    members.push(*node);
                    continue;
                }
            };
            obstacles.push(format!("{} at {} ({obstacle})", node.region, node.address));
        }
        if !members.is_empty() {
            let mut siblings = nodes.iter().filter(|node| node.region == *region);
            let creates_region = siblings.next().is_some_and(is_own) && self.role != Role::Standby;
            let has_siblings = siblings.next().is_some() || self.role == Role::Standby;
            let role = match self.rejoin {
                Rejoin::Chosen(planned) if self.role == Role::Standby => Some(planned),
                Rejoin::Chosen(_) => Some(self.role),
                Rejoin::NotChosen | Rejoin::Unknown => creates_region.then_some(self.role),
            };
            let candidate = Candidate {
                address: self.address.clone(),
                role,
                can_be_standby: self.has_bucket && has_siblings,
                may_be_outranked: may_be_outranked && self.rejoin == Rejoin::NotChosen,
            };
            return self.join(&members, candidate).await;
        }
        if !obstacles.is_empty() {
            return Err(format!(
                "{}, and is waiting for these regions to say whether they have a cluster: {}",
                self.describe_state(),
                obstacles.join(", ")
            ));
        }
        match (is_own(founder), self.role) {
            _ if self.is_called() => Err(format!(
                "not creating a cluster, because {CALLED}; list its regions in cluster.regions"
            )),
            (true, Role::Voter) => Ok(Entry::Found),
            (true, role) => Err(format!(
                "a {role} cannot create the cluster; list a voter first in cluster.regions"
            )),
            (false, _) => Err(format!(
                "waiting for region {} to create the cluster",
                founder.region
            )),
        }
    }

    /// Asks each of `members` to admit this node, until one does.
    async fn join(&self, members: &[&ListedNode], candidate: Candidate) -> Result<Entry, String> {
        let (question, mut reasons) = (Question::Join(candidate), BTreeSet::new());
        for member in members {
            reasons.insert(match self.ask(member, &question, ADMISSION_TIMEOUT).await {
                Ok(Answer::Admitted { role, token }) => {
                    let through = member.address.clone();
                    return Ok(Entry::Join {
                        through,
                        role,
                        token,
                    });
                }
                Ok(Answer::Wait { reason }) => reason,
                Ok(_) => format!("{} no longer has a cluster", member.region),
                Err(reason) => format!("{}: {reason}", member.region),
            });
        }
        Err(format!(
            "{}, and is waiting to join the cluster: {}",
            self.describe_state(),
            Vec::from_iter(reasons).join("; ")
        ))
    }
}
