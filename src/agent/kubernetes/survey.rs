//! Combines the observations of the installers into facts about a cluster's nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::agent::containerd::{Release, RuntimeConfig};
use crate::agent::kubernetes::running::items;
use crate::agent::observation::Observation;
use crate::model::node_survey::{Files, NodeCounts, NodeLogin, NodeSurvey};
use crate::util::clock::wall_ms;

/// The size of all addresses in a survey, which the registry stores with every report.
const MAX_SOURCE_BYTES: usize = 40 << 10;

/// A Pod of the agent chart's DaemonSet.
#[derive(Debug)]
struct InstallerPod {
    namespace: String,
    name: String,
    node: String,
    is_ready: bool,
    has_restarted: bool,
}

/// The nodes and the installers in a listing.
#[derive(Debug, Default)]
pub struct Inventory {
    /// Each node's container runtime, such as `containerd://2.1.4`, or an empty text.
    pub runtimes: BTreeMap<String, String>,
    installers: Vec<InstallerPod>,
}

impl Inventory {
    pub fn add_node(&mut self, node: &Value) {
        let runtime = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str();
        if let Some(name) = node["metadata"]["name"].as_str() {
            self.runtimes
                .insert(name.to_owned(), runtime.unwrap_or_default().to_owned());
        }
    }

    pub fn add_pod(&mut self, pod: &Value) {
        let Some(node) = pod["spec"]["nodeName"].as_str() else {
            return;
        };
        self.runtimes.entry(node.to_owned()).or_default();
        let (metadata, status) = (&pod["metadata"], &pod["status"]);
        let label = |name: &str| &metadata["labels"][format!("app.kubernetes.io/{name}")];
        if label("name") == "roadstead-agent" && label("component") == "node" {
            let text = |key: &str| metadata[key].as_str().unwrap_or_default().to_owned();
            self.installers.push(InstallerPod {
                namespace: text("namespace"),
                name: text("name"),
                node: node.to_owned(),
                is_ready: items(&status["conditions"])
                    .any(|it| it["type"] == "Ready" && it["status"] == "True"),
                has_restarted: items(&status["containerStatuses"])
                    .any(|it| it["restartCount"].as_u64() > Some(0)),
            });
        }
    }

    /// Judges each node by its installer in `namespace`. `observations` are keyed by Pod name.
    pub fn survey(
        &self,
        namespace: &str,
        mut observations: BTreeMap<String, Observation>,
    ) -> Nodes {
        let mut nodes =
            BTreeMap::from_iter(self.runtimes.keys().map(|it| (it.clone(), Node::default())));
        for pod in self
            .installers
            .iter()
            .filter(|it| it.namespace == namespace)
        {
            let observation = observations.remove(&pod.name).filter(|_| pod.is_ready);
            let runtime = self.runtimes.get(&pod.node).map_or("", String::as_str);
            let files = match &observation {
                Some(it) => judge(it, runtime),
                // An installer exits if it cannot write a file.
                None if pod.has_restarted && !pod.is_ready => Files::Unread,
                None => Files::Unknown,
            };
            nodes.insert(
                pod.node.clone(),
                Node {
                    files: Some(files),
                    observation,
                },
            );
        }
        Nodes(nodes)
    }
}

/// Returns whether a `runtime` with the observed configuration reads the files.
fn judge(observation: &Observation, runtime: &str) -> Files {
    let version = runtime.strip_prefix("containerd://");
    let release = version.and_then(Release::of);
    let releases = &observation.releases;
    if let Some(release) = release.filter(|_| !releases.is_empty()) {
        return releases.get(&release).copied().unwrap_or(Files::Unknown);
    }
    match observation.config {
        _ if version.is_none() && !runtime.is_empty() => Files::Unread,
        // An installer of 0.8.0 also accepts a list of directories, which these releases can ignore.
        RuntimeConfig::NamesDirectory if release >= Some(Release::V2_1) => Files::Unknown,
        RuntimeConfig::NamesDirectory => Files::Read,
        RuntimeConfig::NamesAnother | RuntimeConfig::NotInstalled => Files::Unread,
        // Later versions may have a default, depending on their other settings.
        RuntimeConfig::NamesNone if release == Some(Release::V1) => Files::Unread,
        RuntimeConfig::NamesNone | RuntimeConfig::Hidden => Files::Unknown,
    }
}

#[derive(Default)]
struct Node {
    /// `None` if the node has no installer.
    files: Option<Files>,
    observation: Option<Observation>,
}

/// The nodes of a cluster that has the installer, by name.
pub struct Nodes(BTreeMap<String, Node>);

impl Nodes {
    /// Accepts the operator's declaration that every node fails over.
    pub fn declare_read(&mut self) {
        self.0
            .values_mut()
            .for_each(|it| it.files = Some(Files::Read));
    }

    /// Returns the worst state among the `named` nodes. Without names, uses all that have an installer.
    pub fn files(&self, named: &BTreeSet<String>) -> Files {
        let of = |name: &String| {
            self.0
                .get(name)
                .and_then(|it| it.files)
                .unwrap_or(Files::Unread)
        };
        let installed = || self.0.values().filter_map(|it| it.files).max();
        named
            .iter()
            .map(of)
            .max()
            .or_else(installed)
            .unwrap_or(Files::Unread)
    }

    /// Returns the observations of the nodes that may use the servers.
    fn observations(&self) -> impl Iterator<Item = &Observation> {
        let users = self.0.values().filter(|it| it.files != Some(Files::Unread));
        users.filter_map(|it| it.observation.as_ref())
    }

    /// Returns how many nodes cannot connect to `server`.
    pub fn count_unconnected(&self, server: &str) -> usize {
        self.observations()
            .filter(|it| it.unreachable.contains(server))
            .count()
    }

    /// Summarizes the nodes. `users` are those that run images of this registry.
    pub fn summarize(&self, users: &BTreeSet<String>, servers: &[String]) -> NodeSurvey {
        let count = |files: Files| self.0.values().filter(|it| it.files == Some(files)).count();
        let (mut sources, mut bytes) = (BTreeMap::new(), 0);
        for server in servers {
            let all = self
                .observations()
                .map(|it| it.sources.get(server).copied());
            let Some(seen) = all
                .collect::<Option<BTreeSet<_>>>()
                .filter(|it| !it.is_empty())
            else {
                continue;
            };
            bytes += serde_json::json!(seen).to_string().len();
            sources.extend((bytes <= MAX_SOURCE_BYTES).then(|| (server.clone(), seen)));
        }
        NodeSurvey {
            files: self.files(users),
            counts: Some(NodeCounts {
                reading: count(Files::Read),
                unknown: count(Files::Unknown),
                total: self.0.len(),
            }),
            sources,
            login: self.login(wall_ms()),
        }
    }

    /// Combines the states of the nodes' tokens. Returns `None` if no node logs in.
    fn login(&self, now_ms: u64) -> Option<NodeLogin> {
        self.observations().find(|it| it.login.is_some())?;
        let without = || NodeLogin {
            problem: Some("is missing on some nodes".to_owned()),
            ..NodeLogin::default()
        };
        self.observations()
            .map(|it| it.login.clone().unwrap_or_else(without).judged_at(now_ms))
            .reduce(NodeLogin::and)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use RuntimeConfig::{Hidden, NamesAnother, NamesDirectory, NamesNone, NotInstalled};

    #[test]
    fn the_version_of_the_node_selects_the_result() {
        let current = json!({"config": "Hidden", "releases": {"V2_0": "read", "V2_1": "unknown", "V2_3": "read"}});
        let previous = json!({"config": "NamesDirectory"});
        for (observation, runtime, expected) in [
            (&current, "containerd://2.0.15", Files::Read),
            (&current, "containerd://2.1.4", Files::Unknown),
            (&current, "containerd://2.4.4", Files::Read),
            (&current, "containerd://1.7.0", Files::Unknown),
            (&current, "", Files::Unknown),
            (&current, "cri-o://2.0.0", Files::Unread),
            (&previous, "containerd://2.0.15", Files::Read),
            (&previous, "containerd://2.1.4", Files::Unknown),
        ] {
            let observation: Observation = serde_json::from_value(observation.clone()).unwrap();
            assert_eq!(judge(&observation, runtime), expected, "{runtime}");
        }
    }

    #[test]
    fn a_node_reads_the_files_only_if_its_installer_has_observed_that() {
        let cases = [
            (
                "reads",
                "containerd://1.7.0",
                "ready",
                Some(NamesDirectory),
                Files::Read,
            ),
            (
                "no path",
                "containerd://1.7.0",
                "ready",
                Some(NamesNone),
                Files::Unread,
            ),
            (
                "default path",
                "containerd://2.1.0",
                "ready",
                Some(NamesNone),
                Files::Unknown,
            ),
            (
                "other path",
                "containerd://2.1.0",
                "ready",
                Some(NamesAnother),
                Files::Unread,
            ),
            (
                "hidden",
                "containerd://2.1.0",
                "ready",
                Some(Hidden),
                Files::Unknown,
            ),
            (
                "other runtime",
                "cri-o://1.34.0",
                "ready",
                Some(NamesDirectory),
                Files::Unread,
            ),
            (
                "older image",
                "containerd://2.1.0",
                "ready",
                None,
                Files::Unknown,
            ),
            (
                "starting",
                "containerd://2.1.0",
                "starting",
                None,
                Files::Unknown,
            ),
            (
                "failing",
                "containerd://2.1.0",
                "failing",
                Some(NamesDirectory),
                Files::Unread,
            ),
            (
                "restarting",
                "containerd://2.1.0",
                "ready",
                Some(NotInstalled),
                Files::Unread,
            ),
            (
                "no installer",
                "containerd://2.1.0",
                "absent",
                None,
                Files::Unread,
            ),
        ];
        let (mut inventory, mut observations) = (Inventory::default(), BTreeMap::new());
        for (i, (name, runtime, pod, config, _)) in (0u8..).zip(cases) {
            inventory.add_node(&json!({"metadata": {"name": name}, "status": {"nodeInfo": {"containerRuntimeVersion": runtime}}}));
            let labels = json!({"app.kubernetes.io/name": "roadstead-agent", "app.kubernetes.io/component": "node"});
            inventory.add_pod(&json!({
                "metadata": {"name": name, "namespace": if pod == "absent" { "other" } else { "agent" }, "labels": labels},
                "spec": {"nodeName": name},
                "status": {
                    "conditions": [{"type": "Ready", "status": if pod == "ready" { "True" } else { "False" }}],
                    "containerStatuses": [{"restartCount": u8::from(pod == "failing")}],
                },
            }));
            let mut sources = BTreeMap::from([("a".to_owned(), Some([192, 0, 2, i].into()))]);
            let unreachable = BTreeSet::from_iter((i > 0).then(|| "b".to_owned()));
            sources.extend((i == 0).then(|| ("b".to_owned(), None)));
            observations.extend(config.map(|config| {
                (
                    name.to_owned(),
                    Observation {
                        config,
                        sources,
                        unreachable,
                        ..Observation::default()
                    },
                )
            }));
        }
        let nodes = inventory.survey("agent", observations);
        for (name, .., expected) in cases {
            assert_eq!(
                nodes.files(&["reads".to_owned(), name.to_owned()].into()),
                expected,
                "{name}"
            );
        }
        let survey = nodes.summarize(
            &["reads".to_owned()].into(),
            &["a".to_owned(), "b".to_owned()],
        );
        assert_eq!(
            json!(survey),
            json!({
                "files": "read",
                "counts": {"reading": 1, "unknown": 4, "total": 11},
                "sources": {"a": ["192.0.2.0", "192.0.2.2", "192.0.2.4"]},
            })
        );
        assert_eq!(nodes.count_unconnected("b"), 2);
    }
}
