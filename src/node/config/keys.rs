//! The table of configuration keys, with the default, description and parser of each.
//!
//! The file, the environment and the command line all use this table, so they accept the same
//! values and report the same errors. The sample file and the reference page are generated from it.

use crate::blobs::Backend;
use crate::model::access::networks::Networks;
use crate::model::spelling::nearest;
use crate::model::topology::RegionName;
use crate::node::config::draft::Draft;
use crate::node::config::values::*;

const SECONDS_PER_DAY: u64 = 24 * 3600;
const MIB: u64 = 1 << 20;

/// The definition of one configuration key.
pub(super) struct Key {
    pub section: &'static str,
    pub name: &'static str,
    pub sample: Sample,
    /// The user-visible description.
    pub description: &'static str,
    /// Parses a value and stores it in the draft.
    pub set: fn(&mut Draft, Value) -> Result<(), String>,
}

/// How a key appears in the sample file. Values are TOML literals.
pub(super) struct Sample {
    pub value: &'static str,
    /// `None` if the key has no default.
    pub default: Option<&'static str>,
    /// Whether the sample sets the key, rather than showing it commented out.
    pub is_set: bool,
}

/// A key that the sample shows commented out, with its default.
const fn default(value: &'static str) -> Sample {
    Sample {
        value,
        default: Some(value),
        is_set: false,
    }
}

/// A key without a default, which the sample shows commented out with an example.
const fn example(value: &'static str) -> Sample {
    Sample {
        value,
        default: None,
        is_set: false,
    }
}

/// A key that the sample sets to `value`.
const fn set(value: &'static str, default: Option<&'static str>) -> Sample {
    Sample {
        value,
        default,
        is_set: true,
    }
}

const fn key(
    section: &'static str,
    name: &'static str,
    sample: Sample,
    description: &'static str,
    set: fn(&mut Draft, Value) -> Result<(), String>,
) -> Key {
    Key {
        section,
        name,
        sample,
        description,
        set,
    }
}

/// All keys, grouped by section. Each closure parses the value `v` into the draft `d`.
pub(super) const KEYS: &[Key] = &[
    key(
        "node",
        "data_dir",
        set("\"/var/lib/roadstead\"", None),
        "Data directory of this node.",
        |d, v| put(&mut d.data_dir, path(v)),
    ),
    key(
        "node",
        "region",
        set("\"r1\"", None),
        "Region of this node. Each region in the cluster needs a unique name.",
        |d, v| put(&mut d.region, parsed::<RegionName>(v)),
    ),
    key(
        "node",
        "role",
        default("\"voter\""),
        "Role of this node: voter, learner (stores and serves everything but does not vote), \
         witness (votes but stores no blobs) or standby (an additional node in a region that uses \
         object storage).",
        |d, v| put(&mut d.role, role(v)),
    ),
    key(
        "node",
        "adopt_blobs",
        default("false"),
        "Reuse the blobs that a removed node left in this data directory or bucket prefix.",
        |d, v| put(&mut d.adopt_blobs, boolean(v)),
    ),
    key(
        "node",
        "finish_seconds",
        default("60"),
        "Time allowed for in-flight requests to finish during shutdown. Set the service manager's \
         stop timeout to this value plus 30 seconds.",
        |d, v| put(&mut d.finish, seconds(v, 1, SECONDS_PER_DAY)),
    ),
    key(
        "cluster",
        "bootstrap",
        set("true", Some("false")),
        "Create a new cluster. Set this on the first node only; other nodes join with the command \
         that `roadstead region add` prints. Both bootstrap and join are ignored once the node has \
         data.",
        |d, v| put(&mut d.bootstrap, boolean(v)),
    ),
    key(
        "cluster",
        "join",
        example("[\"192.0.2.1:5010\", \"192.0.2.2:5010\"]"),
        "Peer addresses of nodes in other regions. If bootstrap is also set, these nodes are \
         checked first, and a cluster is created only if none exists.",
        |d, v| put(&mut d.join, list(v).and_then(peer_addresses)),
    ),
    key(
        "cluster",
        "force_new_cluster",
        default("false"),
        "Bootstrap a new cluster even if this region may belong to an existing one. Requires bootstrap.",
        |d, v| put(&mut d.force_new_cluster, boolean(v)),
    ),
    key(
        "cluster",
        "join_token_file",
        example("\"/etc/roadstead/join-token\""),
        "File containing the join token printed by `roadstead region add`. A new node uses the \
         token to join and to obtain its certificate.",
        |d, v| put(&mut d.join_token, token_file(v)),
    ),
    key(
        "cluster",
        "regions",
        example("[\"r1=192.0.2.1:5010\", \"r2=192.0.2.2:5010\"]"),
        "Region and peer address of every node, in place of bootstrap and join. A node without \
         data joins the cluster of these nodes. If all of them confirm that they have none, the \
         first one creates it. Requires join_secret_file or peer.cert.",
        |d, v| {
            list(v)
                .and_then(listed_nodes)
                .map(|nodes| d.listed_nodes = nodes)
        },
    ),
    key(
        "cluster",
        "join_secret_file",
        example("\"/etc/roadstead/join-secret\""),
        "File with a random secret of at least 32 characters that all nodes share. It admits new \
         regions without a join token. The file is read at each use.",
        |d, v| put(&mut d.join_secret, path(v)),
    ),
    key(
        "cluster",
        "admin_token_file",
        example("\"/etc/roadstead/admin-token\""),
        "File with the secret of the robot account `installer`, which the node creates with the \
         permission `*:admin`. When the file changes, the account's secret is replaced. Use the \
         same secret on all nodes.",
        |d, v| put(&mut d.admin_token, path(v)),
    ),
    key(
        "registry",
        "listen",
        set("\"127.0.0.1:5000\"", Some("\"127.0.0.1:5000\"")),
        "Listen address for registry clients. To serve other machines, use an address that they \
         can reach and enable TLS.",
        |d, v| put(&mut d.registry_listen, listen(v)),
    ),
    key(
        "registry",
        "external_urls",
        example("[\"https://registry.example.com\"]"),
        "Public URLs of the registry. Set this if clients use a different address, such as that of a \
         proxy or load balancer. List the shared name first, because the console shows it in commands.",
        |d, v| put(&mut d.external_urls, list(v).and_then(urls)),
    ),
    key(
        "registry",
        "check_addresses",
        default("true"),
        "Let other regions check the addresses of this node. Set this to false if they are closed to \
         the other regions on purpose.",
        |d, v| put(&mut d.check_addresses, boolean(v)),
    ),
    key(
        "registry",
        "cert",
        example("\"/etc/roadstead/registry.crt\""),
        "TLS certificate presented to clients, followed by any intermediate certificates. The file \
         is reloaded when it changes.",
        |d, v| put(&mut d.registry_cert, path(v)),
    ),
    key(
        "registry",
        "key",
        example("\"/etc/roadstead/registry.key\""),
        "Private key for registry.cert.",
        |d, v| put(&mut d.registry_key, path(v)),
    ),
    key(
        "registry",
        "allow_plain_http",
        default("false"),
        "Serve other machines without TLS, which exposes passwords to the network. Otherwise, a \
         listen address beyond loopback requires registry.cert or an https:// entry in external_urls.",
        |d, v| put(&mut d.allow_plain_http, boolean(v)),
    ),
    key(
        "registry",
        "trusted_proxies",
        example("[\"10.0.0.0/8\"]"),
        "Networks of trusted proxies. The X-Forwarded-For and X-Forwarded-Host headers are \
         accepted only from these networks. Requests through other proxies match no network rule.",
        |d, v| put(&mut d.trusted_proxies, list(v).and_then(Networks::parse)),
    ),
    key(
        "registry",
        "connections_per_address",
        default("1024"),
        "Maximum number of connections from one IP address or IPv6 /64. Loopback addresses are \
         exempt unless this key is set.",
        |d, v| {
            let limit = integer_in_range(v, 1, 1 << 16).map(|n| n as usize);
            put(&mut d.connections_per_address, limit)
        },
    ),
    key(
        "registry",
        "idle_seconds",
        default("620"),
        "Time after which an idle client connection is closed. It must be longer than the time for \
         which a load balancer keeps its connections to the node.",
        |d, v| put(&mut d.idle_timeout, seconds(v, 10, SECONDS_PER_DAY)),
    ),
    key(
        "registry",
        "auth_max_stale",
        example("3600"),
        "Time in seconds after which a partitioned region serves only public repositories, because \
         its account data may be stale. If unset, there is no limit.",
        |d, v| put(&mut d.auth_max_stale, seconds(v, 1, 365 * SECONDS_PER_DAY)),
    ),
    key(
        "peer",
        "listen",
        set("\"127.0.0.1:5010\"", Some("\"127.0.0.1:5010\"")),
        "Listen address for connections from other nodes.",
        |d, v| put(&mut d.peer_listen, listen(v)),
    ),
    key(
        "peer",
        "advertise",
        example("\"r1.example.com:5010\""),
        "Address that other nodes connect to, if it differs from peer.listen.",
        |d, v| put(&mut d.peer_advertise, text(v).and_then(peer_address)),
    ),
    key(
        "peer",
        "ca",
        example("\"/etc/roadstead/ca.crt\""),
        "Certificate of your own CA for peer connections. Requires peer.cert and peer.key. If \
         unset, the cluster issues and renews peer certificates automatically.",
        |d, v| put(&mut d.peer_ca, path(v)),
    ),
    key(
        "peer",
        "cert",
        example("\"/etc/roadstead/peer.crt\""),
        "Peer certificate of this node, as created by `roadstead certs issue`.",
        |d, v| put(&mut d.peer_cert, path(v)),
    ),
    key(
        "peer",
        "key",
        example("\"/etc/roadstead/peer.key\""),
        "Private key for peer.cert.",
        |d, v| put(&mut d.peer_key, path(v)),
    ),
    key(
        "ops",
        "listen",
        default("\"127.0.0.1:5020\""),
        "Listen address for health checks and metrics. These endpoints do not require authentication.",
        |d, v| put(&mut d.ops_listen, listen(v)),
    ),
    key(
        "ops",
        "usage_metrics",
        default("false"),
        "Export the storage usage of each top-level prefix. Anyone who can reach the listener then sees their names.",
        |d, v| put(&mut d.usage_metrics, boolean(v)),
    ),
    key(
        "raft",
        "profile",
        default("\"continental\""),
        "Timing profile for the round-trip time between voters: local (up to 50 ms), continental \
         (100 ms) or global (200 ms). Use the same profile in all regions.",
        |d, v| put(&mut d.profile, profile(v)),
    ),
    key(
        "raft",
        "snapshot_mib_per_second",
        default("50"),
        "Combined bandwidth limit for the snapshots that this node sends to other nodes. 0 means no limit.",
        |d, v| put(&mut d.snapshot_rate, bytes(v, MIB, 0, 1 << 20)),
    ),
    key(
        "blobs",
        "store",
        example("\"s3://images/r1\""),
        "Blob storage location for this region: a directory, or an s3://, gs:// or az:// bucket. \
         With a bucket, the data directory holds a cache. If unset, blobs are stored in the data \
         directory.",
        |d, v| put(&mut d.store, text(v).and_then(|text| Backend::parse(&text))),
    ),
    key(
        "blobs",
        "endpoint",
        example("\"https://s3.example.com\""),
        "Object storage endpoint, if it differs from the cloud provider's default.",
        |d, v| put(&mut d.store_endpoint, text(v).and_then(endpoint)),
    ),
    key(
        "blobs",
        "ca",
        example("\"/etc/roadstead/store-ca.crt\""),
        "CA certificate for the object storage endpoint, if it uses a private CA.",
        |d, v| put(&mut d.store_ca, path(v)),
    ),
    key(
        "blobs",
        "redirect",
        default("false"),
        "Redirect downloads of layers of 1 MiB or more to the bucket, using signed URLs that are \
         valid for 20 minutes. Clients must be able to reach the bucket.",
        |d, v| put(&mut d.store_redirect, boolean(v)),
    ),
    key(
        "blobs",
        "geo_replicated",
        default("false"),
        "Declare that the bucket survives the loss of a site. This region then counts as a replica \
         of its own, even if other regions use the same bucket or storage account.",
        |d, v| put(&mut d.store_geo_replicated, boolean(v)),
    ),
    key(
        "arbiter",
        "store",
        example("\"s3://roadstead-arbiter/production\""),
        "Location of the arbiter, which lets two voters fail over: an s3://, gs:// or az:// bucket \
         outside both regions. Use the same location on all nodes. Credentials come from the \
         environment, as for blobs.store.",
        |d, v| put(&mut d.arbiter, text(v).and_then(arbiter_bucket)),
    ),
    key(
        "arbiter",
        "endpoint",
        example("\"https://s3.eu-north-1.amazonaws.com\""),
        "Object storage endpoint of the arbiter. An AWS endpoint also selects the bucket's region, \
         and an Azure endpoint the storage account. If unset, the environment selects them.",
        |d, v| put(&mut d.arbiter_endpoint, text(v).and_then(arbiter_endpoint)),
    ),
    key(
        "arbiter",
        "ca",
        example("\"/etc/roadstead/arbiter-ca.crt\""),
        "CA certificate for the arbiter's endpoint, if it uses a private CA.",
        |d, v| put(&mut d.arbiter_ca, path(v)),
    ),
    key(
        "replication",
        "delta",
        default("\"auto\""),
        "When to transfer a layer between regions as a delta against a similar layer: auto (unless \
         that would slow a waiting client), always (fewest bytes) or off (this node neither sends \
         nor accepts deltas).",
        |d, v| put(&mut d.delta_mode, delta_mode(v)),
    ),
    key(
        "repair",
        "mib_per_second",
        default("100"),
        "Bandwidth limit for background replication. 0 means no limit.",
        |d, v| put(&mut d.repair_rate, bytes(v, MIB, 0, 1 << 20)),
    ),
    key(
        "scrub",
        "mib_per_second",
        default("16"),
        "Read rate limit for the integrity check that finds corrupt blobs. 0 means no limit.",
        |d, v| put(&mut d.scrub_rate, bytes(v, MIB, 0, 1 << 20)),
    ),
    key(
        "cache",
        "max_gib",
        example("200"),
        "Maximum size of the blob cache, which holds blobs that were pulled in this region but are \
         not replicas. If unset, only free disk space limits the cache.",
        |d, v| put(&mut d.cache_max, bytes(v, 1 << 30, 0, 1 << 20)),
    ),
    key(
        "cache",
        "prefetch",
        default("true"),
        "Start fetching an image's missing layers from other regions when a client reads its manifest.",
        |d, v| put(&mut d.prefetch, boolean(v)),
    ),
    key(
        "secrets",
        "key_file",
        example("\"/etc/roadstead/secrets-key\""),
        "File with the keys that encrypt stored secrets, one per line, each from `openssl rand \
         -base64 32`. Use the same keys on all nodes. The file is reloaded when it changes. If \
         unset, a single node generates the file secrets-key in its data directory. Restoring a \
         backup needs the key.",
        |d, v| put(&mut d.secrets_key_file, path(v)),
    ),
    key(
        "secrets",
        "allow_unencrypted",
        default("false"),
        "Run without a key. Anyone who can read a backup or a metadata volume then gets the signing \
         keys and all stored credentials. Does not decrypt an encrypted cluster.",
        |d, v| put(&mut d.allow_unencrypted, boolean(v)),
    ),
    key(
        "meta",
        "cache_mib",
        default("256"),
        "Size of the in-memory metadata cache.",
        |d, v| put(&mut d.meta_cache, bytes(v, MIB, 8, 1 << 20)),
    ),
    key(
        "log",
        "level",
        default("\"info\""),
        "Log level: error, warn, info, debug or trace.",
        |d, v| put(&mut d.log_level, level(v)),
    ),
    key(
        "log",
        "format",
        default("\"text\""),
        "Log format: text or json.",
        |d, v| put(&mut d.log_json, format(v)),
    ),
    key(
        "log",
        "audit",
        default("true"),
        "Also write each audit entry to the log, as a line of JSON, so that a log collector keeps \
         it when this node is lost. Everyone who can read the log can then read these entries.",
        |d, v| put(&mut d.log_audit, boolean(v)),
    ),
    key(
        "traces",
        "collector",
        example("\"http://127.0.0.1:4318\""),
        "URL of an OpenTelemetry collector that accepts OTLP over HTTP. If unset, tracing is disabled.",
        |d, v| put(&mut d.traces, text(v).and_then(collector)),
    ),
    key(
        "drills",
        "enabled",
        default("false"),
        "Allow `roadstead drill` to simulate outages, link faults and stalled disks in this region.",
        |d, v| put(&mut d.drills_enabled, boolean(v)),
    ),
    key(
        "drills",
        "max_seconds",
        default("600"),
        "Maximum duration of a drill.",
        |d, v| put(&mut d.drills_max, seconds(v, 1, SECONDS_PER_DAY)),
    ),
    key(
        "drills",
        "interval",
        example("\"7d\""),
        "Time between the scheduled drills of the cluster, as in `drill run --every`. It starts no \
         drill, but makes the cluster report overdue drills even if the scheduled job never runs.",
        |d, v| put(&mut d.drills_interval, seconds(v, 1, 400 * SECONDS_PER_DAY)),
    ),
];

pub(super) fn find(section: &str, name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|k| k.section == section && k.name == name)
}

/// Returns the section whose name is closest to a misspelled one.
pub(super) fn nearest_section(section: &str) -> Option<&'static str> {
    nearest(section, KEYS.iter().map(|k| k.section))
}

/// Returns a hint for an unknown key: a similar key, the same key in another section, or the valid
/// keys of `section`.
pub(super) fn unknown_key_hint(section: &str, name: &str) -> String {
    let section_keys = KEYS.iter().filter(|k| k.section == section).map(|k| k.name);
    if let Some(similar) = nearest(name, section_keys.clone()) {
        return format!("did you mean {similar}?");
    }
    let elsewhere: Vec<String> = KEYS
        .iter()
        .filter(|k| k.name == name)
        .map(|k| format!("[{}] {}", k.section, k.name))
        .collect();
    if elsewhere.is_empty() {
        format!(
            "valid keys in [{section}] are {}",
            section_keys.collect::<Vec<_>>().join(", ")
        )
    } else {
        format!("did you mean {}?", elsewhere.join(" or "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_nearest_name_for_typo() {
        assert_eq!(nearest_section("registy"), Some("registry"));
        assert_eq!(nearest_section("quux"), None);
        for (typo, hint) in [
            ("data-dir", "did you mean data_dir?"),
            ("regoin", "did you mean region?"),
            ("advertise", "did you mean [peer] advertise?"),
        ] {
            assert_eq!(unknown_key_hint("node", typo), hint);
        }
        assert_eq!(
            unknown_key_hint("raft", "zzzzzz"),
            "valid keys in [raft] are profile, snapshot_mib_per_second"
        );
    }
}
