//! Connection limits, in total and per client address.
//!
//! A connection over the per-address limit is closed immediately. Left in the kernel's accept
//! queue, it would block other clients.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::util::locks::Locked;
use crate::util::per_client::network_of;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The connection limits of one listener.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum total connections. Further ones wait in the kernel's accept queue.
    pub connections: usize,
    /// Maximum per IPv4 address or IPv6 /64 network, the usual allocation for one customer.
    pub per_address: usize,
    /// Maximum for a loopback address, where a proxy or tunnel may serve many clients.
    pub per_loopback: usize,
}

/// Default per-address limit of the registry listener.
const DEFAULT_MAX_PER_ADDRESS: usize = 1024;
const MAX_CONNECTIONS: usize = 16_384;

impl Limits {
    /// Returns the registry listener's limits. A configured `per_address` also applies to loopback.
    pub fn registry(per_address: Option<usize>) -> Limits {
        let connections = connection_limit(MAX_CONNECTIONS);
        let bounded = |limit: usize| limit.min(connections);
        Limits {
            connections,
            per_address: bounded(per_address.unwrap_or(DEFAULT_MAX_PER_ADDRESS)),
            per_loopback: bounded(per_address.unwrap_or(connections)),
        }
    }

    /// Returns the peer listener's limits. All nodes may share one address, so only the total is
    /// limited.
    pub fn peer() -> Limits {
        Limits::uniform(connection_limit(MAX_CONNECTIONS))
    }

    /// Returns the limits of the ops listener, which serves only health probes and metrics.
    pub fn ops() -> Limits {
        Limits {
            connections: 256,
            per_address: 64,
            per_loopback: 64,
        }
    }

    pub(super) fn uniform(connections: usize) -> Limits {
        Limits {
            connections,
            per_address: connections,
            per_loopback: connections,
        }
    }
}

/// Raises the open file limit to its hard maximum and returns a connection limit that fits it.
///
/// A connection needs one descriptor, plus one or two for a blob. The limit leaves enough for the
/// other listeners and for storage when this listener is full.
fn connection_limit(max: usize) -> usize {
    let mut limit = getrlimit(Resource::Nofile);
    if let Some(hard) = limit.maximum
        && limit.current != Some(hard)
    {
        limit.current = Some(hard);
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            tracing::debug!(%error, "failed to raise the open file limit");
        }
    }
    let files = getrlimit(Resource::Nofile).current;
    let files = files.map_or(usize::MAX, |files| {
        usize::try_from(files).unwrap_or(usize::MAX)
    });
    (files / 4).clamp(1, max)
}

/// Counts a listener's open connections by client address.
pub struct Clients {
    listener: &'static str,
    limits: Limits,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    by_address: HashMap<IpAddr, Client>,
    last_warning: Option<Instant>,
}

struct Client {
    connections: usize,
    requests: Arc<Semaphore>,
}

/// Counts one connection against its client's limit until dropped.
pub struct ClientPermit {
    clients: Arc<Clients>,
    key: IpAddr,
    /// Limits the client's concurrent HTTP/2 requests across all its connections. It has one permit
    /// per allowed connection, which matches the bound for HTTP/1.1.
    pub requests: Arc<Semaphore>,
}

impl Clients {
    pub fn new(listener: &'static str, limits: Limits) -> Clients {
        Clients {
            listener,
            limits,
            table: Mutex::default(),
        }
    }

    /// Registers a connection from `address`. Returns `None` if the client is at its limit.
    pub fn try_acquire(self: &Arc<Clients>, address: IpAddr) -> Option<ClientPermit> {
        if address.to_canonical().is_loopback() {
            self.try_acquire_within(address, self.limits.per_loopback)
        } else {
            self.try_acquire_within(address, self.limits.per_address)
        }
    }

    /// Like [`Self::try_acquire`], with the given limit.
    pub fn try_acquire_within(
        self: &Arc<Clients>,
        address: IpAddr,
        limit: usize,
    ) -> Option<ClientPermit> {
        let key = network_of(address);
        let mut table = self.table.locked();
        let client = table.by_address.entry(key).or_insert_with(|| Client {
            connections: 0,
            requests: Arc::new(Semaphore::new(limit)),
        });
        if client.connections < limit {
            client.connections += 1;
            let requests = client.requests.clone();
            return Some(ClientPermit {
                clients: self.clone(),
                key,
                requests,
            });
        }
        let should_warn = table
            .last_warning
            .is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if should_warn {
            table.last_warning = Some(Instant::now());
            tracing::warn!(
                listener = self.listener,
                client = %key,
                share = limit,
                "client reached the per-address connection limit \
                 (`registry.connections_per_address`); rejecting further connections"
            );
        }
        None
    }
}

impl Drop for ClientPermit {
    fn drop(&mut self) {
        let mut table = self.clients.table.locked();
        if let Some(client) = table.by_address.get_mut(&self.key) {
            client.connections -= 1;
            if client.connections == 0 {
                table.by_address.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn limits_connections_per_address() {
        let limits = Limits {
            connections: 10,
            per_address: 2,
            per_loopback: 3,
        };
        let clients = Arc::new(Clients::new("test", limits));
        let enter = |text| clients.try_acquire(ip(text));
        let first = enter("192.0.2.1").unwrap();
        let _second = enter("::ffff:192.0.2.1").unwrap();
        assert!(enter("192.0.2.1").is_none());
        assert!(enter("192.0.2.2").is_some());
        let _network = [enter("2001:db8::1").unwrap(), enter("2001:db8::2").unwrap()];
        assert!(enter("2001:db8::3").is_none());
        assert!(enter("2001:db8:0:1::1").is_some());
        let _local: Vec<_> = (0..3).map(|_| enter("127.0.0.1").unwrap()).collect();
        assert!(enter("127.0.0.1").is_none());
        drop(first);
        assert!(enter("192.0.2.1").is_some());
        let table = clients.table.lock().unwrap();
        assert_eq!(
            table.by_address.len(),
            3,
            "disconnected clients are removed"
        );
    }
}
