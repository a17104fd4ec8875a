//! The two kinds of repository names: those in this registry, and those at an upstream.
//!
//! Invariant: a name is never classified by its text. The upstream `acme` can have both `web` and
//! `acme/web`, which are cached as `acme/web` and `acme/acme/web`. A [`RepositoryName`] is always a
//! local name, and a [`RemoteName`] is always the upstream's.

use std::fmt;
use std::ops::Deref;

use crate::model::oci::RepositoryName;

/// The request header in which a generated `hosts.toml` states which kind of name its URLs have.
pub(crate) const NAMES_HEADER: &str = "Roadstead-Names";

/// The kind of repository name in a request that selects an upstream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameKind {
    /// The name includes the upstream's prefix.
    Local,
    Upstream,
}

impl NameKind {
    /// Returns the value of [`NAMES_HEADER`].
    pub fn as_str(self) -> &'static str {
        match self {
            NameKind::Local => "local",
            NameKind::Upstream => "upstream",
        }
    }

    pub fn parse(text: &str) -> Option<NameKind> {
        let kinds = [NameKind::Local, NameKind::Upstream];
        kinds.into_iter().find(|kind| kind.as_str() == text)
    }
}

/// The name of a repository at an upstream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RemoteName(pub(super) String);

impl RemoteName {
    /// Takes the path of an image reference whose host is the upstream or one of its mirror hosts.
    pub fn from_reference(path: &RepositoryName) -> RemoteName {
        RemoteName(path.to_string())
    }
}

impl Deref for RemoteName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for RemoteName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
