//! Gives each client a share of a limit, so that no client can use all of it.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::Semaphore;

use crate::util::locks::Locked;

/// Returns what counts as one client: an IPv4 address, or an IPv6 /64, which one customer usually has.
pub(crate) fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(v6) if !v6.is_loopback() => {
            let [a, b, c, d, ..] = v6.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        other => other,
    }
}

/// One shared value for each key, for as long as a caller holds it.
pub(crate) struct PerKey<K, V>(Mutex<HashMap<K, Weak<V>>>);

impl<K: Eq + Hash, V> PerKey<K, V> {
    pub fn new() -> Self {
        PerKey(Mutex::default())
    }

    pub fn get_or(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let mut values = self.0.locked();
        if values.len() == values.capacity() {
            values.retain(|_, value| value.strong_count() > 0);
        }
        let entry = values.entry(key).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let value = Arc::new(create());
            *entry = Arc::downgrade(&value);
            value
        })
    }
}

/// One semaphore for each client that holds or awaits a permit.
pub(crate) struct PerClient {
    permits: usize,
    clients: PerKey<Option<IpAddr>, Semaphore>,
}

impl PerClient {
    pub fn new(permits: usize) -> PerClient {
        let clients = PerKey::new();
        PerClient { permits, clients }
    }

    /// Returns the semaphore of a client. Take owned permits from it, which keep it alive.
    pub fn of(&self, client: Option<IpAddr>) -> Arc<Semaphore> {
        self.clients
            .get_or(client.map(network_of), || Semaphore::new(self.permits))
    }
}
