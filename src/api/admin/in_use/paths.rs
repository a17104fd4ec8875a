//! Chooses the test pulls of a Kubernetes cluster, and interprets their results.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;

use crate::api::admin::call::NodeStatuses;
use crate::api::types::ConsumerPaths;
use crate::model::consumer::{Consumer, PathProbe, ProbePlan, ProbeTarget};
use crate::model::node_survey::Files;
use crate::model::oci::ImageName;
use crate::state::View;
use crate::state::query::{NodeInfo, Serving};

/// The number of images, and of parts of each, that are considered for the test pulls.
const MAX_CANDIDATES: usize = 100;
/// A region fetches a whole blob to serve one byte of it.
const MAX_FETCHED_BYTES: u64 = 1 << 20;
pub(super) const UNREAD_FILES: &str = "some nodes do not read the installed hosts.toml; check that the agent's \
    DaemonSet runs on them, and see its logs, which name a wrong config_path or a file in the way";
pub(super) const UNKNOWN_FILES: &str = "it is unknown whether all nodes read the installed hosts.toml; set \
    containerd's config_path to only nodes.hostsDir, see the logs of the agent's DaemonSet for other \
    causes, or declare that they do with nodes.externalFailover";

/// Chooses one of `images` for each region. Prefers a private image, which tests the login, and a
/// large blob that the region stores, which tests a redirect to its bucket.
pub fn plan(view: &View, images: &HashSet<ImageName>) -> io::Result<Option<ProbePlan>> {
    let Some(cluster) = view.cluster()? else {
        return Ok(None);
    };
    let mut candidates = Vec::new();
    let stored = images
        .iter()
        .filter_map(|image| Some((image, view.resolve_image(image).transpose()?)));
    for (ImageName { repository, .. }, manifest) in stored.take(MAX_CANDIDATES) {
        let (manifest, mut remaining) = (manifest?, MAX_CANDIDATES);
        if view.manifest_block(&manifest)?.is_some() {
            continue;
        }
        let policy = view.policy(&repository.into())?;
        let parts = view.image(repository, &manifest, &mut remaining)?;
        for (blob, size) in parts.unwrap_or_default().blobs {
            if let Some(record) = view.blob(&blob)?.filter(|_| size > 0) {
                let suitability = (!policy.public.value, !view.checks_pulls(repository)?);
                candidates.push((
                    record.holders,
                    suitability,
                    size,
                    repository,
                    manifest.clone(),
                    blob,
                ));
            }
        }
    }
    let mut targets = BTreeMap::new();
    for node in view.nodes()?.iter().filter(|node| node.keeps_blobs()) {
        let local = candidates
            .iter()
            .filter(|(holders, ..)| holders.iter().any(|holder| holder.node == node.id));
        let local = local.max_by_key(|(_, suitability, size, ..)| (*suitability, *size));
        let smallest = candidates
            .iter()
            .max_by_key(|(_, suitability, size, ..)| (*suitability, Reverse(*size)));
        if let Some((holders, _, size, repository, manifest, blob)) = local.or(smallest) {
            // The loss of a blob's only holder must not look like a broken path to this region.
            let is_readable = local.is_some() || (*size <= MAX_FETCHED_BYTES && holders.len() > 1);
            let target = ProbeTarget {
                repository: repository.to_string(),
                manifest: manifest.to_string(),
                blob: is_readable.then(|| blob.to_string()),
            };
            targets.insert(node.region.to_string(), target);
        }
    }
    Ok(Some(ProbePlan {
        lineage: cluster.lineage,
        targets,
    }))
}

/// Completes `probe` from the URLs that the regions advertise, and from the `earlier` probes.
pub fn classify(
    probe: &mut PathProbe,
    earlier: &[PathProbe],
    nodes: &[NodeInfo],
    statuses: &NodeStatuses,
) {
    let advertises = |node: &&NodeInfo| {
        let mut urls = statuses
            .get(&node.id)
            .into_iter()
            .flat_map(|status| &status.registry_urls);
        urls.any(|url| {
            url.trim_end_matches('/')
                .eq_ignore_ascii_case(&probe.address)
        })
    };
    let owners = BTreeSet::from_iter(
        nodes
            .iter()
            .filter(advertises)
            .map(|node| node.region.to_string()),
    );
    let earlier = earlier.iter().find(|other| other.address == probe.address);
    let last_region = earlier
        .and_then(|earlier| earlier.region.clone())
        .filter(|name| nodes.iter().any(|node| node.region.as_str() == name));
    let has_moved = probe.region.is_some() && last_region.is_some() && probe.region != last_region;
    // A node that does not respond may advertise the address too.
    let is_regional = owners.len() == 1 && statuses.len() == nodes.len();
    let was_shared = earlier.is_some_and(|earlier| earlier.shared);
    probe.shared = owners.len() > 1 || (!is_regional && (probe.shared || has_moved || was_shared));
    probe.region = probe
        .region
        .take()
        .or(owners.into_iter().next())
        .or(last_region);
}

/// Returns the consumer's row in the table of clusters by regions.
pub fn describe(consumer: Consumer, nodes: &[NodeInfo], serving: &Serving) -> ConsumerPaths {
    let cell = |node: &NodeInfo| {
        let own = consumer
            .probes
            .iter()
            .filter(|probe| !probe.shared && probe.region.as_deref() == Some(node.region.as_str()));
        let used = own.clone().filter(|probe| consumer.may_use(probe));
        let is_doubtful = |probe: &PathProbe| {
            let setup = consumer.nodes.as_ref();
            setup.is_some_and(|it| {
                it.files() == Files::Unknown && !it.hosts.contains(&probe.address)
            })
        };
        let is_unknown = used.clone().all(is_doubtful);
        let state = match used.map(|probe| probe.error.is_none()).max() {
            _ if consumer.probes.is_empty() => "unknown",
            None if own.count() > 0 => "not used",
            None => "no address",
            Some(false) => "failed",
            Some(true) if !serving.has(node.id) => "down",
            Some(true) if is_unknown => "unknown",
            Some(true) => "ok",
        };
        (node.region.to_string(), state.to_owned())
    };
    let fallback = consumer.fallback(&serving.regions(nodes));
    let cause = match &consumer.nodes {
        _ if consumer.probes.is_empty() => {
            Some("no recent probe; check that the reporter runs, and may pull its images")
        }
        None => Some(
            "it is unknown whether the nodes fail over and their pull secrets work; install the agent chart, or report with `--node-failover`",
        ),
        Some(setup) if setup.servers.is_empty() && serving.regions(nodes).len() > 1 => Some(
            "the nodes use only the host in each image reference; set nodes.enabled without nodes.remove in the agent chart, and check the logs of its DaemonSet",
        ),
        Some(setup) => match setup.files() {
            Files::Read => None,
            Files::Unknown => Some(UNKNOWN_FILES),
            Files::Unread => Some(UNREAD_FILES),
        },
    };
    let secrets = consumer.secret_problems().iter().map(|it| {
        format!(
            "the pull secret in namespace {} {}",
            it.namespace, it.problem
        )
    });
    let unlisted = consumer.nodes.iter().flat_map(|it| &it.unlisted);
    let unlisted = unlisted.map(|url| {
        format!(
            "images that name {url} do not fail over; add that name to `hosts` in the agent chart"
        )
    });
    let problem = consumer.login_problem();
    let login = problem.map(|it| format!("the nodes' token for the mirror {it}"));
    ConsumerPaths {
        node_login: consumer.nodes.as_ref().and_then(|it| it.login().cloned()),
        warnings: cause
            .map(str::to_owned)
            .into_iter()
            .chain(secrets)
            .chain(login)
            .chain(unlisted)
            .collect(),
        regions: nodes
            .iter()
            .filter(|node| node.keeps_blobs())
            .map(cell)
            .collect(),
        fallback,
        probes: consumer.probes,
    }
}

#[test]
fn an_address_is_shared_if_several_regions_advertise_or_serve_it() {
    let mut inputs = crate::health::tests::three_regions(&[1, 2, 3]);
    for (id, status) in &mut inputs.statuses {
        status.registry_urls = vec!["all/".to_owned(), format!("own{}", id.0)];
    }
    for (address, before, now, expected) in [
        ("all", None, Some("r2"), ("r2", true)),
        ("own2", None, None, ("r2", false)),
        ("own2", Some("r1"), Some("r2"), ("r2", false)),
        ("proxy", Some("r1"), None, ("r1", false)),
        ("proxy", Some("r1"), Some("r2"), ("r2", true)),
        ("proxy", Some("removed"), Some("r2"), ("r2", false)),
    ] {
        let [before, mut now] = [before, now].map(|region| PathProbe {
            address: address.to_owned(),
            region: region.map(str::to_owned),
            ..PathProbe::default()
        });
        classify(&mut now, &[before], &inputs.nodes, &inputs.statuses);
        assert_eq!(
            (now.region.as_deref().unwrap(), now.shared),
            expected,
            "{address}"
        );
    }
}
