//! The names of the policy settings, as in `roadstead policy set PREFIX KEY=VALUE`.

use std::fmt;
use std::str::FromStr;

use crate::model::spelling;

/// A policy setting. [`Key::help`] describes each one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The number of regions that must store each blob before a push is acknowledged.
    Ack,
    /// The number of regions that should eventually store each blob.
    Copies,
    /// Whether an image may reference missing blobs.
    Sparse,
    Immutable,
    Visibility,
    Regions,
    /// Whether a push waits or succeeds when fewer than `ack` regions are reachable.
    OnUnmet,
    TagReads,
    Untagged,
    MinAge,
    SignedBy,
    /// The tag retention rules.
    Keep,
    /// How long deleted images stay in the recycle bin.
    Bin,
    Quota,
    QuotaTags,
    Scanners,
    /// The lowest vulnerability severity that blocks a pull.
    Findings,
    /// The vulnerabilities that `findings` ignores.
    Excepted,
    Unsigned,
    /// The tasks that prefix administrators may perform.
    Delegate,
}

impl Key {
    /// Returns every key, in display order.
    pub fn all() -> impl Iterator<Item = Key> {
        [
            Key::Ack,
            Key::Copies,
            Key::Sparse,
            Key::Immutable,
            Key::Visibility,
            Key::Regions,
            Key::OnUnmet,
            Key::TagReads,
            Key::Untagged,
            Key::MinAge,
            Key::SignedBy,
            Key::Keep,
            Key::Bin,
            Key::Quota,
            Key::QuotaTags,
            Key::Scanners,
            Key::Findings,
            Key::Excepted,
            Key::Unsigned,
            Key::Delegate,
        ]
        .into_iter()
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Key::Ack => "ack",
            Key::Copies => "copies",
            Key::Sparse => "sparse",
            Key::Immutable => "immutable",
            Key::Visibility => "visibility",
            Key::Regions => "regions",
            Key::OnUnmet => "on-unmet",
            Key::TagReads => "tag-reads",
            Key::Untagged => "untagged",
            Key::MinAge => "min-age",
            Key::SignedBy => "signed-by",
            Key::Keep => "keep",
            Key::Bin => "bin",
            Key::Quota => "quota",
            Key::QuotaTags => "quota-tags",
            Key::Scanners => "scanners",
            Key::Findings => "findings",
            Key::Excepted => "excepted",
            Key::Unsigned => "unsigned",
            Key::Delegate => "delegate",
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An invalid policy key or value. The message says what is accepted.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{0}")]
pub struct Invalid(pub(super) String);

impl Invalid {
    /// Describes `text`, which is none of the key `names`.
    pub(crate) fn key(text: &str, names: &[&'static str]) -> Invalid {
        let excerpt: String = text.chars().take(40).collect();
        let hint = match spelling::nearest(text, names.iter().copied()) {
            Some(suggestion) => format!("did you mean {suggestion}?"),
            None => format!("valid keys are {}", names.join(", ")),
        };
        Invalid(format!("{excerpt:?} is not a policy key: {hint}"))
    }
}

impl FromStr for Key {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let key = Key::all().find(|key| key.as_str() == text);
        // The state machine stores this message in refusals, so it must not change.
        key.ok_or_else(|| Invalid::key(text, &Vec::from_iter(Key::all().map(Key::as_str))))
    }
}
