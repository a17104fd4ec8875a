//! Tests of peer ordering, time limits, tunnel limits and the errors of peer calls: `Unreachable`
//! means that the request was never sent, and `Unclear` that it may have taken effect.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::Instant;

use crate::model::proto::peer::v1::AppliedRequest;
use crate::model::topology::{NodeId, Role};
use crate::net::peers::relay::MAX_TUNNELS;
use crate::net::peers::route::Route;
use crate::net::peers::*;
use crate::util::closed_port::closed_port;
use crate::util::tasks::Tasks;

const ME: NodeId = NodeId(1);
const PEER: NodeId = NodeId(2);

fn peers(tasks: &Tasks) -> Peers {
    peers_with(Connector::tcp(None), tasks)
}

fn peers_with(connector: Connector, tasks: &Tasks) -> Peers {
    let region = "r1".parse().unwrap();
    let identity = Identity::new(ME, region, Role::Voter, 1, "127.0.0.1:1".to_owned(), None);
    Peers::new(identity, connector, None, None, tasks).unwrap()
}

async fn call_error(peers: &Peers) -> PeerError {
    let call = peers.applied(PEER, AppliedRequest { above: 0 }, Duration::from_secs(1));
    call.await.unwrap_err()
}

#[tokio::test]
async fn distinguishes_unsent_call_from_unknown_outcome() {
    let tasks = Tasks::new();
    let peers = peers(&tasks);
    let error = call_error(&peers).await;
    assert!(matches!(error, PeerError::Unreachable(PEER, _)), "{error}");

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let region = "r2".parse().unwrap();
    peers.set_address(PEER, &region, &address);
    // The kernel accepts the connection, but nothing responds.
    let error = call_error(&peers).await;
    assert!(matches!(error, PeerError::Unclear(PEER, _)), "{error}");
    assert!(!peers.is_reachable(PEER));
    assert!(
        peers.may_be_reachable(PEER),
        "a newly added peer may be reachable"
    );
    drop(listener);

    let (unused_address, _socket) = closed_port();
    peers.set_address(PEER, &region, &unused_address.to_string());
    let error = call_error(&peers).await;
    assert!(matches!(error, PeerError::Unreachable(PEER, _)), "{error}");
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let error = peers.read_blob(PEER, &digest, 0).await.unwrap_err();
    assert!(matches!(error, PeerError::Unreachable(PEER, _)), "{error}");
    tasks.stop_and_wait().await;
}

#[tokio::test]
async fn sorts_other_nodes_by_distance() {
    let tasks = Tasks::new();
    let peers = peers(&tasks);
    let region = "r2".parse().unwrap();
    for node in [ME, NodeId(2), NodeId(3), NodeId(4)] {
        peers.set_address(node, &region, "127.0.0.1:1");
    }
    peers.record_response(NodeId(3), Duration::from_millis(20));
    peers.record_response(NodeId(4), Duration::from_millis(10));
    assert_eq!(peers.by_distance(), [NodeId(4), NodeId(3), NodeId(2)]);
    assert_eq!(peers.round_trip(NodeId(4)), Some(Duration::from_millis(10)));
    assert_eq!(peers.round_trip(NodeId(2)), None);
    // A new address resets the link's measurements.
    peers.set_address(NodeId(4), &region, "127.0.0.1:2");
    assert_eq!(peers.round_trip(NodeId(4)), None);
    tasks.stop_and_wait().await;
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_silent_peer_ends_when_it_becomes_unresponsive() {
    let tasks = Tasks::new();
    let connector = Connector(Arc::new(|_| Box::pin(std::future::pending())));
    let peers = peers_with(connector, &tasks);
    peers.set_address(PEER, &"r2".parse().unwrap(), "r2:1");
    peers.record_response(PEER, Duration::from_millis(20));
    assert!(peers.is_responsive(PEER));
    peers.wait_until_unresponsive(PEER).await;
    assert!(!peers.is_responsive(PEER));
    assert!(peers.is_reachable(PEER), "the wait must end before that");
    tasks.stop_and_wait().await;
}

#[tokio::test]
async fn dead_connection_is_replaced_although_another_one_responds() {
    let tasks = Tasks::new();
    let peers = peers(&tasks);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    peers.set_address(PEER, &"r2".parse().unwrap(), &address);
    let (ignored, mut was_ignored) = tokio::sync::mpsc::channel(8);
    // Each connection responds to its first request, and is dead from then on.
    let serve = async {
        loop {
            let ((mut stream, _), ignored) = (listener.accept().await.unwrap(), ignored.clone());
            tasks.spawn_until_stop(async move {
                let mut request = [0; 4096];
                let is_grpc =
                    stream.read(&mut request).await.is_ok() && request.starts_with(b"PRI");
                if !is_grpc {
                    let response = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
                    stream.write_all(response).await.unwrap();
                    if let Ok(1..) = stream.read(&mut request).await {
                        let _ = ignored.try_send(());
                    }
                }
                std::future::pending::<()>().await;
            });
        }
    };
    let respond_to_pings = async {
        loop {
            peers.record_response(PEER, Duration::ZERO);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let read = async {
        peers.warm_up(PEER).await;
        // The connection returns to the pool in a task of its own, so the first reads may miss it.
        loop {
            let other_request = async {
                was_ignored.recv().await;
                peers.warm_up(PEER).await;
            };
            let mut read = std::pin::pin!(peers.read_blob(PEER, &digest, 0));
            tokio::select! {
                _ = &mut read => {}
                () = other_request => break read.await.err(),
            }
        }
    };
    let error = tokio::select! {
        error = read => error,
        () = serve => None,
        () = respond_to_pings => None,
    };
    assert!(matches!(error, Some(PeerError::NotThere(..))), "{error:?}");
    tasks.stop_and_wait().await;
}

#[tokio::test]
async fn reconnect_replaces_open_connections() {
    let tasks = Tasks::new();
    let peers = peers(&tasks);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    peers.set_address(PEER, &"r2".parse().unwrap(), &address);
    // The pings open three connections. Without `reconnect`, they last until a keepalive fails.
    let mut old = Vec::new();
    for _ in 0..3 {
        old.push(listener.accept().await.unwrap().0);
    }
    peers.reconnect();
    let replaced = async {
        for stream in &mut old {
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
        listener.accept().await.unwrap();
    };
    let keepalive_interval = Duration::from_secs(10);
    let replaced = tokio::time::timeout(keepalive_interval, replaced).await;
    replaced.expect("new connections");
    tasks.stop_and_wait().await;
}

/// Returns a client whose only peer sends `response` to a blob request and then stays silent.
fn peers_with_stalling_peer(response: &'static [u8], tasks: &Tasks) -> Peers {
    let server_tasks = tasks.clone();
    let connector = Connector(Arc::new(move |_| {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        server_tasks.spawn_until_stop(async move {
            if far.read_u8().await.is_ok_and(|first| first == b'G') {
                far.write_all(response).await.unwrap();
            }
            let _ = tokio::io::copy(&mut far, &mut tokio::io::sink()).await;
        });
        Box::pin(async { Ok(Box::new(near) as Box<dyn Io>) })
    }));
    let peers = peers_with(connector, tasks);
    peers.set_address(PEER, &"r2".parse().unwrap(), "peer:1");
    peers
}

#[tokio::test(start_paused = true)]
async fn blob_requests_time_out() {
    let tasks = Tasks::new();
    let head = b"HTTP/1.1 200 OK\r\nroadstead-blob-size: 9\r\ncontent-length: 9\r\n\r\npart";
    let peers = peers_with_stalling_peer(head, &tasks);
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let start = Instant::now();
    let (_, mut response) = peers.read_blob(PEER, &digest, 0).await.unwrap();
    assert_eq!(response.chunk().await.unwrap().unwrap(), "part");
    response.chunk().await.unwrap_err();
    assert_eq!(start.elapsed().as_secs(), 10);
    // A POST has no read timeout, only its deadline.
    let error = peers.check_blob(PEER, &digest).await.unwrap_err();
    assert!(matches!(error, PeerError::Unclear(PEER, _)), "{error}");
    assert_eq!(start.elapsed().as_secs(), 130);
    tasks.stop_and_wait().await;
}

#[tokio::test(start_paused = true)]
async fn range_is_truncated_if_the_holder_ignores_its_end() {
    let tasks = Tasks::new();
    let head = b"HTTP/1.1 200 OK\r\nroadstead-blob-size: 9\r\ncontent-length: 6\r\n\r\ndefghi";
    let peers = peers_with_stalling_peer(head, &tasks);
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let (size, mut bytes) = peers.read_range(PEER, &digest, 3..5).await.unwrap();
    assert_eq!(size, 9);
    assert_eq!(bytes.next().await.unwrap().unwrap(), "de");
    assert!(bytes.next().await.is_none());
    tasks.stop_and_wait().await;
}

#[tokio::test(start_paused = true)]
async fn range_request_to_a_silent_peer_fails_before_the_read_timeout() {
    let tasks = Tasks::new();
    let peers = peers_with_stalling_peer(b"", &tasks);
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let start = Instant::now();
    assert!(peers.read_range(PEER, &digest, 0..1).await.is_err());
    assert_eq!(start.elapsed().as_secs(), 3);
    tasks.stop_and_wait().await;
}

#[tokio::test(start_paused = true)]
async fn download_survives_replacement_of_its_congested_route() {
    let tasks = Tasks::new();
    let server_tasks = tasks.clone();
    // The peer sends one byte per second and never responds to pings.
    let connector = Connector(Arc::new(move |_| {
        let (near, mut far) = tokio::io::duplex(1 << 16);
        server_tasks.spawn_until_stop(async move {
            if far.read_u8().await.is_ok_and(|first| first == b'G') {
                let head =
                    "HTTP/1.1 200 OK\r\nroadstead-blob-size: 20\r\ncontent-length: 20\r\n\r\n";
                far.write_all(head.as_bytes()).await.unwrap();
                for byte in 0..20 {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    far.write_u8(byte).await.unwrap();
                }
            }
            let _ = tokio::io::copy(&mut far, &mut tokio::io::sink()).await;
        });
        Box::pin(async { Ok(Box::new(near) as Box<dyn Io>) })
    }));
    let peers = peers_with(connector, &tasks);
    peers.set_address(PEER, &"r2".parse().unwrap(), "peer:1");
    let digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
    let (_, response) = peers.read_blob(PEER, &digest, 0).await.unwrap();
    let reroute = async {
        for is_replaced in [false, true] {
            tokio::time::sleep(Duration::from_secs(6)).await;
            let relayed = Route::through(vec![NodeId(3)]);
            let offered = peers.update_link(PEER, |link| link.offer_route(relayed, None));
            assert_eq!(offered, Some(is_replaced));
        }
    };
    let (body, ()) = tokio::join!(response.bytes(), reroute);
    assert_eq!(body.unwrap().len(), 20);
    tasks.stop_and_wait().await;
}

#[tokio::test(start_paused = true)]
async fn tunnels_are_limited_and_end_when_their_peer_is_dead() {
    let tasks = Tasks::new();
    let peers = peers_with_stalling_peer(b"", &tasks);
    let open = async || {
        let (caller, incoming) = tokio::io::duplex(64);
        let opened = peers.open_tunnel(PEER, PEER, async { Ok(incoming) }).await;
        opened.map(|()| caller)
    };
    let (start, mut callers) = (Instant::now(), Vec::new());
    for _ in 0..MAX_TUNNELS {
        callers.push(open().await.unwrap());
    }
    assert!(matches!(open().await, Err(TunnelError::TooManyTunnels)));
    for mut caller in callers {
        caller.read_u8().await.unwrap_err();
    }
    assert!((30..=40).contains(&start.elapsed().as_secs()));
    open().await.unwrap();
    tasks.stop_and_wait().await;
}
