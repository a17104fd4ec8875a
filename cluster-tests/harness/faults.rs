//! Network fault injection: a TCP proxy in front of each node's peer listener, which can break,
//! throttle or delay the links between nodes.
//!
//! The proxy identifies a caller by its source IP, because each node connects from the IP of its
//! own peer listener.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// An idle link can send this much time's worth of data as a burst.
const BURST: Duration = Duration::from_millis(10);

/// Reads below this size bypass the ingress limit, just as Raft messages overtake blob chunks on a
/// router with fair queuing.
const MIN_THROTTLED_BYTES: usize = 8 << 10;

/// A read of this size is part of a blob. Heartbeats and ordinary log entries are smaller.
const LARGE_READ_BYTES: usize = 16 << 10;

/// The data that a slow or distant link buffers in each direction of each connection. Like socket
/// buffers and TCP relays, it hides the link's rate from a sender until it is full.
const BUFFER_BYTES: u32 = 4 << 20;

/// How long one connection occupies a slow link before the next one gets its turn.
const TURN: Duration = Duration::from_millis(10);

/// Linux retransmits a lost segment after one round trip and this time.
const MIN_RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);
const MAX_RETRANSMISSIONS: u32 = 4;

/// A source and a destination.
type Pair = (IpAddr, IpAddr);

/// The inbound bandwidth of each node, shared by all its connections.
#[derive(Default)]
struct Ingress {
    /// Bytes per second; 0 is unlimited.
    rate: u64,
    /// When each node's inbound link finishes carrying the bytes that are already queued.
    free_at: HashMap<IpAddr, Instant>,
}

/// The traffic that is black-holed. As on a dead link, connections stay open.
#[derive(Default)]
struct Loss {
    /// No data flows from the source to the destination, on any connection.
    data: HashSet<Pair>,
    /// No data flows in either direction on connections that the source dials.
    dials: HashSet<Pair>,
    /// The connections that the source dials from now on hang. Its open ones keep working.
    new_dials: HashSet<Pair>,
    /// A connection hangs as soon as it carries bulk data from the source to the destination.
    large_data: HashSet<Pair>,
}

/// One direction of one connection.
#[derive(Clone, Copy)]
struct Flow {
    dialed: Pair,
    direction: Pair,
}

impl Loss {
    fn drops(&self, flow: Flow) -> bool {
        self.data.contains(&flow.direction) || self.dials.contains(&flow.dialed)
    }
}

/// One direction of a slow link, shared by all connections between two nodes.
struct SlowLink {
    bytes_per_second: u64,
    free_at: Instant,
}

/// The latency of all links, and the bandwidth of the slow ones.
#[derive(Default)]
struct Shape {
    round_trip: Duration,
    /// The nodes whose links have a different round trip.
    distant: HashMap<IpAddr, Duration>,
    slow: HashMap<Pair, SlowLink>,
    /// Bytes per second for each connection in a direction; 0 is unlimited.
    connection_rates: HashMap<Pair, u64>,
    /// The probability that a transmission is lost, and the source of those decisions.
    packet_loss: Option<(f64, fastrand::Rng)>,
    /// The time until which the links of a node deliver nothing.
    stalls: HashMap<IpAddr, Instant>,
}

impl Shape {
    fn round_trip_of(&self, (from, to): Pair) -> Duration {
        let distant = self.distant.get(&from).max(self.distant.get(&to));
        distant.copied().unwrap_or(self.round_trip)
    }

    /// Returns the time that the next chunk takes to arrive. Each loss doubles the retransmission timeout.
    fn next_delay(&mut self, direction: Pair) -> Duration {
        let round_trip = self.round_trip_of(direction);
        let mut delay = round_trip / 2;
        if let Some((probability, rng)) = &mut self.packet_loss {
            for loss in (0..MAX_RETRANSMISSIONS).take_while(|_| rng.f64() < *probability) {
                delay += (round_trip + MIN_RETRANSMISSION_TIMEOUT) * 2_u32.pow(loss);
            }
        }
        delay
    }
}

/// Queues `bytes` on a link that is busy until `free_at`, and returns when they have been sent.
/// Returns `None` if the rate is 0, which is unlimited.
fn reserve(free_at: &mut Instant, bytes: usize, bytes_per_second: u64) -> Option<Instant> {
    let nanos = (bytes as u64 * 1_000_000_000).checked_div(bytes_per_second)?;
    // Count from when the link became free, so that late wakeups do not accumulate.
    *free_at = (*free_at).max(Instant::now() - BURST) + Duration::from_nanos(nanos);
    Some(*free_at)
}

/// Waits until `time`, without the timer's rounding delay if that has passed.
async fn wait_until(time: Option<Instant>) {
    if let Some(time) = time.filter(|time| *time > Instant::now()) {
        tokio::time::sleep_until(time).await;
    }
}

/// The fault settings that all proxies of a cluster share.
#[derive(Clone)]
pub struct Links {
    loss: watch::Sender<Loss>,
    /// Bytes per second for each direction of each connection; 0 is unlimited.
    rate: Arc<Mutex<u64>>,
    ingress: Arc<Mutex<Ingress>>,
    shape: Arc<Mutex<Shape>>,
    /// The bytes that have arrived, by direction.
    delivered: Arc<Mutex<HashMap<Pair, u64>>>,
    forgotten: watch::Sender<()>,
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Links {
    pub fn new() -> Links {
        Links {
            loss: watch::Sender::default(),
            rate: Arc::new(Mutex::new(0)),
            ingress: Arc::default(),
            shape: Arc::default(),
            delivered: Arc::default(),
            forgotten: watch::Sender::default(),
            tracker: TaskTracker::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Drops the data that flows from `from` to `to`, on all connections.
    pub fn drop_data(&self, from: IpAddr, to: IpAddr) {
        self.loss.send_modify(|loss| loss.data.extend([(from, to)]));
    }

    /// Drops the bulk data that flows from `from` to `to`, like a path with too small an MTU.
    pub fn drop_large_data(&self, from: IpAddr, to: IpAddr) {
        self.loss
            .send_modify(|loss| loss.large_data.extend([(from, to)]));
    }

    /// Black-holes the new and existing connections that `from` dials to `to`.
    pub fn drop_dials(&self, from: IpAddr, to: IpAddr) {
        self.loss
            .send_modify(|loss| loss.dials.extend([(from, to)]));
    }

    /// Black-holes only the new connections that `from` dials to `to`, like a stateful firewall.
    pub fn drop_new_dials(&self, from: IpAddr, to: IpAddr) {
        self.loss
            .send_modify(|loss| loss.new_dials.extend([(from, to)]));
    }

    /// Limits the total bandwidth from `from` to `to`. A rate of 0 removes the limit.
    pub fn slow_down(&self, from: IpAddr, to: IpAddr, bytes_per_second: u64) {
        let slow = &mut self.shape().slow;
        if bytes_per_second == 0 {
            slow.remove(&(from, to));
        } else {
            let free_at = Instant::now();
            slow.insert(
                (from, to),
                SlowLink {
                    bytes_per_second,
                    free_at,
                },
            );
        }
    }

    /// Limits the bandwidth of each connection from `from` to `to`. A rate of 0 removes the limit.
    pub fn limit_connections(&self, from: IpAddr, to: IpAddr, bytes_per_second: u64) {
        let rates = &mut self.shape().connection_rates;
        rates.insert((from, to), bytes_per_second);
    }

    /// Returns the lowest limit that applies to a connection in `direction`, or 0 if none does.
    fn connection_rate(&self, direction: Pair) -> u64 {
        let everywhere = *self.rate.lock().expect("no panic while held");
        let on_link = self.shape().connection_rates.get(&direction).copied();
        let limits = on_link.into_iter().chain([everywhere]);
        limits.filter(|rate| *rate > 0).min().unwrap_or(0)
    }

    /// Returns the bytes from `from` that have arrived at other nodes.
    pub fn delivered_bytes(&self, from: IpAddr) -> u64 {
        let delivered = self.delivered.lock().expect("no panic while held");
        let sent = delivered.iter().filter(|((source, _), _)| *source == from);
        sent.map(|(_, bytes)| bytes).sum()
    }

    pub fn set_round_trip(&self, round_trip: Duration) {
        self.shape().round_trip = round_trip;
    }

    /// Sets the round trip between `node` and all others.
    pub fn set_distance(&self, node: IpAddr, round_trip: Duration) {
        self.shape().distant.insert(node, round_trip);
    }

    /// Makes all links lose each transmission with the given probability. As with TCP, the data arrives
    /// after its retransmission, and delays the rest of its connection.
    #[allow(dead_code, reason = "the bench uses it")]
    pub fn lose_packets(&self, probability: f64) {
        self.shape().packet_loss = Some((probability, fastrand::Rng::with_seed(1)));
    }

    /// Holds the data from and to `node` for `duration`. Its connections survive, unlike in a partition.
    #[allow(dead_code, reason = "the bench uses it")]
    pub fn stall(&self, node: IpAddr, duration: Duration) {
        self.shape().stalls.insert(node, Instant::now() + duration);
    }

    fn end_of_stall(&self, (from, to): Pair) -> Option<Instant> {
        let shape = self.shape();
        shape.stalls.get(&from).max(shape.stalls.get(&to)).copied()
    }

    /// Silently drops all further data of the open HTTP/1.1 connections, like a NAT that has lost the
    /// entries of idle connections. The gRPC connections, which are never idle, keep working.
    pub fn forget_idle_connections(&self) {
        self.forgotten.send_replace(());
    }

    /// Repairs all broken and slow links. The round trip and the limits remain.
    pub fn heal(&self) {
        self.shape().slow.clear();
        self.loss.send_replace(Loss::default());
    }

    fn shape(&self) -> MutexGuard<'_, Shape> {
        self.shape.lock().expect("no panic while held")
    }

    /// Limits the bandwidth of each direction of each connection.
    pub fn limit(&self, bytes_per_second: u64) {
        *self.rate.lock().expect("no panic while held") = bytes_per_second;
    }

    /// Limits the total inbound bandwidth of each region.
    pub fn limit_ingress(&self, bytes_per_second: u64) {
        self.ingress.lock().expect("no panic while held").rate = bytes_per_second;
    }

    /// Reserves inbound bandwidth of `to` for `bytes`. Returns when they arrive, or `None` if no
    /// limit applies.
    fn reserve_ingress(&self, to: IpAddr, bytes: usize) -> Option<Instant> {
        let mut ingress = self.ingress.lock().expect("no panic while held");
        if bytes < MIN_THROTTLED_BYTES {
            return None;
        }
        let rate = ingress.rate;
        let free_at = ingress.free_at.entry(to).or_insert(Instant::now() - BURST);
        reserve(free_at, bytes, rate)
    }

    /// Reserves one turn on a slow link for up to `bytes`. Returns how many bytes fit, and when they
    /// have been sent.
    fn reserve_turn(&self, direction: Pair, bytes: usize) -> (usize, Option<Instant>) {
        let mut shape = self.shape();
        let Some(link) = shape.slow.get_mut(&direction) else {
            return (bytes, None);
        };
        let turn_bytes = link.bytes_per_second as f64 * TURN.as_secs_f64();
        let bytes = bytes.min(turn_bytes.ceil() as usize);
        (
            bytes,
            reserve(&mut link.free_at, bytes, link.bytes_per_second),
        )
    }

    /// Starts a proxy that forwards to `target`, and returns its address.
    pub async fn proxy_to(&self, target: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind proxy");
        let address = listener.local_addr().expect("has an address");
        let links = self.clone();
        self.tracker.spawn(async move {
            loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    () = links.stop.cancelled() => return,
                };
                let Ok((client, from)) = accepted else {
                    continue;
                };
                let serve = links.clone().proxy_connection(client, from.ip(), target);
                links.tracker.spawn(serve);
            }
        });
        address
    }

    async fn proxy_connection(self, client: TcpStream, from: IpAddr, target: SocketAddr) {
        let dialed = (from, target.ip());
        let outbound = Flow {
            dialed,
            direction: dialed,
        };
        let inbound = Flow {
            dialed,
            direction: (target.ip(), from),
        };
        let forward = async {
            // A dead link also drops connection attempts, so the caller times out.
            self.wait_until_intact(outbound).await;
            let mut loss = self.loss.subscribe();
            drop(
                loss.wait_for(|loss| !loss.new_dials.contains(&dialed))
                    .await,
            );
            let handshake = self.shape().round_trip_of(dialed);
            wait_until(Some(Instant::now() + handshake)).await;
            let Ok(server) = TcpStream::connect(target).await else {
                return;
            };
            let _ = client.set_nodelay(true);
            let _ = server.set_nodelay(true);
            let (mut method, mut forgotten) = ([0; 3], self.forgotten.subscribe());
            let is_grpc = client.peek(&mut method).await.is_ok() && method == *b"PRI";
            let (client_read, client_write) = client.into_split();
            let (server_read, server_write) = server.into_split();
            let mut requests = pin!(self.pump(client_read, server_write, outbound));
            let mut responses = pin!(self.pump(server_read, client_write, inbound));
            tokio::select! {
                () = &mut requests => {}
                () = &mut responses => {}
                _ = forgotten.changed(), if !is_grpc => std::future::pending().await,
            }
        };
        self.stop.run_until_cancelled(forward).await;
    }

    /// Waits until `flow` is not black-holed, and returns whether it was.
    async fn wait_until_intact(&self, flow: Flow) -> bool {
        let was_broken = self.loss.borrow().drops(flow);
        if was_broken {
            let _ = self
                .loss
                .subscribe()
                .wait_for(|loss| !loss.drops(flow))
                .await;
        }
        was_broken
    }

    /// Copies one direction of a connection through a buffer, the bandwidth limits and the delay.
    async fn pump(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, flow: Flow) {
        // Each chunk holds permits until it is delivered, which bounds both queues.
        let space = Semaphore::new(BUFFER_BYTES as usize);
        let (enqueue, mut queued) = mpsc::unbounded_channel();
        let (send, mut in_flight) = mpsc::unbounded_channel();
        let read = async {
            let (enqueue, mut buffer) = (enqueue, vec![0; 64 << 10]);
            while let Ok(n @ 1..) = from.read(&mut buffer).await {
                // Other links hold one chunk at a time, so that the sender feels their limits.
                let cost = if self.has_buffer(flow) {
                    n as u32
                } else {
                    BUFFER_BYTES
                };
                let permit = space.acquire_many(cost).await.expect("never closed");
                let _ = enqueue.send((Bytes::copy_from_slice(&buffer[..n]), permit));
            }
        };
        let throttle = async {
            let (send, mut free_at) = (send, Instant::now());
            while let Some((mut chunk, permit)) = queued.recv().await {
                let rate = self.connection_rate(flow.direction);
                wait_until(reserve(&mut free_at, chunk.len(), rate)).await;
                wait_until(self.reserve_ingress(flow.direction.1, chunk.len())).await;
                let permit = Arc::new(permit);
                while !chunk.is_empty() {
                    let (bytes, sent_at) = self.reserve_turn(flow.direction, chunk.len());
                    wait_until(sent_at).await;
                    let arrival = Instant::now() + self.shape().next_delay(flow.direction);
                    let _ = send.send((arrival, chunk.split_to(bytes), Arc::clone(&permit)));
                }
            }
        };
        let deliver = async {
            while let Some((arrival, bytes, _permit)) = in_flight.recv().await {
                wait_until(Some(arrival)).await;
                wait_until(self.end_of_stall(flow.direction)).await;
                let drops_large = |loss: &Loss| loss.large_data.contains(&flow.direction);
                let is_lost = bytes.len() >= LARGE_READ_BYTES && drops_large(&self.loss.borrow());
                if is_lost {
                    let mut loss = self.loss.subscribe();
                    drop(loss.wait_for(|loss| !drops_large(loss)).await);
                    return;
                }
                // A real link would have lost the segments and the connection with them.
                if self.wait_until_intact(flow).await || to.write_all(&bytes).await.is_err() {
                    return;
                }
                let mut delivered = self.delivered.lock().expect("no panic while held");
                *delivered.entry(flow.direction).or_default() += bytes.len() as u64;
            }
            // A dead link does not report that the sender closed the connection.
            self.wait_until_intact(flow).await;
        };
        let fill = async {
            tokio::join!(read, throttle);
            std::future::pending().await
        };
        tokio::select! {
            () = fill => {}
            () = deliver => {}
        }
    }

    fn has_buffer(&self, flow: Flow) -> bool {
        let shape = self.shape();
        !shape.round_trip_of(flow.direction).is_zero() || shape.slow.contains_key(&flow.direction)
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        if Arc::strong_count(&self.rate) == 1 {
            self.stop.cancel();
        }
    }
}
