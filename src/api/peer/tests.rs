//! Tests of the peer listener over real loopback sockets.

use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::api::peer::{router, serve_connection};
use crate::cluster::membership;
use crate::cluster::repair::Repair;
use crate::consensus;
use crate::consensus::membership::identity;
use crate::consensus::{Metadata, Parts, Timing, WriteError};
use crate::db::kv::Kv;
use crate::model::lineage::Kinship;
use crate::model::proto::peer::v1::{AppliedRequest, NodeStatusRequest, StorageHealth};
use crate::model::proto::state::v1::Probe;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::{NodeId, Role};
use crate::net::certs::Wire;
use crate::net::peers::{
    Connector, Identity, LinkFault, PeerError, Peers, TUNNEL_PATH, TUNNEL_PROTOCOL, envelope,
    previous_release,
};
use crate::util::budget::Budget;
use crate::util::clock::Clock;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

const PROFILE: &str = "local";
const TIMEOUT: Duration = Duration::from_secs(30);

struct Node {
    kv: Kv,
    identity: Identity,
    peers: Peers,
    metadata: Metadata,
    tasks: Tasks,
    _dir: tempfile::TempDir,
}

async fn node(region: &str, role: Role, seeds: &[String]) -> Node {
    let tasks = Tasks::new();
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let kv = Kv::memory();
    let name = Some(region.parse().unwrap());
    let identity = identity::load_or_create(&kv, name, role, address)
        .await
        .unwrap();
    let peers = Peers::new(identity.clone(), Connector::tcp(None), None, None, &tasks).unwrap();
    if !seeds.is_empty() {
        membership::discover_cluster(&kv, &identity, &peers, seeds, PROFILE, &tasks)
            .await
            .unwrap();
    }
    let metadata = Metadata::open_and_start(Parts {
        kv: kv.clone(),
        snapshots: dir.path().to_owned(),
        snapshot_rate: 0,
        identity: identity.clone(),
        peers: peers.clone(),
        clock: Clock::System,
        timing: Timing {
            heartbeat: Duration::from_millis(200),
            election_min: Duration::from_secs(1),
            election_max: Duration::from_secs(2),
        },
        metrics: Metrics::new(),
        tasks: tasks.clone(),
        tuning: Default::default(),
        keyring: Default::default(),
        arbiter: None,
    });
    let metadata = metadata.await.unwrap();
    let routes = router(
        metadata.clone(),
        peers.clone(),
        None,
        None,
        Repair::default(),
        PROFILE.to_owned(),
    );
    let task_group = tasks.clone();
    tasks.spawn(async move {
        loop {
            let (stream, _) = tokio::select! {
                () = task_group.stopped() => return,
                accepted = listener.accept() => accepted.unwrap(),
            };
            let stop = task_group.stop_token();
            task_group.spawn(serve_connection(stream, Wire::Plain, routes.clone(), stop));
        }
    });
    Node {
        kv,
        identity,
        peers,
        metadata,
        tasks,
        _dir: dir,
    }
}

impl Node {
    async fn join(&self, seed: &Node) -> Result<(), membership::JoinError> {
        let seeds = [seed.identity.peer_address().to_owned()];
        membership::join(&self.metadata, &self.peers, &seeds, PROFILE, &self.tasks).await
    }

    async fn probe(&self) -> u64 {
        let probe = Body::Probe(Probe {});
        self.metadata
            .commit(probe, Budget::default())
            .await
            .unwrap()
    }

    async fn wait_applied(&self, index: u64) {
        let mut applied = self.metadata.applied();
        tokio::time::timeout(TIMEOUT, applied.wait_for(|at| *at >= index))
            .await
            .unwrap()
            .unwrap();
    }

    async fn stop(&self) {
        self.metadata.shutdown().await;
        self.tasks.stop_and_wait().await;
    }
}

/// Starts the first node of a new cluster.
async fn first() -> Node {
    let first = node("r1", Role::Voter, &[]).await;
    first.metadata.bootstrap().await.unwrap();
    first
}

/// Starts a node that has contacted `seed` but has not joined yet.
async fn start_unjoined_node(seed: &Node, region: &str, role: Role) -> Node {
    node(region, role, &[seed.identity.peer_address().to_owned()]).await
}

#[tokio::test]
async fn joined_nodes_apply_each_others_writes() {
    let first = first().await;
    let second = start_unjoined_node(&first, "r2", Role::Voter).await;
    second.join(&first).await.unwrap();
    let learner = start_unjoined_node(&second, "r3", Role::Learner).await;
    // Joining works through a follower, and repeating it is harmless.
    learner.join(&second).await.unwrap();
    learner.join(&first).await.unwrap();

    let status = first.metadata.status();
    let mut voters = [first.identity.node(), second.identity.node()];
    voters.sort();
    assert_eq!(status.voters, voters);
    assert_eq!(status.members.len(), 3);
    for node in [&first, &second, &learner] {
        let index = node.probe().await;
        for other in [&first, &second, &learner] {
            other.wait_applied(index).await;
        }
    }
    for node in [&learner, &second, &first] {
        node.stop().await;
    }
}

#[tokio::test]
async fn write_fails_immediately_after_shutdown() {
    let first = first().await;
    let second = start_unjoined_node(&first, "r2", Role::Learner).await;
    second.join(&first).await.unwrap();
    second.probe().await;
    second.metadata.shutdown().await;
    let budget = Budget::new(TIMEOUT * 10);
    let write = second.metadata.commit(Body::Probe(Probe {}), budget);
    match tokio::time::timeout(TIMEOUT, write).await.unwrap() {
        Err(WriteError::Failed(consensus::Error::Stopping)) => {}
        other => panic!("{other:?}"),
    }
    second.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn rejects_join_with_taken_region_or_other_profile() {
    let first = first().await;
    let duplicate = start_unjoined_node(&first, "r1", Role::Voter).await;
    match duplicate.join(&first).await {
        Err(membership::JoinError::Refused(reason)) => {
            assert!(
                reason.contains("region r1") && reason.contains("remove"),
                "{reason}"
            );
        }
        other => panic!("{other:?}"),
    }
    let seeds = [first.identity.peer_address().to_owned()];
    let (kv, identity, peers) = (&duplicate.kv, &duplicate.identity, &duplicate.peers);
    match membership::discover_cluster(kv, identity, peers, &seeds, "global", &duplicate.tasks)
        .await
    {
        Err(membership::JoinError::Refused(reason)) => {
            assert!(reason.contains("profile"), "{reason}")
        }
        other => panic!("{other:?}"),
    }
    duplicate.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn serves_both_encodings_whatever_the_cluster_version() {
    let first = first().await;
    let second = start_unjoined_node(&first, "r2", Role::Learner).await;
    let id = first.identity.node();
    let address = first.identity.peer_address();
    let peers = &second.peers;
    // A node without state does not know the cluster version.
    assert!(previous_release::may_run(peers));
    for _encoding in ["JSON", "protobuf"] {
        let kinship = peers.kinship(address, id, TIMEOUT).await.unwrap();
        assert_eq!(kinship, Some(Kinship::Related));
        peers.set_address(id, first.identity.region(), address);
        let (status, extras) = peers.status_and_extras(id, TIMEOUT).await.unwrap();
        assert_eq!(status.boot, first.identity.boot());
        assert!(!extras.service.serves_pulls && extras.service.halt.is_none());
        let tests = peers.request_connection_check(id, true).await.unwrap();
        assert!(tests.addresses.is_empty());
        previous_release::retire(peers);
    }
    match peers.push_activity(id, TIMEOUT).await {
        Err(PeerError::Refused(_, reason)) => assert!(reason.contains("not a member"), "{reason}"),
        other => panic!("{other:?}"),
    }
    second.join(&first).await.unwrap();
    second.probe().await;
    // Like a witness, the node has no registry.
    assert!(peers.push_activity(id, TIMEOUT).await.unwrap().is_empty());
    assert!(!previous_release::may_run(&first.peers));
    second.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn rejects_call_addressed_to_another_node() {
    let first = first().await;
    let second = start_unjoined_node(&first, "r2", Role::Learner).await;
    let region = "r9".parse().unwrap();
    let wrong_id = NodeId(0xbad);
    second
        .peers
        .set_address(wrong_id, &region, first.identity.peer_address());
    let call = second
        .peers
        .node_status(wrong_id, NodeStatusRequest {}, TIMEOUT);
    match call.await {
        Err(PeerError::Refused(_, reason)) => {
            assert!(
                reason.contains(&first.identity.node().to_string()),
                "{reason}"
            );
        }
        other => panic!("{other:?}"),
    }
    // Plain HTTP requests and pings are rejected too.
    let url = format!("http://{}/blobs/x", first.identity.peer_address());
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let response = client.get(url).send();
    assert_eq!(
        response.await.unwrap().status(),
        http::StatusCode::MISDIRECTED_REQUEST
    );
    assert!(!second.peers.is_reachable(wrong_id));
    second.stop().await;
    first.stop().await;
}

async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    let mut tick = tokio::time::interval(Duration::from_millis(20));
    while !condition() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        tick.tick().await;
    }
}

/// Starts a voter and two learners, so that the leader never changes.
async fn three_nodes() -> [Node; 3] {
    let first = first().await;
    let second = start_unjoined_node(&first, "r2", Role::Learner).await;
    second.join(&first).await.unwrap();
    let third = start_unjoined_node(&first, "r3", Role::Learner).await;
    third.join(&first).await.unwrap();
    [first, second, third]
}

#[tokio::test]
async fn pings_share_storage_health() {
    let nodes = three_nodes().await;
    let ids = nodes.each_ref().map(|node| node.identity.node());
    nodes[1].peers.set_storage_check(|| StorageHealth {
        stalled_metadata_volume: "/data".to_owned(),
        ..StorageHealth::default()
    });
    nodes[2].peers.set_storage_check(|| StorageHealth {
        bucket_failing: true,
        ..StorageHealth::default()
    });
    for Node { peers, .. } in &nodes {
        wait_until("the reports arrive", || {
            ids.map(|node| peers.can_store(node)) == [true, false, false]
        })
        .await;
        let stalled = ids.map(|node| peers.has_stalled_metadata(node));
        assert_eq!(stalled, [false, true, false]);
        assert!(peers.health(NodeId(0xbad)).is_none() && peers.can_store(NodeId(0xbad)));
    }
    for node in nodes.iter().rev() {
        node.stop().await;
    }
}

#[tokio::test]
async fn relays_around_broken_link_but_not_around_isolation() {
    let [leader, relay, far] = three_nodes().await;
    let (leader_id, relay_id) = (leader.identity.node(), relay.identity.node());
    let is_relayed = || far.peers.relays(leader_id) == [relay_id];
    wait_until("the link is up", || far.peers.is_reachable(leader_id)).await;
    let until = Instant::now() + 10 * TIMEOUT;
    let faults = far.peers.link_faults();
    faults.set(&[leader_id], LinkFault::Broken, until);

    // Calls on the dead route fail when it is replaced, long before their timeouts.
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let stuck = far
        .peers
        .applied(leader_id, AppliedRequest { above: 0 }, 10 * TIMEOUT);
    let stuck = tokio::time::timeout(Duration::from_secs(12), stuck).await;
    assert!(
        matches!(stuck, Ok(Err(PeerError::Unclear(..)))),
        "{stuck:?}"
    );
    assert!(is_relayed() && far.peers.is_reachable(leader_id));
    far.probe().await;
    // The response proves that HTTP is relayed too. These nodes have no blob routes.
    let response = far.peers.read_blob(leader_id, &digest, 0).await;
    assert!(
        matches!(response, Err(PeerError::Refused(..))),
        "{response:?}"
    );

    // `far` forwards the join request to the leader.
    let joining = start_unjoined_node(&far, "r4", Role::Learner).await;
    joining.join(&far).await.unwrap();
    joining.stop().await;

    for isolated in [&relay, &leader] {
        let isolation = isolated.peers.isolation();
        isolation.enable(10 * TIMEOUT);
        isolation.isolate("drill", false, 10 * TIMEOUT).unwrap();
        wait_until("the leader is unreachable", || {
            !far.peers.is_reachable(leader_id)
        })
        .await;
        let call = far
            .peers
            .node_status(leader_id, NodeStatusRequest {}, Duration::from_secs(2));
        call.await.unwrap_err();
        assert!(!far.peers.is_reachable(leader_id) && far.peers.health(leader_id).is_none());
        isolation.heal("drill");
        wait_until("the relay works again", is_relayed).await;
    }
    for node in [&far, &relay, &leader] {
        node.stop().await;
    }
}

#[tokio::test]
async fn tunnel_connects_only_members() {
    let [relay, caller, target] = three_nodes().await;
    let outsider = start_unjoined_node(&relay, "r4", Role::Learner).await;
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let open = async |from: Option<&Node>, to: &str, protocol: &str| {
        let url = format!("http://{}{TUNNEL_PATH}{to}", relay.identity.peer_address());
        let headers =
            from.map(|from| envelope::headers(&from.identity, Some(relay.identity.node())));
        let request = client
            .get(url)
            .headers(headers.into_iter().flatten().collect());
        let request = request
            .header("connection", "upgrade")
            .header("upgrade", protocol);
        request.send().await.unwrap()
    };
    let id = |node: &Node| node.identity.node().to_string();
    for (from, to, status) in [
        (None, id(&target), 421),
        (Some(&outsider), id(&target), 403),
        (Some(&caller), id(&outsider), 404),
        (Some(&caller), id(&relay), 404),
        (
            Some(&caller),
            target.identity.peer_address().to_owned(),
            400,
        ),
    ] {
        assert_eq!(
            open(from, &to, TUNNEL_PROTOCOL).await.status(),
            status,
            "{to}"
        );
    }
    assert_eq!(
        open(Some(&caller), &id(&target), "websocket")
            .await
            .status(),
        400
    );

    // A tunnel ends with the connection to its target.
    let response = open(Some(&caller), &id(&target), TUNNEL_PROTOCOL).await;
    let mut tunnel = response.upgrade().await.unwrap();
    target.stop().await;
    let end = tokio::time::timeout(TIMEOUT, tunnel.read_u8()).await;
    end.unwrap().unwrap_err();
    let response = open(Some(&caller), &id(&target), TUNNEL_PROTOCOL).await;
    assert_eq!(response.status(), 502);
    for node in [&outsider, &caller, &relay] {
        node.stop().await;
    }
}
