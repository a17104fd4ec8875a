//! Constructs [`Peers`] and runs its ping loops.
//!
//! Pings keep the connections open, measure each peer's reachability and round-trip time, and
//! collect its health report.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::model::topology::NodeId;
use crate::net::certs::PeerTls;
use crate::net::peers::claims::Claims;
use crate::net::peers::client::{Inner, Peers};
use crate::net::peers::connect;
use crate::net::peers::connect::Connector;
use crate::net::peers::dial::Dialer;
use crate::net::peers::error::PeerError;
use crate::net::peers::identity::Identity;
use crate::net::peers::isolation::Isolation;
use crate::net::peers::link::Links;
use crate::net::peers::link_faults::LinkFaults;
use crate::net::peers::relay::MAX_TUNNELS;
use crate::net::peers::route::Channel;
use crate::util::http_client;
use crate::util::locks::RwLocked;
use crate::util::loops::Loop;
use crate::util::shared::share;
use crate::util::tasks::Tasks;

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The interval on the channels whose pings only keep a connection open.
const WARM_INTERVAL: Duration = Duration::from_secs(30);

impl Peers {
    /// Creates the client and starts pinging peers. `connector` opens every connection and chooses
    /// its source address, so `_source` is ignored.
    pub fn new(
        identity: Identity,
        connector: Connector,
        _source: Option<IpAddr>,
        tls: Option<PeerTls>,
        tasks: &Tasks,
    ) -> reqwest::Result<Peers> {
        let inner = Inner {
            dialer: Dialer {
                identity,
                connector,
                tls,
                faults: LinkFaults::default(),
            },
            request_factory: http_client::direct().build()?,
            links: Links::default(),
            storage_check: OnceLock::new(),
            tunnels: Arc::new(Semaphore::new(MAX_TUNNELS)),
            tasks: tasks.clone(),
            link_added: watch::Sender::new(()),
            removed: watch::Sender::new(false),
            isolation: Isolation::default(),
            new_address_confirmed: AtomicBool::default(),
            claims: Claims::default(),
            address_checks: Default::default(),
            is_upgraded: AtomicBool::default(),
        };
        let peers = Peers {
            inner: share(inner),
        };
        // Keep these connections open. A new leader contacts every node immediately, and
        // connecting first would cost three round trips.
        for (name, channel) in [
            ("call-pings", Channel::Calls),
            ("vote-pings", Channel::Votes),
            ("append-pings", Channel::Append),
        ] {
            Loop::restarting(tasks, name).run(peers.clone(), move |peers| peers.ping_all(channel));
        }
        Loop::restarting(tasks, "peer-routes").run(peers.clone(), Peers::maintain_routes);
        Ok(peers)
    }

    /// Pings every peer on `channel` once per interval. A slow peer does not delay the others.
    async fn ping_all(self, channel: Channel) {
        let mut tick = tokio::time::interval(PING_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut in_flight = BTreeSet::new();
        let mut pings = FuturesUnordered::new();
        let mut was_reachable = BTreeMap::new();
        let mut link_added = self.inner.link_added.subscribe();
        loop {
            tokio::select! {
                // Pushes and prefetches avoid a peer until it has responded.
                Ok(()) = link_added.changed() => tick.reset_immediately(),
                _ = tick.tick() => {
                    if channel == Channel::Calls {
                        self.log_reachability_changes(&mut was_reachable);
                    }
                    let peers = self.by_distance().into_iter();
                    let cold = peers.filter(|node| !self.is_warm(*node, channel));
                    let idle = cold.filter(|node| in_flight.insert(*node));
                    pings.extend(idle.map(|node| self.measure(node, channel)));
                }
                Some(node) = pings.next() => {
                    in_flight.remove(&node);
                }
            }
        }
    }

    fn is_warm(&self, node: NodeId, channel: Channel) -> bool {
        let warmed_at = self.link(node, |link| link.warmed_at.get(&channel).copied());
        warmed_at
            .flatten()
            .is_some_and(|at| at.elapsed() < WARM_INTERVAL)
    }

    /// Logs each peer whose reachability has changed since the last call.
    fn log_reachability_changes(&self, was_reachable: &mut BTreeMap<NodeId, bool>) {
        let links = self.inner.links.read_locked();
        for (node, link) in links.iter() {
            let is_reachable = link.is_reachable();
            let (region, address) = (&link.region, link.address());
            match (was_reachable.insert(*node, is_reachable), is_reachable) {
                (Some(true), false) => {
                    tracing::warn!(%node, %region, address, "peer became unreachable")
                }
                (Some(false), true) => {
                    tracing::info!(%node, %region, address, "peer became reachable")
                }
                _ => {}
            }
        }
    }

    /// Pings `node` and returns its ID. Only pings on [`Channel::Calls`] update the link state.
    async fn measure(&self, node: NodeId, channel: Channel) -> NodeId {
        let sent_at = Instant::now();
        let response = self
            .light_ping(node, channel, connect::CONNECT_TIMEOUT)
            .await;
        if channel == Channel::Calls {
            let is_rejecting = matches!(response, Err(PeerError::Refused(..)));
            let boot = response.as_ref().map_or(0, |hello| hello.boot);
            self.update_link(node, |link| {
                link.is_rejecting = is_rejecting;
                // A failed ping or a restart may have ended the other connections.
                if std::mem::replace(&mut link.boot, boot) != boot {
                    link.warmed_at.clear();
                }
            });
            match response {
                Ok(hello) => {
                    let round_trip = sent_at.elapsed();
                    self.update_link(node, |link| link.health = hello.health);
                    self.record_response(node, round_trip);
                    self.record_clock(node, hello.wall_ms, round_trip);
                    // `moved` lists the nodes that the peer has reached at a new address.
                    self.record_reported_moves(hello.moved);
                }
                Err(_) => self.probe_candidate(node).await,
            }
        } else if response.is_ok() {
            self.update_link(node, |link| link.warmed_at.insert(channel, Instant::now()));
        }
        node
    }

    pub(super) fn record_response(&self, node: NodeId, round_trip: Duration) {
        self.update_link(node, |link| link.record_response(round_trip));
    }
}
