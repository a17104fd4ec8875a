//! Tests whether peers accept new connections, which the next restart of either side needs.
//!
//! Firewalls and load balancers apply a change only to new connections, and TLS checks a certificate
//! only in the handshake. The pings cannot notice such a fault, because their connections stay open.
//!
//! A test uses a route of its own and then drops it. Its result changes neither the route in use nor
//! the peer's reachability, so it cannot cause a failover.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use tokio::time::Instant;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;
use crate::model::wire::Wire;
use crate::net::peers::client::Peers;
use crate::net::peers::error::PeerError;
use crate::net::peers::link::Link;
use crate::net::peers::previous_release;
use crate::net::peers::reports::{ConnectionTests, PeerTest};
use crate::net::peers::route::Route;
use crate::util::locks::RwLocked;

/// A test fails only if this many connections fail in a row.
const ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The time that a test can take, through up to two relays.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);
/// Bounds the size of the results, which have the errors for all peers.
const MAX_ERROR_CHARS: usize = 160;

/// Returns whether the last test failed, and still describes the running peer.
fn is_unconnectable(link: &Link) -> bool {
    link.is_reachable() && link.unconnectable_at_boot == Some(link.boot)
}

impl Peers {
    /// Returns the peers that this node reaches only over connections that are already open.
    pub(crate) fn unconnectable(&self) -> Vec<NodeId> {
        let links = self.inner.links.read_locked();
        let failing = links.iter().filter(|(_, link)| is_unconnectable(link));
        failing.map(|(node, _)| *node).collect()
    }

    /// Tests each reachable peer whose last test has failed, is at least `max_age` old, or was
    /// followed by a failed connection. Returns the results for those peers.
    pub(crate) async fn test_new_connections(&self, max_age: Duration) -> BTreeMap<u64, PeerTest> {
        let is_due = |link: &Link| {
            let tested_at = link.connection_tested_at;
            let is_outdated =
                tested_at.elapsed() >= max_age || link.route.has_failed_connection(tested_at);
            is_unconnectable(link) || link.is_reachable() && is_outdated
        };
        let mut due = self.by_distance();
        due.retain(|node| self.link(*node, is_due) == Some(true));
        let tests = due.into_iter().map(|node| self.test_new_connection(node));
        join_all(tests).await.into_iter().flatten().collect()
    }

    /// Tests all peers now, and with `tests_addresses` also the addresses that this node checks.
    pub(crate) async fn test_connections_now(&self, tests_addresses: bool) -> ConnectionTests {
        let addresses = tests_addresses.then(|| self.address_checks().test(Duration::ZERO));
        let peers = self.test_new_connections(Duration::ZERO);
        let (peers, addresses) = tokio::join!(peers, OptionFuture::from(addresses));
        ConnectionTests {
            peers,
            addresses: addresses.unwrap_or_default(),
        }
    }

    /// Makes `node` run [`Self::test_connections_now`].
    pub(crate) async fn request_connection_check(
        &self,
        node: NodeId,
        tests_addresses: bool,
    ) -> Result<ConnectionTests, PeerError> {
        if previous_release::may_run(self) {
            return previous_release::test_connections(self, node, tests_addresses, CHECK_TIMEOUT)
                .await;
        }
        let request = pb::TestConnectionsRequest { tests_addresses };
        let response = self.test_connections(node, request, CHECK_TIMEOUT).await?;
        Ok(Wire::from_wire(response))
    }

    /// Returns the peer's ID and the result. Returns `None` if the peer has stopped or restarted
    /// during a failed test.
    async fn test_new_connection(&self, node: NodeId) -> Option<(u64, PeerTest)> {
        let (boot, relays) = self.link(node, |link| (link.boot, link.route.relays.clone()))?;
        let (mut error, mut rejection) = (None, None);
        for _ in 0..ATTEMPTS {
            let route = Route::through(relays.clone());
            rejection = None;
            let ping = self.ping_noting_rejection(node, &route, &mut rejection);
            error = ping.await.err();
            // Ends an attempt that is still connecting.
            route.close();
            if error.is_none() {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        // A stopped peer refuses connections before the pings show that it is gone.
        let has_stopped = error.is_some() && !self.responds_on_open_connection(node, boot).await;
        let error = error
            .filter(|_| !has_stopped)
            .map(|it| format!("{:.MAX_ERROR_CHARS$}", it.to_string()));
        let is_new = self.update_link(node, |link| {
            link.connection_tested_at = Instant::now();
            let failed_at_boot = error.as_ref().map(|_| boot);
            std::mem::replace(&mut link.unconnectable_at_boot, failed_at_boot) != failed_at_boot
        })?;
        if let (true, Some(error)) = (is_new, &error) {
            tracing::warn!(%node, error, "failed to open a new connection to a peer");
        }
        let test = PeerTest {
            error,
            is_certificate_rejected: rejection.is_some(),
        };
        (!has_stopped).then_some((node.0, test))
    }

    async fn responds_on_open_connection(&self, node: NodeId, boot: u64) -> bool {
        let Ok(route) = self.route(node) else {
            return false;
        };
        let hello = self.ping_over(node, &route).await;
        hello.is_ok_and(|hello| hello.boot == boot)
    }
}
