//! Parses and formats human-readable sizes and durations, such as `10GiB`, `10 GB` and `1h30m`.

use std::time::Duration;

/// Splits `text` into pairs of a number and a lowercase unit, ignoring spaces around them.
fn parts(text: &str) -> Option<Vec<(u64, String)>> {
    let (mut pairs, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let end = rest.find(|c: char| !c.is_ascii_digit())?;
        let (number, after) = rest.split_at(end);
        let end = after.find(|c: char| c.is_ascii_digit());
        let (unit, next) = after.split_at(end.unwrap_or(after.len()));
        pairs.push((number.parse().ok()?, unit.trim().to_lowercase()));
        rest = next;
    }
    (!pairs.is_empty()).then_some(pairs)
}

/// Parses a duration such as `500ms`, `30s`, `5m`, `1h30m` or `7d`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let milliseconds = |(number, unit): (u64, String)| {
        number.checked_mul(match unit.as_str() {
            "ms" => 1,
            "s" => 1000,
            "m" | "min" => 60_000,
            "h" => 3_600_000,
            "d" => 24 * 3_600_000,
            "w" => 7 * 24 * 3_600_000,
            _ => return None,
        })
    };
    let mut units = text.split(|c: char| c.is_ascii_digit());
    if units.any(|unit| unit.trim() == "M") {
        return Err(format!(
            "{text:?} is ambiguous; write minutes as m, and months as days, such as 180d"
        ));
    }
    let parts = parts(text).into_iter().flatten();
    let sum = parts
        .map(milliseconds)
        .reduce(|sum, next| sum?.checked_add(next?));
    sum.flatten().map(Duration::from_millis).ok_or_else(|| {
        format!("{text:?} is not a valid duration; use a form such as 500ms, 30s, 5m, 1h30m or 30d")
    })
}

/// Parses a size in bytes: `10GiB` is 10 · 1024³, `10 GB` is 10 · 1000³. A rate may end in `/s`.
pub fn size(text: &str) -> Result<u64, String> {
    let invalid = || {
        format!(
            "{text:?} is not a valid size; use a form such as 512MiB, 10GiB (1024³) or 10GB (1000³)"
        )
    };
    let text = text.trim().trim_end_matches("/s");
    // `1.5MB` is read as 15 MB, divided by ten.
    let (whole, rest) = text.split_once('.').unwrap_or((text, ""));
    let decimals = rest.bytes().take_while(u8::is_ascii_digit).count();
    let is_number = !whole.is_empty() && whole.bytes().all(|byte| byte.is_ascii_digit());
    if whole != text && (!is_number || !(1..=3).contains(&decimals)) {
        return Err(invalid());
    }
    let parts = parts(&format!("{whole}{rest}")).ok_or_else(invalid)?;
    let [(number, unit)] = parts.as_slice() else {
        return Err(invalid());
    };
    let bytes: u64 = match unit.as_str() {
        "b" => 1,
        "kb" => 1000,
        "mb" => 1000_u64.pow(2),
        "gb" => 1000_u64.pow(3),
        "tb" => 1000_u64.pow(4),
        "kib" | "ki" => 1 << 10,
        "mib" | "mi" => 1 << 20,
        "gib" | "gi" => 1 << 30,
        "tib" | "ti" => 1 << 40,
        _ => return Err(invalid()),
    };
    let scaled = number.checked_mul(bytes).ok_or_else(invalid)?;
    Ok((0..decimals).fold(scaled, |size, _| size / 10))
}

/// Formats a duration, rounded to a single unit: `40 s`, `2 min`, `3 h`.
pub fn approximate_duration(seconds: u64) -> String {
    match seconds {
        0..90 => format!("{seconds} s"),
        90..5400 => format!("{} min", (seconds + 30) / 60),
        5400..259_200 => format!("{} h", (seconds + 1800) / 3600),
        _ => format!("{} days", (seconds + 43_200) / 86_400),
    }
}

/// Formats a size in binary units with about three significant digits: `1.5 KiB`, `200 GiB`.
pub fn bytes(count: u64) -> String {
    let units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut amount = count as f64;
    let mut unit = 0;
    while amount >= 1024.0 && unit + 1 < units.len() {
        amount /= 1024.0;
        unit += 1;
    }
    let digits = if unit == 0 || amount >= 100.0 { 0 } else { 1 };
    format!("{amount:.digits$} {}", units[unit])
}

/// The units of [`exact_size`] and their sizes in bytes, largest first.
const EXACT_SIZE_UNITS: [(&str, u64); 9] = [
    ("TiB", 1 << 40),
    ("TB", 1_000_000_000_000),
    ("GiB", 1 << 30),
    ("GB", 1_000_000_000),
    ("MiB", 1 << 20),
    ("MB", 1_000_000),
    ("KiB", 1 << 10),
    ("KB", 1000),
    ("B", 1),
];

/// Formats a size exactly, in the largest unit that divides it. Returns `None` for 0.
pub(crate) fn exact_size(bytes: u64) -> Option<String> {
    let mut units = EXACT_SIZE_UNITS.iter();
    let (name, unit) = units.find(|(_, unit)| bytes.is_multiple_of(*unit))?;
    (bytes > 0).then(|| format!("{}{name}", bytes / unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1536), "1.5 KiB");
        assert_eq!(bytes(200 << 30), "200 GiB");
    }

    #[test]
    fn parses_durations() {
        assert_eq!(duration("5m"), Ok(Duration::from_secs(300)));
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(duration(" 7 D "), Ok(Duration::from_secs(7 * 86_400)));
        for invalid in [
            "",
            "5",
            "m",
            "-1s",
            "1.5h",
            "1h30",
            "99999999999999999999h",
            "18446744073709551615h",
            "18446744073709551615ms1ms",
        ] {
            assert!(duration(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn parses_sizes() {
        for (text, bytes) in [
            ("10GiB", 10 << 30),
            ("10 GB", 10_000_000_000),
            ("10gi", 10 << 30),
            ("512 mib", 512 << 20),
            ("100MiB/s", 100 << 20),
            ("0B", 0),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for invalid in ["", "10", "10G", "GiB", "1GiB1MiB", "99999999TiB", "-1GiB"] {
            assert!(size(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn reads_fractional_sizes_and_rejects_months() {
        assert_eq!(size("1.5MB"), Ok(1_500_000));
        assert_eq!(size("0.5 GiB/s"), Ok(1 << 29));
        assert!(
            ["1.MB", ".5MB", "1.2.3MB"]
                .iter()
                .all(|text| size(text).is_err())
        );
        assert!(duration("6M").is_err() && duration("6m").is_ok());
    }
}
