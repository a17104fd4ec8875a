//! Unvalidated configuration, merged from the file, the environment and the command line.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;

use crate::blobs::{Address, Backend};
use crate::consensus::Profile;
use crate::model::access::networks::Networks;
use crate::model::topology::{DeltaMode, RegionName, Role};
use crate::node::config::node::{JoinTokenSource, ListedNode};

/// The settings collected so far. `None` means unset; [`Draft::check`] applies the defaults.
#[derive(Clone, Debug, Default)]
pub struct Draft {
    /// The raw value and source of each key that was set, by section and name.
    pub(super) sources: BTreeMap<(&'static str, &'static str), SourcedValue>,
    pub data_dir: Option<PathBuf>,
    pub region: Option<RegionName>,
    pub role: Option<Role>,
    pub bootstrap: Option<bool>,
    pub join: Option<Vec<String>>,
    pub listed_nodes: Vec<ListedNode>,
    pub listed_nodes_file: Option<PathBuf>,
    pub join_secret: Option<PathBuf>,
    pub admin_token: Option<PathBuf>,
    pub secrets_key_file: Option<PathBuf>,
    pub allow_unencrypted: Option<bool>,
    pub force_new_cluster: Option<bool>,
    /// Whether to reuse the blobs that a removed node left behind.
    pub adopt_blobs: Option<bool>,
    /// The time allowed for in-flight requests during shutdown.
    pub finish: Option<Duration>,
    pub registry_listen: Option<SocketAddr>,
    pub external_urls: Option<Vec<String>>,
    pub registry_cert: Option<PathBuf>,
    pub registry_key: Option<PathBuf>,
    pub allow_plain_http: Option<bool>,
    pub trusted_proxies: Option<Networks>,
    pub auth_max_stale: Option<Duration>,
    pub connections_per_address: Option<usize>,
    pub idle_timeout: Option<Duration>,
    pub check_addresses: Option<bool>,
    pub peer_listen: Option<SocketAddr>,
    pub peer_advertise: Option<String>,
    pub peer_ca: Option<PathBuf>,
    pub peer_cert: Option<PathBuf>,
    pub peer_key: Option<PathBuf>,
    pub join_token: Option<JoinTokenSource>,
    pub ops_listen: Option<SocketAddr>,
    pub usage_metrics: Option<bool>,
    /// The Raft timing profile.
    pub profile: Option<Profile>,
    /// Bytes per second.
    pub snapshot_rate: Option<u64>,
    /// Bytes.
    pub meta_cache: Option<u64>,
    pub delta_mode: Option<DeltaMode>,
    /// Bytes per second.
    pub repair_rate: Option<u64>,
    /// Bytes per second.
    pub scrub_rate: Option<u64>,
    /// Bytes.
    pub cache_max: Option<u64>,
    pub prefetch: Option<bool>,
    /// Where blobs are stored: a directory or a bucket.
    pub store: Option<Backend>,
    pub store_endpoint: Option<Url>,
    pub store_ca: Option<PathBuf>,
    pub store_redirect: Option<bool>,
    pub store_geo_replicated: Option<bool>,
    pub arbiter: Option<Address>,
    pub arbiter_endpoint: Option<Url>,
    pub arbiter_ca: Option<PathBuf>,
    /// Whether failover drills may take this region offline, for at most `drills_max`.
    pub drills_enabled: Option<bool>,
    pub drills_max: Option<Duration>,
    pub drills_interval: Option<Duration>,
    pub log_level: Option<String>,
    pub log_json: Option<bool>,
    pub log_audit: Option<bool>,
    /// The URL of the OpenTelemetry collector.
    pub traces: Option<String>,
}

/// The effective value of a key and its source.
#[derive(Clone, Debug)]
pub struct SourcedValue {
    pub value: String,
    /// Where the value was set, in the format of [`Problem::place`].
    pub source: String,
}

/// A configuration error and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// `FILE:LINE`, an environment variable or a command-line flag.
    pub place: String,
    pub message: String,
}

impl Problem {
    pub(super) fn new(location: impl Into<String>, message: String) -> Problem {
        let place = location.into();
        Problem { place, message }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.place, self.message)
    }
}
