//! Allocates ports for the servers that tests start.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self, UnixDatagram};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU16, Ordering};

/// The ports of the upstreams, webhooks and replication rules in the data of earlier releases.
pub const FIXTURE_PORTS: [u16; 13] = [
    13_000, 14_900, 15_009, 15_509, 16_500, 17_400, 18_809, 19_400, 19_509, 20_700, 20_709, 28_400,
    30_200,
];
const SLOTS: u16 = 4;
const PORTS_PER_SLOT: u16 = 2500;

/// Returns the number of the port range that belongs to this process, so that a concurrent run cannot
/// take the port of a stopped region. If more than [`SLOTS`] runs are active, they share ranges.
pub fn slot() -> u16 {
    // The kernel releases the name of an abstract socket when the process ends.
    static CLAIM: LazyLock<(u16, Option<UnixDatagram>)> = LazyLock::new(|| {
        let claim = |slot| {
            let name = net::SocketAddr::from_abstract_name(format!("roadstead-test-ports-{slot}"));
            Some((slot, Some(UnixDatagram::bind_addr(&name.ok()?).ok()?)))
        };
        let claimed = (0..SLOTS).find_map(claim);
        claimed.unwrap_or_else(|| (rand::random_range(0..SLOTS), None))
    });
    CLAIM.0
}

/// Returns an address on `ip` with a free port between 10,000 and 20,000. This is below the
/// ephemeral range, so an outgoing connection cannot take the port of a stopped region.
pub fn free_port(ip: Ipv4Addr) -> SocketAddr {
    static NEXT: LazyLock<AtomicU16> =
        LazyLock::new(|| AtomicU16::new(rand::random_range(0..PORTS_PER_SLOT)));
    let first = 10_000 + slot() * PORTS_PER_SLOT;
    (0..PORTS_PER_SLOT)
        .map(|_| first + NEXT.fetch_add(1, Ordering::Relaxed) % PORTS_PER_SLOT)
        .filter(|port| !FIXTURE_PORTS.contains(port))
        .map(|port| SocketAddr::from((ip, port)))
        .find(is_free)
        .expect("a free port")
}

/// Returns whether `address` can be bound. The socket never listens: a child process that is forked
/// at this moment inherits it until `exec`, and a listener would block the port's intended user.
fn is_free(address: &SocketAddr) -> bool {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("share the port");
    socket.bind(*address).is_ok()
}
