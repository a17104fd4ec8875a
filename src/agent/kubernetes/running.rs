//! Finds the images that containers have run, from the statuses of Pods.
//!
//! The registry fetches these images with its own credentials, so a Pod's author must not be able
//! to nominate an image that the node never pulled. The author can change a Pod's image at any
//! time, so only the status that the kubelet writes counts as evidence.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use crate::model::node_survey::Files;
use crate::model::oci::Reference;
use crate::model::running::RunningImage;
use crate::transfer::reference::{DEFAULT_HOST, parse_runtime_reference};

/// The names of common Gateways and their controllers, in the label `app.kubernetes.io/name`.
const GATEWAYS: [&str; 4] = ["envoy", "gateway-helm", "traefik", "ingress-nginx"];

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A reference in the form that containerd writes, so that two spellings compare as equal.
#[derive(PartialEq)]
struct Normalized {
    /// The host and the full repository name.
    repository: String,
    reference: Reference,
}

fn normalize(text: &Value) -> Option<Normalized> {
    let (host, image) = parse_runtime_reference(text.as_str()?.rsplit("://").next()?)?;
    let library = if host == DEFAULT_HOST && !image.repository.as_str().contains('/') {
        "library/"
    } else {
        ""
    };
    Some(Normalized {
        repository: format!("{host}/{library}{}", image.repository),
        reference: image.reference,
    })
}

/// Describes the image of a container, or returns `None` if the container has never started.
fn started_image(pod: &Value, spec: &Value, status: &Value) -> Option<RunningImage> {
    status["imageID"].as_str().filter(|id| !id.is_empty())?;
    let (named, id) = (normalize(&spec["image"])?, normalize(&status["imageID"]));
    // `status.image` is the first name under which the node pulled the image. While the container
    // waits, it repeats the reference in the spec instead, which proves nothing.
    let is_named = status["state"]["waiting"].is_null()
        && normalize(&status["image"]).as_ref() == Some(&named);
    // In generation 1, the spec has never changed, so the container started from its reference.
    let has_run = pod["metadata"]["generation"] == 1 || is_named || id.as_ref() == Some(&named);
    // A tag gets the running digest only if that digest is known to be from the tag's repository,
    // or the container started from the tag.
    let digest = match (&named.reference, id) {
        (
            Reference::Tag(_),
            Some(Normalized {
                repository,
                reference: Reference::Digest(digest),
            }),
        ) if has_run || repository == named.repository => digest.to_string(),
        _ => String::new(),
    };
    Some(RunningImage {
        reference: spec["image"].as_str()?.to_owned(),
        digest,
        has_run,
        ..RunningImage::default()
    })
}

/// Describes the image volumes of a container that has started. The kubelet pulls them first, and a
/// Pod's author can change neither its volumes nor its mounts.
fn mounted_images<'a>(
    pod: &'a Value,
    container: &'a Value,
) -> impl Iterator<Item = RunningImage> + 'a {
    let is_mounted =
        |volume: &&Value| items(&container["volumeMounts"]).any(|it| it["name"] == volume["name"]);
    let volumes = items(&pod["spec"]["volumes"]).filter(is_mounted);
    let references = volumes.filter_map(|volume| volume["image"]["reference"].as_str());
    references.map(|reference| RunningImage {
        reference: reference.to_owned(),
        has_run: true,
        ..RunningImage::default()
    })
}

/// Collects the running images from the Pods and nodes of a listing.
#[derive(Debug, Default)]
pub struct Containers {
    /// Each image by its ID, with the nodes that run it.
    images: BTreeMap<String, (RunningImage, BTreeSet<String>)>,
    /// The platform of each node.
    platforms: BTreeMap<String, String>,
    sandboxes: BTreeSet<String>,
    /// The images of Gateway Pods. They are needed to start only if the cluster runs Roadstead.
    gateways: BTreeSet<String>,
    runs_roadstead: bool,
}

impl Containers {
    /// Adds the images that a Pod's containers have run. A finished Pod, such as that of a CronJob,
    /// still proves that its tag has run. Its digest is dropped, because nothing runs it anymore.
    pub fn add_pod(&mut self, pod: &Value, is_finished: bool) {
        let labels = &pod["metadata"]["labels"];
        let app = labels["app.kubernetes.io/name"]
            .as_str()
            .unwrap_or_default();
        self.runs_roadstead |= app == "roadstead";
        for list in ["container", "initContainer"] {
            for spec in items(&pod["spec"][format!("{list}s")]) {
                let status = items(&pod["status"][format!("{list}Statuses")])
                    .find(|it| it["name"] == spec["name"]);
                let Some(mut image) = status.and_then(|status| started_image(pod, spec, status))
                else {
                    continue;
                };
                if is_finished {
                    image.digest.clear();
                }
                if GATEWAYS.contains(&app)
                    || labels["gateway.networking.k8s.io/gateway-name"].is_string()
                {
                    self.gateways.insert(image.reference.clone());
                }
                for mut image in mounted_images(pod, spec).chain([image]) {
                    image.is_bootstrap = ["roadstead", "roadstead-agent"].contains(&app);
                    self.add_image(image, pod["spec"]["nodeName"].as_str());
                }
            }
        }
    }

    fn add_image(&mut self, image: RunningImage, node: Option<&str>) {
        let (known, nodes) = self
            .images
            .entry(image.id())
            .or_insert((image.clone(), BTreeSet::new()));
        known.has_run |= image.has_run;
        known.is_bootstrap |= image.is_bootstrap;
        nodes.extend(node.map(str::to_owned));
    }

    /// Records a node's platform and its sandbox images. No Pod names the sandbox image, so it is
    /// recognized by its name among the node's images.
    pub fn add_node(&mut self, node: &Value) {
        let info = &node["status"]["nodeInfo"];
        if let [Some(name), Some(os), Some(arch)] = [
            &node["metadata"]["name"],
            &info["operatingSystem"],
            &info["architecture"],
        ]
        .map(Value::as_str)
        {
            self.platforms
                .insert(name.to_owned(), format!("{os}/{arch}"));
        }
        let names = items(&node["status"]["images"])
            .flat_map(|image| items(&image["names"]))
            .filter_map(Value::as_str);
        self.sandboxes.extend(
            names
                .filter(|name| name.contains("pause:"))
                .map(str::to_owned),
        );
    }

    /// Returns the nodes that have run an image whose reference `matches`.
    pub fn nodes_running(&self, matches: impl Fn(&str) -> bool) -> BTreeSet<String> {
        let matching = self
            .images
            .values()
            .filter(|(image, _)| matches(&image.reference));
        matching.flat_map(|(_, nodes)| nodes).cloned().collect()
    }

    /// Describes the images of `workloads` that have no Pod, which any Linux node may have to pull.
    /// Leaves out the images that Roadstead or its agent needs to start.
    pub fn idle(
        &self,
        workloads: &BTreeMap<String, BTreeSet<String>>,
        files: Files,
    ) -> Vec<RunningImage> {
        let bootstrap = self.images.values().filter(|(it, _)| it.is_bootstrap);
        let bootstrap = BTreeSet::from_iter(bootstrap.map(|(it, _)| &it.reference));
        let platforms = self
            .platforms
            .values()
            .filter(|it| it.starts_with("linux/"));
        let platforms = BTreeSet::from_iter(platforms.cloned());
        let mut idle = Vec::new();
        for (workload, images) in workloads {
            idle.extend(
                images
                    .iter()
                    .filter(|it| !bootstrap.contains(it))
                    .map(|reference| RunningImage {
                        reference: reference.clone(),
                        platforms: platforms.clone(),
                        files,
                        idle_workload: workload.clone(),
                        ..RunningImage::default()
                    }),
            );
        }
        idle
    }

    /// Returns the sandbox images, and the images that have run and are still `in_use`. `files`
    /// returns the worst state among some nodes.
    pub fn running(
        &self,
        in_use: &BTreeSet<String>,
        files: impl Fn(&BTreeSet<String>) -> Files,
    ) -> Vec<RunningImage> {
        let used = self
            .images
            .values()
            .filter(|(image, _)| in_use.contains(&image.reference));
        let used = used.map(|(image, nodes)| RunningImage {
            platforms: nodes
                .iter()
                .filter_map(|node| self.platforms.get(node).cloned())
                .collect(),
            files: files(nodes),
            is_bootstrap: image.is_bootstrap
                || self.runs_roadstead && self.gateways.contains(&image.reference),
            ..image.clone()
        });
        let sandbox = |name: &String| RunningImage {
            reference: name.clone(),
            is_bootstrap: true,
            ..RunningImage::default()
        };
        self.sandboxes.iter().map(sandbox).chain(used).collect()
    }
}

#[test]
fn only_the_status_of_a_container_proves_that_it_has_run_a_reference() {
    use serde_json::json;
    let digest = format!("sha256:{}", "a".repeat(64));
    let (id, pinned, other) = (
        format!("docker.io/library/app@{digest}"),
        format!("app:v1@{digest}"),
        format!("app@sha256:{}", "b".repeat(64)),
    );
    // `named` is the image in the spec, and `shown` the one in the status. `expected` is whether
    // the reference has run, and whether the running digest is recorded.
    for (case, named, shown, state, id, generation, expected) in [
        (
            "the status has the same tag",
            "app:v1",
            "docker.io/library/app:v1",
            "running",
            &*id,
            2,
            Some((true, true)),
        ),
        (
            "the image ID has no repository",
            "app:v1",
            "app:v1",
            "running",
            &digest,
            2,
            Some((true, false)),
        ),
        (
            "an unchanged Pod whose image has another name on the node",
            "alias:v2",
            "app:v1",
            "running",
            &id,
            1,
            Some((true, true)),
        ),
        (
            "the image ID matches the pinned digest",
            &pinned,
            &digest,
            "running",
            &id,
            2,
            Some((true, false)),
        ),
        (
            "the container has never started",
            "secret:v1",
            "secret:v1",
            "waiting",
            "",
            1,
            None,
        ),
        (
            "a changed Pod whose container waits for the new image",
            "secret:v1",
            "secret:v1",
            "waiting",
            &id,
            2,
            Some((false, false)),
        ),
        (
            "a Pod changed to another repository",
            "secret:v1",
            "app:v1",
            "running",
            &id,
            2,
            Some((false, false)),
        ),
        (
            "a Pod changed to another tag of the repository",
            "app:v2",
            "app:v1",
            "running",
            &id,
            2,
            Some((false, true)),
        ),
        (
            "a Pod changed to another digest",
            &other,
            "app:v1",
            "running",
            &id,
            2,
            Some((false, false)),
        ),
    ] {
        let status = json!({"image": shown, "imageID": id, "state": {state: {}}});
        let image = started_image(
            &json!({"metadata": {"generation": generation}}),
            &json!({"image": named}),
            &status,
        );
        assert_eq!(
            image.map(|it| (it.has_run, it.digest == digest)),
            expected,
            "{case}: {status}"
        );
    }
}

#[test]
fn an_image_volume_has_run_once_a_container_that_mounts_it_has_started() {
    use serde_json::json;
    let names = ["started", "waiting", "unmounted"];
    let volumes =
        names.map(|name| json!({"name": name, "image": {"reference": format!("r/{name}:1")}}));
    let container =
        |name: &str| json!({"name": name, "image": "r/app:1", "volumeMounts": [{"name": name}]});
    let pod = json!({
        "spec": {"volumes": volumes, "containers": [container("started"), container("waiting")]},
        "status": {"containerStatuses": [{"name": "started", "imageID": "sha256:1"}, {"name": "waiting", "imageID": ""}]},
    });
    let mut containers = Containers::default();
    containers.add_pod(&pod, false);
    let running = containers.running(&names.map(|name| format!("r/{name}:1")).into(), |_| {
        Files::Read
    });
    let running = Vec::from_iter(running.iter().map(|it| (it.reference.as_str(), it.has_run)));
    assert_eq!(running, [("r/started:1", true)]);
}
