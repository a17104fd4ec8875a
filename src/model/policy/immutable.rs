//! The `immutable` policy: tags that cannot be moved or deleted once they exist.

use std::str::FromStr;

use crate::model::oci::Tag;
use crate::model::policy::glob::TagPattern;
use crate::model::policy::key::Invalid;

/// The set of immutable tags: `false`, `true` or a tag pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Immutable {
    None,
    All,
    Matching(TagPattern),
}

impl Immutable {
    /// Returns whether `tag` is immutable.
    pub fn applies_to(&self, tag: &Tag) -> bool {
        match self {
            Immutable::None => false,
            Immutable::All => true,
            Immutable::Matching(pattern) => pattern.matches(tag),
        }
    }

    pub fn as_str(&self) -> &str {
        match self {
            Immutable::None => "false",
            Immutable::All => "true",
            Immutable::Matching(pattern) => pattern.as_str(),
        }
    }
}

impl FromStr for Immutable {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "true" => Ok(Immutable::All),
            "false" => Ok(Immutable::None),
            pattern => match TagPattern::parse_selectors(pattern) {
                Ok(pattern) => Ok(Immutable::Matching(pattern)),
                Err(error) => Err(Invalid(format!(
                    "immutable must be true, false or a tag pattern: {error}"
                ))),
            },
        }
    }
}
