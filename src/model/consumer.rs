//! The paths by which a *consumer*, a Kubernetes cluster that reports its images, reaches the regions.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::node_survey::{Files, NodeLogin, NodeSurvey};
use crate::model::proto::state::v1 as pb;
use crate::model::wire::same_fields;

/// The maximum number of addresses that one consumer probes.
pub const MAX_ADDRESSES: usize = 32;
/// The maximum number of characters in an address or an error.
pub const MAX_TEXT_CHARS: usize = 300;

/// The test pulls that the registry asks a consumer for.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProbePlan {
    /// The value that `Roadstead-Index` must have before its colon.
    pub lineage: String,
    /// The image to pull from each region. Empty if the registry has no reported image.
    pub targets: BTreeMap<String, ProbeTarget>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ProbeTarget {
    pub repository: String,
    pub manifest: String,
    /// Null if a read would make the region fetch a large blob.
    pub blob: Option<String>,
}

/// The result of a test pull through one address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PathProbe {
    pub address: String,
    /// The region that responded, or that the address is known to belong to.
    pub region: Option<String>,
    /// Whether a load balancer chooses the region.
    pub shared: bool,
    /// The step that failed, and the cause. Null if the pull worked.
    pub error: Option<String>,
}

same_fields!(PathProbe, pb::PathProbe: address, region, shared, error);

/// What a reporter knows about the way in which its cluster's nodes pull.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeSetup {
    /// The probed addresses that the nodes try before the host of an image. Empty without node failover.
    pub servers: BTreeSet<String>,
    /// The probed addresses that image references name.
    pub hosts: BTreeSet<String>,
    /// Those of `hosts` for which the nodes do not try `servers`.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unlisted: BTreeSet<String>,
    /// The hosts of other registries for which the nodes try `servers` first.
    pub mirrors: BTreeSet<String>,
    /// The reporter's address, which the registry sets. Release 0.6.0 judges network rules by it.
    pub address: Option<std::net::IpAddr>,
    /// The refreshed pull secrets that need attention.
    pub pull_secrets: Vec<SecretProblem>,
    /// What was observed on the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub survey: Option<NodeSurvey>,
}

same_fields!(NodeSetup, pb::NodeSetup: servers, hosts, unlisted, mirrors, address, pull_secrets, survey);

impl NodeSetup {
    /// Returns whether the nodes that pull from this registry read the files that name `servers`.
    pub fn files(&self) -> Files {
        self.survey.as_ref().map_or(Files::Read, |it| it.files)
    }

    /// Returns the state of the nodes' tokens, if they log in to the mirror.
    pub fn login(&self) -> Option<&NodeLogin> {
        self.survey.as_ref()?.login.as_ref()
    }
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct SecretProblem {
    pub namespace: String,
    pub problem: String,
    pub stops_pulls: bool,
}

same_fields!(SecretProblem, pb::SecretProblem: namespace, problem, stops_pulls);

/// The stored form of a consumer's last probes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PathRecord {
    /// A restore or a recovery changes the lineage, which outdates the probes.
    pub lineage: String,
    pub probed_at_ms: u64,
    pub probes: Vec<PathProbe>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<NodeSetup>,
}

same_fields!(PathRecord, pb::Paths: lineage, probed_at_ms, probes, nodes);

/// Whether a consumer can pull, from worst to best.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "PathState")]
pub enum Reach {
    /// No address works.
    None,
    /// The last probe is missing or overdue, or the nodes may not use its addresses.
    Unknown,
    /// Only a shared name remains, which depends on its load balancer.
    Shared,
    /// The address of a region works.
    Direct,
}

impl Reach {
    /// Describes the path in a table.
    pub fn label(self) -> &'static str {
        match self {
            Reach::None => "NONE",
            Reach::Unknown => "unknown",
            Reach::Shared => "depends on the load balancer",
            Reach::Direct => "ok",
        }
    }

    /// Returns a warning about `clusters`. `when` is a condition such as "without r1".
    pub fn warning(self, clusters: &str, when: &str) -> Option<String> {
        Some(match self {
            Reach::None => format!("{clusters} cannot reach any region {when}"),
            Reach::Unknown => format!(
                "it is unknown whether {clusters} can reach a region {when}, because no recent report describes the path of its nodes"
            ),
            Reach::Shared => format!("pulls by {clusters} depend on a load balancer {when}"),
            Reach::Direct => return None,
        })
    }
}

#[derive(Clone, Debug)]
pub struct Consumer {
    pub name: String,
    /// Empty if the last probes are missing or overdue.
    pub probes: Vec<PathProbe>,
    /// `None` if the reporter did not describe the nodes, or the probes are overdue.
    pub nodes: Option<NodeSetup>,
}

impl Consumer {
    /// Returns the best path while only the regions in `up` serve pulls.
    pub fn reach(&self, up: &[&str]) -> Reach {
        self.reach_with(up, self.files())
    }

    fn files(&self) -> Files {
        self.nodes.as_ref().map_or(Files::Read, NodeSetup::files)
    }

    /// Like [`Consumer::reach`], for nodes whose `hosts.toml` files are in the state `files`.
    fn reach_with(&self, up: &[&str], files: Files) -> Reach {
        let through = |probe: &PathProbe| match probe.region.as_deref() {
            _ if probe.error.is_some() => Reach::None,
            _ if probe.shared => Reach::Shared,
            Some(region) if up.contains(&region) => Reach::Direct,
            _ => Reach::None,
        };
        let best = self
            .probes
            .iter()
            .map(through)
            .max()
            .unwrap_or(Reach::Unknown);
        match &self.nodes {
            _ if up.is_empty() || self.secret_problems().iter().any(|it| it.stops_pulls) => {
                Reach::None
            }
            None if best == Reach::Direct => Reach::Unknown,
            None => best,
            Some(nodes) => {
                let among = |addresses: &BTreeSet<String>| {
                    Vec::from_iter(
                        self.probes
                            .iter()
                            .filter(|it| addresses.contains(&it.address))
                            .map(through),
                    )
                };
                // A pull tries every server, but only the host of its own image.
                let host = among(&nodes.hosts).into_iter().min();
                let limit = match files {
                    Files::Read => Reach::Direct,
                    Files::Unknown => Reach::Unknown,
                    Files::Unread => Reach::None,
                };
                let listed = among(&nodes.servers)
                    .into_iter()
                    .map(|server| server.min(limit))
                    .chain(host)
                    .max()
                    .unwrap_or(Reach::Unknown);
                among(&nodes.unlisted).into_iter().fold(listed, Reach::min)
            }
        }
    }

    pub fn secret_problems(&self) -> &[SecretProblem] {
        self.nodes.as_ref().map_or(&[], |nodes| &nodes.pull_secrets)
    }

    /// Returns what is wrong with the tokens with which the nodes log in to the mirror.
    pub fn login_problem(&self) -> Option<&str> {
        self.nodes.as_ref()?.login()?.problem.as_deref()
    }

    /// Returns whether the nodes may pull through the probe's address.
    pub fn may_use(&self, probe: &PathProbe) -> bool {
        self.nodes.as_ref().is_none_or(|it| {
            it.servers.contains(&probe.address) && it.files() != Files::Unread
                || it.hosts.contains(&probe.address)
        })
    }

    /// Returns the path that remains if any one of the regions in `up` fails.
    pub fn fallback(&self, up: &[&str]) -> Reach {
        self.fallback_with(up, self.files())
    }

    /// Like [`Consumer::fallback`], for nodes whose `hosts.toml` files are in the state `files`.
    pub fn fallback_with(&self, up: &[&str], files: Files) -> Reach {
        let without = |i: usize| self.reach_with(&[&up[..i], &up[i + 1..]].concat(), files);
        (0..up.len()).map(without).min().unwrap_or(Reach::None)
    }
}

/// Builds a consumer from regions, where `!r1` failed its probe and `*` is a shared name.
#[cfg(test)]
pub fn consumer(name: &str, paths: &str) -> Consumer {
    let probe = |path: &str| PathProbe {
        address: path.to_owned(),
        region: Some(path.replace('!', "").replace('*', "r1")),
        shared: path.contains('*'),
        error: path.contains('!').then(String::new),
    };
    Consumer {
        name: name.to_owned(),
        probes: paths.split_whitespace().map(probe).collect(),
        nodes: Some(NodeSetup {
            servers: paths.split_whitespace().map(str::to_owned).collect(),
            ..NodeSetup::default()
        }),
    }
}

#[test]
fn a_fallback_needs_working_addresses_of_two_serving_regions() {
    for (paths, expected) in [
        ("r1 r2", Reach::Direct),
        ("r1 !r2 r3 *", Reach::Direct),
        ("r1 r1", Reach::None),
        ("r1 !r2", Reach::None),
        ("r1 removed", Reach::None),
        ("r1 !*", Reach::None),
        ("r2 *", Reach::Shared),
        ("", Reach::Unknown),
    ] {
        assert_eq!(
            consumer("prod", paths).fallback(&["r1", "r2", "r3"]),
            expected,
            "{paths}"
        );
    }
    assert_eq!(consumer("prod", "*").fallback(&["r1"]), Reach::None);
}

#[test]
fn a_fallback_counts_only_if_the_nodes_use_it() {
    let (up, mut prod) = (["r1", "r2"], consumer("prod", "r1 r2 *"));
    let set = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    for (case, servers, hosts, expected) in [
        (
            "images name one region, without failover",
            "",
            "r1",
            Reach::None,
        ),
        (
            "each image depends on the region that it names",
            "",
            "r1 r2",
            Reach::None,
        ),
        (
            "images name only the shared address",
            "",
            "*",
            Reach::Shared,
        ),
        (
            "one image names a region beside the shared address",
            "",
            "* r1",
            Reach::None,
        ),
        ("the nodes use no probed address", "", "", Reach::Unknown),
        (
            "the nodes fail over to another region",
            "r2",
            "r1",
            Reach::Direct,
        ),
    ] {
        prod.nodes = Some(NodeSetup {
            servers: set(servers),
            hosts: set(hosts),
            ..NodeSetup::default()
        });
        assert_eq!(prod.fallback(&up), expected, "{case}");
    }
    for (files, expected) in [
        (Files::Unknown, Reach::Unknown),
        (Files::Unread, Reach::None),
    ] {
        let mut surveyed = prod.clone();
        surveyed.nodes.as_mut().unwrap().survey = Some(NodeSurvey {
            files,
            ..NodeSurvey::default()
        });
        assert_eq!(surveyed.fallback(&up), expected, "{files:?}");
    }
    let mut unlisted = prod.clone();
    unlisted.nodes.as_mut().unwrap().unlisted = set("r1");
    assert_eq!(unlisted.fallback(&up), Reach::None);
    for (case, stops_pulls, expected) in [
        ("a pull secret that still works", false, Reach::Direct),
        ("a pull secret that stops pulls", true, Reach::None),
    ] {
        prod.nodes.as_mut().unwrap().pull_secrets = vec![SecretProblem {
            namespace: String::new(),
            problem: String::new(),
            stops_pulls,
        }];
        assert_eq!(prod.fallback(&up), expected, "{case}");
    }
    prod.nodes = None;
    assert_eq!(prod.fallback(&up), Reach::Unknown);
}
