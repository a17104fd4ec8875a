//! Formats timestamps, optional values and the staleness warning for table output.

use crate::model::{timestamp, units};

/// Formats Unix milliseconds as `YYYY-MM-DD HH:MM:SS` in UTC.
pub fn time(at_ms: u64) -> String {
    timestamp::to_utc(at_ms).map_or_else(
        || at_ms.to_string(),
        |at| at.strftime("%Y-%m-%d %H:%M:%S").to_string(),
    )
}

/// Formats `value`, or returns `-` for `None`.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Returns a warning that the responding region has lost contact with the leader, or an empty
/// string if `staleness_ms` is `None`.
pub fn staleness_warning(staleness_ms: Option<u64>) -> String {
    match staleness_ms {
        Some(ms) => format!(
            "\nwarning: this region has had no contact with the leader for {}; the results may be stale\n",
            units::approximate_duration(ms.div_ceil(1000))
        ),
        None => String::new(),
    }
}
