//! The source of a transfer: a registry, a registry's storage directory or bucket, OCI layouts, or
//! an archive.

use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use tokio::sync::{OnceCell, Semaphore};

use crate::blobs::Address;
use crate::model::oci::{Digest, Manifest, Reference};
use crate::net::remote::{FetchedManifest, Remote, RemoteError};
use crate::transfer::addresses::Addresses;
use crate::transfer::distribution_storage::DistributionStorage;
use crate::transfer::error::TransferError;
use crate::transfer::files::{Bytestream, Files};
use crate::transfer::lanes::LANES;
use crate::transfer::layouts::Layouts;
use crate::transfer::reference::Aliases;
use crate::transfer::resume;
use crate::util::cache::Cache;

/// The number of repositories whose referrers stay in memory. It exceeds the number of images that
/// a transfer copies concurrently.
const MAX_CACHED_REPOSITORIES: usize = 256;

/// Maps a subject's digest to the digests of its referrers.
type Referrers = HashMap<Digest, Vec<Digest>>;

enum Kind {
    Registry(Addresses),
    /// The storage directory or bucket of a CNCF Distribution registry.
    Storage(DistributionStorage),
    /// A directory of OCI layouts, or an archive.
    Layouts(Layouts),
}

/// Reads repositories, tags, manifests and blobs from any kind of source.
pub struct Source {
    kind: Kind,
    /// Maps a repository and tag to another tag or a digest that is read in its place.
    aliases: Aliases,
    /// The referrers in each recently queried repository, for sources without a referrers API.
    referrers: Cache<String, Arc<OnceCell<Referrers>>, MAX_CACHED_REPOSITORIES>,
    location: Option<String>,
    /// Limits the concurrent requests to a registry, except for tag listings and blob streams. More
    /// images than that can be in flight.
    requests: Semaphore,
}

impl Source {
    fn new(kind: Kind) -> Source {
        Source {
            kind,
            aliases: Aliases::new(),
            referrers: Cache::default(),
            location: None,
            requests: Semaphore::new(LANES),
        }
    }

    fn with_location(location: String, kind: Kind) -> Source {
        Source {
            location: Some(location),
            ..Source::new(kind)
        }
    }

    /// Returns the canonical path of a directory or the address of a bucket. Archives and
    /// registries have none.
    pub fn location(&self) -> Option<&str> {
        self.location.as_deref()
    }

    /// Returns the time at which a tag was last written. Only a registry's storage records it.
    pub async fn tag_modified(
        &self,
        repository: &str,
        tag: &str,
    ) -> Result<Option<SystemTime>, TransferError> {
        match &self.kind {
            Kind::Storage(store) => store.tag_modified(repository, tag).await,
            Kind::Registry(_) | Kind::Layouts(_) => Ok(None),
        }
    }

    /// Reads from a registry, failing over between `addresses`, which must not be empty.
    pub fn registry(addresses: Vec<Remote>) -> Source {
        Source::new(Kind::Registry(Addresses::new(addresses)))
    }

    /// Resolves the aliased tags through another tag or a fixed digest.
    pub fn with_aliases(self, aliases: Aliases) -> Source {
        Source { aliases, ..self }
    }

    /// Returns the registry's addresses, or `None` if the source is not a registry.
    pub(super) fn addresses(&self) -> Option<&Addresses> {
        match &self.kind {
            Kind::Registry(addresses) => Some(addresses),
            Kind::Storage(_) | Kind::Layouts(_) => None,
        }
    }

    /// Reads from the bucket in which a CNCF Distribution registry stores its images.
    pub async fn bucket(address: &Address) -> Result<Source, TransferError> {
        match DistributionStorage::find(Files::bucket(address)?).await? {
            Some(store) => Ok(Source::with_location(address.to_string(), Kind::Storage(store))),
            None => Err(TransferError::File(
                address.to_string(),
                "docker/registry/v2 not found; specify the prefix that the source registry uses as \
                 its rootdirectory"
                    .to_owned(),
            )),
        }
    }

    /// Reads from a local archive, registry storage directory or directory of OCI layouts.
    pub async fn path(path: &Path) -> Result<Source, TransferError> {
        if !path.is_dir() {
            return Ok(Source::new(Kind::Layouts(Layouts::in_archive(path).await?)));
        }
        let location = path
            .canonicalize()
            .map_err(|error| TransferError::file(path, &error))?;
        let location = location.display().to_string();
        let files = Files::directory(path);
        if let Some(store) = DistributionStorage::find(files).await? {
            return Ok(Source::with_location(location, Kind::Storage(store)));
        }
        match Layouts::in_directory(path).await? {
            Some(layouts) => Ok(Source::with_location(location, Kind::Layouts(layouts))),
            None => Err(TransferError::File(
                path.display().to_string(),
                "no images found; expected a registry's docker/registry/v2 directory or an OCI \
                 layout"
                    .to_owned(),
            )),
        }
    }

    /// Returns whether the source is the Roadstead cluster, whose pull-through caches can list tags
    /// of images that they have not fetched yet.
    pub(super) fn may_list_uncached_tags(&self) -> bool {
        matches!(&self.kind, Kind::Registry(addresses) if addresses.current().is_own())
    }

    /// Returns a page of repositories and the cursor of the next page, if there is one. Pass `None`
    /// for the first page.
    pub async fn repositories(
        &self,
        cursor: Option<String>,
    ) -> Result<(Vec<String>, Option<String>), TransferError> {
        match &self.kind {
            Kind::Registry(addresses) => Ok(addresses.current().repositories(cursor).await?),
            Kind::Storage(store) => Ok((store.repositories().await?, None)),
            Kind::Layouts(layouts) => Ok((layouts.repositories(), None)),
        }
    }

    /// Lists the tags of a repository. For layouts and archives, the digests of untagged images
    /// follow.
    pub async fn tags(&self, repository: &str) -> Result<Vec<String>, TransferError> {
        match &self.kind {
            Kind::Registry(addresses) => Ok(addresses.current().tags(repository).await?),
            Kind::Storage(store) => store.tags(repository).await,
            Kind::Layouts(layouts) => Ok(layouts.tags(repository)),
        }
    }

    fn resolve_alias<'a>(&'a self, repository: &str, reference: &'a Reference) -> &'a Reference {
        let key = (repository.to_owned(), reference.to_string());
        self.aliases.get(&key).unwrap_or(reference)
    }

    /// Returns the name under which the source has an image, after resolving aliases.
    pub(super) fn image_name(&self, repository: &str, reference: &Reference) -> String {
        match self.resolve_alias(repository, reference) {
            Reference::Digest(digest) => format!("{repository}@{digest}"),
            Reference::Tag(tag) => format!("{repository}:{}", tag.as_str()),
        }
    }

    /// Resolves `reference` to a manifest digest, applying aliases.
    pub async fn digest(
        &self,
        repository: &str,
        reference: &Reference,
    ) -> Result<Digest, TransferError> {
        let tag = match self.resolve_alias(repository, reference) {
            Reference::Digest(digest) => return Ok(digest.clone()),
            Reference::Tag(tag) => tag.as_str(),
        };
        let _permit = self.requests.acquire().await;
        match &self.kind {
            Kind::Registry(addresses) => match addresses.current().digest(repository, tag).await {
                Ok(Some(digest)) => Ok(digest),
                // Roadstead's responses to HEAD are final, but only that to a GET has the reason
                // for a refusal.
                Err(error)
                    if !error.may_be_specific_to_head()
                        || addresses.current().is_own()
                            && !matches!(error, RemoteError::Denied(..)) =>
                {
                    Err(error.into())
                }
                _ => Ok(addresses.current().manifest(repository, tag).await?.digest),
            },
            Kind::Storage(store) => store.digest(repository, tag).await,
            Kind::Layouts(layouts) => layouts.digest(repository, tag),
        }
    }

    /// Returns the digests that the tag has pointed to, oldest first. Only a registry's storage
    /// records them.
    pub(super) async fn history(
        &self,
        repository: &str,
        tag: &str,
    ) -> Result<Vec<Digest>, TransferError> {
        match &self.kind {
            Kind::Storage(store) => store.history(repository, tag).await,
            Kind::Registry(_) | Kind::Layouts(_) => Ok(Vec::new()),
        }
    }

    pub async fn manifest(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<FetchedManifest, TransferError> {
        let bytes = match &self.kind {
            Kind::Registry(addresses) => {
                let _permit = self.requests.acquire().await;
                let remote = addresses.current();
                return Ok(remote.manifest(repository, &digest.to_string()).await?);
            }
            Kind::Storage(store) => store.manifest(repository, digest).await?,
            Kind::Layouts(layouts) => layouts.small_blob(repository, digest).await?,
        };
        if Digest::of(digest.algorithm(), &bytes) == *digest {
            Ok(FetchedManifest {
                digest: digest.clone(),
                bytes,
            })
        } else {
            Err(TransferError::File(
                digest.to_string(),
                "the file is corrupt: its content does not match the digest".to_owned(),
            ))
        }
    }

    pub async fn has_manifest(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        let result = match &self.kind {
            Kind::Registry(addresses) => {
                let _permit = self.requests.acquire().await;
                let remote = addresses.current();
                let result = remote.digest(repository, &digest.to_string()).await;
                result.map(drop).map_err(TransferError::from)
            }
            _ => self.manifest(repository, digest).await.map(drop),
        };
        match result {
            Ok(()) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the source stores a foreign layer.
    pub(super) async fn has_layer(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<bool, TransferError> {
        let result = match &self.kind {
            Kind::Registry(addresses) => {
                let _permit = self.requests.acquire().await;
                match addresses.current().blob_size(repository, digest).await {
                    // Some registries deny access to a blob that the repository does not have.
                    Err(RemoteError::Denied(..)) => return Ok(false),
                    result => result.map(drop).map_err(TransferError::from),
                }
            }
            Kind::Storage(store) => store.blob(digest).await.map(drop),
            Kind::Layouts(layouts) => layouts.blob(repository, digest).await.map(drop),
        };
        match result {
            Ok(()) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub async fn blob(
        &self,
        repository: &str,
        digest: &Digest,
        size: u64,
    ) -> Result<Bytestream, TransferError> {
        let (actual_size, bytes) = match &self.kind {
            Kind::Registry(addresses) => {
                return Ok(resume::download(addresses.shared(), repository, digest).await?);
            }
            Kind::Storage(store) => store.blob(digest).await?,
            Kind::Layouts(layouts) => layouts.blob(repository, digest).await?,
        };
        if actual_size == size {
            Ok(bytes)
        } else {
            Err(TransferError::File(
                digest.to_string(),
                format!("the file is corrupt: expected {size} bytes, found {actual_size}"),
            ))
        }
    }

    /// Returns a blob's absolute path, or `None` unless it is a separate local file.
    pub(super) fn file(&self, repository: &str, digest: &Digest) -> Option<String> {
        match &self.kind {
            Kind::Registry(_) => None,
            Kind::Storage(store) => store.file(digest),
            Kind::Layouts(layouts) => layouts.file(repository, digest),
        }
    }

    /// Reads an image's config blob into memory.
    pub(super) async fn config(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<Bytes, TransferError> {
        match &self.kind {
            Kind::Registry(addresses) => {
                let _permit = self.requests.acquire().await;
                Ok(addresses.current().small_blob(repository, digest).await?)
            }
            Kind::Storage(store) => store.small_blob(digest).await,
            Kind::Layouts(layouts) => layouts.small_blob(repository, digest).await,
        }
    }

    /// Returns the digest that `tag` points to, or `None` if the tag does not exist.
    pub(super) async fn find_tag(
        &self,
        repository: &str,
        tag: &str,
    ) -> Result<Option<Digest>, TransferError> {
        let Ok(tag) = tag.parse() else {
            return Ok(None);
        };
        match self.digest(repository, &Reference::Tag(tag)).await {
            Err(error) if error.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns the manifests whose subject is `digest`, such as signatures and SBOMs.
    pub async fn referrers(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<Vec<Digest>, TransferError> {
        let create = || Ok::<_, TransferError>(Arc::default());
        let cached = self.referrers.get_or_insert_with(repository, create)?;
        if let Kind::Registry(addresses) = &self.kind {
            let _permit = self.requests.acquire().await;
            let remote = addresses.current();
            if !cached.initialized()
                && let Some(listed) = remote.listed_referrers(repository, digest).await?
            {
                return Ok(listed);
            }
        }
        // The images of a repository share one scan.
        let scan = || self.read_referrers(repository);
        let by_subject = cached.get_or_try_init(scan).await?;
        Ok(by_subject.get(digest).cloned().unwrap_or_default())
    }

    /// Finds the referrers in a repository by reading all of its manifests.
    async fn read_referrers(&self, repository: &str) -> Result<Referrers, TransferError> {
        let manifests = match &self.kind {
            // Without a referrers API, they are listed under a tag and copied with it.
            Kind::Registry(_) => Vec::new(),
            Kind::Storage(store) => store.manifests(repository).await?,
            Kind::Layouts(layouts) => layouts.manifests(repository),
        };
        let mut referrers = Referrers::new();
        for digest in manifests {
            // An unreadable manifest is reported when its tag is copied.
            let Ok(fetched) = self.manifest(repository, &digest).await else {
                continue;
            };
            let manifest = Manifest::parse(None, &fetched.bytes).ok();
            if let Some(subject) = manifest.and_then(|manifest| manifest.subject) {
                referrers.entry(subject.digest).or_default().push(digest);
            }
        }
        Ok(referrers)
    }
}
