//! Parsers for configuration values.
//!
//! An error says what was expected, and reads as a sentence after the key's name ("must be ...").

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use reqwest::Url;

use crate::blobs::{Address, Backend};
use crate::consensus::Profile;
use crate::model::topology::{DeltaMode, Role};
use crate::model::units;
use crate::node::config::node::{JoinTokenSource, ListedNode};

/// The raw value of a key. The environment and the command line provide only text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Value {
    Text(String),
    Bool(bool),
    Integer(i64),
    List(Vec<String>),
    /// A TOML type that no key accepts, with its name for error messages.
    Other(&'static str),
}

impl Value {
    fn kind(&self) -> &'static str {
        match self {
            Value::Text(_) => "text",
            Value::Bool(_) => "a boolean",
            Value::Integer(_) => "a number",
            Value::List(_) => "a list",
            Value::Other(kind) => kind,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Text(text) => f.write_str(text),
            Value::Bool(value) => value.fmt(f),
            Value::Integer(number) => number.fmt(f),
            Value::List(items) => f.write_str(&items.join(",")),
            Value::Other(kind) => f.write_str(kind),
        }
    }
}

/// Stores a successfully parsed value in `slot`.
pub(super) fn put<T>(slot: &mut Option<T>, value: Result<T, String>) -> Result<(), String> {
    *slot = Some(value?);
    Ok(())
}

pub(super) fn path(value: Value) -> Result<PathBuf, String> {
    let text = text(value)?;
    if text == "~" || text.starts_with("~/") {
        Err(format!(
            "must be a path without ~, not {text:?}; only a shell expands ~"
        ))
    } else {
        local_path(&text)
    }
}

/// Parses a local path. Rejects a URL, including a bucket URL that lacks a slash (`s3:/bucket`).
pub(crate) fn local_path(text: &str) -> Result<PathBuf, String> {
    let is_url = text.split_once(':').is_some_and(|(scheme, rest)| {
        let is_scheme = scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c));
        let is_bucket = ["s3", "gs", "az"].contains(&scheme.to_ascii_lowercase().as_str());
        is_bucket || is_scheme && rest.starts_with("//")
    });
    if is_url {
        Err("must be a local path, not a URL".to_owned())
    } else {
        Ok(PathBuf::from(text))
    }
}

pub(super) fn token_file(value: Value) -> Result<JoinTokenSource, String> {
    path(value).map(JoinTokenSource::File)
}

pub(super) fn text(value: Value) -> Result<String, String> {
    match value {
        Value::Text(text) if !text.is_empty() => Ok(text),
        Value::Text(_) => Err("is empty; set a value or remove the key".to_owned()),
        other => Err(format!("must be a quoted string, not {}", other.kind())),
    }
}

pub(super) fn boolean(value: Value) -> Result<bool, String> {
    match value {
        Value::Bool(value) => Ok(value),
        Value::Text(text) if text == "true" => Ok(true),
        Value::Text(text) if text == "false" => Ok(false),
        Value::Text(text) => Err(format!("must be true or false, not {text:?}")),
        other => Err(format!("must be true or false, not {}", other.kind())),
    }
}

fn number(value: &Value) -> Option<u64> {
    match value {
        Value::Integer(number) => u64::try_from(*number).ok(),
        Value::Text(text) => text.trim().parse().ok(),
        _ => None,
    }
}

pub(super) fn integer_in_range(value: Value, low: u64, high: u64) -> Result<u64, String> {
    let number = number(&value).filter(|n| (low..=high).contains(n));
    number.ok_or_else(|| format!("must be an integer from {low} to {high}"))
}

/// Parses a number of seconds or a duration with units, from `low` to `high` seconds.
pub(super) fn seconds(value: Value, low: u64, high: u64) -> Result<Duration, String> {
    let amount = match (number(&value), &value) {
        (Some(seconds), _) => Some(Duration::from_secs(seconds)),
        (None, Value::Text(text)) => Some(units::duration(text)?),
        _ => None,
    };
    let range = Duration::from_secs(low)..=Duration::from_secs(high);
    amount.filter(|amount| range.contains(amount)).ok_or_else(|| {
        format!("must be from {low} to {high} seconds, given as a number or as a duration such as \"1h30m\"")
    })
}

/// Parses a number of `unit`s or a size with its own unit, and returns bytes. `low` and `high` are
/// in `unit`s.
pub(super) fn bytes(value: Value, unit: u64, low: u64, high: u64) -> Result<u64, String> {
    let amount = match (number(&value), &value) {
        (Some(number), _) => number.checked_mul(unit),
        (None, Value::Text(text)) => Some(units::size(text)?),
        _ => None,
    };
    let range = low * unit..=high * unit;
    amount
        .filter(|amount| range.contains(amount))
        .ok_or_else(|| {
            format!("must be an integer from {low} to {high}, or a size such as \"100 GiB\"")
        })
}

/// Parses a list, or comma-separated text as used in environment variables.
pub(super) fn list(value: Value) -> Result<Vec<String>, String> {
    match value {
        Value::List(items) => Ok(items),
        Value::Text(text) => Ok(text
            .split(',')
            .map(|i| i.trim().to_owned())
            .filter(|i| !i.is_empty())
            .collect()),
        other => Err(format!("must be a list of strings, not {}", other.kind())),
    }
}

pub(super) fn parsed<T: std::str::FromStr<Err: std::fmt::Display>>(
    value: Value,
) -> Result<T, String> {
    text(value)?
        .parse()
        .map_err(|error: T::Err| error.to_string())
}

pub(super) fn role(value: Value) -> Result<Role, String> {
    match text(value)?.as_str() {
        "voter" => Ok(Role::Voter),
        "learner" => Ok(Role::Learner),
        "witness" => Ok(Role::Witness),
        "standby" => Ok(Role::Standby),
        other => Err(format!(
            "must be voter, learner, witness or standby, not {other:?}"
        )),
    }
}

pub(super) fn delta_mode(value: Value) -> Result<DeltaMode, String> {
    match text(value)?.as_str() {
        "auto" => Ok(DeltaMode::Auto),
        "always" => Ok(DeltaMode::Always),
        "off" => Ok(DeltaMode::Off),
        other => Err(format!("must be auto, always or off, not {other:?}")),
    }
}

/// Parses the name of a Raft timing profile.
pub(super) fn profile(value: Value) -> Result<Profile, String> {
    text(value)?.parse()
}

/// Parses `IP:PORT`, `:PORT` (all IPv4 and IPv6 addresses) or `localhost:PORT`.
pub(super) fn listen(value: Value) -> Result<SocketAddr, String> {
    let text = text(value)?;
    let full = match text.split_once(':') {
        Some(("", port)) => format!("[::]:{port}"),
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        _ => text.clone(),
    };
    full.parse()
        .map_err(|_| format!("must be a listen address such as 127.0.0.1:5000, not {text:?}"))
}

pub(super) fn peer_addresses(items: Vec<String>) -> Result<Vec<String>, String> {
    items.into_iter().map(peer_address).collect()
}

pub(crate) fn peer_address(text: String) -> Result<String, String> {
    let address = text.rsplit_once(':').and_then(|(host, port)| {
        // A trailing dot names the same host in DNS.
        let host = host.trim_end_matches('.');
        let is_valid = !host.is_empty() && !host.contains(['/', ' ', '@']);
        let port = port
            .parse::<u16>()
            .ok()
            .filter(|port| is_valid && *port > 0)?;
        Some(format!("{host}:{port}"))
    });
    address.ok_or_else(|| format!("must be the HOST:PORT of a peer listener, not {text:?}"))
}

pub(super) fn urls(items: Vec<String>) -> Result<Vec<String>, String> {
    items.into_iter().map(url).collect()
}

/// Parses the URL of an object storage endpoint.
pub(super) fn endpoint(text: String) -> Result<Url, String> {
    let invalid = || format!("must be a URL such as https://s3.example.com, not {text:?}");
    Url::parse(&url(text.clone()).map_err(|_| invalid())?).map_err(|_| invalid())
}

/// Parses the arbiter's bucket URL. The error omits the value, which may contain a credential.
pub(super) fn arbiter_bucket(text: String) -> Result<Address, String> {
    match Backend::parse(&text) {
        Ok(Backend::Bucket(address)) => Ok(address),
        _ => Err("must be s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX; set an endpoint in arbiter.endpoint, and credentials in the environment".to_owned()),
    }
}

/// Parses the arbiter's endpoint, and refuses the parts of a URL that can hold a credential.
pub(super) fn arbiter_endpoint(text: String) -> Result<Url, String> {
    if text.contains(['@', '?', '#']) {
        return Err(
            "must not contain a user, a query or a fragment; credentials come from the environment"
                .to_owned(),
        );
    }
    endpoint(text)
}

/// Normalizes an HTTP URL as clients do: lowercase host, no default port and no trailing slash.
fn url(text: String) -> Result<String, String> {
    let invalid = || format!("must be a URL such as https://registry.example.com, not {text:?}");
    let mut url = Url::parse(text.trim()).map_err(|_| invalid())?;
    let host = url.host_str().unwrap_or_default();
    let host = host.trim_end_matches('.').to_owned();
    if !matches!(url.scheme(), "http" | "https") || host.is_empty() {
        return Err(invalid());
    }
    url.set_host(Some(&host)).map_err(|_| invalid())?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Parses the URL of an OpenTelemetry collector.
pub(super) fn collector(text: String) -> Result<String, String> {
    if cfg!(not(feature = "traces")) {
        return Err("is not supported by this build; rebuild with `--features traces`".to_owned());
    }
    url(text)
}

/// Validates a log level or a `target=level,…` filter.
pub(super) fn level(value: Value) -> Result<String, String> {
    let text = text(value)?;
    let is_valid = text.split(',').all(|part| {
        let level = part.split_once('=').map_or(part, |(_, level)| level);
        level
            .trim()
            .parse::<tracing::metadata::LevelFilter>()
            .is_ok()
    });
    if is_valid {
        Ok(text)
    } else {
        Err(format!(
            "must be error, warn, info, debug or trace, not {text:?}"
        ))
    }
}

/// Parses the log format, and returns whether it is JSON.
pub(super) fn format(value: Value) -> Result<bool, String> {
    match text(value)?.as_str() {
        "text" => Ok(false),
        "json" => Ok(true),
        other => Err(format!("must be text or json, not {other:?}")),
    }
}

/// Parses entries of the form `REGION=HOST:PORT`.
pub(super) fn listed_nodes(entries: Vec<String>) -> Result<Vec<ListedNode>, String> {
    let (mut nodes, mut addresses) = (Vec::new(), BTreeSet::new());
    for entry in entries {
        let Some((region, address)) = entry.split_once('=') else {
            return Err(format!(
                "must contain entries of the form REGION=HOST:PORT, not {entry:?}"
            ));
        };
        let region = region
            .parse()
            .map_err(|error| format!("is invalid: {error}"))?;
        let address = peer_address(address.to_owned())?;
        if !addresses.insert(address.clone()) {
            return Err(format!(
                "lists {address} twice; every node needs its own address"
            ));
        }
        nodes.push(ListedNode { region, address });
    }
    Ok(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn string(text: &str) -> Value {
        Value::Text(text.to_owned())
    }

    #[test]
    fn listen_address_host_is_optional() {
        let listen = |text: &str| listen(string(text));
        for (text, expected) in [
            (":5000", "[::]:5000"),
            ("localhost:5000", "127.0.0.1:5000"),
            ("[::1]:5000", "[::1]:5000"),
        ] {
            assert_eq!(listen(text).unwrap(), expected.parse().unwrap());
        }
        assert!(listen("5000").is_err());
    }

    #[test]
    fn a_path_cannot_be_a_url() {
        let parse = |text: &str| path(string(text));
        for url in ["s3://b/x", "S3:/b", "gs:b", "https://h/ca.crt", "file:///x"] {
            assert!(parse(url).unwrap_err().contains("not a URL"), "{url}");
        }
        for local in ["/a", "a", "./s3://b", "/mnt/http://x", "backup-12:00/x"] {
            assert_eq!(parse(local), Ok(PathBuf::from(local)));
        }
    }

    #[test]
    fn parses_sizes_and_durations_with_units() {
        let minutes = |value| seconds(value, 1, 86_400).map(|time| time.as_secs() / 60);
        for value in [Value::Integer(5400), string("5400"), string("1h30m")] {
            assert_eq!(minutes(value), Ok(90));
        }
        for (text, message) in [("2d", "from 1 to 86400"), ("soon", "\"soon\"")] {
            assert!(minutes(string(text)).unwrap_err().contains(message));
        }
        let gib = |value| bytes(value, 1 << 30, 0, 1 << 20);
        assert_eq!(gib(Value::Integer(10)), Ok(10 << 30));
        for text in ["10", "10 GiB", "10240MiB"] {
            assert_eq!(gib(string(text)), Ok(10 << 30));
        }
        assert_eq!(gib(string("10GB")), Ok(10_000_000_000));
        assert!(gib(Value::Integer(-1)).is_err() && gib(string("10G")).is_err());
    }

    #[test]
    fn normalizes_urls_and_peer_addresses() {
        let normalize = |text: &str| urls(vec![text.to_owned()]).map(|urls| urls.concat());
        for text in [
            "https://registry.example.com",
            "https://registry.example.com/",
            "HTTPS://Registry.Example.com.:443/",
        ] {
            let normalized = normalize(text).unwrap();
            assert_eq!(normalized, "https://registry.example.com", "{text}");
        }
        let with_port = "http://10.0.0.1:5000";
        assert_eq!(normalize(with_port).unwrap(), with_port);
        for invalid in ["registry.example.com", "https://", "ftp://x", "https://a b"] {
            assert!(normalize(invalid).is_err(), "{invalid}");
        }
        let peer = |text: &str| peer_address(text.to_owned());
        assert_eq!(peer("r1.example.com.:5010").unwrap(), "r1.example.com:5010");
        assert!(peer("r1.example.com").is_err());
        let home = path(string("~/data")).unwrap_err();
        assert!(home.contains("only a shell"), "{home}");
    }
}
