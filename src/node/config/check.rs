//! Validates a [`Draft`] (the settings as the operator gave them) and applies defaults to produce a
//! [`Config`].
//!
//! Every missing or conflicting setting is reported together with its fix.

use std::net::SocketAddr;
use std::time::Duration;

use crate::blobs::{Access, Address, Backend};
use crate::consensus::Profile;
use crate::model::topology::Role;
use crate::net::certs::{CertFiles, PeerFiles};
use crate::node::config::draft::{Draft, Problem};
use crate::node::config::node::{Config, JoinMode, JoinTokenSource, Log, holds_state};

/// Bytes per second. Nearly fills a 1 Gbit/s link, and uses a tenth of a 10 Gbit/s link.
const DEFAULT_REPAIR_RATE: u64 = 100 << 20;
/// systemd and the Helm chart allow 90 seconds to stop. The rest is left for shutdown work that
/// follows the in-flight requests.
const DEFAULT_DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// A load balancer returns 502 if the node closes a connection just as it reuses it. Google's keeps
/// connections for 600 seconds.
const DEFAULT_IDLE_TIMEOUT: Duration = Duration::from_secs(620);
const DEFAULT_MAX_DRILL_DURATION: Duration = Duration::from_secs(600);
/// Bytes per second. A light load for any disk, which still covers 20 TB in two weeks.
const DEFAULT_SCRUB_RATE: u64 = 16 << 20;

impl Draft {
    fn has_own_entrance(&self) -> bool {
        self.bootstrap.unwrap_or(false) || self.join.iter().flatten().next().is_some()
    }

    /// Returns whether a node without data can create or join a cluster.
    fn has_entrance(&self) -> bool {
        self.has_own_entrance() || !self.listed_nodes.is_empty()
    }

    /// Returns `peer.advertise`, or else the region's only address in `cluster.regions`.
    fn advertised(&self) -> Option<String> {
        let mut listed = self.listed_nodes.iter();
        let mut next = || listed.find(|node| Some(&node.region) == self.region.as_ref());
        let only = next().filter(|_| next().is_none());
        self.peer_advertise
            .clone()
            .or(only.map(|node| node.address.clone()))
    }

    /// Returns a message for each setting that conflicts with a list of regions.
    fn declaration_problems(&self) -> Vec<String> {
        let (is_listed, has_secret) = (!self.listed_nodes.is_empty(), self.join_secret.is_some());
        let is_manual = self.has_own_entrance()
            || self.force_new_cluster == Some(true)
            || self.join_token.is_some();
        let problems = [
            (
                is_listed && is_manual,
                "cluster.regions replaces cluster.bootstrap, cluster.join, cluster.force_new_cluster and join tokens; remove those",
            ),
            (
                is_listed && !has_secret && self.peer_cert.is_none(),
                "cluster.regions needs cluster.join_secret_file, or peer.ca, peer.cert and peer.key",
            ),
            (
                has_secret && self.peer_cert.is_some(),
                "both cluster.join_secret_file and peer.cert are set; a node with a certificate from your CA needs no join secret",
            ),
        ];
        let found = problems.into_iter().filter(|(applies, _)| *applies);
        found.map(|(_, message)| message.to_owned()).collect()
    }

    fn port_conflicts(&self) -> Vec<String> {
        let registry = ("registry", self.registry_listen);
        let peer = ("peer", self.peer_listen);
        let ops = ("ops", self.ops_listen);
        [(registry, peer), (registry, ops), (peer, ops)]
            .into_iter()
            .filter_map(|((first, a), (second, b))| {
                let (a, b) = (a?, b?);
                let overlaps = a.ip() == b.ip()
                    || a.is_ipv4() == b.is_ipv4()
                        && (a.ip().is_unspecified() || b.ip().is_unspecified());
                (overlaps && a.port() == b.port() && a.port() != 0).then(|| {
                    format!(
                        "{first}.listen and {second}.listen both use port {}",
                        a.port()
                    )
                })
            })
            .collect()
    }

    /// Returns a message for each required setting that is missing. Flags can also supply these.
    fn missing_settings(&self) -> Vec<String> {
        let mut missing = Vec::new();
        match &self.data_dir {
            None => missing.push(
                "node.data_dir is not set; give this node its own directory (--data-dir DIR)"
                    .to_owned(),
            ),
            Some(dir) if !holds_state(dir) => {
                if !self.has_entrance() {
                    missing.push(format!(
                        "the data directory {} is empty, and neither cluster.bootstrap nor \
                         cluster.join is set; create a cluster with bootstrap = true \
                         (--bootstrap), or join one with join = [\"HOST:PORT\"] (--join)",
                        dir.display()
                    ));
                }
                if self.region.is_none() {
                    missing.push(
                        "node.region is not set; a new node needs a region name (--region NAME)"
                            .to_owned(),
                    );
                }
            }
            Some(_) => {}
        }
        let listen = self.peer_listen.unwrap_or(loopback(5010));
        if listen.ip().is_unspecified() && self.advertised().is_none() {
            missing.push(
                "peer.listen is a wildcard address, so peer.advertise must be set to the address \
                 that other nodes connect to (--peer-advertise HOST:PORT)"
                    .to_owned(),
            );
        }
        missing
    }

    /// Fills missing required settings with placeholders, so that the rest can be validated.
    /// Also returns a message for each setting that was missing.
    pub fn with_placeholders(mut self) -> (Draft, Vec<String>) {
        let missing = self.missing_settings();
        if !missing.is_empty() {
            let placeholder_address = || "ADDRESS:5010".to_owned();
            self.data_dir.get_or_insert_with(|| "DIR".into());
            self.region = self.region.or_else(|| "name".parse().ok());
            self.peer_advertise.get_or_insert_with(placeholder_address);
            if !self.has_entrance() {
                self.join = Some(vec![placeholder_address()]);
            }
        }
        (self, missing)
    }

    /// Returns the validated configuration, or every problem found. `source` names the file or the
    /// command line, and is used as the location of the problems.
    pub fn check(self, source: &str) -> Result<Config, Vec<Problem>> {
        let mut problems = self.missing_settings();
        problems.extend(self.declaration_problems());
        problems.extend(self.port_conflicts());
        let peer_advertise = self.advertised();
        let mut join = self.join.unwrap_or_default();
        join.extend(self.listed_nodes.iter().map(|node| node.address.clone()));
        let bootstrap = self.bootstrap.unwrap_or(false);
        let has_state = self.data_dir.as_deref().is_some_and(holds_state);
        let peer_listen = self.peer_listen.unwrap_or(loopback(5010));
        let registry_tls = match (self.registry_cert, self.registry_key) {
            (Some(cert), Some(key)) => Some(CertFiles { cert, key }),
            (None, None) => None,
            _ => {
                problems.push("registry.cert and registry.key must be set together".to_owned());
                None
            }
        };
        let peer_tls = match (self.peer_ca, self.peer_cert, self.peer_key) {
            (Some(ca), Some(cert), Some(key)) => Some(PeerFiles {
                ca,
                own: CertFiles { cert, key },
            }),
            (None, None, None) => None,
            _ => {
                problems.push("peer.ca, peer.cert and peer.key must be set together".to_owned());
                None
            }
        };
        if peer_tls.is_some() && self.join_token.is_some() && !has_state {
            problems.push(
                "both a join token and peer.cert are set; use either the token, which provides a \
                 certificate, or peer.ca, peer.cert and peer.key"
                    .to_owned(),
            );
        }
        let bucket_access = Access {
            endpoint: self.store_endpoint,
            ca: self.store_ca,
            redirects: self.store_redirect.unwrap_or(false),
            is_geo_replicated: self.store_geo_replicated.unwrap_or(false),
        };
        let store = self.store.map(|store| match store {
            Backend::Bucket(bucket) => Backend::Bucket(Address {
                access: bucket_access.clone(),
                ..bucket
            }),
            directory => directory,
        });
        let arbiter_access = Access {
            endpoint: self.arbiter_endpoint,
            ca: self.arbiter_ca,
            ..Access::default()
        };
        if self.arbiter.is_none() && arbiter_access != Access::default() {
            problems.push("arbiter.endpoint and arbiter.ca have no effect without arbiter.store; set it, or remove them".to_owned());
        }
        let arbiter = self.arbiter.map(|bucket| Address {
            access: arbiter_access,
            ..bucket
        });
        if let (Some(Backend::Bucket(blobs)), Some(arbiter)) = (&store, &arbiter)
            && blobs.contains(arbiter)
        {
            problems.push(format!(
                "arbiter.store ({arbiter}) is within blobs.store ({blobs}), so it would fail with this \
                 region's blobs; use a bucket with another name, outside both regions"
            ));
        }
        let (Some(data_dir), true) = (self.data_dir, problems.is_empty()) else {
            let problem = |message| Problem::new(source, message);
            return Err(problems.into_iter().map(problem).collect());
        };
        Ok(Config {
            data_dir,
            region: self.region,
            role: self.role.unwrap_or(Role::Voter),
            // How the node gets into a cluster. `Inside` means that it is already a member.
            entrance: match (bootstrap, join.is_empty()) {
                // A join token means that the cluster already exists.
                (true, false) if self.join_token.is_some() => JoinMode::Join(join.clone()),
                (true, _) => JoinMode::Bootstrap,
                (false, false) => JoinMode::Join(join.clone()),
                (false, true) => JoinMode::Inside,
            },
            // The addresses in `cluster.join`, which are kept even when bootstrapping.
            others: join,
            force_new_cluster: self.force_new_cluster.unwrap_or(false),
            registry_listen: self.registry_listen.unwrap_or(loopback(5000)),
            external_urls: self.external_urls.unwrap_or_default(),
            registry_tls,
            allow_plain_http: self.allow_plain_http.unwrap_or(false),
            trusted_proxies: self.trusted_proxies.unwrap_or_default(),
            auth_max_stale: self.auth_max_stale,
            connections_per_address: self.connections_per_address,
            idle_timeout: self.idle_timeout.unwrap_or(DEFAULT_IDLE_TIMEOUT),
            check_addresses: self.check_addresses.unwrap_or(true),
            peer_listen,
            peer_advertise,
            peer_tls,
            // The join secret is exchanged for a token before one is needed.
            join_token: self.join_token.or_else(|| {
                let secret = self.join_secret.clone();
                let secret = secret.filter(|_| !self.listed_nodes.is_empty());
                secret.map(JoinTokenSource::File)
            }),
            listed_nodes: self.listed_nodes,
            listed_nodes_file: self.listed_nodes_file,
            join_secret: self.join_secret,
            admin_token: self.admin_token,
            secrets_key_file: self.secrets_key_file,
            allow_unencrypted: self.allow_unencrypted.unwrap_or(false),
            usage_metrics: self.usage_metrics.unwrap_or(false),
            ops_listen: self.ops_listen.unwrap_or(loopback(5020)),
            profile: self.profile.unwrap_or(Profile::Continental),
            snapshot_rate: self.snapshot_rate.unwrap_or(50 << 20),
            meta_cache: self.meta_cache.unwrap_or(256 << 20),
            delta_mode: self.delta_mode.unwrap_or_default(),
            repair_rate: self.repair_rate.unwrap_or(DEFAULT_REPAIR_RATE),
            scrub_rate: self.scrub_rate.unwrap_or(DEFAULT_SCRUB_RATE),
            cache_max: self.cache_max,
            prefetch: self.prefetch.unwrap_or(true),
            store,
            bucket_access,
            arbiter,
            longest_drill: self
                .drills_enabled
                .unwrap_or(false)
                .then(|| self.drills_max.unwrap_or(DEFAULT_MAX_DRILL_DURATION)),
            drill_interval: self.drills_interval,
            // Authentication is enabled. No configuration key disables it.
            accounts: true,
            is_dev: false,
            adopt_blobs: self.adopt_blobs.unwrap_or(false),
            // The time allowed for in-flight requests during shutdown.
            finish: self.finish.unwrap_or(DEFAULT_DRAIN_TIMEOUT),
            log: Log {
                level: self.log_level.unwrap_or_else(|| "info".to_owned()),
                json: self.log_json.unwrap_or(false),
                audit: self.log_audit.unwrap_or(true),
            },
            traces: self.traces,
        })
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

#[test]
fn listeners_need_their_own_ports() {
    for (registry, ops, is_valid) in [
        ("127.0.0.1:80", "127.0.0.1:80", false),
        ("127.0.0.1:80", "0.0.0.0:80", false),
        ("127.0.0.1:80", "127.0.0.2:80", true),
        ("127.0.0.1:0", "127.0.0.1:0", true),
    ] {
        let draft = Draft {
            registry_listen: registry.parse().ok(),
            ops_listen: ops.parse().ok(),
            ..Draft::default()
        };
        assert_eq!(
            draft.with_placeholders().0.check("test").is_ok(),
            is_valid,
            "{ops}"
        );
    }
}
