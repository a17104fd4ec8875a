//! What the installers of the agent chart observe on the nodes of a Kubernetes cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response header of `/healthz` with the address that network rules match for the client. It is
/// `none` if the request came from a trusted proxy itself, which matches no rule.
pub const CLIENT_HEADER: &str = "roadstead-client";

/// Whether a container runtime reads the installed `hosts.toml` files, from best to worst.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Files {
    /// Also the value if the operator has declared that the nodes fail over.
    #[default]
    Read,
    Unknown,
    Unread,
}

impl Files {
    pub fn is_read(&self) -> bool {
        *self == Files::Read
    }
}

/// The numbers of nodes that read the installed files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCounts {
    pub reading: usize,
    pub unknown: usize,
    pub total: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeSurvey {
    /// The worst state among the nodes that pull from this registry.
    pub files: Files,
    /// Null without the chart's installer, or if the operator has declared that the nodes fail over.
    pub counts: Option<NodeCounts>,
    /// The source addresses that each server sees from the nodes. Null stands for a trusted proxy.
    /// A server is absent unless the address of every node is known.
    pub sources: BTreeMap<String, BTreeSet<Option<IpAddr>>>,
}
