//! API types for the requests that fail during an outage.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::consumer::Reach;

pub(crate) const LOSS_REMEDY: &str = "import the images from a restored backup or another registry, pull cached images through a region that may store them, or give them up with `roadstead image delete --incomplete`";

/// The requests that fail during an outage, wherever their blobs are stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Blocked {
    /// The regions that respond but refuse some or all pulls, with the causes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub blocked_pulls: BTreeMap<String, String>,
    /// The prefixes of the policies under which pushes fail.
    pub blocked_pushes: BTreeSet<String>,
    /// The prefixes with `tag-reads=linearizable`, if pulls by tag fail for lack of a quorum.
    pub blocked_tag_reads: BTreeSet<String>,
    /// The Kubernetes clusters that have no verified path to a region.
    pub consumers: BTreeMap<String, Reach>,
}
