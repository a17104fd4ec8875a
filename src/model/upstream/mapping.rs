//! Maps between the names of repositories in this registry and at an upstream.

use crate::model::oci::RepositoryName;
use crate::model::upstream::names::{NameKind, RemoteName};
use crate::model::upstream::settings::{DOCKER_HUB_ADDRESS, Upstream, owner};

impl Upstream {
    /// Returns the upstream's name for a local repository, or `None` if it is outside the prefix.
    pub(crate) fn remote_name<'a>(&self, repository: &'a RepositoryName) -> Option<&'a str> {
        if self.prefix.is_empty() {
            return Some(repository.as_str());
        }
        let rest = repository.as_str().strip_prefix(self.prefix.as_str())?;
        rest.strip_prefix('/')
    }

    /// Returns the upstream's repository that `local` caches, or `None` if it is outside the prefix.
    pub(crate) fn source_of(&self, local: &RepositoryName) -> Option<RemoteName> {
        self.remote_name(local)
            .map(|name| RemoteName(name.to_owned()))
    }

    /// Returns the local repository that caches `remote`, or `None` if its name would be too long.
    pub(crate) fn cache_of(&self, remote: &RemoteName) -> Option<RepositoryName> {
        let is_short = self.is_docker_hub() && !remote.contains('/') && !self.prefix.is_empty();
        let library = if is_short { "library/" } else { "" };
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        format!("{}{slash}{library}{remote}", self.prefix)
            .parse()
            .ok()
    }

    /// Returns the local repositories that a requested name of `kind` can stand for. If the kind is
    /// unknown, a name that starts with the prefix has two readings, and the local one comes first.
    pub(crate) fn readings(
        &self,
        requested: &RepositoryName,
        kind: Option<NameKind>,
    ) -> Vec<RepositoryName> {
        let mut sources = Vec::new();
        if kind != Some(NameKind::Upstream) {
            sources.extend(self.source_of(requested));
        }
        // A name on Docker Hub has at most two components.
        let can_exist = self.settings.address != DOCKER_HUB_ADDRESS
            || requested.as_str().split('/').count() <= 2;
        if kind != Some(NameKind::Local) && (can_exist || sources.is_empty()) {
            sources.push(RemoteName::from_reference(requested));
        }
        sources.dedup();
        sources.iter().filter_map(|it| self.cache_of(it)).collect()
    }
}

/// Expands a short name in a cache of Docker Hub: `hub/nginx` becomes `hub/library/nginx`. Returns
/// any other local name unchanged.
pub(crate) fn canonical_name(upstreams: &[Upstream], local: &RepositoryName) -> RepositoryName {
    let expand = |upstream: &Upstream| upstream.cache_of(&upstream.source_of(local)?);
    let expanded = owner(upstreams, local).and_then(expand);
    expanded.unwrap_or_else(|| local.clone())
}
