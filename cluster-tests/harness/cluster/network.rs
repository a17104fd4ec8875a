//! Breaks, slows down and delays the links between the regions of a test cluster.

use std::net::IpAddr;
use std::time::Duration;

use super::Cluster;

impl Cluster {
    /// Returns the bytes from region `i` that have arrived at other regions.
    pub fn delivered_bytes(&self, i: usize) -> u64 {
        self.links.delivered_bytes(self.nodes[i].peer.ip())
    }

    pub fn peer_ip(&self, i: usize) -> IpAddr {
        self.nodes[i].peer.ip()
    }

    /// Partitions region `i` from all other regions.
    pub fn partition(&self, i: usize) {
        for other in (0..self.len()).filter(|other| *other != i) {
            self.break_link(i, other);
        }
    }

    /// Black-holes the link between regions `i` and `j` in both directions.
    pub fn break_link(&self, i: usize, j: usize) {
        self.drop_data(i, j);
        self.drop_data(j, i);
    }

    /// Black-holes the connections that `from` dials to `to`, like a firewall rule. Connections that
    /// `to` dials keep working.
    pub fn break_link_one_way(&self, from: usize, to: usize) {
        self.links.drop_dials(self.peer_ip(from), self.peer_ip(to));
    }

    /// Puts a firewall in front of region `i` that drops new connections from the other regions.
    pub fn refuse_new_connections(&self, i: usize) {
        for other in (0..self.len()).filter(|other| *other != i) {
            self.links
                .drop_new_dials(self.peer_ip(other), self.peer_ip(i));
        }
    }

    /// Drops the data that flows from `from` to `to` on all connections, like a lost route.
    pub fn drop_data(&self, from: usize, to: usize) {
        self.links.drop_data(self.peer_ip(from), self.peer_ip(to));
    }

    /// Drops the blobs that region `i` sends to the other regions. Its heartbeats arrive.
    pub fn drop_large_data(&self, i: usize) {
        for other in (0..self.len()).filter(|other| *other != i) {
            self.links
                .drop_large_data(self.peer_ip(i), self.peer_ip(other));
        }
    }

    /// Limits each direction of the link between `i` and `j`. Its connections share the bandwidth
    /// fairly, and each one buffers several megabytes. A rate of 0 removes the limit.
    pub fn slow_link(&self, i: usize, j: usize, bytes_per_second: u64) {
        let (a, b) = (self.peer_ip(i), self.peer_ip(j));
        self.links.slow_down(a, b, bytes_per_second);
        self.links.slow_down(b, a, bytes_per_second);
    }

    /// Limits each direction of every connection between `i` and `j`, as packet loss does on a long
    /// path. The shared limit of `slow_link` also applies. A rate of 0 removes the limit.
    pub fn limit_connections(&self, i: usize, j: usize, bytes_per_second: u64) {
        let (a, b) = (self.peer_ip(i), self.peer_ip(j));
        self.links.limit_connections(a, b, bytes_per_second);
        self.links.limit_connections(b, a, bytes_per_second);
    }

    /// Sets the round-trip time of all links.
    pub fn set_round_trip(&self, round_trip: Duration) {
        self.links.set_round_trip(round_trip);
    }

    /// Repairs all broken and slow links. The round-trip time remains.
    pub fn heal(&self) {
        self.links.heal();
    }
}
