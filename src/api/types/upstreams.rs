//! API types for the upstream registries of the pull-through cache.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::api::types::secret_ref::SecretRef;
use crate::api::types::settings::{
    duration_text, object_settings, size_text, unless_empty, without_defaults,
};
use crate::model::running::RunningCache;
use crate::model::upstream::TestStep;

/// Response of `GET /api/v1/upstreams`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Upstreams {
    pub upstreams: Vec<Upstream>,
    /// The errors in each region that stores blobs. Empty if there are no upstreams.
    #[serde(default)]
    pub regions: Vec<UpstreamErrors>,
}

/// The upstreams that are failing in one region.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UpstreamErrors {
    pub region: String,
    /// The recent error of each failing upstream, by its name. Null if the region did not respond, or runs an earlier
    /// release that does not name the failing upstream.
    pub errors: Option<BTreeMap<String, String>>,
}

/// An upstream registry of the pull-through cache. Response of `GET /api/v1/upstreams/{name}`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Upstream {
    pub name: String,
    /// The registry name used in image references, for example `docker.io`.
    pub registry: String,
    /// The URL that upstream requests are sent to.
    pub address: String,
    /// The local repository prefix for cached images.
    pub prefix: String,
    /// Host names under which this registry acts as a mirror of the upstream.
    pub mirrors: Vec<String>,
    /// The username for the upstream. The password is never returned.
    pub user: Option<String>,
    /// Patterns of the upstream repositories that may be cached. If empty, all are allowed.
    pub allow: Vec<String>,
    /// How long a cached tag is served before it is revalidated; null if the default for the tag's format applies.
    pub tag_age_seconds: Option<u64>,
    /// Whether cache misses require authentication.
    pub needs_login: bool,
    /// Cached images that are not pulled for this long are evicted; null if they are kept indefinitely.
    pub keep_seconds: Option<u64>,
    /// The cache size limit, above which the least recently pulled images are evicted; null if unlimited.
    pub max_bytes: Option<u64>,
    /// Whether a custom CA certificate is configured.
    pub has_ca: bool,
    /// The error from the responding region's last request to the upstream, if that request failed.
    pub trouble: Option<String>,
    pub allowances: Vec<Allowance>,
    #[serde(default)]
    pub pins: Vec<UpstreamPin>,
    /// Whether pushes to the cached repositories are accepted, for use during a migration.
    #[serde(default)]
    pub open: bool,
    /// Whether passwords are obtained from the Amazon ECR API.
    #[serde(default)]
    pub ecr: bool,
    /// The AWS region in use, if `ecr` is true.
    pub ecr_region: Option<String>,
    /// The ECR API in use, if `ecr` is true.
    pub ecr_endpoint: Option<String>,
    #[serde(flatten)]
    pub running: RunningCache,
    /// The token servers in other domains that may receive the credentials.
    #[serde(default)]
    pub token_hosts: Vec<String>,
    /// Whether each node logs in to Azure Container Registry with its Azure workload identity.
    #[serde(default)]
    pub acr: bool,
}

/// An image that is kept fully cached and up to date with its upstream tag, even if it is never pulled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpstreamPin {
    /// The image name in the upstream registry, for example `library/nginx:1.29`.
    pub image: String,
    /// Platforms to cache, for example `linux/amd64`. If empty, all platforms are cached.
    #[serde(default)]
    pub platforms: Vec<String>,
}

/// A region's remaining rate limit, as reported by the upstream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Allowance {
    pub region: String,
    // `left` of `most` requests remain in the window.
    pub left: u64,
    pub most: u64,
    pub window_seconds: u64,
    /// Time the upstream reported the limit, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

object_settings! {
    /// An upstream registry of the pull-through cache.
    #[schemars(extend("required" = ["registry"]))]
    pub(crate) struct UpstreamSpec;

    /// Request body of `PUT /api/v1/upstreams/{name}`. Omitted fields are unchanged.
    #[schemars(transform = without_defaults(&[
        "ecr", "ecr_region", "ecr_endpoint", "cache_running", "platforms", "token_hosts", "acr",
    ]))]
    pub(crate) struct UpstreamRequest;

    /// The registry name used in image references, such as `docker.io`.
    registry: String => {
        /// The upstream registry, for example `docker.io` or `https://HOST:PORT`.
        registry
    },
    /// The URL to fetch images from, such as a mirror. Defaults to the address of `registry`.
    address: Option<String> => {
        /// An alternative URL for upstream requests, for example `https://mirror.example.com`.
        /// If empty, `registry` is used.
        address: String = unless_empty
    },
    /// The local prefix of cached images. Defaults to the upstream's name.
    prefix: Option<String> => { prefix },
    /// Host names under which this registry acts as a mirror of the upstream.
    mirrors: Vec<String> => { mirrors },
    user: String => {
        /// The username for the upstream. If empty, requests are anonymous.
        user
    },
    password: Option<SecretRef>,
    /// The token servers in other domains that may receive the credentials, as `HOST[:PORT]`.
    token_hosts: Vec<String>,
    /// Patterns of the repositories that may be cached. If empty, all are allowed.
    allow: Vec<String> => { allow },
    /// How long a cached tag is served before it is checked again, such as `10m`. By default, every pull checks it.
    tag_age: Option<String> => {
        /// How long a cached tag is served before it is revalidated; 0 selects the default for the tag's format.
        tag_age_seconds: u64 = duration_text
    },
    /// Require authentication for cache misses. Defaults to true if the upstream has credentials.
    #[schemars(with = "bool")]
    needs_login: Option<bool> => {
        /// Require authentication for cache misses. Defaults to true if the upstream has credentials.
        needs_login
    },
    /// Accept pushes to the cached repositories, for use during a migration.
    open: bool => { open },
    /// Evict images that are not pulled for this long, such as `30d`.
    keep: Option<String> => {
        /// Cached images that are not pulled for this long are evicted; 0 keeps them indefinitely.
        keep_seconds: u64 = duration_text
    },
    /// The cache size limit, such as `200GiB`.
    max_size: Option<String> => {
        /// The cache size limit; 0 means unlimited.
        max_bytes: u64 = size_text
    },
    /// A CA certificate to trust, in PEM format.
    ca: String,
    /// Cache the images that reporting clusters run. With credentials, this implies `needs_login`.
    cache_running: bool,
    /// The platforms to cache of those images. Defaults to linux/amd64 and linux/arm64.
    platforms: Vec<String> => {
        /// The platforms to cache of those images. If empty, linux/amd64 and linux/arm64.
        platforms
    },
    pins: Vec<UpstreamPin> => {
        /// Replaces the entire list of pinned images.
        pins
    },
    /// Renew Amazon ECR passwords automatically, using each node's AWS identity. To use an AWS access
    /// key instead, set `user` to its ID and `password` to its secret.
    ecr: bool => {
        /// Obtain and renew passwords through the Amazon ECR API. `user` and `password` are then an AWS access key; without
        /// them, each node uses its own AWS identity. Changing this setting removes the stored login.
        ecr
    },
    ecr_region: String => {
        /// The AWS region. If empty, it is derived from the registry's host name.
        ecr_region
    },
    ecr_endpoint: String => {
        /// The URL of the ECR API. If empty, the region's public endpoint is used.
        ecr_endpoint
    },
    /// Log in to Azure Container Registry with each node's Azure workload identity.
    acr: bool => {
        /// Log in to Azure Container Registry with each node's Azure workload identity. Changing this setting removes
        /// the stored login.
        acr
    },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct UpstreamTestQuery {
    /// The image to test. Defaults to a cached one
    pub image: Option<String>,
}

/// Response of `POST /api/v1/upstreams/{name}/test`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct UpstreamTest {
    pub name: String,
    /// The reason the test failed; null if no step failed.
    pub why: Option<String>,
    /// The steps of the test pull.
    #[serde(default)]
    pub steps: Vec<TestStep>,
}

/// Response of `DELETE /api/v1/upstreams/{name}` and of its preview.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UpstreamRemoved {
    pub name: String,
    /// The prefix under which the cached images remain.
    pub prefix: String,
}
