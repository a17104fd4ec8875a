//! Compares the versions of a scanner's vulnerability database, and evaluates its age. Performs no I/O.
//!
//! A *version* is the text that is stored with each scan result: the scanner's version, a space and
//! the update time of its database. The time is empty if the scanner has reported none.

use jiff::Timestamp;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// A database for which the scanner announces no update is due at this age.
const DEFAULT_UPDATE_INTERVAL_MS: u64 = DAY_MS;
/// A database of this age causes a warning.
const MAX_AGE_MS: u64 = 3 * DAY_MS;
/// An update time that is further in the future is ignored, because it would stop all rescans.
const MAX_CLOCK_OFFSET_MS: u64 = DAY_MS;

/// Parses an RFC 3339 time to Unix milliseconds.
pub fn parse_time(text: &str) -> Option<u64> {
    let time: Timestamp = text.parse().ok()?;
    time.as_millisecond().try_into().ok()
}

/// Returns the update time in `version`, in Unix milliseconds.
pub fn updated_at_ms(version: &str, now_ms: u64) -> Option<u64> {
    let (_, time) = version.rsplit_once(' ')?;
    parse_time(time).filter(|at_ms| *at_ms <= now_ms.saturating_add(MAX_CLOCK_OFFSET_MS))
}

/// Returns whether `version` outdates the results of `earlier`. The replicas of an adapter can have
/// different databases, so an older one does not. Versions without a time only have to differ.
pub fn is_newer(version: &str, earlier: &str, now_ms: u64) -> bool {
    match (
        updated_at_ms(version, now_ms),
        updated_at_ms(earlier, now_ms),
    ) {
        (Some(at_ms), Some(earlier_ms)) => at_ms > earlier_ms,
        // The same scanner has lost its database, which it downloads again for the next scan.
        (None, Some(_)) if version.ends_with(' ') => !earlier.starts_with(version),
        _ => version != earlier,
    }
}

/// Returns whether a database is old enough for a warning.
pub fn is_old(updated_at_ms: u64, now_ms: u64) -> bool {
    now_ms.saturating_sub(updated_at_ms) >= MAX_AGE_MS
}

/// Returns whether the scanner should have a newer database by now.
pub fn is_update_due(updated_at_ms: u64, next_update_ms: Option<u64>, now_ms: u64) -> bool {
    let due_ms = next_update_ms.unwrap_or(updated_at_ms.saturating_add(DEFAULT_UPDATE_INTERVAL_MS));
    due_ms <= now_ms || is_old(updated_at_ms, now_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_newer_database_outdates_results() {
        let now_ms = parse_time("2026-03-03T00:00:00Z").unwrap();
        let (older, newer) = ("v1 2026-03-01T00:00:00Z", "v1 2026-03-02T00:00:00Z");
        for (version, earlier, expected) in [
            (newer, older, true),
            (older, newer, false),
            (newer, newer, false),
            ("v1 2026-03-02T01:00:00+01:00", newer, false),
            ("v2 2026-03-01T00:00:00Z", newer, false),
            ("v1 ", newer, false),
            ("v2 ", newer, true),
            (newer, "v1 ", true),
            ("v1 ", "v1 ", false),
            ("v1 build-8", "v1 build-7", true),
            (newer, "v1 2099-01-01T00:00:00Z", true),
        ] {
            let found = is_newer(version, earlier, now_ms);
            assert_eq!(found, expected, "{version:?} after {earlier:?}");
        }
    }

    #[test]
    fn an_update_is_due_when_announced_or_after_a_day() {
        for (next_update_ms, now_ms, expected) in [
            (Some(100), 99, false),
            (Some(100), 100, true),
            (None, DAY_MS - 1, false),
            (None, DAY_MS, true),
            (Some(u64::MAX), MAX_AGE_MS - 1, false),
            (Some(u64::MAX), MAX_AGE_MS, true),
        ] {
            let found = is_update_due(0, next_update_ms, now_ms);
            assert_eq!(found, expected, "{next_update_ms:?} at {now_ms}");
        }
    }
}
