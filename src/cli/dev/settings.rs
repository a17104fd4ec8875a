//! The size, ports and simulated latency of a `dev` cluster, persisted in its data directory.
//!
//! The region with index `i` listens on `base_port + offset + i`. The offset is 0 for the registry,
//! 10 for peers, 20 for ops and 30 for the latency proxy.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cli::dev::arguments::Args;
use crate::client::Failure;

const DEFAULT_REGIONS: u16 = 3;
const ARBITER_REGIONS: u16 = 2;
/// Further regions are learners.
pub const MAX_VOTERS: u16 = 7;
const DEFAULT_BASE_PORT: u16 = 5000;
/// The highest round-trip time that any Raft profile supports.
const MAX_RTT_MS: u64 = 200;
const SETTINGS_FILE: &str = "dev.json";

/// The settings that the cluster was created with, stored in `dev.json`.
///
/// They cannot change later, because members identify each other by their peer addresses. Only an
/// arbiter can be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub regions: u16,
    pub base_port: u16,
    /// The simulated round-trip time between any two regions, or 0 for none.
    #[serde(default)]
    pub rtt_ms: u64,
    #[serde(default)]
    pub has_arbiter: bool,
}

/// The ports and delay of the latency proxy in front of one region's peer listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProxyConfig {
    pub listen_port: u16,
    pub target_port: u16,
    pub one_way_delay: Duration,
}

impl Settings {
    /// Returns a port of region `i`. From the eleventh region on, the ports are in a second block.
    pub fn port(self, offset: u16, i: u16) -> u16 {
        self.base_port + offset + i / 10 * 40 + i % 10
    }

    /// Returns the port at which other regions reach region `i`: its proxy or its peer listener.
    pub(crate) fn advertised_port(self, i: u16) -> u16 {
        let offset = if self.rtt_ms > 0 { 30 } else { 10 };
        self.port(offset, i)
    }

    /// Returns one latency proxy per region, or none if no latency is simulated.
    pub fn proxies(self) -> Vec<ProxyConfig> {
        let proxy = |i| ProxyConfig {
            listen_port: self.advertised_port(i),
            target_port: self.port(10, i),
            one_way_delay: Duration::from_millis(self.rtt_ms) / 2,
        };
        let regions = 0..self.regions;
        regions.filter(|_| self.rtt_ms > 0).map(proxy).collect()
    }

    /// Returns the fastest Raft profile (preset of timeouts) that tolerates the round-trip time.
    pub(crate) fn raft_profile(self) -> &'static str {
        match self.rtt_ms {
            0..=50 => "local",
            51..=100 => "continental",
            _ => "global",
        }
    }

    /// Takes each setting from the command line, then from `dev.json`, then from the defaults.
    ///
    /// Fails if the result differs from the settings of the existing data.
    pub fn resolve(args: &Args, dir: &Path) -> Result<Settings, Failure> {
        let stored = if args.fresh { None } else { read(dir)? };
        let fallback = stored.unwrap_or(Settings {
            regions: if args.arbiter {
                ARBITER_REGIONS
            } else {
                DEFAULT_REGIONS
            },
            base_port: DEFAULT_BASE_PORT,
            rtt_ms: 0,
            has_arbiter: false,
        });
        let rtt_ms = args.rtt.map(|rtt| u64::try_from(rtt.as_millis()));
        let resolved = Settings {
            regions: args.regions.unwrap_or(fallback.regions),
            base_port: args.base_port.unwrap_or(fallback.base_port),
            rtt_ms: rtt_ms.map_or(fallback.rtt_ms, |ms| ms.unwrap_or(u64::MAX)),
            has_arbiter: fallback.has_arbiter,
        };
        if resolved.rtt_ms > MAX_RTT_MS {
            return Err(Failure::refused(
                format!(
                    "a round-trip time of {} ms exceeds the limit of every Raft profile",
                    resolved.rtt_ms
                ),
                format!("use `--rtt {MAX_RTT_MS}ms` or less"),
            ));
        }
        if resolved.regions > 10 && resolved.base_port > u16::MAX - 80 {
            return Err(Failure::refused(
                "the regions need ports above 65535",
                "use a lower `--base-port`",
            ));
        }
        match stored {
            Some(stored) if stored != resolved => Err(Failure::refused(
                format!(
                    "the cluster in {} was created with different settings: `--regions {} --base-port {} --rtt {}ms`",
                    dir.display(),
                    stored.regions,
                    stored.base_port,
                    stored.rtt_ms
                ),
                "use the same settings, delete the data with `--fresh`, or use a different `--data-dir`",
            )),
            _ if args.arbiter && resolved.regions != ARBITER_REGIONS => Err(Failure::refused(
                format!(
                    "an arbiter needs exactly two regions, but this cluster has {}",
                    resolved.regions
                ),
                "use `--regions 2`, with `--fresh` to delete an existing cluster, or omit `--arbiter`",
            )),
            _ => Ok(Settings {
                has_arbiter: resolved.has_arbiter || args.arbiter,
                ..resolved
            }),
        }
    }

    pub fn save(self, dir: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string(&self);
        let text = text.map_err(|error| Failure::failed("write JSON", &error))?;
        let file = dir.join(SETTINGS_FILE);
        std::fs::write(&file, text).map_err(|error| Failure::file("write", &file, &error))
    }

    /// Waits up to a second for all ports to be free, since the children of a killed `dev` take a
    /// moment to exit. On failure, suggests a free base port.
    pub(crate) async fn wait_for_ports(self) -> Result<(), Failure> {
        let deadline = Instant::now() + Duration::from_secs(1);
        loop {
            let Some((port, listener)) = self.busy_port() else {
                return Ok(());
            };
            if Instant::now() < deadline {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
            let free = (1..100)
                .map(|step| Settings {
                    base_port: self.base_port.saturating_add(step * 100),
                    ..self
                })
                .find(|other| other.base_port < 65_000 && other.busy_port().is_none());
            let suggested_port = free.map_or("PORT".to_owned(), |free| free.base_port.to_string());
            return Err(Failure::refused(
                format!("port {port} ({listener}) is in use"),
                format!(
                    "stop the process that uses the port, or try `--base-port {suggested_port}`"
                ),
            ));
        }
    }

    /// Returns the first port that cannot be bound, and a description of its listener.
    pub(crate) fn busy_port(self) -> Option<(u16, String)> {
        let proxy = (self.rtt_ms > 0).then_some((30, "latency proxy"));
        let listeners = [
            (0, "registry listener"),
            (10, "peer listener"),
            (20, "ops listener"),
        ];
        for (offset, listener) in listeners.into_iter().chain(proxy) {
            for i in 0..self.regions {
                let port = self.port(offset, i);
                if TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_err() {
                    return Some((port, format!("{listener} of r{}", i + 1)));
                }
            }
        }
        None
    }
}

fn read(dir: &Path) -> Result<Option<Settings>, Failure> {
    let file = dir.join(SETTINGS_FILE);
    match std::fs::read_to_string(&file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::file("read", &file, &error)),
        Ok(text) => serde_json::from_str(&text).map(Some).map_err(|_| {
            Failure::refused(
                format!(
                    "{} is not a valid `roadstead dev` settings file",
                    file.display()
                ),
                "delete the data with `--fresh`, or use a different `--data-dir`",
            )
        }),
    }
}
