//! The validated configuration from which a node starts.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::blobs::{Access, Address, Backend};
use crate::consensus::Profile;
use crate::model::access::networks::Networks;
use crate::model::topology::{DeltaMode, RegionName, Role};
use crate::net::certs::chain::ClientNames;
use crate::net::certs::{CertFiles, PeerFiles};
use crate::util::system_entries;

/// A node's configuration, with defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    pub data_dir: PathBuf,
    /// `None` uses the region recorded in the data directory.
    pub region: Option<RegionName>,
    pub role: Role,
    /// How the node gets into a cluster.
    pub entrance: JoinMode,
    /// The peer addresses from `cluster.join`.
    pub others: Vec<String>,
    /// The nodes in `cluster.regions`. The first one founds the cluster, and the first of each
    /// region creates that region.
    pub listed_nodes: Vec<ListedNode>,
    /// The configuration file that `listed_nodes` came from, which the node reads again.
    pub listed_nodes_file: Option<PathBuf>,
    /// The file with the secret that listed nodes share.
    pub join_secret: Option<PathBuf>,
    /// The file with the installer's token.
    pub admin_token: Option<PathBuf>,
    /// The configured key file. The node uses [`Config::key_file`].
    pub secrets_key_file: Option<PathBuf>,
    /// Whether the operator accepts that the stored secrets are not encrypted.
    pub allow_unencrypted: bool,
    /// Bootstrap a cluster even if another may exist.
    pub force_new_cluster: bool,
    pub registry_listen: SocketAddr,
    pub external_urls: Vec<String>,
    /// `None` serves the registry over plain HTTP.
    pub registry_tls: Option<CertFiles>,
    /// Whether the operator accepts that passwords cross the network without TLS.
    pub allow_plain_http: bool,
    /// The proxies whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Networks,
    /// How long a partitioned node accepts logins based on stale account data. `None` is unlimited.
    pub auth_max_stale: Option<Duration>,
    /// `None` uses the default limit and exempts loopback addresses.
    pub connections_per_address: Option<usize>,
    /// How long an idle client connection stays open.
    pub idle_timeout: Duration,
    /// Whether other regions check this node's registry addresses.
    pub check_addresses: bool,
    pub peer_listen: SocketAddr,
    /// `None` advertises the address that the peer listener is bound to.
    pub peer_advertise: Option<String>,
    /// `None` uses certificates issued by the cluster, unless [`Config::allows_plain_peers`].
    pub peer_tls: Option<PeerFiles>,
    pub join_token: Option<JoinTokenSource>,
    /// The listen address for health checks and metrics.
    pub ops_listen: SocketAddr,
    /// Whether the metrics name the top-level prefixes.
    pub usage_metrics: bool,
    /// The Raft timing profile.
    pub profile: Profile,
    /// The combined limit for outgoing snapshots in bytes per second, or 0 for no limit.
    pub snapshot_rate: u64,
    /// The size of the in-memory metadata cache in bytes.
    pub meta_cache: u64,
    /// When blobs are transferred as deltas.
    pub delta_mode: DeltaMode,
    /// The limit for background replication in bytes per second, or 0 for no limit.
    pub repair_rate: u64,
    /// The read limit of the blob integrity check in bytes per second, or 0 for no limit.
    pub scrub_rate: u64,
    /// The maximum size in bytes of the blobs that are cached for pulls and are not replicas. With
    /// `None`, only disk space limits them.
    pub cache_max: Option<u64>,
    /// Whether reading a manifest starts fetching its missing blobs.
    pub prefetch: bool,
    /// Where blobs are stored. `None` uses the data directory.
    pub store: Option<Backend>,
    /// Bucket connection settings. Also used for a bucket that blobs are migrated to at run time.
    pub bucket_access: Access,
    /// The bucket that has, or will have, the arbiter of two voters.
    pub arbiter: Option<Address>,
    /// How long a failover drill may take this node offline. `None` disables drills.
    pub longest_drill: Option<Duration>,
    /// The time between two scheduled drills. `None` declares no schedule.
    pub drill_interval: Option<Duration>,
    pub log: Log,
    /// The URL of the trace collector. `None` disables tracing.
    pub traces: Option<String>,
    /// Whether authentication is enabled. If not, every client has full access.
    pub accounts: bool,
    /// Whether the node belongs to a `roadstead dev` cluster.
    pub is_dev: bool,
    /// Whether to reuse the blobs that a removed node left behind.
    pub adopt_blobs: bool,
    /// The time allowed for in-flight requests during shutdown.
    pub finish: Duration,
}

/// An entry of `cluster.regions`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedNode {
    pub region: RegionName,
    pub address: String,
}

/// How a node gets into a cluster. Ignored once it is a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinMode {
    /// Create a new cluster.
    Bootstrap,
    /// Join through one of these peer addresses.
    Join(Vec<String>),
    /// The node is already a member: its data directory holds state.
    Inside,
}

/// Where the join token comes from. A token is single-use, so a file is read only when needed.
#[derive(Clone, PartialEq, Eq)]
pub enum JoinTokenSource {
    /// The token itself.
    Word(String),
    File(PathBuf),
}

impl fmt::Debug for JoinTokenSource {
    /// Omits the token, which is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JoinTokenSource::Word(_) => f.write_str("Word"),
            JoinTokenSource::File(path) => write!(f, "File({})", path.display()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// A level, or `target=level,…`.
    pub level: String,
    pub json: bool,
    /// Whether audit entries also go to the log stream.
    pub audit: bool,
}

impl Config {
    pub(crate) fn client_names(&self) -> ClientNames {
        ClientNames::new(&self.external_urls, !self.trusted_proxies.is_empty())
    }

    /// Returns where a node without `secrets.key_file` keeps its key.
    pub fn default_key_file(&self) -> PathBuf {
        self.data_dir.join("secrets-key")
    }

    /// Returns the configured key file, or else the one in the data directory if it exists.
    pub fn key_file(&self) -> Option<PathBuf> {
        let default = || Some(self.default_key_file()).filter(|it| it.symlink_metadata().is_ok());
        self.secrets_key_file.clone().or_else(default)
    }

    /// Returns whether a peer listener on loopback may go without TLS, which admits every local user.
    pub fn allows_plain_peers(&self) -> bool {
        self.is_dev || !self.accounts
    }

    /// Returns whether the node is set up for peers that have certificates.
    pub fn has_certificates(&self) -> bool {
        self.is_peer_listener_exposed() || self.peer_tls.is_some() || self.join_token.is_some()
    }

    /// Returns whether other machines can reach the peer listener, which then requires TLS.
    pub fn is_peer_listener_exposed(&self) -> bool {
        let is_loopback = |address: &str| {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let host = host.trim_start_matches('[').trim_end_matches(']');
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        };
        let advertised = self.peer_advertise.as_deref();
        !self.peer_listen.ip().is_loopback() || !advertised.is_none_or(is_loopback)
    }
}

/// Returns the reasons that `serve` would refuse to start with this otherwise valid configuration.
pub fn startup_problems(config: &Config) -> Vec<String> {
    let mut problems = Vec::new();
    let has_certificate_source = config.peer_tls.is_some()
        || config.join_token.is_some()
        || config.entrance == JoinMode::Bootstrap
        || ["cert.pem", "key.pem"]
            .iter()
            .any(|name| config.data_dir.join("peer").join(name).exists());
    if config.is_peer_listener_exposed() && !has_certificate_source {
        problems.push(format!(
            "other machines can reach the peer listener at {}, but this node has no certificate; \
             join with a `--join-token` from `roadstead region add`, or set peer.ca, peer.cert and \
             peer.key to files from `roadstead certs issue`",
            config
                .peer_advertise
                .clone()
                .unwrap_or_else(|| config.peer_listen.to_string())
        ));
    }
    problems
}

/// Returns whether `data_dir` contains a node's metadata.
pub fn holds_state(data_dir: &Path) -> bool {
    system_entries::read_dir(&data_dir.join("meta"))
        .is_ok_and(|mut entries| entries.next().is_some())
}
