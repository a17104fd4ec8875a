//! Reads images from an OCI layout, a directory with one layout per repository (zot's storage
//! format), or an archive such as those of `docker save`. Older Docker archives contain no
//! manifests, so these are generated.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::path::Path;

use bytes::Bytes;
use serde::Deserialize;

use crate::model::oci::{Algorithm, Digest, Manifest, Tag};
use crate::transfer::docker_archive::SavedImage;
use crate::transfer::error::TransferError;
use crate::transfer::files::{Bytestream, Files, join};
use crate::transfer::reference::{ImagePath, split_host};
use crate::util::system_entries::is_system_entry;

pub(super) const INDEX_FILE: &str = "index.json";
/// The image list of Docker's own archive format.
const DOCKER_MANIFEST_FILE: &str = "manifest.json";
/// The annotation with an image's tag. Some tools store the full reference in it.
pub(super) const TAG_ANNOTATION: &str = "org.opencontainers.image.ref.name";
/// The annotation with an image's full reference, including registry and repository.
pub(super) const NAME_ANNOTATION: &str = "io.containerd.image.name";
/// The directory depth limit when searching for layouts.
const MAX_DEPTH: usize = 20;

#[derive(Deserialize)]
struct Index {
    /// Required, but Docker 25 writes `null` for an image without a tag.
    #[serde(deserialize_with = "Option::deserialize")]
    manifests: Option<Vec<IndexDescriptor>>,
}

/// A descriptor in `index.json`.
#[derive(Deserialize)]
struct IndexDescriptor {
    digest: String,
    annotations: Option<BTreeMap<String, String>>,
}

/// A manifest that `index.json` or `manifest.json` lists.
struct Entry {
    /// Empty if the file names no repository.
    repository: String,
    tag: Option<String>,
    digest: Digest,
}

/// The relationships between the manifests of one layout.
#[derive(Default)]
struct Graph {
    /// Child manifests, blobs and referrers, which are copied together with their image.
    parts: HashSet<Digest>,
    referrers: HashSet<Digest>,
}

#[derive(Default)]
struct Repository {
    /// The layout's path relative to the root. Empty if the root is the layout.
    dir: String,
    tags: BTreeMap<String, Digest>,
    /// Images that have no tag and are not part of another image.
    untagged: BTreeSet<String>,
    /// All listed manifests, including untagged ones.
    manifests: Vec<Digest>,
}

/// The repositories in a directory of OCI layouts or in an archive.
pub struct Layouts {
    files: Files,
    repositories: BTreeMap<String, Repository>,
    /// The manifests generated for a Docker archive.
    generated: HashMap<Digest, Bytes>,
    /// The file name of each blob that a generated manifest references.
    blob_files: HashMap<Digest, String>,
}

/// Splits `docker.io/library/nginx:1.29`, `nginx:1.29` or `1.29` into repository and tag.
fn split_image_name(name: &str) -> Result<(String, Option<String>), String> {
    if name.parse::<Tag>().is_ok() {
        return Ok((String::new(), Some(name.to_owned())));
    }
    if name.is_empty() || name.parse::<Digest>().is_ok() {
        return Ok((String::new(), None));
    }
    let image: ImagePath = split_host(name)
        .1
        .parse()
        .map_err(|reason| format!("invalid image name {name:?}: {reason}"))?;
    let default = image.digest.is_none().then(|| "latest".to_owned());
    Ok((
        image.repository,
        image.tag.map(|tag| tag.to_string()).or(default),
    ))
}

/// Returns the sorted paths, relative to `root`, of all layouts in it. Layouts can be nested, as
/// `team/app/cache` is in `team/app`.
pub(super) fn find_layouts(root: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    let mut pending = vec![(String::new(), 0)];
    while let Some((dir, depth)) = pending.pop() {
        let path = root.join(&dir);
        let with_path = |error: io::Error| io::Error::other(format!("{dir}/: {error}"));
        for entry in std::fs::read_dir(&path).map_err(with_path)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_skipped = name.starts_with(['.', '_'])
                || is_system_entry(&name)
                || entry.path().ends_with("blobs/sha256");
            if depth < MAX_DEPTH && !is_skipped && entry.path().is_dir() {
                pending.push((join(&dir, &name), depth + 1));
            }
        }
        if path.join(INDEX_FILE).is_file() {
            found.push(dir);
        }
    }
    found.sort();
    Ok(found)
}

fn blob_path(dir: &str, digest: &Digest) -> String {
    let (algorithm, hex) = (digest.algorithm().as_str(), digest.hex());
    join(dir, &format!("blobs/{algorithm}/{hex}"))
}

impl Layouts {
    /// Reads all layouts in and below `root`. Returns `None` if there are none.
    pub async fn in_directory(root: &Path) -> Result<Option<Layouts>, TransferError> {
        let found = find_layouts(root).map_err(|error| TransferError::file(root, &error))?;
        if found.is_empty() {
            return Ok(None);
        }
        let mut layouts = Layouts::new(Files::directory(root));
        for dir in found {
            let entries = layouts.read_index(&dir).await?;
            layouts.add(&dir, entries).await?;
        }
        layouts.ensure_not_empty(root).map(Some)
    }

    pub async fn in_archive(path: &Path) -> Result<Layouts, TransferError> {
        let mut layouts = Layouts::new(Files::archive(path)?);
        let mut entries = Vec::new();
        if layouts.files.contains(INDEX_FILE) {
            entries = layouts.read_index("").await?;
        }
        if layouts.files.contains(DOCKER_MANIFEST_FILE) {
            layouts.read_docker_manifest(&mut entries).await?;
        }
        layouts.add("", entries).await?;
        layouts.ensure_not_empty(path)
    }

    fn ensure_not_empty(self, path: &Path) -> Result<Layouts, TransferError> {
        if self.repositories.is_empty() {
            let reason = format!("no images are listed in {INDEX_FILE} or {DOCKER_MANIFEST_FILE}");
            return Err(TransferError::File(path.display().to_string(), reason));
        }
        Ok(self)
    }

    fn new(files: Files) -> Layouts {
        Layouts {
            files,
            repositories: BTreeMap::new(),
            generated: HashMap::new(),
            blob_files: HashMap::new(),
        }
    }

    async fn read_index(&self, dir: &str) -> Result<Vec<Entry>, TransferError> {
        let file = join(dir, INDEX_FILE);
        let index: Index = self.files.json(&file).await?;
        let entry = |descriptor: IndexDescriptor| {
            let digest = descriptor
                .digest
                .parse::<Digest>()
                .map_err(|error| error.to_string())?;
            let annotations = descriptor.annotations.unwrap_or_default();
            let name = annotations
                .get(NAME_ANNOTATION)
                .or(annotations.get(TAG_ANNOTATION));
            let (repository, tag) = split_image_name(name.map_or("", String::as_str))?;
            // In a directory of layouts, the path is the repository name.
            let repository = if dir.is_empty() {
                repository
            } else {
                dir.to_owned()
            };
            Ok(Entry {
                repository,
                tag,
                digest,
            })
        };
        let entries: Result<_, String> = index.manifests.into_iter().flatten().map(entry).collect();
        entries.map_err(|reason| self.files.error(&file, reason))
    }

    /// Appends the images of `manifest.json` that `index.json` does not cover.
    async fn read_docker_manifest(
        &mut self,
        entries: &mut Vec<Entry>,
    ) -> Result<(), TransferError> {
        let indexed = self.graph("", entries).await.parts;
        let images: Option<Vec<SavedImage>> = self.files.json(DOCKER_MANIFEST_FILE).await?;
        for image in images.into_iter().flatten() {
            let config = self.files.read(&image.config).await?;
            if indexed.contains(&Digest::of(Algorithm::Sha256, &config)) {
                continue;
            }
            let manifest = image.manifest(&self.files, &mut self.blob_files).await?;
            let digest = Digest::of(Algorithm::Sha256, &manifest);
            self.generated.insert(digest.clone(), manifest);
            let names = image.repo_tags.filter(|names| !names.is_empty());
            for name in names.unwrap_or(vec![String::new()]) {
                let (repository, tag) = split_image_name(&name)
                    .map_err(|reason| self.files.error(DOCKER_MANIFEST_FILE, reason))?;
                entries.push(Entry {
                    repository,
                    tag,
                    digest: digest.clone(),
                });
            }
        }
        Ok(())
    }

    /// Reads the manifests reachable from `entries`, and finds their parts and referrers.
    async fn graph(&self, dir: &str, entries: &[Entry]) -> Graph {
        let mut pending: Vec<Digest> = entries.iter().map(|entry| entry.digest.clone()).collect();
        let mut seen: HashSet<Digest> = pending.iter().cloned().collect();
        let (mut graph, mut subjects) = (Graph::default(), Vec::new());
        while let Some(digest) = pending.pop() {
            // An unreadable manifest is reported when it is copied.
            let bytes = self
                .files
                .read(&blob_path(dir, &digest))
                .await
                .unwrap_or_default();
            let Ok(manifest) = Manifest::parse(None, &bytes) else {
                continue;
            };
            let children = manifest.children.iter().filter(|child| child.is_manifest());
            let children = children.map(|child| child.digest.clone());
            pending.extend(children.filter(|child| seen.insert(child.clone())));
            let parts = manifest.children.iter().chain(&manifest.blobs);
            graph.parts.extend(parts.map(|part| part.digest.clone()));
            subjects.extend(manifest.subject.map(|subject| (digest, subject.digest)));
        }
        for (referrer, subject) in subjects {
            if seen.contains(&subject) {
                graph.parts.insert(referrer.clone());
                graph.referrers.insert(referrer);
            }
        }
        graph
    }

    /// Registers the entries of the layout in `dir`.
    async fn add(&mut self, dir: &str, mut entries: Vec<Entry>) -> Result<(), TransferError> {
        let graph = if entries.iter().any(|entry| entry.tag.is_none()) {
            self.graph(dir, &entries).await
        } else {
            Graph::default()
        };
        let tagged = entries.iter().filter(|entry| entry.tag.is_some());
        let tagged: HashSet<Digest> = tagged.map(|entry| entry.digest.clone()).collect();
        let is_covered = |digest: &Digest| graph.parts.contains(digest) || tagged.contains(digest);
        // A part without a name can belong to any repository in this layout.
        let is_shared = |entry: &mut Entry| {
            entry.repository.is_empty() && entry.tag.is_none() && is_covered(&entry.digest)
        };
        let shared = entries.extract_if(.., is_shared).map(|entry| entry.digest);
        let referrers: Vec<Digest> = shared
            .filter(|digest| graph.referrers.contains(digest))
            .collect();
        // If the root layout has a single image and that image has no name, its repository name
        // comes from the command line and its tag defaults to `latest`.
        if let ("", [only @ Entry { tag: None, .. }]) = (dir, &mut entries[..])
            && only.repository.is_empty()
        {
            only.tag = Some("latest".to_owned());
        }
        for Entry {
            repository: name,
            tag,
            digest,
        } in entries
        {
            let repository = self
                .repositories
                .entry(name.clone())
                .or_insert_with(|| Repository {
                    dir: dir.to_owned(),
                    manifests: referrers.clone(),
                    ..Repository::default()
                });
            repository.manifests.push(digest.clone());
            if let Some(tag) = tag {
                let other = repository.tags.insert(tag.clone(), digest.clone());
                if let Some(other) = other.filter(|other| *other != digest) {
                    let reason = format!(
                        "{name}:{tag} names two images, {other} and {digest}; give them different tags"
                    );
                    return Err(self.files.error(dir, reason));
                }
            } else if !is_covered(&digest) {
                repository.untagged.insert(digest.to_string());
            }
        }
        Ok(())
    }

    pub fn repositories(&self) -> Vec<String> {
        self.repositories.keys().cloned().collect()
    }

    /// Returns the tags, followed by the digests of untagged images.
    pub fn tags(&self, repository: &str) -> Vec<String> {
        let repo = self.repositories.get(repository);
        repo.map_or_else(Vec::new, |repo| {
            repo.tags.keys().chain(&repo.untagged).cloned().collect()
        })
    }

    pub fn digest(&self, repository: &str, tag: &str) -> Result<Digest, TransferError> {
        let repo = self.repositories.get(repository);
        let digest = repo.and_then(|repo| repo.tags.get(tag)).cloned();
        digest.ok_or_else(|| TransferError::NotThere(format!("{repository}:{tag}")))
    }

    pub fn manifests(&self, repository: &str) -> Vec<Digest> {
        let repo = self.repositories.get(repository);
        repo.map_or_else(Vec::new, |repo| repo.manifests.clone())
    }

    /// Returns the name of the file that holds a blob.
    fn blob_file(&self, repository: &str, digest: &Digest) -> String {
        if let Some(name) = self.blob_files.get(digest) {
            return name.clone();
        }
        let dir = self
            .repositories
            .get(repository)
            .map_or("", |repo| &repo.dir);
        blob_path(dir, digest)
    }

    /// Returns a blob's absolute path, or `None` if it is in an archive.
    pub fn file(&self, repository: &str, digest: &Digest) -> Option<String> {
        self.files
            .absolute_path(&self.blob_file(repository, digest))
    }

    /// Reads a manifest or config blob into memory.
    pub async fn small_blob(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<Bytes, TransferError> {
        match self.generated.get(digest) {
            Some(generated) => Ok(generated.clone()),
            None => self.files.read(&self.blob_file(repository, digest)).await,
        }
    }

    /// Returns a blob's size and a stream of its content.
    pub async fn blob(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<(u64, Bytestream), TransferError> {
        self.files.open(&self.blob_file(repository, digest)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_registry_from_image_name() {
        for (name, repository, tag) in [
            ("docker.io/library/nginx:1.29", "library/nginx", "1.29"),
            ("localhost:5000/team/app:v1", "team/app", "v1"),
            ("team/app:v1", "team/app", "v1"),
            ("nginx:1.29", "nginx", "1.29"),
            ("quay.io/team/app", "team/app", "latest"),
            ("1.29", "", "1.29"),
        ] {
            let expected = (repository.to_owned(), Some(tag.to_owned()));
            assert_eq!(split_image_name(name), Ok(expected), "{name}");
        }
        assert!(split_image_name("a b").is_err());
    }
}
