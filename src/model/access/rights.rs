//! Permission sets, and grants that assign them to repository patterns.

use std::fmt;
use std::ops::{BitAnd, BitOr};
use std::str::FromStr;

use crate::model::access::pattern::Pattern;
use crate::model::oci::RepositoryName;
use crate::model::proto::state::v1 as pb;
use crate::model::spelling;

/// A set of permissions, stored as bit flags. [`Rights::ADMIN`] includes all others that
/// concern the content of a repository.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Rights(u32);

impl Rights {
    pub(crate) const NONE: Rights = Rights(0);
    /// Read manifests, tags and blobs.
    pub const PULL: Rights = Rights(1);
    /// Upload blobs and manifests, and create new tags.
    pub(crate) const CREATE: Rights = Rights(2);
    /// Upload blobs and manifests, and move existing tags.
    pub(crate) const OVERWRITE: Rights = Rights(4);
    /// Delete manifests, tags and blobs.
    pub const DELETE: Rights = Rights(8);
    /// All other permissions, plus managing tokens, visibility and members within the grant.
    pub(crate) const ADMIN: Rights = Rights(31);
    /// [`Rights::CREATE`] and [`Rights::OVERWRITE`].
    pub(crate) const PUSH: Rights = Rights(6);
    /// Pull below the grant's prefix, under the name of the caller's Kubernetes namespace.
    pub(crate) const PULL_NAMESPACE: Rights = Rights(1 << 8);
    /// Report images as in use, which protects them from automatic deletion.
    pub(crate) const REPORT: Rights = Rights(1 << 9);
    /// Pull what a read-only pull-through cache already has, and the updates of its tags.
    pub(crate) const PULL_CACHED: Rights = Rights(1 << 10);
    /// The permissions that [`Rights::ADMIN`] does not include.
    pub(crate) const SEPARATE: Rights =
        Rights(Rights::PULL_NAMESPACE.0 | Rights::REPORT.0 | Rights::PULL_CACHED.0);

    /// Decodes stored bits. Unknown bits grant nothing, and the admin bit counts only together
    /// with all other permissions.
    pub(crate) fn from_bits(bits: u32) -> Rights {
        const ALL_BUT_ADMIN: u32 = 15;
        let basic = match bits & Rights::ADMIN.0 {
            masked if masked == Rights::ADMIN.0 => Rights::ADMIN,
            masked => Rights(masked & ALL_BUT_ADMIN),
        };
        basic | (Rights(bits) & Rights::SEPARATE)
    }

    pub(crate) fn bits(self) -> u32 {
        self.0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns whether this set includes all of `other`.
    pub fn has(self, other: Rights) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns whether this set includes at least one permission of `other`.
    pub(crate) fn has_any(self, other: Rights) -> bool {
        self.0 & other.0 != 0
    }

    /// Returns the permissions of this set that `other` lacks. [`Rights::ADMIN`] counts as one.
    pub(crate) fn beyond(self, other: Rights) -> Rights {
        let rest = Rights(self.0 & !other.0);
        if self.has(Rights::ADMIN) && !other.has(Rights::ADMIN) {
            rest | Rights::ADMIN
        } else {
            rest
        }
    }
}

impl BitOr for Rights {
    type Output = Rights;

    fn bitor(self, other: Rights) -> Rights {
        Rights(self.0 | other.0)
    }
}

impl BitAnd for Rights {
    type Output = Rights;

    fn bitand(self, other: Rights) -> Rights {
        Rights(self.0 & other.0)
    }
}

/// The name of each permission. A set precedes its members, so `Display` picks the shortest form.
const PERMISSION_NAMES: [(&str, Rights); 9] = [
    ("admin", Rights::ADMIN),
    ("pull", Rights::PULL),
    ("push", Rights::PUSH),
    ("create", Rights::CREATE),
    ("overwrite", Rights::OVERWRITE),
    ("delete", Rights::DELETE),
    ("pull-namespace", Rights::PULL_NAMESPACE),
    ("report", Rights::REPORT),
    ("pull-cached", Rights::PULL_CACHED),
];

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut written = Rights::NONE;
        for (name, rights) in PERMISSION_NAMES {
            if self.has(rights) && !written.has(rights) {
                let comma = if written.is_empty() { "" } else { "," };
                write!(f, "{comma}{name}")?;
                written = written | rights;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Rights({self})")
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct GrantInvalid(String);

impl FromStr for Rights {
    type Err = GrantInvalid;

    fn from_str(text: &str) -> Result<Rights, GrantInvalid> {
        let mut parsed = Rights::NONE;
        for name in text.split(',').map(str::trim) {
            let entry = PERMISSION_NAMES.iter().find(|(known, _)| *known == name);
            let Some((_, rights)) = entry else {
                let names = || PERMISSION_NAMES.iter().map(|(name, _)| *name);
                let excerpt: String = name.chars().take(40).collect();
                let hint = match spelling::nearest(name, names()) {
                    Some(suggestion) => format!("did you mean {suggestion}?"),
                    None => format!(
                        "valid permissions are {}",
                        names().collect::<Vec<_>>().join(", ")
                    ),
                };
                return Err(GrantInvalid(format!(
                    "unknown permission {excerpt:?}; {hint}"
                )));
            };
            parsed = parsed | *rights;
        }
        Ok(parsed)
    }
}

/// Returns whether an expiry time has passed. Times are Unix milliseconds, and 0 never expires.
pub fn has_expired(expires_at_ms: u64, now_ms: u64) -> bool {
    expires_at_ms != 0 && expires_at_ms <= now_ms
}

/// Permissions on a set of repositories, with an optional expiry. Written as `team/*:pull,push`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    pub pattern: Pattern,
    pub rights: Rights,
    /// The expiry time in milliseconds since the Unix epoch, or 0 for none.
    pub expires_at_ms: u64,
}

impl Grant {
    /// Returns the permissions that this grant gives on `repository` at `now_ms`.
    pub(crate) fn rights_to(&self, repository: &RepositoryName, now_ms: u64) -> Rights {
        if self.is_valid_at(now_ms) && self.pattern.matches(repository) {
            self.rights
        } else {
            Rights::NONE
        }
    }

    /// Returns whether the grant has not yet expired.
    pub(crate) fn is_valid_at(&self, now_ms: u64) -> bool {
        !has_expired(self.expires_at_ms, now_ms)
    }

    /// Returns the pull permission that `pull-namespace` gives to a service account of `namespace`.
    pub(crate) fn for_namespace(&self, namespace: &str) -> Option<Grant> {
        let prefix = match &self.pattern {
            _ if !self.rights.has(Rights::PULL_NAMESPACE) => return None,
            Pattern::All => namespace.to_owned(),
            Pattern::Under(parent) => format!("{parent}/{namespace}"),
            Pattern::Only(_) => return None,
        };
        Some(Grant {
            pattern: Pattern::Under(prefix.parse().ok()?),
            rights: Rights::PULL,
            expires_at_ms: self.expires_at_ms,
        })
    }

    /// Warns if this grant lacks some of the permissions `old` of the grant that it replaces.
    pub(crate) fn replacement_warning(&self, old: Rights) -> Option<String> {
        let (pattern, lost) = (&self.pattern, old.beyond(self.rights));
        let both = old | self.rights;
        (!lost.is_empty()).then(|| {
            format!(
                "this removes the permission {lost} on {pattern}; to keep it, grant '{pattern}:{both}'"
            )
        })
    }

    /// Returns the access that both grants allow, if there is any.
    pub(crate) fn intersection(&self, other: &Grant) -> Option<Grant> {
        let pattern = if self.pattern.covers(&other.pattern) {
            other.pattern.clone()
        } else if other.pattern.covers(&self.pattern) {
            self.pattern.clone()
        } else {
            return None;
        };
        let rights = self.rights & other.rights;
        let expiries = [self.expires_at_ms, other.expires_at_ms].into_iter();
        (!rights.is_empty()).then(|| Grant {
            pattern,
            rights,
            expires_at_ms: expiries.filter(|at| *at != 0).min().unwrap_or(0),
        })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.pattern, self.rights)
    }
}

impl FromStr for Grant {
    type Err = GrantInvalid;

    fn from_str(text: &str) -> Result<Grant, GrantInvalid> {
        let Some((pattern, rights)) = text.rsplit_once(':') else {
            return Err(GrantInvalid(format!(
                "{:?} has no permissions; use PATTERN:PERMISSION[,PERMISSION…], such as 'team/*:pull,push'",
                text.chars().take(80).collect::<String>()
            )));
        };
        let pattern = pattern.parse();
        let grant = Grant {
            pattern: pattern.map_err(|error| GrantInvalid(format!("{error}")))?,
            rights: rights.parse()?,
            expires_at_ms: 0,
        };
        match &grant.pattern {
            Pattern::Only(name) if grant.rights.has(Rights::PULL_NAMESPACE) => Err(GrantInvalid(
                format!("pull-namespace needs a prefix, such as '{name}/*:pull-namespace'"),
            )),
            _ => Ok(grant),
        }
    }
}

impl From<&Grant> for pb::GrantRecord {
    fn from(grant: &Grant) -> pb::GrantRecord {
        pb::GrantRecord {
            pattern: grant.pattern.to_string(),
            rights: grant.rights.bits(),
            expires_at_ms: grant.expires_at_ms,
        }
    }
}

/// Validates as strictly as the parser, because the state machine does not trust the proposer.
impl TryFrom<&pb::GrantRecord> for Grant {
    type Error = GrantInvalid;

    fn try_from(record: &pb::GrantRecord) -> Result<Grant, GrantInvalid> {
        let pattern = record.pattern.parse();
        let rights = Rights::from_bits(record.rights);
        if rights.is_empty() || rights.bits() != record.rights {
            return Err(GrantInvalid(format!(
                "the grant for {} has missing or unknown permissions",
                record.pattern
            )));
        }
        Ok(Grant {
            pattern: pattern.map_err(|error| GrantInvalid(format!("{error}")))?,
            rights,
            expires_at_ms: record.expires_at_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use proptest::test_runner::{Config, FileFailurePersistence::WithSource};

    use super::*;

    #[test]
    fn rights_round_trip_through_text() {
        for text in [
            "pull",
            "pull,push",
            "pull,create",
            "overwrite,delete",
            "admin",
            "push",
        ] {
            let rights: Rights = text.parse().unwrap();
            assert_eq!(rights.to_string(), text);
        }
        assert_eq!("create,overwrite".parse::<Rights>().unwrap(), Rights::PUSH);
        assert!(Rights::ADMIN.has(Rights::PUSH | Rights::PULL | Rights::DELETE));
        assert!(!(Rights::PUSH | Rights::PULL | Rights::DELETE).has(Rights::ADMIN));
        let error = "pul".parse::<Rights>().unwrap_err().to_string();
        assert!(error.contains("did you mean pull?"), "{error}");
        for bad in ["", "pull,", "PULL", "*", "pull push"] {
            assert!(bad.parse::<Rights>().is_err(), "{bad}");
        }
    }

    #[test]
    fn pull_namespace_allows_only_the_prefix_of_the_namespace() {
        let expand = |text: &str| text.parse::<Grant>().unwrap().for_namespace("shop");
        assert_eq!(
            expand("apps/*:pull-namespace"),
            "apps/shop/*:pull".parse().ok()
        );
        assert_eq!(expand("*:pull-namespace"), "shop/*:pull".parse().ok());
        assert_eq!(expand("apps/*:admin"), None);
        assert!("apps:pull-namespace".parse::<Grant>().is_err());
        assert!(!Rights::PULL_NAMESPACE.has_any(Rights::ADMIN));
    }

    #[test]
    fn a_replacement_warns_of_the_permissions_that_it_lacks() {
        for (old, new, lost) in [
            ("pull,push", "pull", Some("push")),
            ("push", "create", Some("overwrite")),
            ("admin,report", "pull", Some("admin,report")),
            ("pull,push", "admin", None),
        ] {
            let new: Grant = format!("a/*:{new}").parse().unwrap();
            let warning = new.replacement_warning(old.parse().unwrap());
            let named = warning.as_deref().and_then(|text| text.split(' ').nth(4));
            assert_eq!(named, lost, "{old}");
        }
    }

    #[test]
    fn grant_expires() {
        let mut grant: Grant = "team/*:pull,push".parse().unwrap();
        let app = "team/app".parse().unwrap();
        assert_eq!(grant.rights_to(&app, u64::MAX), Rights::PULL | Rights::PUSH);
        grant.expires_at_ms = 10;
        assert_eq!(grant.rights_to(&app, 9), Rights::PULL | Rights::PUSH);
        assert_eq!(grant.rights_to(&app, 10), Rights::NONE);
        assert_eq!(grant.rights_to(&"teams".parse().unwrap(), 9), Rights::NONE);
    }

    #[test]
    fn intersection_takes_narrower_pattern_rights_and_expiry() {
        let grant = |text: &str, expires_at_ms| Grant {
            expires_at_ms,
            ..text.parse().unwrap()
        };
        let team = grant("team/*:pull,push", 10);
        for (other, expected) in [
            (grant("*:admin", 0), Some(team.clone())),
            (
                grant("team/app:pull,delete", 5),
                Some(grant("team/app:pull", 5)),
            ),
            (grant("team/app:delete", 0), None),
            (grant("other/*:pull", 0), None),
        ] {
            assert_eq!(team.intersection(&other), expected);
            assert_eq!(other.intersection(&team), expected);
        }
    }

    proptest! {
        #![proptest_config(Config::with_failure_persistence(WithSource("regressions")))]

        #[test]
        fn parsing_never_panics_and_records_round_trip(text in any::<String>(), bits in 1u32..17) {
            let bits = if bits == 16 { 31 } else { bits };
            let _ = text.parse::<Grant>();
            let grant = Grant {
                pattern: "a/*".parse().unwrap(),
                rights: Rights::from_bits(bits),
                expires_at_ms: u64::from(bits),
            };
            let record = pb::GrantRecord::from(&grant);
            assert_eq!(Grant::try_from(&record), Ok(grant.clone()));
            let reparsed: Grant = grant.to_string().parse().unwrap();
            assert_eq!(reparsed.rights, grant.rights);
        }
    }
}
