//! Simulates wide-area links with one TUN device per machine. Each packet is delivered to its
//! destination after half the round-trip time.
//!
//! The kernels run real TCP over these links, so handshakes take round trips, windows start small,
//! and a partition drops packets while connections stay open. A per-connection proxy would hide
//! these effects, and netem is not available on every test machine.

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tappers::{Interface, Tun};

use crate::harness::images::run_checked;

/// The size of the read buffer, larger than any packet.
const MAX_PACKET_SIZE: usize = 1 << 16;
/// The queue length of one link: 64 MiB of full packets.
const MAX_IN_FLIGHT_PACKETS: usize = 45_000;

pub struct Wan {
    /// The first three octets of every address.
    net: [u8; 3],
    partitioned: Arc<Vec<AtomicBool>>,
}

impl Wan {
    /// Creates a device in each network namespace. `id` keeps device names unique across tests.
    pub fn between(namespaces: &[String], id: &str, round_trip: Duration) -> Wan {
        let net = [10, rand::random_range(128..192), rand::random_range(1..255)];
        let devices: Vec<Arc<Tun>> = (0..namespaces.len())
            .map(|i| {
                let name = format!("{id}w{i}");
                let name = Interface::new(&name).expect("a name for a device");
                Arc::new(Tun::new_named(name).expect("make a TUN device"))
            })
            .collect();
        let wan = Wan {
            net,
            partitioned: Arc::new(namespaces.iter().map(|_| AtomicBool::new(false)).collect()),
        };
        for (i, namespace) in namespaces.iter().enumerate() {
            let (device, address) = (format!("{id}w{i}"), wan.ip(i));
            for args in [
                format!("link set {device} netns {namespace}"),
                format!("-n {namespace} addr add {address}/24 dev {device}"),
                format!("-n {namespace} link set {device} txqueuelen 10000 up"),
                // `docs/reference/guarantees.md` requires this setting for distant regions.
                format!("netns exec {namespace} sysctl -qw net.ipv4.tcp_slow_start_after_idle=0"),
            ] {
                run_checked(Command::new("ip").args(args.split(' ')));
            }
            let links = (0..devices.len())
                .map(|to| wan.spawn_link(i, to, devices[to].clone(), round_trip / 2))
                .collect();
            wan.spawn_router(devices[i].clone(), links);
        }
        wan
    }

    pub fn ip(&self, i: usize) -> String {
        let [a, b, c] = self.net;
        format!("{a}.{b}.{c}.{}", i + 1)
    }

    pub fn partition(&self, i: usize) {
        self.partitioned[i].store(true, Ordering::Relaxed);
    }

    pub fn heal(&self) {
        for partitioned in self.partitioned.iter() {
            partitioned.store(false, Ordering::Relaxed);
        }
    }

    /// Starts a one-way link that delivers packets in order, each after `delay`.
    #[allow(clippy::disallowed_methods, reason = "the delay is what this is for")]
    fn spawn_link(
        &self,
        from: usize,
        to: usize,
        device: Arc<Tun>,
        delay: Duration,
    ) -> mpsc::SyncSender<(Instant, Vec<u8>)> {
        let (sender, packets) = mpsc::sync_channel::<(Instant, Vec<u8>)>(MAX_IN_FLIGHT_PACKETS);
        let partitioned = self.partitioned.clone();
        std::thread::spawn(move || {
            for (sent, packet) in packets {
                std::thread::sleep((sent + delay).saturating_duration_since(Instant::now()));
                let is_partitioned = [from, to]
                    .iter()
                    .any(|i| partitioned[*i].load(Ordering::Relaxed));
                // The destination machine may already be gone.
                if !is_partitioned && device.send(&packet).is_err() {
                    return;
                }
            }
        });
        sender
    }

    /// Routes the device's packets to their links until its namespace is deleted.
    fn spawn_router(&self, device: Arc<Tun>, links: Vec<mpsc::SyncSender<(Instant, Vec<u8>)>>) {
        let net = self.net;
        std::thread::spawn(move || {
            let mut packet = vec![0; MAX_PACKET_SIZE];
            while let Ok(n) = device.recv(&mut packet) {
                let now = Instant::now();
                let Some(to) = destination(&packet[..n]) else {
                    continue;
                };
                let [a, b, c, last] = to.octets();
                let link = usize::from(last).checked_sub(1).and_then(|i| links.get(i));
                if let (true, Some(link)) = ([a, b, c] == net, link) {
                    // A full queue drops packets, as a router does.
                    let _ = link.try_send((now, packet[..n].to_vec()));
                }
            }
        });
    }
}

/// Returns the destination address of an IPv4 packet, or `None` for any other packet.
fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    let is_v4 = packet.first()? >> 4 == 4;
    let address: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    is_v4.then(|| Ipv4Addr::from(address))
}
