//! Images as files: an OCI layout, a directory with one for each repository as zot keeps it, and the archives of `docker
//! save` and its like, of which old ones have no manifests.

use super::error::TransferError;
use super::files::{Bytestream, Files, join};
use crate::oci::{Algorithm, Digest, ImageName, OCI_IMAGE, Reference, Tag};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::path::Path;

pub(super) const INDEX: &str = "index.json";
/// What `docker save` wrote before it made layouts.
const SAVED: &str = "manifest.json";
pub(super) const TAG: &str = "org.opencontainers.image.ref.name";
/// Whole, with a registry and a repository.
pub(super) const NAME: &str = "io.containerd.image.name";
const MOST_DEEP: usize = 20;

#[derive(Deserialize)]
struct Index {
    manifests: Vec<Listed>,
}

#[derive(Deserialize)]
struct Listed {
    digest: String,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Saved {
    config: String,
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

#[derive(Deserialize)]
struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Vec<String>,
}

#[derive(Default)]
struct Repository {
    /// Below the directory; empty when that is a layout itself.
    dir: String,
    tags: BTreeMap<String, Digest>,
    /// Also those without a tag.
    manifests: Vec<Digest>,
}

pub struct Layouts {
    files: Files,
    repositories: BTreeMap<String, Repository>,
    /// Of an archive without manifests: those that it should have, and where the rest is.
    made: HashMap<Digest, Bytes>,
    named: HashMap<Digest, String>,
}

/// What an image is called, without the registry that it came from.
fn name_of(listed: &Listed) -> Option<(String, Option<String>)> {
    let whole = listed
        .annotations
        .get(NAME)
        .or_else(|| listed.annotations.get(TAG))?;
    split(whole)
}

/// `docker.io/library/nginx:1.29`, `nginx:1.29`, or only `1.29`.
fn split(whole: &str) -> Option<(String, Option<String>)> {
    if whole.parse::<Tag>().is_ok() {
        return Some((String::new(), Some(whole.to_owned())));
    }
    let (first, rest) = whole.split_once('/').unwrap_or(("", whole));
    let is_host = first.contains(['.', ':']) || first == "localhost";
    let name = if is_host { rest } else { whole };
    let name: ImageName = name.parse().ok()?;
    let tag = match name.reference {
        Reference::Tag(tag) => Some(tag.to_string()),
        Reference::Digest(_) => None,
    };
    Some((name.repository.to_string(), tag))
}

/// By their names below `root`. One may be inside another, as `team/app/cache` is in `team/app`.
pub(super) fn layouts_in(root: &Path) -> io::Result<Vec<String>> {
    let mut found = Vec::new();
    let mut left = vec![(String::new(), 0)];
    while let Some((dir, depth)) = left.pop() {
        let place = root.join(&dir);
        let named = |error: io::Error| io::Error::other(format!("{dir}/: {error}"));
        for entry in std::fs::read_dir(&place).map_err(named)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let has_none = name.starts_with(['.', '_'])
                || name == "lost+found"
                || entry.path().ends_with("blobs/sha256");
            if depth < MOST_DEEP && !has_none && entry.path().is_dir() {
                left.push((join(&dir, &name), depth + 1));
            }
        }
        if place.join(INDEX).is_file() {
            found.push(dir);
        }
    }
    found.sort();
    Ok(found)
}

impl Layouts {
    /// None: there is no layout in this directory, nor below it.
    pub async fn in_directory(root: &Path) -> Result<Option<Layouts>, TransferError> {
        let found = layouts_in(root).map_err(|error| TransferError::file(root, &error))?;
        if found.is_empty() {
            return Ok(None);
        }
        let mut layouts = Layouts::of(Files::Directory(root.to_owned()));
        for dir in found {
            layouts.read_index(&dir).await?;
        }
        Ok(Some(layouts))
    }

    pub async fn in_archive(path: &Path) -> Result<Layouts, TransferError> {
        let mut layouts = Layouts::of(Files::archive(path)?);
        if layouts.files.has(INDEX) {
            layouts.read_index("").await?;
        } else if layouts.files.has(SAVED) {
            layouts.read_saved().await?;
        } else {
            let why = format!("there are no images in it: neither {INDEX} nor {SAVED}");
            return Err(TransferError::File(path.display().to_string(), why));
        }
        Ok(layouts)
    }

    fn of(files: Files) -> Layouts {
        Layouts {
            files,
            repositories: BTreeMap::new(),
            made: HashMap::new(),
            named: HashMap::new(),
        }
    }

    async fn json<T: for<'a> Deserialize<'a>>(&self, name: &str) -> Result<T, TransferError> {
        let bytes = self.files.read(name).await?;
        let read = serde_json::from_slice(&bytes);
        read.map_err(|error| self.files.wrong(name, error.to_string()))
    }

    async fn read_index(&mut self, dir: &str) -> Result<(), TransferError> {
        let index: Index = self.json(&join(dir, INDEX)).await?;
        let is_only_one = index.manifests.len() == 1;
        for listed in &index.manifests {
            let digest = listed.digest.parse::<Digest>();
            let wrong = |error: &dyn std::fmt::Display| {
                self.files.wrong(&join(dir, INDEX), error.to_string())
            };
            let digest = digest.map_err(|error| wrong(&error))?;
            let (name, tag) = match name_of(listed) {
                // A directory says what the repository is called.
                Some((_, Some(tag))) if !dir.is_empty() => (dir.to_owned(), Some(tag)),
                Some((name, tag)) if dir.is_empty() && (tag.is_some() || !is_only_one) => {
                    (name, tag)
                }
                _ => (dir.to_owned(), is_only_one.then(|| "latest".to_owned())),
            };
            self.add(dir, name, tag, digest);
        }
        Ok(())
    }

    fn add(&mut self, dir: &str, repository: String, tag: Option<String>, digest: Digest) {
        let repository = self.repositories.entry(repository).or_default();
        dir.clone_into(&mut repository.dir);
        repository.manifests.push(digest.clone());
        repository.tags.extend(tag.map(|tag| (tag, digest)));
    }

    /// Its layers are not compressed, so their digests are in the configuration.
    async fn read_saved(&mut self) -> Result<(), TransferError> {
        let images: Vec<Saved> = self.json(SAVED).await?;
        for image in images {
            let config = self.files.read(&image.config).await?;
            let config_digest = Digest::of(Algorithm::Sha256, &config);
            let diffs = self.json::<Config>(&image.config).await?.rootfs.diff_ids;
            if diffs.len() != image.layers.len() {
                let why = "it does not have the layers that its configuration names";
                return Err(self.files.wrong(&image.config, why));
            }
            let mut layers = Vec::new();
            for (digest, name) in diffs.iter().zip(&image.layers) {
                let wrong = |error| self.files.wrong(&image.config, format!("{error}"));
                let parsed: Digest = digest.parse().map_err(wrong)?;
                layers.push(json!({
                    "mediaType": "application/vnd.oci.image.layer.v1.tar",
                    "digest": digest,
                    "size": self.files.size(name).await?,
                }));
                self.named.insert(parsed, name.clone());
            }
            let manifest = json!({
                "schemaVersion": 2,
                "mediaType": OCI_IMAGE,
                "config": {
                    "mediaType": "application/vnd.oci.image.config.v1+json",
                    "digest": config_digest.to_string(),
                    "size": config.len(),
                },
                "layers": layers,
            });
            let manifest = Bytes::from(manifest.to_string());
            let digest = Digest::of(Algorithm::Sha256, &manifest);
            self.named.insert(config_digest, image.config);
            self.made.insert(digest.clone(), manifest);
            let tags = image.repo_tags.unwrap_or_default();
            for (name, tag) in tags.iter().filter_map(|name| split(name)) {
                self.add("", name, tag, digest.clone());
            }
            if tags.is_empty() {
                self.add("", String::new(), Some("latest".to_owned()), digest);
            }
        }
        Ok(())
    }

    pub fn repositories(&self) -> Vec<String> {
        self.repositories.keys().cloned().collect()
    }

    pub fn tags(&self, repository: &str) -> Vec<String> {
        let known = self.repositories.get(repository);
        known.map_or_else(Vec::new, |known| known.tags.keys().cloned().collect())
    }

    pub fn digest(&self, repository: &str, tag: &str) -> Result<Digest, TransferError> {
        let known = self.repositories.get(repository);
        let digest = known.and_then(|known| known.tags.get(tag)).cloned();
        digest.ok_or_else(|| TransferError::NotThere(format!("{repository}:{tag}")))
    }

    pub fn manifests(&self, repository: &str) -> Vec<Digest> {
        let known = self.repositories.get(repository);
        known.map_or_else(Vec::new, |known| known.manifests.clone())
    }

    fn place(&self, repository: &str, digest: &Digest) -> String {
        if let Some(name) = self.named.get(digest) {
            return name.clone();
        }
        let dir = self
            .repositories
            .get(repository)
            .map_or("", |known| &known.dir);
        let (algorithm, hex) = (digest.algorithm().as_str(), digest.hex());
        join(dir, &format!("blobs/{algorithm}/{hex}"))
    }

    pub fn file(&self, repository: &str, digest: &Digest) -> Option<String> {
        self.files.whole_path(&self.place(repository, digest))
    }

    pub async fn small_blob(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<Bytes, TransferError> {
        match self.made.get(digest) {
            Some(made) => Ok(made.clone()),
            None => self.files.read(&self.place(repository, digest)).await,
        }
    }

    pub async fn blob(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> Result<(u64, Bytestream), TransferError> {
        self.files.open(&self.place(repository, digest)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_taken_without_its_registry() {
        for (whole, repository, tag) in [
            ("docker.io/library/nginx:1.29", "library/nginx", "1.29"),
            ("localhost:5000/team/app:v1", "team/app", "v1"),
            ("team/app:v1", "team/app", "v1"),
            ("nginx:1.29", "nginx", "1.29"),
            ("1.29", "", "1.29"),
        ] {
            let expected = (repository.to_owned(), Some(tag.to_owned()));
            assert_eq!(split(whole), Some(expected), "{whole}");
        }
        assert_eq!(split("a b"), None);
    }
}
