//! Checks that span all passes of an import or export. A pass is one transfer from one source.
//!
//! - Each target tag gets only one image. The first image that maps to a tag claims it, so that a
//!   second one is reported as a name collision instead of overwriting it.
//! - Each `--only` filter without wildcards (a literal filter) must match at least one tag.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use crate::model::oci::Digest;
use crate::transfer::selector::Rule;
use crate::util::locks::Locked;

/// The first image that a run mapped to a target tag.
pub(super) struct Claim {
    /// The ID of the pass that made the claim.
    pub pass: u64,
    /// The image's name at the source.
    pub source: String,
    pub digest: Digest,
}

type Slot = Arc<tokio::sync::Mutex<Option<Claim>>>;

/// The claimed target tags and the matched filters, shared by all passes of a run.
#[derive(Default)]
pub(super) struct Selection {
    claims: Mutex<HashMap<String, Slot>>,
    /// The literal filters that have matched a tag.
    matched: Mutex<HashSet<String>>,
}

impl Selection {
    /// Returns the lock that holds the claim on the image name `target`.
    pub fn slot(&self, target: String) -> Slot {
        let mut claims = self.claims.locked();
        claims.entry(target).or_default().clone()
    }

    /// Records which of the literal `filters` match this tag.
    pub fn record_matches(&self, filters: &[Rule], repository: &str, tag: &str) {
        let matching = filters.iter().filter(|rule| rule.matches(repository, tag));
        let mut matched = self.matched.locked();
        matched.extend(matching.filter_map(Rule::literal));
    }

    pub fn matched(&self) -> HashSet<String> {
        self.matched.locked().clone()
    }
}
