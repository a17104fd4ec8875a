//! The `findings` and `excepted` policies, which decide the vulnerabilities that block a pull.
//!
//! A finding is one vulnerability in one package. A stored scan result (`FindingsRecord`) counts
//! all findings by severity, but lists only the most severe ones, in `worst`.

use std::collections::HashSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::model::policy::key::{Invalid, Key};
use crate::model::proto::state::v1 as pb;
use crate::model::timestamp;

/// The severity of a vulnerability, from lowest to highest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    #[default]
    Unknown,
    Negligible,
    Low,
    Medium,
    High,
    Critical,
}

impl Severity {
    pub const ALL: [Severity; 6] = [
        Severity::Unknown,
        Severity::Negligible,
        Severity::Low,
        Severity::Medium,
        Severity::High,
        Severity::Critical,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Severity::Unknown => "unknown",
            Severity::Negligible => "negligible",
            Severity::Low => "low",
            Severity::Medium => "medium",
            Severity::High => "high",
            Severity::Critical => "critical",
        }
    }

    /// Parses a scanner's severity, ignoring case. Unrecognized text is [`Severity::Unknown`].
    pub(crate) fn parse_lenient(text: &str) -> Severity {
        let mut entries = Severity::ALL.into_iter();
        let found = entries.find(|severity| severity.as_str().eq_ignore_ascii_case(text));
        found.unwrap_or_default()
    }
}

/// The stored and JSON form of [`OFF`].
const ANY: &str = "any";
const OFF: &str = "off";
const WARN: &str = "warn:";

/// The `findings` policy, such as `any`, `high` or `warn:high`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The lowest severity that violates the policy, or `None` to allow every image.
    pub from: Option<Severity>,
    /// Whether a violation adds a warning instead of blocking the pull.
    pub only_warns: bool,
}

impl Findings {
    /// Parses a value that a user typed. `FromStr` stays strict, because the state machine uses it.
    pub(crate) fn from_input(text: &str) -> Result<Findings, Invalid> {
        match text {
            // Helm reads an unquoted `off` as a boolean.
            OFF | "false" => Ok(Findings::default()),
            text => text
                .parse()
                .map_err(|Invalid(message)| Invalid(message.replacen(ANY, OFF, 1))),
        }
    }

    /// Returns a stored value as it is shown to people.
    pub(crate) fn label(stored: &str) -> &str {
        if stored == ANY { OFF } else { stored }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.from.map_or(ANY, Severity::as_str);
        write!(f, "{}{name}", if self.only_warns { WARN } else { "" })
    }
}

impl FromStr for Findings {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Findings, Invalid> {
        let (only_warns, name) = match text.strip_prefix(WARN) {
            Some(name) => (true, name),
            None => (false, text),
        };
        let from = Severity::ALL
            .into_iter()
            .find(|severity| severity.as_str() == name);
        match (name, from) {
            (ANY, _) if !only_warns => Ok(Findings::default()),
            (_, Some(_)) => Ok(Findings { from, only_warns }),
            _ => Err(Invalid(format!(
                "{} must be any, or the lowest severity that blocks pulls: low, medium, high or \
                 critical; to only warn, use a form such as warn:high",
                Key::Findings
            ))),
        }
    }
}

const NONE: &str = "none";
pub(crate) const MAX_EXCEPTIONS: usize = 200;
const MAX_ID_LENGTH: usize = 100;

/// The `excepted` policy: a comma-separated list of vulnerabilities to ignore, such as
/// `CVE-2026-1234:2027-01-31`. Each exception lasts until the end of its date in UTC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Excepted(Arc<str>);

/// Parses one exception into its ID and its expiry in milliseconds since the Unix epoch.
fn parse_exception(text: &str) -> Option<(&str, u64)> {
    let (id, day) = text.rsplit_once(':')?;
    let is_id = |b: u8| b.is_ascii_alphanumeric() || b"-_.:/".contains(&b);
    let is_valid = (1..=MAX_ID_LENGTH).contains(&id.len()) && id.bytes().all(is_id);
    let end_ms = timestamp::end_of_day(timestamp::parse_date(day)?)?;
    is_valid.then_some((id, end_ms))
}

impl Excepted {
    pub fn none() -> Excepted {
        Excepted(NONE.into())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether `id` is excepted at the wall-clock time `now_ms`.
    pub fn has(&self, id: &str, now_ms: u64) -> bool {
        self.active(now_ms)
            .any(|excepted| excepted.eq_ignore_ascii_case(id))
    }

    /// Returns each exception with its end in Unix milliseconds.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.split(',').filter_map(parse_exception)
    }

    fn active(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        self.entries()
            .filter_map(move |(id, end_ms)| (now_ms < end_ms).then_some(id))
    }
}

/// The findings of one scan that violate a policy.
#[derive(Clone, Debug, PartialEq)]
pub struct Blocking {
    /// The most severe finding. If the scan result does not list it, `id` is a description and
    /// `package` is empty.
    pub worst: pb::Finding,
    pub count: usize,
}

/// Returns the findings at or above `threshold` that are not excepted, or `None` if there are none.
/// A finding that the result counts but does not list cannot be excepted.
pub fn blocking(
    result: &pb::FindingsRecord,
    threshold: Severity,
    excepted: &Excepted,
    now_ms: u64,
) -> Option<Blocking> {
    let counts = result.counts.iter().skip(threshold as usize);
    let mut count: usize = counts.map(|count| *count as usize).sum();
    if count == 0 {
        return None;
    }
    let excepted: HashSet<String> = excepted
        .active(now_ms)
        .map(str::to_ascii_uppercase)
        .collect();
    let mut worst = None;
    let listed = result.worst.iter();
    for finding in listed.filter(|finding| finding.severity >= threshold as u32) {
        if excepted.contains(&finding.id.to_ascii_uppercase()) {
            count = count.saturating_sub(1 + finding.duplicates as usize);
        } else {
            worst = worst.or(Some(finding));
        }
    }
    let unlisted = || pb::Finding {
        id: "an unlisted vulnerability".to_owned(),
        severity: threshold as u32,
        ..Default::default()
    };
    (count > 0).then(|| Blocking {
        worst: worst.cloned().unwrap_or_else(unlisted),
        count,
    })
}

impl FromStr for Excepted {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Excepted, Invalid> {
        let entries = || text.split(',');
        let is_list = entries().all(|entry| parse_exception(entry).is_some());
        if text == NONE || is_list && entries().count() <= MAX_EXCEPTIONS {
            Ok(Excepted(text.into()))
        } else {
            Err(Invalid(format!(
                "{} must be none, or up to {MAX_EXCEPTIONS} vulnerabilities to ignore, each with an expiry \
                 date, such as CVE-2026-1234:2027-01-31",
                Key::Excepted
            )))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;

    #[test]
    fn exception_expires_at_end_of_day() {
        let excepted: Excepted = "CVE-1:1970-01-02,GHSA-a-b:1970-01-03".parse().unwrap();
        assert!(excepted.has("CVE-1", 2 * DAY_MS - 1));
        assert!(!excepted.has("CVE-1", 2 * DAY_MS));
        assert!(excepted.has("GHSA-a-b", 2 * DAY_MS));
        assert!(!excepted.has("CVE-2", 0) && !Excepted::none().has("none", 0));
        for bad in [
            "",
            "CVE-1",
            "CVE-1:",
            "CVE-1:2026-02-30",
            "CVE 1:2026-01-01",
            "CVE-1:2026-01-01,",
        ] {
            assert!(bad.parse::<Excepted>().is_err(), "{bad}");
        }
    }

    #[test]
    fn parses_and_orders_severities() {
        assert!(Severity::Critical > Severity::High && Severity::Low > Severity::Unknown);
        assert_eq!(Severity::parse_lenient("CRITICAL"), Severity::Critical);
        assert_eq!(Severity::parse_lenient("None"), Severity::Unknown);
        let warns: Findings = "warn:high".parse().unwrap();
        assert!(warns.only_warns && warns.from == Some(Severity::High));
        assert_eq!(warns.to_string(), "warn:high");
        for bad in ["", "warn:any", "warn", "High"] {
            assert!(bad.parse::<Findings>().is_err(), "{bad}");
        }
    }

    #[test]
    fn exception_ignores_case() {
        let excepted: Excepted = "cve-2026-1111:2031-01-01".parse().unwrap();
        assert!(excepted.has("CVE-2026-1111", 0));
    }
}
