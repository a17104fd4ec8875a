//! Maps the doublestar repository patterns of Harbor and zot onto policy prefixes.
//!
//! The literal start of each pattern becomes a prefix. A prefix governs the repository of that name
//! and all repositories below it, except those under a longer prefix.

use crate::model::oci::RepositoryName;
use crate::model::policy::matches_glob;
use crate::transfer::translate::patterns;

/// How many of the repositories that a prefix governs are selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Coverage {
    None,
    /// Also used when the coverage is unknown.
    Partial,
    Full,
}

impl Coverage {
    pub fn inverse(self) -> Coverage {
        match self {
            Coverage::None => Coverage::Full,
            Coverage::Partial => Coverage::Partial,
            Coverage::Full => Coverage::None,
        }
    }
}

/// Whether `team/**` matches `team` itself, which depends on the version of doublestar.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Parent {
    Included,
    Excluded,
}

fn is_literal(component: &str) -> bool {
    !component.contains(['*', '?', '['])
}

/// Returns the prefixes that need their own policy because of `pattern`, apart from the root.
pub fn prefixes(pattern: &str) -> Vec<String> {
    let literal_start = |glob: &String| {
        let components: Vec<&str> = glob
            .split('/')
            .take_while(|part| is_literal(part))
            .collect();
        Some(components.join("/")).filter(|prefix| prefix.parse::<RepositoryName>().is_ok())
    };
    patterns::expand_braces(pattern)
        .iter()
        .flatten()
        .filter_map(literal_start)
        .collect()
}

/// Returns how much of `prefix` (empty for the root) `pattern` matches, assuming that every prefix
/// from [`prefixes`] gets its own policy.
pub fn coverage(pattern: &str, prefix: &str, parent: Parent) -> Coverage {
    let globs = patterns::expand_braces(pattern).unwrap_or_default();
    let coverages = globs.iter().map(|glob| glob_coverage(glob, prefix, parent));
    coverages.max().unwrap_or(Coverage::Partial)
}

fn glob_coverage(glob: &str, prefix: &str, parent: Parent) -> Coverage {
    let parts: Vec<&str> = glob.split('/').collect();
    let names: Vec<&str> = prefix.split_terminator('/').collect();
    if parts.contains(&"") {
        return Coverage::Partial;
    }
    if parts.iter().take_while(|part| is_literal(part)).count() > names.len() {
        return Coverage::None;
    }
    for (depth, part) in parts.iter().enumerate() {
        let includes_prefix = depth < names.len() || depth == 0 || parent == Parent::Included;
        match names.get(depth) {
            _ if parts[depth..] == ["**"] && includes_prefix => return Coverage::Full,
            _ if part.contains("**") || part.contains('[') => return Coverage::Partial,
            Some(name) if matches_glob(part.as_bytes(), name.as_bytes()) => {}
            Some(_) => return Coverage::None,
            None => return Coverage::Partial,
        }
    }
    if parts.len() == names.len() {
        Coverage::Partial
    } else {
        Coverage::None
    }
}
