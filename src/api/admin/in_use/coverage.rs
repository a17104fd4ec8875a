//! Determines which running images of a cluster can still be pulled after the loss of their
//! registry. For an image that was pushed to Roadstead, that means the loss of one region.
//!
//! Such an image is *covered*. Otherwise it has a *gap*, which is the reason. Missing information
//! is a gap too.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::api::admin::in_use::paths::{UNKNOWN_FILES, UNREAD_FILES};
use crate::api::types::{Coverage, CoverageGap};
use crate::model::consumer::{Consumer, NodeSetup, Reach};
use crate::model::node_survey::{Files, NodeCounts, NodeLogin};
use crate::model::oci::{Digest, ImageName, Manifest, RepositoryName};
use crate::model::running::RunningRecord;
use crate::model::upstream::{Upstream, owner, parse_address};
use crate::state::View;
use crate::state::query::NodeInfo;
use crate::state::query::Serving;

/// Why an image is not covered.
pub enum Gap {
    Known(String),
    /// The information to decide is missing.
    Unknown(String),
}

/// One running image, with the reason why it is not covered, if one is known so far.
pub struct Assessed {
    record: RunningRecord,
    upstream: Option<String>,
    pub gap: Option<Gap>,
    /// The manifest for which the caller must still evaluate the pull policies.
    pub to_admit: Option<(ImageName, Digest)>,
}

/// Assesses the running images of one consumer.
pub struct Assessor {
    pub view: View,
    pub consumer: Consumer,
    pub nodes: Vec<NodeInfo>,
    pub serving: Serving,
    pub has_accounts: bool,
    pub now_ms: u64,
}

impl Assessor {
    /// Checks the storage of each running image, and the path from the consumer's nodes to it.
    pub fn assess(&self) -> io::Result<Vec<Assessed>> {
        let (view, upstreams, mut all) = (&self.view, self.view.upstreams()?, Vec::new());
        for record in view.running_images(&self.consumer.name)? {
            let (host, mut to_admit) = (&record.host, None);
            // The upstream may have been removed or changed since the report.
            let name = record.name().filter(|name| {
                record.is_own
                    || owner(&upstreams, &name.repository).is_some_and(|it| it.serves_host(host))
            });
            let upstream = match &name {
                Some(name) => owner(&upstreams, &name.repository),
                None => upstreams.iter().find(|it| it.serves_host(host)),
            };
            let gap = match name {
                _ if record.image.is_bootstrap => Some(Gap::Known(
                    "Roadstead or the Pod sandbox needs it to start".to_owned(),
                )),
                None if record.is_own || upstream.is_some() => Some(Gap::Known(
                    "waiting for a report from an account with pull and report on its prefix"
                        .to_owned(),
                )),
                // An operator will paste this command, and a Pod's author chooses the host, so the
                // host must be validated.
                None => Some(Gap::Known(match parse_address(host) {
                    Ok((_, host)) => format!(
                        "no upstream; run: roadstead upstream add {} {host} --cache-running",
                        host.replace(['.', ':', '[', ']'], "-").trim_matches('-')
                    ),
                    Err(_) => "its host is invalid".to_owned(),
                })),
                Some(name) => {
                    let gap = self
                        .storage_gap(&record, &name, upstream)?
                        .or(self.access_gap(&record, &name)?);
                    to_admit = view
                        .resolve_image(&name)?
                        .filter(|_| gap.is_none())
                        .map(|digest| (name, digest));
                    gap
                }
            };
            all.push(Assessed {
                upstream: upstream.map(|it| it.name.clone()),
                record,
                gap,
                to_admit,
            });
        }
        Ok(all)
    }

    /// Returns why the image is not completely stored in two working regions, for the platforms
    /// that run it.
    fn storage_gap(
        &self,
        record: &RunningRecord,
        name: &ImageName,
        upstream: Option<&Upstream>,
    ) -> io::Result<Option<Gap>> {
        let view = &self.view;
        let settings = view.running_cache(upstream.map_or("", |it| &it.name))?;
        let (is_cached, configured) = (settings.cache_running, settings.effective_platforms());
        let known = Vec::from_iter(record.image.platforms.iter().cloned());
        let platforms = if known.is_empty() {
            &configured
        } else {
            &known
        };
        if !view.is_stored_for(name, platforms)? {
            return Ok(Some(Gap::Known(match (upstream, &record.failure) {
                (None, _) => "missing or incomplete; push it again".to_owned(),
                (Some(_), _) if record.image.is_idle() => {
                    "not cached, because no container runs it; pull it once through Roadstead"
                        .to_owned()
                }
                (Some(it), _) if !is_cached => format!(
                    "not cached; run: roadstead upstream set {} --cache-running",
                    it.name
                ),
                (Some(it), _)
                    if !it
                        .remote_name(&name.repository)
                        .is_some_and(|remote| it.allows(remote)) =>
                {
                    "the upstream's `--allow` patterns exclude it".to_owned()
                }
                (_, Some(failure)) => format!("failed to fetch it: {}", failure.error),
                _ if view.is_stored_for(name, &configured)? => format!(
                    "it runs on {}; add that to the upstream's `--platform`",
                    known.join(",")
                ),
                _ if !record.image.has_run && record.digest().is_none() => {
                    "the container may have started from another image; restart its Pod".to_owned()
                }
                _ => "waiting to be fetched, if its reporter may still pull it".to_owned(),
            })));
        }
        if known.is_empty() && !view.is_stored_for(name, &[])? {
            return Ok(Some(Gap::Unknown(
                "it is unknown whether its platform is among the stored ones; include the nodes in \
                 the listing"
                    .to_owned(),
            )));
        }
        for platform in &known {
            if !view.is_stored_for(name, std::slice::from_ref(platform))? {
                return Ok(Some(Gap::Known(format!(
                    "it runs on {platform}, which the image now lacks"
                ))));
            }
        }
        for manifest in view.manifests_to_run(name, platforms)?.unwrap_or_default() {
            if self.lacks_foreign_layer(name, &manifest)? {
                return Ok(Some(Gap::Known(
                    "it has a foreign layer, which the nodes download from another host".to_owned(),
                )));
            }
            for blob in view.blobs_for_pull(&name.repository, &manifest)? {
                let holders = view.blob(&blob)?.map(|it| it.holders).unwrap_or_default();
                let stores = |node: &&NodeInfo| {
                    self.serving.has(node.id)
                        && holders.iter().any(|it| it.node == node.id && it.counted)
                };
                if BTreeSet::from_iter(self.nodes.iter().filter(stores).map(|node| &node.region))
                    .len()
                    < 2
                {
                    return Ok(Some(Gap::Known(format!(
                        "fewer than two working regions store it; see: roadstead image where {name}"
                    ))));
                }
            }
        }
        Ok(None)
    }

    /// Returns whether a manifest has a layer with its own URLs that this registry does not store.
    fn lacks_foreign_layer(&self, name: &ImageName, manifest: &Digest) -> io::Result<bool> {
        let stored = self.view.manifest(&name.repository, manifest)?;
        let parsed = stored.and_then(|it| Manifest::parse(Some(&it.media_type), &it.bytes).ok());
        for layer in parsed.iter().flat_map(|it| &it.layers) {
            if layer.is_foreign() && !self.view.is_blob_linked(&name.repository, &layer.digest)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns why the consumer's nodes could not pull the image from Roadstead after the loss.
    fn access_gap(&self, record: &RunningRecord, name: &ImageName) -> io::Result<Option<Gap>> {
        let (consumer, repository, up) = (
            &self.consumer,
            &name.repository,
            self.serving.regions(&self.nodes),
        );
        let Some(setup) = &consumer.nodes else {
            return Ok(Some(Gap::Unknown(
                "it is unknown whether the nodes ask Roadstead for it".to_owned(),
            )));
        };
        let working = consumer.probes.iter().filter(|it| {
            it.error.is_none()
                && setup.servers.contains(&it.address)
                && it
                    .region
                    .as_deref()
                    .is_some_and(|region| up.contains(&region))
        });
        let servers = Vec::from_iter(working.map(|it| it.address.as_str()));
        let files = match record.image.files {
            Files::Read => None,
            Files::Unknown => Some(Gap::Unknown(UNKNOWN_FILES.to_owned())),
            Files::Unread => Some(Gap::Known(UNREAD_FILES.to_owned())),
        };
        Ok(if record.is_own {
            let gap = files.unwrap_or(Gap::Known("the nodes have no verified fallback".to_owned()));
            (consumer.fallback_with(&up, record.image.files) < Reach::Shared).then_some(gap)
        } else if !setup.mirrors.contains(&record.host) || setup.servers.is_empty() {
            Some(Gap::Known(format!(
                "the nodes do not ask Roadstead; set nodes.enabled without nodes.remove, and add {} to nodes.mirrors",
                record.host
            )))
        } else if files.is_some() {
            files
        } else if servers.is_empty() {
            Some(Gap::Known("the nodes reach no working region".to_owned()))
        } else if self.has_accounts && !self.view.policy(&repository.into())?.public.value {
            let network = self.network_gap(repository, setup, &servers)?;
            match (setup.login(), network) {
                (Some(login), Some(network)) => {
                    match self.login_gap(repository, login, &servers)? {
                        Some(Gap::Known(_)) if matches!(network, Gap::Unknown(_)) => Some(network),
                        gap => gap,
                    }
                }
                (_, network) => network,
            }
        } else {
            None
        })
    }

    /// Returns why none of `servers` is known to let all nodes pull with their tokens.
    fn login_gap(
        &self,
        repository: &RepositoryName,
        login: &NodeLogin,
        servers: &[&str],
    ) -> io::Result<Option<Gap>> {
        if self.view.read_only_upstream(repository)?.is_none() {
            return Ok(Some(Gap::Known(format!(
                "pull-cached does not apply to an open upstream; add the nodes' networks to anonymous-from of {repository}"
            ))));
        }
        let verdicts = Vec::from_iter(
            servers
                .iter()
                .filter_map(|it| login.patterns_at(it, self.now_ms)),
        );
        Ok(match &login.problem {
            _ if verdicts.iter().flatten().any(|it| it.matches(repository)) => None,
            Some(problem) => Some(Gap::Known(format!("the nodes' token {problem}"))),
            None if login.expires_at_ms <= self.now_ms => {
                Some(Gap::Known("the nodes' token has expired".to_owned()))
            }
            None if verdicts.is_empty() => Some(Gap::Unknown(
                "it is unknown whether a working region accepts the nodes' token".to_owned(),
            )),
            None => Some(Gap::Known(format!(
                "the nodes' CI identity lacks pull-cached on {repository}"
            ))),
        })
    }

    /// Returns why none of `servers` is known to let all nodes pull without a login.
    fn network_gap(
        &self,
        repository: &RepositoryName,
        setup: &NodeSetup,
        servers: &[&str],
    ) -> io::Result<Option<Gap>> {
        let advice = format!(
            "the nodes report no login for the mirror; set nodes.login in the agent chart, or add the nodes' networks to anonymous-from of {repository}"
        );
        let (networks, prefix) = self.view.anonymous_from(repository.as_str())?;
        if prefix.is_none() {
            return Ok(Some(Gap::Known(advice)));
        }
        let mut gap = None;
        for server in servers {
            let Some(sources) = setup.survey.as_ref().and_then(|it| it.sources.get(*server)) else {
                continue;
            };
            let refused = sources
                .iter()
                .find(|it| !it.is_some_and(|it| networks.contains(it)));
            gap.get_or_insert(match refused {
                None => return Ok(None),
                Some(Some(address)) => format!("{advice}; a node connects from {address}"),
                Some(None) => {
                    "the nodes connect from an address in trusted_proxies, which matches no \
                     network rule; make the Gateway preserve their addresses"
                        .to_owned()
                }
            });
        }
        let unknown = "it is unknown from which addresses the nodes connect; use the agent \
                       chart's installer on the nodes, report.hostNetwork or `--node-network`";
        Ok(Some(
            gap.map_or(Gap::Unknown(unknown.to_owned()), Gap::Known),
        ))
    }
}

/// Counts each reference once, although Pods may run several digests of it.
pub fn summarize(images: Vec<Assessed>, nodes: Option<NodeCounts>) -> Option<Coverage> {
    let (mut counted, mut gaps, mut bootstrap) =
        (BTreeSet::new(), BTreeMap::new(), BTreeMap::new());
    let mut idle_workloads: BTreeMap<String, Vec<CoverageGap>> = BTreeMap::new();
    for Assessed {
        record: RunningRecord { image, .. },
        upstream,
        gap,
        ..
    } in images
    {
        let is_unknown = matches!(gap, Some(Gap::Unknown(_)));
        let gap = gap.map(|(Gap::Known(reason) | Gap::Unknown(reason))| CoverageGap {
            image: image.reference.clone(),
            upstream,
            reason,
        });
        if !image.is_idle() && !image.is_bootstrap {
            counted.insert(image.reference.clone());
        }
        match gap {
            None => {}
            Some(gap) if image.is_idle() => idle_workloads
                .entry(image.idle_workload)
                .or_default()
                .push(gap),
            Some(gap) if image.is_bootstrap => drop(bootstrap.insert(image.reference, gap)),
            Some(gap) => drop(gaps.insert(image.reference, (gap, is_unknown))),
        }
    }
    (counted.len() + bootstrap.len() + idle_workloads.len() > 0).then(|| Coverage {
        covered: counted.len() - gaps.len(),
        total: counted.len(),
        unknown: gaps.values().filter(|(_, is_unknown)| *is_unknown).count(),
        gaps: gaps.into_values().map(|(gap, _)| gap).collect(),
        bootstrap: bootstrap.into_values().collect(),
        idle_workloads,
        nodes,
    })
}
