//! Checks that the settings of scanners, upstreams, webhooks and reports have in common.

use crate::model::access::is_secure_url;
use crate::model::oci::RepositoryName;

const MAX_REPORT_NAME_BYTES: usize = 63;

/// Fails with a message for the user unless `name` is one component of a repository name.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.contains('/') || name.parse::<RepositoryName>().is_err() {
        return Err(format!(
            "{name:?} is not a valid name; use a-z, 0-9 and dashes, and start and end with a letter or digit"
        ));
    }
    Ok(())
}

/// Like [`check_name`], for a report of images in use. Each of its images stores the name.
pub fn check_report_name(name: &str) -> Result<(), String> {
    if name.len() > MAX_REPORT_NAME_BYTES {
        return Err(format!(
            "the name of a report can have at most {MAX_REPORT_NAME_BYTES} characters"
        ));
    }
    check_name(name)
}

/// Like [`is_secure_url`], but also accepts plain HTTP, which services inside a cluster often use.
pub fn is_http_url(url: &str) -> bool {
    match url.strip_prefix("http://") {
        Some(rest) => is_secure_url(&format!("https://{rest}")),
        None => is_secure_url(url),
    }
}

/// Returns whether `text` is a single line of printable ASCII, as a header value must be.
pub fn is_printable_ascii(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_graphic() || b == b' ')
}
