//! Collects image references from Kubernetes objects, or from a plain list.
//!
//! Input that looks partial or foreign is an error, because it would replace a complete report.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::agent::kubernetes::running::{Containers, items};
use crate::agent::kubernetes::survey::Inventory;
use crate::model::oci::Digest;
use crate::transfer::{ImagePath, split_host};

/// The name of the refreshed pull secret, and of its service account, in each namespace.
pub const PULL_SECRET: &str = "roadstead-pull";
/// The keys of the lists whose items are containers. The last two are Tekton's.
const CONTAINER_LISTS: [&str; 5] = [
    "containers",
    "initContainers",
    "ephemeralContainers",
    "steps",
    "sidecars",
];
/// The keys under which Flux, Helm values, Kustomize and operators split a reference.
const NAME_KEYS: [&str; 4] = ["url", "repository", "image", "newName"];
const VERSION_KEYS: [&str; 4] = ["tag", "newTag", "version", "digest"];
const MAX_GUESS_BYTES: usize = 400;

/// A list, whose items are parsed one at a time to save memory.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Page<'a> {
    kind: String,
    pub metadata: Metadata,
    #[serde(borrow)]
    pub items: Option<Vec<&'a RawValue>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Metadata {
    /// Set on every page of a list except the last.
    #[serde(rename = "continue")]
    pub next_page: String,
}

/// Returns whether this is a Pod or Job that never starts a container again.
fn is_finished(kind: &str, status: &Value) -> bool {
    match kind {
        "Pod" => matches!(status["phase"].as_str(), Some("Succeeded" | "Failed")),
        "Job" => items(&status["conditions"]).any(|it| {
            matches!(it["type"].as_str(), Some("Complete" | "Failed")) && it["status"] == "True"
        }),
        _ => false,
    }
}

/// Returns whether this is a workload that has no Pod now, but is meant to start one later.
fn is_idle(kind: &str, object: &Value) -> bool {
    match kind {
        "CronJob" => items(&object["status"]["active"]).next().is_none(),
        "Job" => object["spec"]["suspend"] == true,
        "Deployment" | "StatefulSet" => object["spec"]["replicas"] == 0,
        _ => false,
    }
}

/// The references that a cluster uses. Only `images` may be printed: a guess can be a password.
#[derive(Debug, Default)]
pub struct Listing {
    pub images: BTreeSet<String>,
    /// Image IDs, and other values that have a path and a tag or digest.
    pub possible_images: BTreeSet<String>,
    /// Values that are less likely to be references.
    pub guesses: BTreeSet<String>,
    /// Whether any object of each kind had an image.
    kinds: BTreeMap<String, bool>,
    /// Why some kinds could not be listed.
    pub gaps: Vec<String>,
    pub containers: Containers,
    pub inventory: Inventory,
    /// The images of each workload that has no Pod now, by `KIND NAMESPACE/NAME`.
    pub idle_workloads: BTreeMap<String, BTreeSet<String>>,
    /// The images of the running Pods that have no other pull secret than the refreshed one, by namespace.
    pub secret_users: BTreeMap<String, BTreeSet<String>>,
}

/// Removes the tag and the digest from a reference.
fn repository_of(reference: &str) -> &str {
    let name = reference.split('@').next().unwrap_or_default();
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

impl Listing {
    pub(super) fn add_line(&mut self, line: &str) -> Result<(), String> {
        for reference in line
            .split('#')
            .next()
            .unwrap_or_default()
            .split_whitespace()
        {
            split_host(reference).1.parse::<ImagePath>()?;
            self.images.insert(reference.to_owned());
        }
        Ok(())
    }

    /// Returns the kinds in which no image was found.
    pub fn ignored_kinds(&self) -> Vec<&str> {
        self.kinds
            .iter()
            .filter(|(kind, has_images)| !**has_images && *kind != "Node")
            .map(|(kind, _)| kind.as_str())
            .collect()
    }

    /// Adds the images of a list. The items of a `PodList` have the kind `Pod` without saying so.
    pub(super) fn add(&mut self, page: &Page) -> serde_json::Result<()> {
        for item in page.items.iter().flatten() {
            self.add_object(&serde_json::from_str(item.get())?, &page.kind);
        }
        Ok(())
    }

    pub(super) fn add_object(&mut self, object: &Value, list_kind: &str) {
        let mut own = Listing::default();
        let kind = object["kind"]
            .as_str()
            .unwrap_or(list_kind.trim_end_matches("List"));
        match kind {
            "Pod" => self
                .containers
                .add_pod(object, is_finished(kind, &object["status"])),
            "Node" => {
                self.containers.add_node(object);
                self.inventory.add_node(object);
            }
            _ => {}
        }
        if is_finished(kind, &object["status"]) {
            return;
        }
        if kind != "Secret" {
            own.collect(object);
            own.add_running(object);
        }
        if kind == "Pod" {
            self.inventory.add_pod(object);
        } else if is_idle(kind, object) {
            let text = |key: &str| object["metadata"][key].as_str().unwrap_or_default();
            let name = format!("{kind} {}/{}", text("namespace"), text("name"));
            self.idle_workloads.insert(name, own.images.clone());
        }
        if object["status"]["phase"] == "Running"
            && object["spec"]["imagePullSecrets"] == json!([{"name": PULL_SECRET}])
            && let Some(namespace) = object["metadata"]["namespace"].as_str()
        {
            let images = items(&object["spec"]["containers"]).filter_map(|it| it["image"].as_str());
            self.secret_users
                .entry(namespace.to_owned())
                .or_default()
                .extend(images.map(str::to_owned));
        }
        *self.kinds.entry(kind.to_owned()).or_default() |=
            own.images.len() + own.possible_images.len() > 0;
        self.possible_images
            .extend(&own.possible_images - &own.images);
        self.guesses.extend(&own.guesses - &own.images);
        self.images.extend(own.images);
    }

    /// Adds the references anywhere in `value`. The JSON parser limits the depth.
    fn collect(&mut self, value: &Value) {
        match value {
            Value::String(text) => text
                .split(|c: char| c.is_whitespace() || "=,\"'".contains(c))
                .for_each(|word| self.guess(word)),
            Value::Array(items) => items.iter().for_each(|item| self.collect(item)),
            Value::Object(fields) if value["kind"] != "Secret" => {
                let containers = CONTAINER_LISTS
                    .iter()
                    .flat_map(|key| items(&value[key]))
                    .map(|container| &container["image"]);
                let volumes = items(&value["volumes"]).map(|volume| &volume["image"]["reference"]);
                self.images.extend(
                    containers
                        .chain(volumes)
                        .filter_map(Value::as_str)
                        .filter(|image| !image.is_empty())
                        .map(str::to_owned),
                );
                for name in NAME_KEYS.iter().filter_map(|key| value[key].as_str()) {
                    let host = value["registry"]
                        .as_str()
                        .filter(|host| !host.is_empty())
                        .map_or(String::new(), |host| format!("{host}/"));
                    for version in VERSION_KEYS
                        .iter()
                        .filter_map(|key| value[key].as_str().or(value["ref"][key].as_str()))
                    {
                        let separator = if version.parse::<Digest>().is_ok() {
                            '@'
                        } else {
                            ':'
                        };
                        self.guess(&format!(
                            "{host}{name}{separator}{}",
                            version.replace('+', "_")
                        ));
                    }
                }
                fields.values().for_each(|field| self.collect(field));
            }
            _ => {}
        }
    }

    fn guess(&mut self, word: &str) {
        let word = word
            .trim_start_matches("oci://")
            .trim_start_matches("docker://");
        if word.len() <= MAX_GUESS_BYTES
            && word.contains(['/', ':'])
            && let Ok(path) = split_host(word).1.parse::<ImagePath>()
        {
            let is_likely = path.digest.is_some() || path.tag.is_some() && word.contains('/');
            let set = if is_likely {
                &mut self.possible_images
            } else {
                &mut self.guesses
            };
            set.insert(word.to_owned());
        }
    }

    /// Adds the digests that the containers of a Pod run. A bare image ID is the digest of a config.
    fn add_running(&mut self, pod: &Value) {
        for list in ["container", "initContainer", "ephemeralContainer"] {
            for status in items(&pod["status"][format!("{list}Statuses")]) {
                let id = status["imageID"]
                    .as_str()
                    .and_then(|id| id.rsplit("://").next())
                    .unwrap_or_default();
                match id.split_once('@') {
                    Some((_, digest)) if digest.parse::<Digest>().is_ok() => {
                        self.images.insert(id.to_owned());
                        // containerd reports only the first name under which it has pulled an image.
                        let specs = items(&pod["spec"][format!("{list}s")])
                            .filter(|spec| spec["name"] == status["name"]);
                        self.possible_images.extend(specs.filter_map(|spec| {
                            Some(format!(
                                "{}@{digest}",
                                repository_of(spec["image"].as_str()?)
                            ))
                        }));
                    }
                    _ => self
                        .possible_images
                        .extend(id.parse::<Digest>().map(|id| id.to_string())),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use serde_json::json;

    use super::*;

    fn parse(text: &str) -> Result<Listing, String> {
        crate::agent::kubernetes::listing_file::read(text.as_bytes())
    }

    #[test]
    fn finds_pods_volumes_templates_and_running_digests() {
        let digest = format!("sha256:{}", "a".repeat(64));
        let pod = |image: &str| json!({"spec": {"containers": [{"name": "c", "image": image}]}});
        let list = json!({"kind": "List", "metadata": {"resourceVersion": ""}, "items": [
            {"kind": "Pod", "spec": {
                "containers": [{"name": "a", "image": "r:5000/app:v1"}, {"name": "b", "image": "r/local"}],
                "initContainers": [{"name": "i", "image": "r/init"}],
                "ephemeralContainers": [{"name": "e", "image": "r/debug"}],
                "volumes": [{"emptyDir": {}}, {"image": {"reference": "r/model:v2"}}],
            }, "status": {
                "phase": "Running",
                "containerStatuses": [{"name": "b", "imageID": digest}, {"name": "a", "imageID": format!("r/first@{digest}")}],
                "initContainerStatuses": [{"name": "i", "imageID": format!("docker-pullable://r/init@{digest}")}],
            }},
            {"kind": "Deployment", "spec": {"replicas": 0, "template": pod("r/idle")}},
            {"kind": "CronJob", "spec": {"jobTemplate": {"spec": {"template": pod("r/nightly")}}}},
            {"kind": "Job", "spec": {"template": pod("r/done")}, "status": {"conditions": [{"type": "Complete", "status": "True"}]}},
        ]});
        let evicted = json!({"kind": "PodList", "items": [{"spec": pod("r/evicted")["spec"], "status": {"phase": "Failed"}}]});
        let listing = parse(&format!("{list}\n{evicted}")).unwrap();
        assert_eq!(
            json!(listing.idle_workloads),
            json!({"CronJob /": ["r/nightly"], "Deployment /": ["r/idle"]})
        );
        let images = Vec::from_iter(listing.images)
            .join(" ")
            .replace(&digest, "D");
        assert_eq!(
            images,
            "r/debug r/first@D r/idle r/init r/init@D r/local r/model:v2 r/nightly r:5000/app:v1"
        );
        assert_eq!(
            listing.possible_images,
            [format!("r:5000/app@{digest}"), digest].into()
        );
    }

    #[test]
    fn reads_a_plain_list() {
        let listing = parse("# prod\r\n\r\n nginx:1 \r\nr.example/a b # two\n").unwrap();
        assert_eq!(
            Vec::from_iter(listing.images),
            ["b", "nginx:1", "r.example/a"]
        );
    }

    #[test]
    fn rejects_partial_failed_and_foreign_input() {
        let pod = r#"{"spec": {"containers": [{"image": "a"}]}}"#;
        for (text, reason) in [
            (String::new(), "no images"),
            ("apiVersion: v1\nitems: []\n".to_owned(), "YAML"),
            (r#"{"kind": "List", "items": []}"#.to_owned(), "no images"),
            (format!(r#"{{"items": [{pod}"#), "not a complete"),
            (
                format!(r#"{pod} {{"kind": "Status", "status": "Failure"}}"#),
                "not a complete",
            ),
            (
                format!(r#"{pod} Error from server (Forbidden)"#),
                "not a complete",
            ),
            (
                format!(r#"{{"metadata": {{"continue": "x"}}, "items": [{pod}]}}"#),
                "one page",
            ),
            ("a\nNAME READY STATUS".to_owned(), "line 2"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn parsing_never_panics(text in any::<String>()) {
            let _ = (parse(&text), repository_of(&text));
        }
    }

    #[test]
    fn finds_revisions_and_custom_resources_but_reads_no_secret() {
        let container = json!({"image": "r/db:s1", "args": ["--sidecar=r/proxy:1"], "env": [{"value": "user:password"}]});
        let template = json!({"template": {"spec": {"containers": [container]}}});
        let list = json!({"kind": "List", "items": [
            {"kind": "ControllerRevision", "data": {"spec": template}},
            {"kind": "ScaledJob", "spec": {"jobTargetRef": template}},
            {"kind": "Task", "spec": {"steps": [{"image": "r/build"}]}},
            {"kind": "OCIRepository", "spec": {"url": "oci://r.example/conf", "ref": {"tag": "v3"}}},
            {"kind": "Secret", "stringData": {"key": "r/secret:1"}},
            {"kind": "Service", "status": "odd"},
        ]});
        let listing = parse(&list.to_string()).unwrap();
        assert_eq!(listing.ignored_kinds(), ["Secret", "Service"]);
        assert_eq!(Vec::from_iter(listing.images), ["r/build", "r/db:s1"]);
        assert_eq!(
            Vec::from_iter(listing.possible_images),
            ["r.example/conf:v3", "r/proxy:1"]
        );
    }
}
