//! What the installers of the agent chart observe on the nodes of a Kubernetes cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::access::Pattern;
use crate::model::proto::state::v1 as pb;
use crate::model::wire::{Wire, same_fields};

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

impl Wire<i32> for Files {
    fn to_wire(self) -> i32 {
        match self {
            Files::Read => pb::HostFiles::Read.into(),
            Files::Unknown => pb::HostFiles::Unknown.into(),
            Files::Unread => pb::HostFiles::Unread.into(),
        }
    }

    fn from_wire(number: i32) -> Self {
        match pb::HostFiles::try_from(number).unwrap_or_default() {
            pb::HostFiles::Read => Files::Read,
            pb::HostFiles::Unknown => Files::Unknown,
            pb::HostFiles::Unread => Files::Unread,
        }
    }
}

/// The numbers of nodes that read the installed files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeCounts {
    pub reading: usize,
    pub unknown: usize,
    pub total: usize,
}

same_fields!(NodeCounts, pb::NodeCounts: reading, unknown, total);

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
    /// Absent unless the nodes log in to the mirror.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub login: Option<NodeLogin>,
}

same_fields!(NodeSurvey, pb::NodeSurvey: files, counts, sources, login);

/// The state of the tokens with which nodes log in to the mirror. For several nodes, each field has
/// the worst value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeLogin {
    /// The lifetime that Kubernetes has granted. 0 without a token.
    pub lifetime_seconds: u64,
    /// When the token expires, in milliseconds since the Unix epoch. 0 without a token.
    pub expires_at_ms: u64,
    /// For each server, the patterns of the repositories whose cached images the token may pull. A
    /// server is absent unless its verdict is known.
    pub patterns: BTreeMap<String, BTreeSet<String>>,
    /// What is wrong with the token, in words that follow its name.
    pub problem: Option<String>,
}

same_fields!(NodeLogin, pb::NodeLogin: lifetime_seconds, expires_at_ms, patterns, problem);

/// A node's token is renewed after this time, or earlier if Kubernetes grants a short lifetime.
const MAX_RENEW_INTERVAL_MS: u64 = 15 * 60 * 1000;
/// A token gets a warning once its installer has missed this many renewals.
const MAX_MISSED_RENEWALS: u64 = 4;

impl NodeLogin {
    /// Returns the number of renewals that have become due since the token was issued.
    pub fn due_renewals(&self, now_ms: u64) -> u64 {
        let lifetime_ms = self.lifetime_seconds.saturating_mul(1000);
        let age_ms = now_ms.saturating_sub(self.expires_at_ms.saturating_sub(lifetime_ms));
        age_ms / (lifetime_ms / (2 * MAX_MISSED_RENEWALS)).clamp(1, MAX_RENEW_INTERVAL_MS)
    }

    /// Adds the problems that time alone causes, which an installer may be unable to publish.
    pub fn judged_at(mut self, now_ms: u64) -> NodeLogin {
        if self.lifetime_seconds > 0 && self.expires_at_ms <= now_ms {
            self.problem = Some("has expired".to_owned());
        } else if self.due_renewals(now_ms) >= MAX_MISSED_RENEWALS {
            self.problem
                .get_or_insert_with(|| "is not being renewed".to_owned());
        }
        self
    }

    /// Returns the state of the nodes of both values.
    pub fn and(mut self, other: NodeLogin) -> NodeLogin {
        self.patterns.retain(|server, patterns| {
            let others = other.patterns.get(server);
            patterns.retain(|it| others.is_some_and(|others| others.contains(it)));
            others.is_some()
        });
        NodeLogin {
            lifetime_seconds: self.lifetime_seconds.min(other.lifetime_seconds),
            expires_at_ms: self.expires_at_ms.min(other.expires_at_ms),
            patterns: self.patterns,
            problem: self.problem.or(other.problem),
        }
    }

    /// Returns the patterns that `server` allows at `now_ms`, or `None` if they are unknown.
    pub fn patterns_at(&self, server: &str, now_ms: u64) -> Option<Vec<Pattern>> {
        if self.expires_at_ms <= now_ms {
            return Some(Vec::new());
        }
        Some(
            self.patterns
                .get(server)?
                .iter()
                .flat_map(|it| it.parse())
                .collect(),
        )
    }
}

#[test]
fn a_login_is_as_good_as_its_worst_node() {
    const HOUR_MS: u64 = 3_600_000;
    let node = |hours: u64, patterns: &[(&str, &str)]| NodeLogin {
        lifetime_seconds: hours * 3600,
        expires_at_ms: hours * HOUR_MS,
        patterns: patterns
            .iter()
            .map(|(server, all)| {
                (
                    (*server).to_owned(),
                    all.split(' ').map(str::to_owned).collect(),
                )
            })
            .collect(),
        problem: None,
    };
    for (hours, minutes, renewals, problem) in [
        (12, 14, 0, None),
        (12, 59, 3, None),
        (12, 60, 4, Some("is not being renewed")),
        (12, 720, 48, Some("has expired")),
        (1, 8, 1, None),
        (1, 30, 4, Some("is not being renewed")),
    ] {
        let login = node(hours, &[]).judged_at(minutes * 60_000);
        let found = (
            login.due_renewals(minutes * 60_000),
            login.problem.as_deref(),
        );
        assert_eq!(found, (renewals, problem), "{hours} h after {minutes} min");
    }
    let both = node(12, &[("a", "acr/* hub/*"), ("b", "acr/*")]).and(node(1, &[("a", "acr/*")]));
    assert_eq!(both, node(1, &[("a", "acr/*")]));
    assert_eq!(
        both.patterns_at("a", 0),
        Some(vec!["acr/*".parse().unwrap()])
    );
    assert_eq!(both.patterns_at("a", HOUR_MS), Some(Vec::new()));
    assert_eq!(both.patterns_at("b", 0), None);
}
