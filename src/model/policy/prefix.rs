//! Policy prefixes, which select either all repositories or those under a path.

use std::fmt;
use std::str::FromStr;

use crate::model::oci::{NameInvalid, RepositoryName};

/// The prefix that matches every repository.
pub const ALL: &str = "*";
/// The repository of `selftest` and drills. A freeze of `*` leaves it out, so that they can still test pushes.
pub(crate) const TEST_REPOSITORY: &str = "roadstead-selftest";

/// A prefix of whole path components: `team` matches `team` and `team/app`, but not `teams`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prefix {
    All,
    Under(RepositoryName),
}

impl Prefix {
    /// Parses a prefix that a user typed, also accepting the grant syntax `team/*` for `team`.
    /// `FromStr` stays strict because the state machine must decide as earlier releases do.
    pub(crate) fn from_input(text: &str) -> Result<Prefix, PrefixInvalid> {
        match text.strip_suffix("/*") {
            Some(name) => Ok(Prefix::Under(name.parse()?)),
            None => text.parse(),
        }
    }

    /// Returns the stored spelling of a typed prefix. Invalid text stays as it is, for the error.
    pub(crate) fn normalize(text: String) -> String {
        Prefix::from_input(&text).map_or(text, |prefix| prefix.to_string())
    }

    pub fn as_str(&self) -> &str {
        match self {
            Prefix::All => ALL,
            Prefix::Under(name) => name.as_str(),
        }
    }

    /// Returns this prefix and its ancestors, from the longest to [`ALL`].
    pub(crate) fn ancestors(&self) -> impl Iterator<Item = &str> {
        let own = match self {
            Prefix::All => "",
            Prefix::Under(name) => name.as_str(),
        };
        ancestors(own)
    }
}

/// Returns `name` and its ancestors, from the longest to [`ALL`]: `a/b`, `a`, `*`.
pub fn ancestors(name: &str) -> impl Iterator<Item = &str> {
    fn parent<'a>(name: &&'a str) -> Option<&'a str> {
        Some(name.rsplit_once('/')?.0)
    }
    let own = Some(name).filter(|name| !name.is_empty());
    std::iter::successors(own, parent).chain([ALL])
}

/// Returns whether `name` equals `prefix` or is nested under it. Every name is under [`ALL`].
pub(crate) fn is_under(name: &str, prefix: &str) -> bool {
    ancestors(name).any(|parent| parent == prefix)
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error(
    "a prefix must be * (the whole registry) or the leading path components of a repository name: {0}"
)]
pub struct PrefixInvalid(#[from] NameInvalid);

impl FromStr for Prefix {
    type Err = PrefixInvalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            ALL => Ok(Prefix::All),
            name => Ok(Prefix::Under(name.parse()?)),
        }
    }
}

impl From<&RepositoryName> for Prefix {
    fn from(name: &RepositoryName) -> Prefix {
        Prefix::Under(name.clone())
    }
}
