//! Parses and formats the `quota` and `quota-tags` policies, in which 0 stands for no limit.

use crate::model::policy::key::{Invalid, Key};
use crate::model::units;

const NONE: &str = "none";

/// Formats a storage quota exactly, in the unit that gives the smallest whole number.
pub fn format_bytes(bytes: u64) -> String {
    units::exact_size(bytes).unwrap_or_else(|| NONE.to_owned())
}

/// Parses a storage quota such as `500GB` or `none`.
pub fn parse_bytes(value: &str) -> Result<u64, Invalid> {
    let size = match value {
        NONE => Some(0),
        _ => units::size(value).ok().filter(|size| *size > 0),
    };
    let key = Key::Quota;
    size.ok_or_else(|| {
        Invalid(format!(
            "{key} must be none, or a size such as 500GB or 2TiB"
        ))
    })
}

pub fn format_tags(tags: u64) -> String {
    match tags {
        0 => NONE.to_owned(),
        tags => tags.to_string(),
    }
}

/// Parses a tag quota such as `1000` or `none`.
pub fn parse_tags(value: &str) -> Result<u64, Invalid> {
    let key = Key::QuotaTags;
    match value.parse::<u64>() {
        _ if value == NONE => Ok(0),
        Ok(tags) if tags > 0 && tags.to_string() == value => Ok(tags),
        _ => Err(Invalid(format!(
            "{key} must be none, or a number of tags such as 1000"
        ))),
    }
}

/// Returns the error message for a write that would exceed the quota `key` of `prefix`.
pub fn quota_exceeded_message(
    prefix: &str,
    key: Key,
    (used, added): (u64, u64),
    limit: u64,
) -> String {
    let (format_amount, unit): (fn(u64) -> String, _) = match key {
        Key::QuotaTags => (|count| count.to_string(), " tags"),
        _ => (units::bytes, ""),
    };
    format!(
        "quota exceeded: {prefix} uses {} of {}{unit}, and this would add {}; delete unused images, or ask an \
         administrator to raise the limit with `roadstead policy set '{prefix}' {key}=…`",
        format_amount(used),
        format_amount(limit),
        format_amount(added)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotas_round_trip_through_text() {
        for text in ["none", "500GB", "2TiB", "1MB", "7B", "1536MiB"] {
            assert_eq!(format_bytes(parse_bytes(text).unwrap()), text);
        }
        for bad in ["", "0GB", "500", "-1GB", "all"] {
            assert!(parse_bytes(bad).is_err(), "{bad}");
        }
        for bad in ["0", "+1", "x"] {
            assert!(parse_tags(bad).is_err(), "{bad}");
        }
        assert_eq!(format_tags(parse_tags("1000").unwrap()), "1000");
    }
}
