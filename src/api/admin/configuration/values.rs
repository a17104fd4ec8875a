//! Converts durations, sizes, times and grants between their text in a file and their stored form.
//!
//! Formatting is exact, so that a dump parses to the same values. A stored 0 means "not set".

use crate::api::admin::configuration::kind::{Error, invalid};
use crate::model::access::Grant;
use crate::model::access::networks::{NO_NETWORKS, Networks};
use crate::model::proto::state::v1 as pb;
use crate::model::timestamp;
use crate::model::units;

const EXPIRY_SEPARATOR: &str = " until ";
const DURATION_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];

pub fn format_duration(ms: u64) -> Option<String> {
    let mut units = DURATION_UNITS.iter();
    let (name, unit) = units.find(|(_, unit)| ms.is_multiple_of(*unit))?;
    (ms > 0).then(|| format!("{}{name}", ms / unit))
}

pub fn format_size(bytes: u64) -> Option<String> {
    units::exact_size(bytes)
}

pub fn format_time(at_ms: u64) -> Option<String> {
    timestamp::format(at_ms).filter(|_| at_ms > 0)
}

/// Parses a duration to milliseconds.
pub fn parse_duration(field: &str, text: Option<&str>) -> Result<u64, Error> {
    let duration = text.map(units::duration).transpose();
    let duration = duration.map_err(|error| invalid(field, error))?;
    Ok(u64::try_from(duration.unwrap_or_default().as_millis()).unwrap_or(u64::MAX))
}

pub fn parse_size(field: &str, text: Option<&str>) -> Result<u64, Error> {
    let size = text.map_or(Ok(0), units::size);
    size.map_err(|error| invalid(field, error))
}

/// Parses a time to Unix milliseconds.
pub fn parse_time(field: &str, text: Option<&str>) -> Result<u64, Error> {
    let Some(text) = text else {
        return Ok(0);
    };
    let at_ms = timestamp::parse(text).filter(|at_ms| format_time(*at_ms).is_some());
    at_ms.ok_or_else(|| {
        let message =
            format!("{text:?} is not a valid time; use a form such as 2040-01-01T00:00:00Z");
        invalid(field, message)
    })
}

pub fn parse_grants(texts: &[String]) -> Result<Vec<pb::GrantRecord>, Error> {
    let mut records = Vec::new();
    for text in texts {
        let (grant, expiry) = match text.split_once(EXPIRY_SEPARATOR) {
            Some((grant, expiry)) => (grant, Some(expiry)),
            None => (text.as_str(), None),
        };
        let parsed = grant.parse::<Grant>();
        let mut grant = parsed.map_err(|error| invalid("grants", error))?;
        grant.expires_at_ms = parse_time("grants", expiry)?;
        records.push(pb::GrantRecord::from(&grant));
    }
    Ok(records)
}

pub fn format_grants(records: &[pb::GrantRecord]) -> Vec<String> {
    let grants = records
        .iter()
        .filter_map(|grant| Grant::try_from(grant).ok());
    let texts = grants.map(|grant| match format_time(grant.expires_at_ms) {
        Some(expiry) => format!("{grant}{EXPIRY_SEPARATOR}{expiry}"),
        None => grant.to_string(),
    });
    sorted(texts.collect())
}

/// Rejects a new value that is not a certificate, such as the path of one. Drops private keys, because
/// a CA is not treated as a secret.
pub fn parse_ca(text: &str, old: &str) -> Result<String, Error> {
    if !text.is_empty() && text != old && !text.contains("-----BEGIN CERTIFICATE-----") {
        return Err(invalid(
            "ca",
            "the CA must be one or more certificates in PEM format",
        ));
    }
    let (mut kept, mut is_in_key) = (String::new(), false);
    for line in text.split_inclusive('\n') {
        let is_key_boundary = line.contains("PRIVATE KEY-----");
        if !is_in_key && !is_key_boundary {
            kept += line;
        }
        is_in_key = (is_in_key || is_key_boundary) && !line.contains("-----END ");
    }
    Ok(kept)
}

/// Returns the canonical form of a list whose order does not matter.
pub fn sorted(mut texts: Vec<String>) -> Vec<String> {
    texts.sort();
    texts.dedup();
    texts
}

/// Returns the declared value, or `default` if there is none.
pub fn or_default(value: Option<&String>, default: &str) -> String {
    value.map_or(default, String::as_str).to_owned()
}

/// Parses the networks of an account. Returns `None` for no limit.
pub fn parse_networks(items: &[String]) -> Result<Option<Networks>, String> {
    match items.join(",").as_str() {
        _ if items.is_empty() => Ok(None),
        "any" => Ok(None),
        NO_NETWORKS => Err("must list networks, or be `any` for no limit".to_owned()),
        text => Networks::parse_rule(text).map(Some),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_ca_keeps_only_its_certificates() {
        let block = |label| format!("-----BEGIN {label}-----\r\nAAAA\r\n-----END {label}-----\r\n");
        let (certificate, key) = (block("CERTIFICATE"), block("EC PRIVATE KEY"));
        let combined = format!("{certificate}{key}{certificate}");
        assert_eq!(parse_ca(&combined, "").ok(), Some(certificate.repeat(2)));
        assert!(parse_ca(&key, "").is_err() && parse_ca("junk", "").is_err());
        assert_eq!(parse_ca(&key, &key).ok(), Some(String::new()));
    }

    proptest! {
        #[test]
        fn formatted_values_parse_to_the_same_value(base in 0u64..4_000_000, scale in 0usize..4) {
            let value = base * [1, 1000, 1 << 20, 3_600_000][scale];
            prop_assert_eq!(parse_duration("", format_duration(value).as_deref()).ok(), Some(value));
            prop_assert_eq!(parse_size("", format_size(value).as_deref()).ok(), Some(value));
            let grant = pb::GrantRecord { pattern: "a/*".into(), rights: 1, expires_at_ms: value };
            let grants = vec![grant];
            prop_assert_eq!(parse_grants(&format_grants(&grants)).ok(), Some(grants));
        }
    }
}
