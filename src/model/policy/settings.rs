//! The policy settings of one repository prefix, such as `team` or `*`, and their conversion to and
//! from text and stored records.

use crate::model::policy::copies::{ALL_COPIES, format_copies};
use crate::model::policy::delegate::Delegate;
use crate::model::policy::durations::{
    KEEP_UNTAGGED, NO_RECYCLE_BIN, format_days, format_min_age, parse_min_age, parse_recycle_bin,
    parse_untagged,
};
use crate::model::policy::immutable::Immutable;
use crate::model::policy::keep::Keep;
use crate::model::policy::key::{Invalid, Key};
use crate::model::policy::quota;
use crate::model::policy::regions::Regions;
use crate::model::policy::scanners::Scanners;
use crate::model::policy::signers::{Signers, Unsigned};
use crate::model::policy::vulnerabilities::{Excepted, Findings};
use crate::model::proto::state::v1 as pb;

/// The highest number for `ack` and `copies`. A placement key has three bits for the latter.
const MAX_REGIONS: u32 = 7;

fn sparse_keyword(is_allowed: bool) -> &'static str {
    if is_allowed { "allow" } else { "refuse" }
}

fn visibility_keyword(is_public: bool) -> &'static str {
    if is_public { "public" } else { "private" }
}

fn on_unmet_keyword(is_accepted: bool) -> &'static str {
    if is_accepted { "accept" } else { "hold" }
}

fn tag_reads_keyword(is_linearizable: bool) -> &'static str {
    if is_linearizable {
        "linearizable"
    } else {
        "local"
    }
}

/// Parses a boolean setting. `keyword` returns the text for `false` and for `true`.
fn parse_flag(
    key: Key,
    value: &str,
    keyword: fn(bool) -> &'static str,
) -> Result<Option<bool>, Invalid> {
    let (off, on) = (keyword(false), keyword(true));
    if value != off && value != on {
        return Err(Invalid(format!("{key} must be {off} or {on}")));
    }
    Ok(Some(value == on))
}

/// Validates the number of regions in `ack` or `copies`.
fn check_region_count(key: Key, number: Option<u32>) -> Result<u32, Invalid> {
    match number {
        Some(number @ 1..=MAX_REGIONS) => Ok(number),
        _ => Err(Invalid(format!(
            "{key} must be a number of regions from 1 to {MAX_REGIONS}"
        ))),
    }
}

fn parse_copies(value: &str) -> Result<u32, Invalid> {
    if value == "all" {
        return Ok(ALL_COPIES);
    }
    check_region_count(Key::Copies, value.parse().ok()).map_err(|_| {
        Invalid(format!(
            "copies must be a number of regions from 1 to {MAX_REGIONS}, or all"
        ))
    })
}

/// The settings of one prefix. A key that is `None` is inherited from a shorter prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The number of regions that must store each blob before a push is acknowledged.
    pub ack: Option<u32>,
    /// The number of regions that should eventually store each blob, or `ALL_COPIES`.
    pub copies: Option<u32>,
    /// Whether an image may reference missing blobs.
    pub sparse: Option<bool>,
    /// The tags that cannot be moved or deleted.
    pub immutable: Option<Immutable>,
    /// Whether anonymous clients may pull.
    pub public: Option<bool>,
    /// The regions that may store blobs.
    pub regions: Option<Regions>,
    /// Whether a push succeeds when fewer than `ack` regions are reachable.
    pub accept_unmet: Option<bool>,
    /// Whether every tag read is confirmed with the leader.
    pub linearizable: Option<bool>,
    /// The number of days after which an untagged manifest is deleted, or 0 for never.
    pub untagged_days: Option<u32>,
    /// The minimum age of an upstream image before the pull-through cache admits it.
    pub min_age_hours: Option<u32>,
    /// The keys that are trusted to sign images.
    pub signers: Option<Signers>,
    /// The tag retention rules.
    pub keep: Option<Keep>,
    /// The number of days that deleted items stay in the recycle bin.
    pub bin_days: Option<u32>,
    /// The storage limit for the prefix, or 0 for none.
    pub quota_bytes: Option<u64>,
    /// The maximum number of tags under the prefix, or 0 for no limit.
    pub quota_tags: Option<u64>,
    /// The accounts that bypass pull policies and whose pulls retention ignores.
    pub scanners: Option<Scanners>,
    /// The lowest vulnerability severity that blocks a pull.
    pub findings: Option<Findings>,
    /// The vulnerabilities that `findings` ignores.
    pub excepted: Option<Excepted>,
    /// The action for a pull of an image that none of `signers` has signed.
    pub unsigned: Option<Unsigned>,
    /// The tasks that prefix administrators may perform.
    pub delegate: Option<Delegate>,
}

impl Settings {
    pub fn is_empty(&self) -> bool {
        *self == Settings::default()
    }

    /// Parses `value` and assigns it to `key`. On error, the settings are unchanged.
    pub fn set(&mut self, key: Key, value: &str) -> Result<(), Invalid> {
        match key {
            Key::Ack => self.ack = Some(check_region_count(key, value.parse().ok())?),
            Key::Copies => self.copies = Some(parse_copies(value)?),
            Key::Sparse => self.sparse = parse_flag(key, value, sparse_keyword)?,
            Key::Immutable => self.immutable = Some(value.parse()?),
            Key::Visibility => self.public = parse_flag(key, value, visibility_keyword)?,
            Key::Regions => self.regions = Some(value.parse()?),
            Key::OnUnmet => self.accept_unmet = parse_flag(key, value, on_unmet_keyword)?,
            Key::TagReads => self.linearizable = parse_flag(key, value, tag_reads_keyword)?,
            Key::Untagged => self.untagged_days = Some(parse_untagged(value)?),
            Key::MinAge => self.min_age_hours = Some(parse_min_age(value)?),
            Key::SignedBy => self.signers = Some(value.parse()?),
            Key::Keep => self.keep = Some(value.parse()?),
            Key::Bin => self.bin_days = Some(parse_recycle_bin(value)?),
            Key::Quota => self.quota_bytes = Some(quota::parse_bytes(value)?),
            Key::QuotaTags => self.quota_tags = Some(quota::parse_tags(value)?),
            Key::Scanners => self.scanners = Some(value.parse()?),
            Key::Findings => self.findings = Some(Findings::from_input(value)?),
            Key::Excepted => self.excepted = Some(value.parse()?),
            Key::Unsigned => self.unsigned = Some(value.parse()?),
            Key::Delegate => self.delegate = Some(value.parse()?),
        }
        Ok(())
    }

    pub fn unset(&mut self, key: Key) {
        match key {
            Key::Ack => self.ack = None,
            Key::Copies => self.copies = None,
            Key::Sparse => self.sparse = None,
            Key::Immutable => self.immutable = None,
            Key::Visibility => self.public = None,
            Key::Regions => self.regions = None,
            Key::OnUnmet => self.accept_unmet = None,
            Key::TagReads => self.linearizable = None,
            Key::Untagged => self.untagged_days = None,
            Key::MinAge => self.min_age_hours = None,
            Key::SignedBy => self.signers = None,
            Key::Keep => self.keep = None,
            Key::Bin => self.bin_days = None,
            Key::Quota => self.quota_bytes = None,
            Key::QuotaTags => self.quota_tags = None,
            Key::Scanners => self.scanners = None,
            Key::Findings => self.findings = None,
            Key::Excepted => self.excepted = None,
            Key::Unsigned => self.unsigned = None,
            Key::Delegate => self.delegate = None,
        }
    }

    /// Returns the value of `key` in the form that [`Settings::set`] accepts, or `None` if unset.
    pub fn get(&self, key: Key) -> Option<String> {
        let format_flag = |value: Option<bool>, keyword: fn(bool) -> &'static str| {
            value.map(|flag| keyword(flag).to_owned())
        };
        match key {
            Key::Ack => self.ack.map(|n| n.to_string()),
            Key::Copies => self.copies.map(format_copies),
            Key::Sparse => format_flag(self.sparse, sparse_keyword),
            Key::Immutable => self.immutable.as_ref().map(|i| i.as_str().to_owned()),
            Key::Visibility => format_flag(self.public, visibility_keyword),
            Key::Regions => self.regions.as_ref().map(Regions::to_string),
            Key::OnUnmet => format_flag(self.accept_unmet, on_unmet_keyword),
            Key::TagReads => format_flag(self.linearizable, tag_reads_keyword),
            Key::Untagged => Some(format_days(self.untagged_days?, KEEP_UNTAGGED)),
            Key::MinAge => self.min_age_hours.map(format_min_age),
            Key::SignedBy => self.signers.as_ref().map(Signers::to_string),
            Key::Keep => self.keep.as_ref().map(|keep| keep.as_str().to_owned()),
            Key::Bin => self.bin_days.map(|days| format_days(days, NO_RECYCLE_BIN)),
            Key::Quota => self.quota_bytes.map(quota::format_bytes),
            Key::QuotaTags => self.quota_tags.map(quota::format_tags),
            Key::Scanners => Some(self.scanners.as_ref()?.as_str().to_owned()),
            Key::Findings => self.findings.as_ref().map(Findings::to_string),
            Key::Excepted => Some(self.excepted.as_ref()?.as_str().to_owned()),
            Key::Unsigned => self.unsigned.map(|value| value.as_str().to_owned()),
            Key::Delegate => self.delegate.map(|value| value.as_str().to_owned()),
        }
    }

    /// Overwrites each key that `changes` sets, and keeps the others.
    pub fn merge(&mut self, changes: Settings) {
        self.ack = changes.ack.or(self.ack);
        self.copies = changes.copies.or(self.copies);
        self.sparse = changes.sparse.or(self.sparse);
        self.immutable = changes.immutable.or(self.immutable.take());
        self.public = changes.public.or(self.public);
        self.regions = changes.regions.or(self.regions.take());
        self.accept_unmet = changes.accept_unmet.or(self.accept_unmet);
        self.linearizable = changes.linearizable.or(self.linearizable);
        self.untagged_days = changes.untagged_days.or(self.untagged_days);
        self.min_age_hours = changes.min_age_hours.or(self.min_age_hours);
        self.signers = changes.signers.or(self.signers.take());
        self.keep = changes.keep.or(self.keep.take());
        self.bin_days = changes.bin_days.or(self.bin_days);
        self.quota_bytes = changes.quota_bytes.or(self.quota_bytes);
        self.quota_tags = changes.quota_tags.or(self.quota_tags);
        self.scanners = changes.scanners.or(self.scanners.take());
        self.findings = changes.findings.or(self.findings);
        self.excepted = changes.excepted.or(self.excepted.take());
        self.unsigned = changes.unsigned.or(self.unsigned);
        self.delegate = changes.delegate.or(self.delegate);
    }
}

impl From<&Settings> for pb::PolicyRecord {
    fn from(settings: &Settings) -> pb::PolicyRecord {
        let regions = settings.regions.as_ref().map(Regions::to_names);
        let signers = settings.signers.as_ref().map(Signers::to_keys);
        pb::PolicyRecord {
            ack: settings.ack,
            copies: settings.copies,
            sparse: settings.sparse,
            immutable: settings.get(Key::Immutable),
            public: settings.public,
            regions: regions.unwrap_or_default(),
            accept_unmet: settings.accept_unmet,
            linearizable: settings.linearizable,
            untagged_days: settings.untagged_days,
            min_age_hours: settings.min_age_hours,
            signers: signers.unwrap_or_default(),
            keep: settings.get(Key::Keep),
            bin_days: settings.bin_days,
            quota_bytes: settings.quota_bytes,
            quota_tags: settings.quota_tags,
            scanners: settings.get(Key::Scanners),
            findings: settings.get(Key::Findings),
            excepted: settings.get(Key::Excepted),
            unsigned: settings.get(Key::Unsigned),
            delegate: settings.get(Key::Delegate),
        }
    }
}

/// Validates as strictly as the parser, because the state machine does not trust the proposer.
impl TryFrom<&pb::PolicyRecord> for Settings {
    type Error = Invalid;

    fn try_from(record: &pb::PolicyRecord) -> Result<Settings, Invalid> {
        let number =
            |key, number: Option<u32>| number.map(|n| check_region_count(key, Some(n))).transpose();
        let untagged = |days| parse_untagged(&format_days(days, KEEP_UNTAGGED));
        let min_age = |hours| parse_min_age(&format_min_age(hours));
        let recycle_bin = |days| parse_recycle_bin(&format_days(days, NO_RECYCLE_BIN));
        Ok(Settings {
            ack: number(Key::Ack, record.ack)?,
            copies: match record.copies {
                Some(ALL_COPIES) => Some(ALL_COPIES),
                copies => number(Key::Copies, copies)?,
            },
            sparse: record.sparse,
            immutable: record.immutable.as_deref().map(str::parse).transpose()?,
            public: record.public,
            regions: Regions::from_names(&record.regions)?,
            accept_unmet: record.accept_unmet,
            linearizable: record.linearizable,
            untagged_days: record.untagged_days.map(untagged).transpose()?,
            min_age_hours: record.min_age_hours.map(min_age).transpose()?,
            signers: Signers::from_keys(&record.signers)?,
            keep: record.keep.as_deref().map(str::parse).transpose()?,
            bin_days: record.bin_days.map(recycle_bin).transpose()?,
            quota_bytes: record.quota_bytes,
            quota_tags: record.quota_tags,
            scanners: record.scanners.as_deref().map(str::parse).transpose()?,
            findings: record.findings.as_deref().map(str::parse).transpose()?,
            excepted: record.excepted.as_deref().map(str::parse).transpose()?,
            unsigned: record.unsigned.as_deref().map(str::parse).transpose()?,
            delegate: record.delegate.as_deref().map(str::parse).transpose()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};

    use super::*;
    use crate::model::policy::Prefix;

    fn set(pairs: &[(Key, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (key, value) in pairs {
            settings.set(*key, value).unwrap();
        }
        settings
    }

    #[test]
    fn errors_describe_valid_values() {
        let mut settings = Settings::default();
        for (key, bad) in [
            (Key::Ack, "0"),
            (Key::Ack, "8"),
            (Key::Copies, "-1"),
            (Key::Copies, "two"),
            (Key::Copies, "255"),
            (Key::Ack, "all"),
            (Key::Sparse, "true"),
            (Key::Immutable, ""),
            (Key::Immutable, "^v"),
            (Key::Visibility, "true"),
            (Key::Regions, "r1,,r2"),
            (Key::OnUnmet, "true"),
            (Key::TagReads, "leader"),
            (Key::Untagged, "30"),
            (Key::Untagged, "0d"),
            (Key::Untagged, "+1d"),
            (Key::Untagged, "3651d"),
            (Key::MinAge, "3"),
            (Key::MinAge, "+3d"),
            (Key::MinAge, "d"),
            (Key::MinAge, "3651d"),
            (Key::SignedBy, "me"),
            (Key::Keep, "*:newest"),
            (Key::Bin, "7"),
            (Key::Quota, "500"),
            (Key::QuotaTags, "many"),
            (Key::Scanners, "a b"),
            (Key::Findings, "worst"),
            (Key::Excepted, "CVE-2026-1"),
            (Key::Unsigned, "deny"),
            (Key::Delegate, "webhooks"),
        ] {
            let error = settings.set(key, bad).unwrap_err().to_string();
            assert!(error.starts_with(key.as_str()), "{error}");
        }
        assert!(settings.is_empty(), "an invalid value must change nothing");
        let error = "imutable".parse::<Key>().unwrap_err().to_string();
        assert!(error.contains("did you mean immutable?"), "{error}");
        let error = "retention".parse::<Key>().unwrap_err().to_string();
        assert!(
            error.contains("untagged, min-age, signed-by, keep, bin, quota, quota-tags, scanners, findings, excepted, unsigned"),
            "{error}"
        );
        for bad in ["", "/", "team/", "Team", "team*", "**", "a//b"] {
            assert!(bad.parse::<Prefix>().is_err(), "{bad}");
        }
    }

    #[test]
    fn settings_round_trip_through_record() {
        let settings = set(&[
            (Key::Ack, "2"),
            (Key::Copies, "7"),
            (Key::Sparse, "refuse"),
            (Key::Immutable, "v*"),
            (Key::Visibility, "public"),
            (Key::Regions, "r2,r1"),
            (Key::OnUnmet, "accept"),
            (Key::TagReads, "linearizable"),
            (Key::Untagged, "30d"),
            (Key::MinAge, "36h"),
            (Key::SignedBy, "anyone"),
            (Key::Keep, "v*,*:newest=10"),
            (Key::Bin, "7d"),
            (Key::Quota, "500GB"),
            (Key::QuotaTags, "1000"),
            (Key::Scanners, "trivy"),
            (Key::Findings, "warn:high"),
            (Key::Excepted, "CVE-2026-1:2027-01-31"),
            (Key::Unsigned, "refuse"),
            (Key::Delegate, "retention,audit"),
        ]);
        let record = pb::PolicyRecord::from(&settings);
        assert_eq!(Settings::try_from(&record), Ok(settings));
        let bad = pb::PolicyRecord {
            ack: Some(8),
            ..Default::default()
        };
        assert!(Settings::try_from(&bad).is_err());
    }

    #[test]
    fn all_copies_round_trips() {
        let settings = set(&[(Key::Copies, "all")]);
        assert_eq!(settings.get(Key::Copies).as_deref(), Some("all"));
        let record = pb::PolicyRecord::from(&settings);
        assert_eq!(Settings::try_from(&record), Ok(settings));
    }

    proptest! {
        #[test]
        fn accepted_values_round_trip_through_text(key in any::<String>(), value in any::<String>()) {
            let _ = key.parse::<Key>();
            let _ = key.parse::<Prefix>();
            for key in Key::all() {
                let mut settings = Settings::default();
                if settings.set(key, &value).is_ok() {
                    let text = settings.get(key).unwrap();
                    let mut reparsed = Settings::default();
                    reparsed.set(key, &text).unwrap();
                    assert_eq!(reparsed, settings);
                }
            }
        }
    }
}
