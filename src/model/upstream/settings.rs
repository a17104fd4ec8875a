//! An upstream's settings: validates them, and tells which hosts, paths and repositories they claim.

use std::fmt;
use std::time::Duration;

use crate::model::oci::{RepositoryName, Tag};
use crate::model::policy::{ALL, matches_glob};
use crate::model::proto::state::v1::{Pin, UpstreamRecord};
use crate::model::upstream::ecr::EcrApi;
use crate::model::upstream::names::RemoteName;
use crate::model::validation::check_name;

/// The host names by which clients refer to Docker Hub. The first is canonical.
const DOCKER_HUB_HOSTS: [&str; 4] = [
    "docker.io",
    "index.docker.io",
    "registry-1.docker.io",
    "hub.docker.com",
];
pub(crate) const DOCKER_HUB_ADDRESS: &str = "https://registry-1.docker.io";
/// How long the result of a check of a tag is used by default.
pub(crate) const DEFAULT_TAG_TTL: Duration = Duration::from_secs(2);
/// The maximum number of repository patterns, of mirror hosts, and of platforms per pin.
const MAX_LIST_LEN: usize = 100;
const MAX_PINS: usize = 200;

/// The reason why an upstream's settings are invalid.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct UpstreamInvalid(String);

/// An upstream registry with validated settings.
#[derive(Clone)]
pub struct Upstream {
    pub name: String,
    /// The prefix of the local repositories that cache this upstream. If it is empty, the upstream
    /// covers every repository that no other upstream does.
    pub prefix: String,
    pub settings: UpstreamRecord,
}

/// An image that is kept up to date and completely cached, even if no client pulls it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pinned {
    /// The local repository name.
    pub repository: RepositoryName,
    pub tag: Tag,
    /// The platforms to cache. An empty list means all.
    pub platforms: Vec<String>,
}

/// Omits the password.
impl fmt::Debug for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "upstream {} ({})", self.name, self.settings.host)
    }
}

fn invalid<T>(reason: impl Into<String>) -> Result<T, UpstreamInvalid> {
    Err(UpstreamInvalid(reason.into()))
}

/// Returns whether `text` is a host with an optional port, and has no other URL syntax.
fn is_authority(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b".-:[]".contains(&b);
    (1..=255).contains(&host.len())
        && host.bytes().all(is_allowed)
        && port.is_none_or(|port| port.parse::<u16>().is_ok())
}

/// Parses an address such as `docker.io`, `registry.example.com:5000` or `http://127.0.0.1:5000`.
/// Returns the base URL for requests and the host name that image references use.
pub fn parse_address(text: &str) -> Result<(String, String), UpstreamInvalid> {
    // The general error would quote the password.
    if text.contains('@') {
        return invalid(
            "a registry address must not contain credentials; set the user and password separately",
        );
    }
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let text = text.strip_suffix("/v2").unwrap_or(&text);
    let (scheme, host) = text.split_once("://").unwrap_or(("https", text));
    if !["http", "https"].contains(&scheme) || !is_authority(host) {
        return invalid(format!(
            "{text:?} is not a valid registry address; use a form such as docker.io or https://HOST:PORT"
        ));
    }
    Ok(if DOCKER_HUB_HOSTS.contains(&host) {
        (DOCKER_HUB_ADDRESS.into(), DOCKER_HUB_HOSTS[0].into())
    } else {
        (format!("{scheme}://{host}"), host.to_owned())
    })
}

pub(crate) fn check_platforms(platforms: &[String]) -> Result<(), UpstreamInvalid> {
    let is_platform_char = |b: u8| b.is_ascii_alphanumeric() || b"/._-".contains(&b);
    let are_platforms = platforms.iter().all(|platform| {
        platform.len() <= 100 && platform.contains('/') && platform.bytes().all(is_platform_char)
    });
    if !are_platforms || platforms.len() > MAX_LIST_LEN {
        return invalid(format!(
            "invalid platform list; use platforms such as linux/amd64, at most {MAX_LIST_LEN} per image"
        ));
    }
    Ok(())
}

/// Validates the hosts of approved token servers.
pub(crate) fn check_token_hosts(hosts: &[String]) -> Result<(), UpstreamInvalid> {
    if hosts.len() > MAX_LIST_LEN || !hosts.iter().all(|host| is_authority(host)) {
        return invalid(format!(
            "invalid token hosts; use a form such as auth.example.com or auth.example.com:8443, at most {MAX_LIST_LEN}"
        ));
    }
    Ok(())
}

impl Upstream {
    /// Returns the policy prefix that covers all repositories of this upstream.
    pub(crate) fn policy_prefix(&self) -> &str {
        match self.prefix.as_str() {
            "" => ALL,
            prefix => prefix,
        }
    }

    /// Validates the name and settings of an upstream.
    pub(crate) fn from_record(
        name: &str,
        settings: UpstreamRecord,
    ) -> Result<Upstream, UpstreamInvalid> {
        check_name(name).map_err(UpstreamInvalid)?;
        let prefix = settings.prefix.clone();
        match prefix.parse::<RepositoryName>() {
            Err(_) if prefix.is_empty() && settings.open => {}
            Err(_) if prefix.is_empty() => {
                return invalid(
                    "an empty prefix would make every repository read-only; set a prefix, or allow \
                     pushes with `--open true`",
                );
            }
            Err(error) => return invalid(format!("invalid prefix: {error}")),
            Ok(_) => {}
        }
        let (address, host) = parse_address(&settings.address)?;
        if address != settings.address && host != settings.host {
            return invalid(format!(
                "{:?} is not a valid registry address",
                settings.address
            ));
        }
        if let Some(mirror) = settings.mirrors.iter().find(|name| !is_authority(name)) {
            return invalid(format!(
                "{mirror:?} is not a valid host name; use a form such as docker.example.com"
            ));
        }
        let is_glob = |glob: &str| {
            let is_allowed =
                |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b"_.-/*?".contains(&b);
            (1..=255).contains(&glob.len()) && glob.bytes().all(is_allowed)
        };
        if let Some(glob) = settings.allow.iter().find(|glob| !is_glob(glob)) {
            return invalid(format!(
                "{glob:?} is not a valid repository pattern; use a form such as library/*"
            ));
        }
        if settings.allow.len() > MAX_LIST_LEN || settings.mirrors.len() > MAX_LIST_LEN {
            return invalid(format!(
                "an upstream can have at most {MAX_LIST_LEN} repository patterns and {MAX_LIST_LEN} mirror hosts"
            ));
        }
        if settings.user.is_empty() != settings.password.is_empty() {
            return invalid("the user and the password must be set together");
        }
        EcrApi::of(&settings).map_err(UpstreamInvalid)?;
        let upstream = Upstream {
            name: name.to_owned(),
            prefix,
            settings,
        };
        if upstream.settings.pins.len() > MAX_PINS {
            return invalid(format!("at most {MAX_PINS} images can be pinned"));
        }
        for pin in &upstream.settings.pins {
            check_platforms(&pin.platforms)?;
            if upstream.resolve_pin(pin).is_none() {
                let image: String = pin.image.chars().take(300).collect();
                return invalid(format!(
                    "{image:?} cannot be pinned: write it as library/nginx:1.29"
                ));
            }
        }
        Ok(upstream)
    }

    pub(super) fn is_docker_hub(&self) -> bool {
        self.settings.host == DOCKER_HUB_HOSTS[0]
    }

    fn resolve_pin(&self, pin: &Pin) -> Option<Pinned> {
        let (remote, tag) = pin.image.split_once(':')?;
        let repository = self.cache_of(&RemoteName::from_reference(&remote.parse().ok()?))?;
        // Accept only the canonical name, so that unpinning by the same name finds the pin.
        (self.remote_name(&repository)? == remote).then_some(Pinned {
            repository,
            tag: tag.parse().ok()?,
            platforms: pin.platforms.clone(),
        })
    }

    pub fn pins(&self) -> impl Iterator<Item = Pinned> {
        let pins = self.settings.pins.iter();
        pins.filter_map(|pin| self.resolve_pin(pin))
    }

    /// Returns whether the allow list permits a repository, given by its upstream name.
    pub(crate) fn allows(&self, remote: &str) -> bool {
        let allow = &self.settings.allow;
        let is_match = |glob: &String| matches_glob(glob.as_bytes(), remote.as_bytes());
        allow.is_empty() || allow.iter().any(is_match)
    }

    /// Returns how long a cached tag is served before it is checked again. It is the same for all tags.
    pub(crate) fn tag_ttl(&self, _tag: &Tag) -> Duration {
        match self.settings.tag_age_ms {
            0 => DEFAULT_TAG_TTL,
            ttl_ms => Duration::from_millis(ttl_ms),
        }
    }

    /// Returns whether a reference with this host is pulled from the upstream or from its cache.
    pub(crate) fn serves_host(&self, host: &str) -> bool {
        self.matches_registry_host(host) || self.matches_mirror_host(host)
    }

    /// Returns whether `host`, from the `ns` parameter or an image reference, names this upstream.
    pub(super) fn matches_registry_host(&self, host: &str) -> bool {
        self.settings.host.eq_ignore_ascii_case(host)
            || self.is_docker_hub()
                && DOCKER_HUB_HOSTS.contains(&host.to_ascii_lowercase().as_str())
    }

    /// Returns whether `host`, with or without its port, is one of this upstream's mirror hosts.
    pub(crate) fn matches_mirror_host(&self, host: &str) -> bool {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
        let mut mirrors = self.settings.mirrors.iter();
        mirrors.any(|mirror| mirror.eq_ignore_ascii_case(host) || mirror.eq_ignore_ascii_case(name))
    }

    /// Returns whether the URL path before `/v2/` selects this upstream: its prefix or name, either
    /// alone or in the layout of Nexus or Artifactory.
    pub(super) fn matches_path(&self, path: &str) -> bool {
        let path = ["repository/", "artifactory/api/docker/"]
            .iter()
            .find_map(|base| path.strip_prefix(base))
            .unwrap_or(path);
        path == self.prefix || path == self.name
    }

    /// Describes the prefix, registry or mirror host that both upstreams claim, if there is one.
    pub(crate) fn conflict_with(&self, other: &Upstream) -> Option<String> {
        let is_within = |inner: &Upstream, outer: &Upstream| {
            let rest = inner.prefix.strip_prefix(&outer.prefix);
            let is_below = rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
            inner.prefix == outer.prefix || is_below && !outer.prefix.is_empty()
        };
        if is_within(self, other) || is_within(other, self) {
            return Some(format!("the prefix {:?}", other.prefix));
        }
        if self.settings.host == other.settings.host {
            return Some(format!("the registry {}", other.settings.host));
        }
        let mut mirrors = self.settings.mirrors.iter();
        let mirror = mirrors.find(|mirror| other.matches_mirror_host(mirror));
        mirror.map(|mirror| format!("the host {mirror}"))
    }
}

/// Returns the upstream that `repository` caches. An upstream without a prefix is the fallback.
pub fn owner<'a>(upstreams: &'a [Upstream], repository: &RepositoryName) -> Option<&'a Upstream> {
    let mut with_prefix = upstreams
        .iter()
        .filter(|upstream| !upstream.prefix.is_empty());
    let owner = with_prefix.find(|upstream| upstream.remote_name(repository).is_some());
    owner.or_else(|| upstreams.iter().find(|upstream| upstream.prefix.is_empty()))
}
