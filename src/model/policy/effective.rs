//! Resolves the effective policy of a repository. Policies are set on prefixes of repository names
//! (`team/app`, `team`, or `*` for all), and each key takes its value from the longest prefix that
//! sets it.

use crate::model::policy::delegate::Delegate;
use crate::model::policy::immutable::Immutable;
use crate::model::policy::keep::Keep;
use crate::model::policy::key::Key;
use crate::model::policy::prefix::Prefix;
use crate::model::policy::regions::Regions;
use crate::model::policy::scanners::Scanners;
use crate::model::policy::settings::Settings;
use crate::model::policy::signers::{Signers, Unsigned};
use crate::model::policy::vulnerabilities::{Excepted, Findings};
use crate::model::proto::state::v1 as pb;

/// A resolved policy value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved<T> {
    pub value: T,
    /// The prefix that set the value, or `None` for the cluster's default.
    pub from: Option<String>,
}

/// The effective policy of a repository or prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effective {
    /// The number of regions that must store each blob before a push is acknowledged.
    pub ack: Resolved<u32>,
    /// The number of regions that should eventually store each blob, or `ALL_COPIES`.
    pub copies: Resolved<u32>,
    /// Whether an image may reference missing blobs.
    pub sparse: Resolved<bool>,
    pub immutable: Resolved<Immutable>,
    pub public: Resolved<bool>,
    pub regions: Resolved<Regions>,
    /// Whether a push succeeds when fewer than `ack` regions are reachable.
    pub accept_unmet: Resolved<bool>,
    /// Whether every tag read is confirmed with the leader.
    pub linearizable: Resolved<bool>,
    /// Days after which an untagged manifest is deleted, or 0 for never.
    pub untagged_days: Resolved<u32>,
    /// The minimum age of an upstream image before the pull-through cache admits it.
    pub min_age_hours: Resolved<u32>,
    pub signers: Resolved<Signers>,
    /// The tag retention rules.
    pub keep: Resolved<Keep>,
    /// Days that deleted items stay in the recycle bin.
    pub bin_days: Resolved<u32>,
    pub quota_bytes: Resolved<u64>,
    pub quota_tags: Resolved<u64>,
    /// The accounts that bypass pull policies.
    pub scanners: Resolved<Scanners>,
    /// The lowest vulnerability severity that blocks a pull.
    pub findings: Resolved<Findings>,
    /// The vulnerabilities that `findings` ignores.
    pub excepted: Resolved<Excepted>,
    /// The action for a pull of an image that none of `signers` has signed.
    pub unsigned: Resolved<Unsigned>,
    /// The tasks that prefix administrators may perform.
    pub delegate: Resolved<Delegate>,
}

const DEFAULT_RECYCLE_BIN_DAYS: u32 = 7;

impl Effective {
    /// Returns each key with its formatted value and the prefix that set it.
    pub fn entries(&self) -> Vec<(Key, String, Option<&str>)> {
        let values = Settings {
            ack: Some(self.ack.value),
            copies: Some(self.copies.value),
            sparse: Some(self.sparse.value),
            immutable: Some(self.immutable.value.clone()),
            public: Some(self.public.value),
            regions: Some(self.regions.value.clone()),
            accept_unmet: Some(self.accept_unmet.value),
            linearizable: Some(self.linearizable.value),
            untagged_days: Some(self.untagged_days.value),
            min_age_hours: Some(self.min_age_hours.value),
            signers: Some(self.signers.value.clone()),
            keep: Some(self.keep.value.clone()),
            bin_days: Some(self.bin_days.value),
            quota_bytes: Some(self.quota_bytes.value),
            quota_tags: Some(self.quota_tags.value),
            scanners: Some(self.scanners.value.clone()),
            findings: Some(self.findings.value),
            excepted: Some(self.excepted.value.clone()),
            unsigned: Some(self.unsigned.value),
            delegate: Some(self.delegate.value),
        };
        let entries = Key::all().map(|key| {
            let from = match key {
                Key::Ack => &self.ack.from,
                Key::Copies => &self.copies.from,
                Key::Sparse => &self.sparse.from,
                Key::Immutable => &self.immutable.from,
                Key::Visibility => &self.public.from,
                Key::Regions => &self.regions.from,
                Key::OnUnmet => &self.accept_unmet.from,
                Key::TagReads => &self.linearizable.from,
                Key::Untagged => &self.untagged_days.from,
                Key::MinAge => &self.min_age_hours.from,
                Key::SignedBy => &self.signers.from,
                Key::Keep => &self.keep.from,
                Key::Bin => &self.bin_days.from,
                Key::Quota => &self.quota_bytes.from,
                Key::QuotaTags => &self.quota_tags.from,
                Key::Scanners => &self.scanners.from,
                Key::Findings => &self.findings.from,
                Key::Excepted => &self.excepted.from,
                Key::Unsigned => &self.unsigned.from,
                Key::Delegate => &self.delegate.from,
            };
            (key, values.get(key).unwrap_or_default(), from.as_deref())
        });
        entries.collect()
    }
}

/// The default `ack` and `copies`, which the cluster record stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Defaults {
    pub ack: u32,
    pub copies: u32,
}

/// An empty cluster record yields the defaults for a single region.
impl From<&pb::ClusterRecord> for Defaults {
    fn from(cluster: &pb::ClusterRecord) -> Defaults {
        Defaults {
            ack: cluster.ack.max(1),
            copies: cluster.copies.max(1),
        }
    }
}

impl From<Defaults> for Effective {
    fn from(defaults: Defaults) -> Effective {
        fn by_default<T>(value: T) -> Resolved<T> {
            Resolved { value, from: None }
        }
        Effective {
            ack: by_default(defaults.ack),
            copies: by_default(defaults.copies),
            sparse: by_default(false),
            immutable: by_default(Immutable::None),
            public: by_default(false),
            regions: by_default(Regions::Any),
            accept_unmet: by_default(false),
            linearizable: by_default(false),
            untagged_days: by_default(0),
            min_age_hours: by_default(0),
            signers: by_default(Signers::Anyone),
            keep: by_default(Keep::all()),
            bin_days: by_default(DEFAULT_RECYCLE_BIN_DAYS),
            quota_bytes: by_default(0),
            quota_tags: by_default(0),
            scanners: by_default(Scanners::none()),
            findings: by_default(Findings::default()),
            excepted: by_default(Excepted::none()),
            unsigned: by_default(Unsigned::Allow),
            delegate: by_default(Delegate::NONE),
        }
    }
}

/// Resolves the effective policy of `prefix`. `settings_of` reads the settings of one prefix, and
/// is called once for `prefix` and each of its ancestors.
pub fn resolve<E>(
    prefix: &Prefix,
    defaults: Defaults,
    mut settings_of: impl FnMut(&str) -> Result<Option<Settings>, E>,
) -> Result<Effective, E> {
    fn inherit<T>(resolved: &mut Resolved<T>, value: Option<T>, from: &str) {
        if let (None, Some(value)) = (&resolved.from, value) {
            let from = Some(from.to_owned());
            *resolved = Resolved { value, from };
        }
    }
    let mut effective = Effective::from(defaults);
    for from in prefix.ancestors() {
        if let Some(settings) = settings_of(from)? {
            inherit(&mut effective.ack, settings.ack, from);
            inherit(&mut effective.copies, settings.copies, from);
            inherit(&mut effective.sparse, settings.sparse, from);
            inherit(&mut effective.immutable, settings.immutable, from);
            inherit(&mut effective.public, settings.public, from);
            inherit(&mut effective.regions, settings.regions, from);
            inherit(&mut effective.accept_unmet, settings.accept_unmet, from);
            inherit(&mut effective.linearizable, settings.linearizable, from);
            inherit(&mut effective.untagged_days, settings.untagged_days, from);
            inherit(&mut effective.min_age_hours, settings.min_age_hours, from);
            inherit(&mut effective.signers, settings.signers, from);
            inherit(&mut effective.keep, settings.keep, from);
            inherit(&mut effective.bin_days, settings.bin_days, from);
            inherit(&mut effective.quota_bytes, settings.quota_bytes, from);
            inherit(&mut effective.quota_tags, settings.quota_tags, from);
            inherit(&mut effective.scanners, settings.scanners, from);
            inherit(&mut effective.findings, settings.findings, from);
            inherit(&mut effective.excepted, settings.excepted, from);
            inherit(&mut effective.unsigned, settings.unsigned, from);
            inherit(&mut effective.delegate, settings.delegate, from);
        }
    }
    Ok(effective)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::convert::Infallible;

    use super::*;

    const DEFAULTS: Defaults = Defaults { ack: 2, copies: 3 };

    fn set(pairs: &[(Key, &str)]) -> Settings {
        let mut settings = Settings::default();
        for (key, value) in pairs {
            settings.set(*key, value).unwrap();
        }
        settings
    }

    fn effective(name: &str, stored: &BTreeMap<&str, Settings>) -> Effective {
        let lookup = |prefix: &str| Ok::<_, Infallible>(stored.get(prefix).cloned());
        resolve(&name.parse().unwrap(), DEFAULTS, lookup).unwrap()
    }

    #[test]
    fn longest_prefix_wins_per_key() {
        let stored = BTreeMap::from([
            ("*", set(&[(Key::Ack, "3"), (Key::Immutable, "v*")])),
            ("team", set(&[(Key::Ack, "1"), (Key::Sparse, "allow")])),
            ("team/app", set(&[(Key::Sparse, "refuse")])),
        ]);
        let app = effective("team/app/x", &stored);
        assert_eq!((app.ack.value, app.ack.from.as_deref()), (1, Some("team")));
        assert_eq!(app.sparse.from.as_deref(), Some("team/app"));
        assert!(!app.sparse.value);
        assert_eq!(app.immutable.from.as_deref(), Some("*"));
        assert_eq!((app.copies.value, app.copies.from), (3, None));
        assert_eq!(effective("*", &stored).ack.value, 3);
    }

    #[test]
    fn prefix_matches_whole_path_components() {
        let stored = BTreeMap::from([("team", set(&[(Key::Sparse, "allow")]))]);
        for (name, expected) in [
            ("team", true),
            ("team/app", true),
            ("teams", false),
            ("team-a", false),
            ("a/team", false),
            ("*", false),
        ] {
            assert_eq!(effective(name, &stored).sparse.value, expected, "{name}");
        }
    }
}
