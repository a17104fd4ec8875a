//! Converts between Unix milliseconds and dates and times in UTC.
//!
//! The state machine uses [`format_seconds`] and [`parse_date`], so their results must never change.
//!
//! `jiff::Timestamp` ends on 9999-12-30. Users write 9999-12-31 for "never", so these functions use
//! civil times, which include that day.

use jiff::SignedDuration;
use jiff::civil::{self, Date, DateTime};
use jiff::fmt::temporal::Pieces;

const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);

/// Returns the date and time in UTC, or `None` after the year 9999.
pub fn to_utc(at_ms: u64) -> Option<DateTime> {
    let since_epoch = SignedDuration::from_millis(at_ms.try_into().ok()?);
    EPOCH.checked_add(since_epoch).ok()
}

/// Reverses [`to_utc`]. Returns `None` before 1970.
pub fn from_utc(time: DateTime) -> Option<u64> {
    time.duration_since(EPOCH).as_millis().try_into().ok()
}

/// Formats a time in RFC 3339 format. The fraction of a second has no trailing zeros.
pub fn format(at_ms: u64) -> Option<String> {
    Some(format!("{}Z", to_utc(at_ms)?))
}

/// Like [`format()`], without the fraction of a second.
pub fn format_seconds(at_ms: u64) -> Option<String> {
    format(at_ms - at_ms % 1000)
}

/// Parses a date and time with an offset, as in RFC 3339. Returns `None` before 1970.
pub fn parse(text: &str) -> Option<u64> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?);
    let offset = SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
    let since_epoch = local.duration_since(EPOCH) - offset;
    since_epoch.as_millis().try_into().ok()
}

/// Parses exactly the form `YYYY-MM-DD`.
pub fn parse_date(text: &str) -> Option<Date> {
    // jiff also accepts `YYYYMMDD`, years with six digits, and a time after the date.
    let is_plain = matches!(text.as_bytes(), [_, _, _, _, b'-', _, _, b'-', _, _]);
    is_plain.then(|| text.parse().ok())?
}

/// Returns the time at which `date` ends and the next day starts, or `None` before 1970.
pub fn end_of_day(date: Date) -> Option<u64> {
    Some(from_utc(date.into())? + 24 * 3600 * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of the year 10000.
    const END_MS: u64 = 253_402_300_800_000;

    #[test]
    fn formats_and_parses_every_time_until_the_end_of_9999() {
        for (at_ms, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (1, "1970-01-01T00:00:00.001Z"),
            (1_709_164_800_500, "2024-02-29T00:00:00.5Z"),
            (1_709_164_800_120, "2024-02-29T00:00:00.12Z"),
            (END_MS - 1, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(format(at_ms).unwrap(), text);
            assert_eq!(format_seconds(at_ms).unwrap(), format!("{}Z", &text[..19]));
            assert_eq!(parse(text), Some(at_ms), "{text}");
        }
        for at_ms in [END_MS, i64::MAX.cast_unsigned(), u64::MAX] {
            assert_eq!(format(at_ms), None);
            assert_eq!(format_seconds(at_ms), None);
        }
    }

    #[test]
    fn parses_offsets_fractions_and_leap_seconds() {
        for (text, expected) in [
            ("1970-01-01T02:30:01+02:30", Some(1000)),
            ("1969-12-31T23:00:01-01:00", Some(1000)),
            ("1970-01-01T00:00:01-00:00", Some(1000)),
            ("1970-01-01t00:00:01z", Some(1000)),
            ("1970-01-01 00:00:01Z", Some(1000)),
            ("1970-01-01T00:00:01.999999999Z", Some(1999)),
            ("2016-12-31T23:59:60Z", Some(1_483_228_799_000)),
            ("9999-12-31T23:00:00-01:00", Some(END_MS)),
            ("0001-01-01T00:00:00Z", None),
            ("2024-01-01T00:00:00", None),
            ("2024-01-01T00:00:00[UTC]", None),
            ("2024-01-01T24:00:00Z", None),
            ("2023-02-29T00:00:00Z", None),
            ("2024-01-01", None),
            ("", None),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
    }

    #[test]
    fn a_date_has_exactly_one_form() {
        let end = |text| parse_date(text).and_then(end_of_day);
        assert_eq!(end("1970-01-01"), Some(86_400_000));
        assert_eq!(end("2024-02-29"), Some(1_709_251_200_000));
        assert_eq!(end("9999-12-31"), Some(END_MS));
        for text in [
            "1969-12-31",
            "0000-01-01",
            "2023-02-29",
            "2024-00-01",
            "2024-13-01",
            "2024-01-00",
            "2024-1-1",
            "2024-01- 1",
            "2024-+1-01",
            "+024-01-01",
            "20240101",
            "+0020240101",
            "+002024-01-01",
            "2024-01-01T00",
            "2024/01/01",
            "2024-01-é",
        ] {
            assert_eq!(end(text), None, "{text}");
        }
    }
}
