//! Reads upstream registries and the images that the pull-through cache has fetched from them.
//!
//! A manifest is `fetched` if the cache got it from the upstream and no client has pushed or
//! imported it. Its `absent` blobs have not been fetched yet. An upstream is `open` if clients may
//! also push to its repositories.

use std::collections::BTreeSet;
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::model::upstream::{Upstream, owner};
use crate::state::keys;
use crate::state::machine::deletion::deletion_plan::Scope;
use crate::state::query::view::View;

/// A cached image, including its platforms and attached artifacts.
#[derive(Clone, Debug)]
pub struct CachedImage {
    pub repository: RepositoryName,
    pub digest: Digest,
    /// The wall-clock time of the last pull or fetch, accurate to a day.
    pub used_ms: u64,
    /// The blobs that have been fetched.
    pub blobs: Vec<pb::BlobRef>,
}

impl View {
    pub fn upstreams(&self) -> io::Result<Vec<Upstream>> {
        self.objects(keys::UPSTREAMS, Upstream::from_record)
    }

    pub fn upstream(&self, name: &str) -> io::Result<Option<Upstream>> {
        self.object(keys::UPSTREAMS, name, Upstream::from_record)
    }

    /// Returns the upstream that serves the repository, if any.
    pub(crate) fn upstream_of(&self, repository: &RepositoryName) -> io::Result<Option<Upstream>> {
        Ok(owner(&self.upstreams()?, repository).cloned())
    }

    /// Returns whether the upstream logs in, with a password or with the nodes' cloud identities.
    pub(crate) fn has_credentials_for(&self, upstream: &Upstream) -> io::Result<bool> {
        let settings = &upstream.settings;
        Ok(!settings.user.is_empty()
            || settings.ecr.is_some()
            || self.uses_acr_login(&upstream.name)?)
    }

    /// Returns the upstream of `repository` if it is a pull-through cache that accepts no pushes.
    pub(crate) fn read_only_upstream(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<Option<Upstream>> {
        Ok(self
            .upstream_of(repository)?
            .filter(|upstream| !upstream.settings.open))
    }

    /// Returns the repository's record of a manifest, or `None` if it does not have the manifest.
    pub(crate) fn held_manifest(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<Option<pb::RepositoryManifestRecord>> {
        self.get(keys::repository_manifest(repository.as_str(), digest))
    }

    /// Returns whether a fetched manifest has all of its blobs and children, recursively. A pushed
    /// manifest always counts as complete.
    pub(crate) fn has_all_parts(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let Some(repo_manifest) = self.held_manifest(repository, digest)? else {
            return Ok(false);
        };
        if !repo_manifest.fetched || !repo_manifest.absent.is_empty() {
            return Ok(!repo_manifest.fetched);
        }
        let record = self.manifest_record(digest)?.unwrap_or_default();
        for child in record.child_digests()? {
            if !self.has_all_parts(repository, &child)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether an index in the repository lists the manifest.
    pub(crate) fn is_in_index(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<bool> {
        let indexes = keys::indexes(repository.as_str(), digest);
        self.has_any(&indexes)
    }

    /// Returns the upstream's images that may be evicted, which excludes those that are protected
    /// from deletion, for example by a legal hold.
    pub(crate) fn evictable_images(&self, upstream: &Upstream) -> io::Result<Vec<CachedImage>> {
        let upstreams = self.upstreams()?;
        let mut images = Vec::new();
        self.for_each_manifest_under(&upstream.prefix, |repository, digest, repo_manifest| {
            if repo_manifest.fetched
                && owner(&upstreams, repository).is_some_and(|owner| owner.name == upstream.name)
                && self
                    .plan_delete(repository, &Scope::Eviction(digest.clone()))?
                    .is_ok_and(|plan| !plan.steps.is_empty())
            {
                images.push(self.cached_image(repository, digest)?);
            }
            Ok(true)
        })?;
        Ok(images)
    }

    fn cached_image(&self, repository: &RepositoryName, digest: Digest) -> io::Result<CachedImage> {
        let (mut pending, mut seen) = (vec![digest.clone()], BTreeSet::new());
        let (mut used_ms, mut blobs) = (self.last_pull_ms(repository, &digest)?, Vec::new());
        while let Some(part) = pending.pop() {
            if let Some(repo_manifest) = self.held_manifest(repository, &part)?
                && seen.insert(part.clone())
            {
                let record = self.manifest_record(&part)?.unwrap_or_default();
                // A fresh scan report does not mean that the image is in use.
                if repo_manifest.fetched {
                    used_ms = repo_manifest
                        .pulled_at_ms
                        .max(repo_manifest.pushed_at_ms)
                        .max(used_ms);
                    blobs.extend(
                        record
                            .blobs
                            .into_iter()
                            .filter(|blob| !repo_manifest.absent.contains(&blob.digest)),
                    );
                }
                pending.extend(self.dependents(repository, &part)?);
            }
        }
        Ok(CachedImage {
            repository: repository.clone(),
            digest,
            used_ms,
            blobs,
        })
    }

    /// Returns a repository under the prefix that has a pushed manifest, if any.
    pub(crate) fn pushed_under(&self, prefix: &str) -> io::Result<Option<RepositoryName>> {
        let mut pushed = None;
        self.for_each_manifest_under(prefix, |repository, _, repo_manifest| {
            if !repo_manifest.fetched {
                pushed = Some(repository.clone());
            }
            Ok(repo_manifest.fetched)
        })?;
        Ok(pushed)
    }

    /// Calls `visit` for each manifest of each repository under the prefix, until it returns false.
    fn for_each_manifest_under(
        &self,
        prefix: &str,
        mut visit: impl FnMut(&RepositoryName, Digest, pb::RepositoryManifestRecord) -> io::Result<bool>,
    ) -> io::Result<()> {
        let key_prefix = match prefix {
            "" => keys::repository(""),
            prefix => keys::repository(&format!("{prefix}/")),
        };
        for (key, _) in self.all(&key_prefix)? {
            let name = std::str::from_utf8(&key[1..]).map_err(invalid)?;
            let repository: RepositoryName = name.parse().map_err(invalid)?;
            for (digest, repo_manifest) in self.held_manifests(&repository)? {
                if !visit(&repository, digest, repo_manifest)? {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    pub(crate) fn tag_record(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
    ) -> io::Result<Option<pb::TagRecord>> {
        self.get(keys::tag(repository.as_str(), tag.as_str()))
    }
}
