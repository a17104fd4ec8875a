//! The records of who pulled an image, which each node keeps and the admin API merges.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) const DAY_MS: u64 = 24 * 3600 * 1000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct PullQuery {
    /// `None` selects every repository.
    pub repository: Option<String>,
    /// An empty set selects every manifest.
    pub digests: BTreeSet<String>,
    /// Any time of the first day.
    pub since_ms: u64,
    /// Whether to add up the days and accounts of each manifest.
    pub totals: bool,
}

/// Identifies the reads of one manifest by one account on one day.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
pub(crate) struct Puller {
    /// The start of the day in UTC.
    pub day_ms: u64,
    pub repository: String,
    pub digest: String,
    pub account: String,
    /// The subject of the OIDC token, such as a Pod's service account. Empty for other logins.
    /// For a drill's read, it ends with `(drill)`.
    pub subject: String,
}

/// Stored as JSON.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Tally {
    /// The downloads of the manifest.
    pub count: u64,
    /// The requests that only looked up the digest. A client that already has the image sends no others.
    pub checks: u64,
    pub last_at_ms: u64,
    pub last_address: Option<IpAddr>,
}

impl Tally {
    pub fn add(&mut self, other: Tally) {
        self.combine(other, u64::saturating_add);
    }

    /// Combines the numbers with `operation`, and keeps the later read.
    pub fn combine(&mut self, other: Tally, operation: fn(u64, u64) -> u64) {
        let later = if other.last_at_ms >= self.last_at_ms {
            other
        } else {
            *self
        };
        *self = Tally {
            count: operation(self.count, other.count),
            checks: operation(self.checks, other.checks),
            ..later
        };
    }
}

/// One node's response to a [`PullQuery`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NodePulls {
    /// Each subject ends with a zero byte and the reason. `None` from a release that records no refusals.
    pub refused: Option<Vec<(Puller, Tally)>>,
    /// The nodes that have left the cluster, by ID, and when this node noticed.
    pub removed: BTreeMap<u64, (String, u64)>,
    pub rows: Vec<(Puller, Tally)>,
    /// The reasons why the rows may be incomplete.
    pub gaps: Vec<String>,
}

/// Follows the digest in the refusal of a blocked manifest. Transfers recognize it, also from other registries.
pub(crate) const BLOCKED: &str = " is blocked by a registry administrator";
