//! Reads the images that Kubernetes clusters run, and how much of each is stored.

use std::collections::BTreeSet;
use std::io;

use crate::model::access::Rights;
use crate::model::consumer::Consumer;
use crate::model::oci::{Digest, ImageName, RepositoryName, children_of};
use crate::model::running::{RunningCache, RunningRecord};
use crate::model::upstream::{Upstream, owner};
use crate::state::keys;
use crate::state::query::deletion::reports::is_overdue;
use crate::state::query::view::View;

/// How long an image may wait for its first fetch without a warning.
const MAX_WAIT_MS: u64 = 3_600_000;

impl View {
    pub(crate) fn running_cache(&self, upstream: &str) -> io::Result<RunningCache> {
        Ok(self.get(keys::running_cache(upstream))?.unwrap_or_default())
    }

    /// Returns the token servers in other domains that may receive the upstream's credentials.
    pub(crate) fn token_hosts(&self, upstream: &str) -> io::Result<Vec<String>> {
        Ok(self.get(keys::token_hosts(upstream))?.unwrap_or_default())
    }

    /// Returns whether the upstream logs in with each node's Azure workload identity.
    pub(crate) fn uses_acr_login(&self, upstream: &str) -> io::Result<bool> {
        Ok(self.get(keys::acr_login(upstream))?.unwrap_or_default())
    }

    pub(crate) fn running_images(&self, report: &str) -> io::Result<Vec<RunningRecord>> {
        self.scan(keys::running_image(report, ""))
            .map(|pair| pair?.1.decode())
            .collect()
    }

    /// Returns the manifests that nodes of `platforms` run for `image`, if its top manifest is stored.
    /// A nested index is replaced by its children once it is stored.
    pub(crate) fn manifests_to_run(
        &self,
        image: &ImageName,
        platforms: &[String],
    ) -> io::Result<Option<Vec<Digest>>> {
        let Some(digest) = self.resolve_image(image)? else {
            return Ok(None);
        };
        let (mut pending, mut seen, mut found) = (vec![digest], BTreeSet::new(), Vec::new());
        while let Some(digest) = pending.pop() {
            if !seen.insert(digest.clone()) {
                continue;
            }
            let is_index = !self.children_of(&digest)?.is_empty();
            let index = is_index.then(|| self.manifest(&image.repository, &digest));
            match index.transpose()?.flatten() {
                Some(index) => {
                    pending.extend(children_of(&index.bytes, platforms).into_iter().rev())
                }
                None => found.push(digest),
            }
        }
        Ok(Some(found))
    }

    /// Returns whether `image` supports at least one of `platforms`, and is completely stored for
    /// each of them that it supports.
    pub(crate) fn is_stored_for(
        &self,
        image: &ImageName,
        platforms: &[String],
    ) -> io::Result<bool> {
        let manifests = self.manifests_to_run(image, platforms)?.unwrap_or_default();
        for manifest in &manifests {
            if !self.has_all_parts(&image.repository, manifest)? {
                return Ok(false);
            }
        }
        Ok(!manifests.is_empty())
    }

    /// Returns whether the account that sent a report can no longer pull from `repository`.
    pub(crate) fn is_reporter_denied(
        &self,
        reporter: &str,
        repository: &RepositoryName,
        now_ms: u64,
    ) -> io::Result<bool> {
        // A node's socket and a registry without authentication report under these names.
        if matches!(reporter, "local" | "anonymous")
            || self.policy(&repository.into())?.public.value
        {
            return Ok(false);
        }
        let account = reporter
            .parse()
            .ok()
            .map(|name| self.account(&name))
            .transpose()?
            .flatten();
        Ok(match account.filter(|it| !it.is_expired(now_ms)) {
            Some(account) => !self
                .granted(&account)?
                .rights_to(repository, now_ms)
                .has(Rights::PULL),
            None => true,
        })
    }

    /// Returns the images that `upstream` is to cache, each with the name of its report.
    pub(crate) fn running_from(
        &self,
        upstream: &Upstream,
        now_ms: u64,
    ) -> io::Result<Vec<(String, RunningRecord)>> {
        let mut found = Vec::new();
        if !self.running_cache(&upstream.name)?.cache_running {
            return Ok(found);
        }
        let upstreams = self.upstreams()?;
        let is_allowed = |name: &ImageName| {
            owner(&upstreams, &name.repository).is_some_and(|it| it.name == upstream.name)
                && upstream
                    .remote_name(&name.repository)
                    .is_some_and(|remote| upstream.allows(remote))
        };
        for (name, report) in self
            .in_use_reports()?
            .iter()
            .filter(|(_, report)| !is_overdue(report, now_ms))
        {
            for record in self.running_images(name)? {
                // The reporter's permission is checked again, because it may have been revoked
                // since the report.
                if (record.image.has_run || record.digest().is_some())
                    && let Some(image) = record.name().filter(is_allowed)
                    && !self.is_reporter_denied(&report.reporter, &image.repository, now_ms)?
                {
                    found.push((name.clone(), record));
                }
            }
        }
        Ok(found)
    }

    /// Returns the hosts from which a cluster runs images through this registry, although no upstream
    /// caches them. Each comes with the name of that cluster.
    pub(crate) fn missing_upstreams(
        &self,
        consumers: &[Consumer],
    ) -> io::Result<Vec<(String, String)>> {
        let (upstreams, mut missing) = (self.upstreams()?, Vec::new());
        for consumer in consumers {
            let mirrors = consumer.nodes.iter().flat_map(|it| &it.mirrors);
            let mut hosts = BTreeSet::from_iter(mirrors);
            hosts.retain(|host| !upstreams.iter().any(|it| it.serves_host(host)));
            if hosts.is_empty() {
                continue;
            }
            for record in self.running_images(&consumer.name)? {
                // Without any upstream, a mirror request reads the repository of the same name,
                // which a migration has filled.
                let path = record.image.reference.split_once('/').unwrap_or_default().1;
                let path = path.split([':', '@']).next().and_then(|it| it.parse().ok());
                let is_migrated = match path.filter(|_| upstreams.is_empty()) {
                    Some(path) => self.has_repository(&path)?,
                    None => false,
                };
                let is_pulled = !record.is_own && !record.image.is_idle();
                if is_pulled && !is_migrated && hosts.remove(&record.host) {
                    missing.push((record.host, consumer.name.clone()));
                }
            }
        }
        Ok(missing)
    }

    /// Counts the running images that should be cached, but whose fetch has failed or is late.
    pub(crate) fn unfetched_running(&self, now_ms: u64) -> io::Result<usize> {
        let mut count = 0;
        for upstream in self.upstreams()? {
            let platforms = self.running_cache(&upstream.name)?.effective_platforms();
            for (_, record) in self.running_from(&upstream, now_ms)? {
                if (record.failure.is_some()
                    || now_ms.saturating_sub(record.since_ms) > MAX_WAIT_MS)
                    && let Some(name) = record.name()
                {
                    count += usize::from(!self.is_stored_for(&name, &platforms)?);
                }
            }
        }
        Ok(count)
    }
}
