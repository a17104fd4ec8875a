//! Header names and helpers for the distribution API: entity tags, conditions and warnings.
//!
//! The entity tag of a blob or manifest is its digest in quotes.

use std::time::Duration;

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::model::drill_checks::DRILL_HEADER;
use crate::model::node_survey::CLIENT_HEADER;
use crate::model::oci::Digest;
use crate::registry::Source;

pub const API_VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
pub const CONTENT_DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");
pub const UPLOAD_UUID: HeaderName = HeaderName::from_static("docker-upload-uuid");
pub const OCI_SUBJECT: HeaderName = HeaderName::from_static("oci-subject");
pub const OCI_TAG: HeaderName = HeaderName::from_static("oci-tag");
pub const OCI_FILTERS_APPLIED: HeaderName = HeaderName::from_static("oci-filters-applied");
/// Response header with the request ID.
pub const REQUEST: HeaderName = HeaderName::from_static("roadstead-request");
/// Response header with the region that served the request.
pub const REGION: HeaderName = HeaderName::from_static("roadstead-region");
/// Response header of a health check with the address that network rules match.
pub(crate) const CLIENT: HeaderName = HeaderName::from_static(CLIENT_HEADER);
/// Response header with the position in the replicated log that this node has applied.
pub const INDEX: HeaderName = HeaderName::from_static("roadstead-index");
/// Response header with a blob's source: local storage, a peer or an upstream.
pub const SOURCE: HeaderName = HeaderName::from_static("roadstead-source");
/// Request header that restricts the response to complete images.
pub const COMPLETE_ONLY: HeaderName = HeaderName::from_static("roadstead-whole");
/// Marks a manifest HEAD as a test of the network path, which does not count as a pull.
pub(crate) const PROBE: HeaderName = HeaderName::from_static("roadstead-probe");
/// Marks the GET of a manifest or blob as a drill's read of a real image.
pub(crate) const DRILL: HeaderName = HeaderName::from_static(DRILL_HEADER);
/// Marks a manifest PUT as an import. The value is the tag's Unix time in ms, or 0 if unknown.
pub const IMPORT: HeaderName = HeaderName::from_static("roadstead-import");
/// Response header with the age of a read that the leader could not confirm.
pub const STALENESS: HeaderName = HeaderName::from_static("roadstead-staleness-ms");

/// The specification's limit on the total size of a response's warnings.
const MAX_WARNING_BYTES: usize = 4096;

/// Converts text to a header value. Invalid text becomes `?`, so untrusted input cannot fail here.
pub fn value(text: impl Into<String>) -> HeaderValue {
    let text = text.into();
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static("?"))
}

/// Returns the first value of a header, if it is valid ASCII.
pub fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

pub fn etag(digest: &Digest) -> HeaderValue {
    value(["\"", digest.algorithm().as_str(), ":", digest.hex(), "\""].concat())
}

/// Returns the unquoted entity tags of all `If-Match` or `If-None-Match` headers, including `*`.
///
/// An unreadable header yields a tag that matches nothing, so a condition is never dropped.
pub fn entity_tags(headers: &HeaderMap, name: HeaderName) -> Vec<String> {
    let mut tags = Vec::new();
    for line in headers.get_all(name) {
        let line = line.to_str().unwrap_or("?");
        tags.extend(line.split(',').map(|tag| unquote(tag).to_owned()));
    }
    tags
}

fn unquote(tag: &str) -> &str {
    let tag = tag.trim();
    tag.strip_prefix("W/").unwrap_or(tag).trim_matches('"')
}

/// Returns whether `If-None-Match` matches `digest` (RFC 9110, section 13.1.2).
pub fn is_not_modified(headers: &HeaderMap, digest: &Digest) -> bool {
    if !headers.contains_key(header::IF_NONE_MATCH) {
        return false;
    }
    let digest = digest.to_string();
    entity_tags(headers, header::IF_NONE_MATCH)
        .iter()
        .any(|tag| tag == "*" || *tag == digest)
}

/// Returns whether `If-Range` is absent or matches `digest` (RFC 9110, section 13.1.5).
pub fn allows_range(headers: &HeaderMap, digest: &Digest) -> bool {
    let line = headers.get(header::IF_RANGE).map(HeaderValue::to_str);
    line.is_none_or(|line| line.is_ok_and(|tag| unquote(tag) == digest.to_string()))
}

/// Appends a `Warning: 299 - "text"` header for each warning, up to the size limit.
pub fn add_warnings<'a>(headers: &mut HeaderMap, warnings: impl IntoIterator<Item = &'a str>) {
    let mut remaining = MAX_WARNING_BYTES;
    for warning in warnings {
        let line = format!("299 - \"{}\"", sanitize(warning));
        if line.len() > remaining {
            return;
        }
        remaining -= line.len();
        headers.append(header::WARNING, value(line));
    }
}

/// Replaces the characters that cannot appear in a quoted header string.
fn sanitize(text: &str) -> String {
    text.chars()
        .map(|c| match c {
            '"' | '\\' => '\'',
            c if c.is_ascii_graphic() || c == ' ' => c,
            _ => '?',
        })
        .collect()
}

/// Marks a response as possibly stale. Does nothing if `staleness` is `None`.
pub fn add_staleness(headers: &mut HeaderMap, staleness: Option<Duration>) {
    let Some(age) = staleness else { return };
    let ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
    headers.insert(STALENESS, HeaderValue::from(ms));
    let warning = format!(
        "this region cannot reach the leader: pushes from the last {} s may be missing",
        age.as_secs().saturating_add(1)
    );
    add_warnings(headers, [warning.as_str()]);
}

/// Returns the value of the [`SOURCE`] header.
pub fn source_text(source: &Source) -> String {
    match source {
        Source::Local => "local".to_owned(),
        Source::Peer(region) => format!("peer:{region}"),
        Source::Upstream(name) => format!("upstream:{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    fn digest() -> Digest {
        Digest::of(Algorithm::Sha256, b"x")
    }

    fn header_map(name: HeaderName, lines: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for line in lines {
            headers.append(name.clone(), line.parse().unwrap());
        }
        headers
    }

    #[test]
    fn if_none_match_accepts_every_etag_form() {
        let digest = digest();
        let matches =
            |lines: &[&str]| is_not_modified(&header_map(header::IF_NONE_MATCH, lines), &digest);
        for line in [
            format!("\"{digest}\""),
            format!("W/\"{digest}\""),
            digest.to_string(),
            "*".into(),
            format!("\"other\", \"{digest}\""),
        ] {
            assert!(matches(&[&line]), "{line}");
            assert!(matches(&["\"other\"", &line]), "{line}");
        }
        assert!(!matches(&[]));
        assert!(!matches(&["\"other\""]));
    }

    #[test]
    fn unreadable_condition_is_not_dropped() {
        assert_eq!(
            entity_tags(&header_map(header::IF_MATCH, &[""]), header::IF_MATCH),
            [""]
        );
        let mut headers = HeaderMap::new();
        headers.insert(header::IF_MATCH, HeaderValue::from_bytes(b"\xff").unwrap());
        assert_eq!(entity_tags(&headers, header::IF_MATCH), ["?"]);
        assert!(entity_tags(&HeaderMap::new(), header::IF_MATCH).is_empty());
    }

    #[test]
    fn if_range_must_match_digest() {
        let allows = |lines: &[&str]| allows_range(&header_map(header::IF_RANGE, lines), &digest());
        assert!(allows(&[]));
        assert!(allows(&[&format!("\"{}\"", digest())]));
        assert!(!allows(&["\"sha256:0\""]));
        assert!(!allows(&["Tue, 24 Nov 2026 00:00:00 GMT"]));
    }

    #[test]
    fn warnings_are_quoted_and_bounded() {
        let mut headers = HeaderMap::new();
        add_warnings(&mut headers, ["say \"x\"\r\né", "two"]);
        let lines: Vec<_> = headers.get_all(header::WARNING).iter().collect();
        assert_eq!(lines, ["299 - \"say 'x'???\"", "299 - \"two\""]);
        let long = "x".repeat(3000);
        let mut headers = HeaderMap::new();
        add_warnings(&mut headers, [long.as_str(), long.as_str()]);
        assert_eq!(headers.get_all(header::WARNING).iter().count(), 1);
    }

    #[test]
    fn marks_only_stale_reads() {
        let mut headers = HeaderMap::new();
        add_staleness(&mut headers, None);
        assert!(headers.is_empty());
        add_staleness(&mut headers, Some(Duration::from_millis(1500)));
        assert_eq!(headers[STALENESS], "1500");
        let warning = headers[header::WARNING].to_str().unwrap();
        assert!(warning.starts_with("299 - \""));
    }
}
