//! The `index.json` files of the OCI layouts that an export writes, kept in memory between writes.
//!
//! An index is written each time its number of entries has doubled, so the total I/O is linear. It
//! is also written when it leaves memory, and on [`Indexes::flush`].
//!
//! The caller lists a manifest only after it has stored the content, and the blob directories are
//! synced before each write. An index on disk can therefore be outdated, but never names missing
//! content. Every function blocks.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io, mem};

use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::model::oci::{Descriptor, Digest, RepositoryName};
use crate::transfer::error::TransferError;
use crate::transfer::layouts::{INDEX_FILE, TAG_ANNOTATION};
use crate::transfer::partial_files;
use crate::util::atomic_file::{self, OnSyncFailure};
use crate::util::durability::sync_dir;

/// The number of indexes in memory. It exceeds the number of images that an export copies
/// concurrently.
const MAX_LOADED_INDEXES: usize = 16;
/// The fewest changes that cause a write.
const MIN_CHANGES_PER_WRITE: usize = 32;
const LAYOUT_FILE: &str = "oci-layout";
const BLOB_DIRS: [&str; 2] = ["blobs/sha256", "blobs/sha512"];

/// Reports an image as done.
pub(super) type Completion = Box<dyn FnOnce() + Send>;

/// The inode, length and modification time of a file, which show whether it has been replaced.
type FileVersion = (u64, u64, SystemTime);

#[derive(Deserialize)]
struct IndexFile {
    manifests: Option<Vec<Box<RawValue>>>,
}

/// Identifies the entries that a new entry replaces.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Untagged(String),
    Tag(String),
}

#[derive(Clone)]
struct Entry {
    digest: String,
    /// The whole descriptor, including the fields that other tools have added.
    json: String,
}

/// The content of one index.
#[derive(Default)]
struct Entries {
    /// Other tools can list a tag several times.
    by_key: BTreeMap<Key, Vec<Entry>>,
    /// The number of entries with each digest.
    digests: HashMap<String, usize>,
}

impl Entries {
    fn read(path: &Path) -> io::Result<Entries> {
        let file: IndexFile = serde_json::from_slice(&fs::read(path)?)?;
        let mut entries = Entries::default();
        for raw in file.manifests.into_iter().flatten() {
            let descriptor: Value = serde_json::from_str(raw.get())?;
            let digest = descriptor["digest"].as_str().unwrap_or_default().to_owned();
            let key = match descriptor["annotations"][TAG_ANNOTATION].as_str() {
                Some(tag) => Key::Tag(tag.to_owned()),
                None => Key::Untagged(digest.clone()),
            };
            let json = raw.get().to_owned();
            entries.push(key, Entry { digest, json });
        }
        Ok(entries)
    }

    fn push(&mut self, key: Key, entry: Entry) {
        *self.digests.entry(entry.digest.clone()).or_default() += 1;
        self.by_key.entry(key).or_default().push(entry);
    }

    fn replace(&mut self, key: Key, entry: Entry) {
        for replaced in self.by_key.remove(&key).into_iter().flatten() {
            self.digests
                .entry(replaced.digest)
                .and_modify(|count| *count -= 1);
        }
        self.push(key, entry);
    }

    fn to_json(&self) -> String {
        let entries = self.by_key.values().flatten();
        let manifests = Vec::from_iter(entries.map(|entry| entry.json.as_str())).join(",");
        format!(r#"{{"schemaVersion":2,"manifests":[{manifests}]}}"#)
    }
}

fn file_version(path: &Path) -> io::Result<Option<FileVersion>> {
    match fs::metadata(path) {
        Ok(file) => Ok(Some((file.ino(), file.len(), file.modified()?))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Makes the names of a layout's blobs durable, including those that an interrupted export stored.
pub(super) fn sync_blob_dirs(layout: &Path) -> io::Result<()> {
    for dir in BLOB_DIRS.into_iter().chain(["blobs"]) {
        match sync_dir(&layout.join(dir)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// The index of one layout.
pub(super) struct Index {
    layout: PathBuf,
    entries: Entries,
    /// The file that was last read or written, or `None` if there is none.
    version: Option<FileVersion>,
    /// The number of keys in that file.
    saved_keys: usize,
    /// The entries that the file lacks.
    changed: BTreeSet<Key>,
    /// The images that are done once the changes are written.
    completions: Vec<Completion>,
}

impl Index {
    fn new(layout: PathBuf) -> Index {
        Index {
            layout,
            entries: Entries::default(),
            version: None,
            saved_keys: 0,
            changed: BTreeSet::new(),
            completions: Vec::new(),
        }
    }

    /// Reads the file unless memory has its current version, so that the entries that another
    /// process has added are not lost.
    fn refresh(&mut self) -> io::Result<()> {
        let path = self.layout.join(INDEX_FILE);
        let version = file_version(&path)?;
        if version == self.version {
            return Ok(());
        }
        let mut entries = match version {
            Some(_) => Entries::read(&path)?,
            None => Entries::default(),
        };
        self.saved_keys = entries.by_key.len();
        for key in &self.changed {
            for entry in self.entries.by_key.get(key).into_iter().flatten() {
                entries.replace(key.clone(), entry.clone());
            }
        }
        self.entries = entries;
        self.version = version;
        Ok(())
    }

    /// Returns the digest that `tag` points to, if the tag exists.
    pub fn digest(&self, tag: &str) -> Option<Digest> {
        let entries = self.entries.by_key.get(&Key::Tag(tag.to_owned()))?;
        entries.first()?.digest.parse().ok()
    }

    /// Returns whether any entry has this digest.
    pub fn lists(&self, digest: &Digest) -> bool {
        let count = self.entries.digests.get(&digest.to_string());
        count.is_some_and(|count| *count > 0)
    }

    fn insert(&mut self, tag: Option<&str>, manifest: &Descriptor) {
        let digest = manifest.digest.to_string();
        let mut descriptor =
            json!({"mediaType": manifest.media_type, "digest": digest, "size": manifest.size});
        if let Some(tag) = tag {
            descriptor["annotations"] = json!({TAG_ANNOTATION: tag});
        }
        let key = match tag {
            Some(tag) => Key::Tag(tag.to_owned()),
            None => Key::Untagged(digest.clone()),
        };
        let json = descriptor.to_string();
        self.entries.replace(key.clone(), Entry { digest, json });
        self.changed.insert(key);
    }

    fn replace_file(&self, name: &str, content: &str) -> io::Result<()> {
        let path = self.layout.join(name);
        let temporary = self.layout.join(format!(".{}", rand::random::<u64>()));
        let content = content.as_bytes();
        atomic_file::replace(&path, &temporary, content, None, OnSyncFailure::Fail)
    }

    fn write(&mut self, root: &Path) -> io::Result<()> {
        self.refresh()?;
        sync_blob_dirs(&self.layout)?;
        let dirs = self.layout.ancestors();
        for dir in dirs.take_while(|dir| dir.starts_with(root)) {
            sync_dir(dir)?;
        }
        // The parent may be unreadable, or on a file system that cannot be synced.
        let _ = sync_dir(&root.join(".."));
        if !self.layout.join(LAYOUT_FILE).exists() {
            self.replace_file(LAYOUT_FILE, r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        }
        self.replace_file(INDEX_FILE, &self.entries.to_json())?;
        self.version = file_version(&self.layout.join(INDEX_FILE))?;
        self.saved_keys = self.entries.by_key.len();
        self.changed.clear();
        Ok(())
    }

    /// Writes the changes, if there are any, and then reports the images that waited for them.
    fn save(&mut self, root: &Path) -> Result<(), TransferError> {
        if !self.changed.is_empty() {
            self.write(root).map_err(|error| {
                let path = self.layout.join(INDEX_FILE);
                TransferError::IndexNotWritten(path.display().to_string(), error.to_string())
            })?;
        }
        for complete in mem::take(&mut self.completions) {
            complete();
        }
        Ok(())
    }
}

/// The indexes of the layouts below one directory.
pub(super) struct Indexes {
    root: PathBuf,
    /// The least recently used index comes first.
    loaded: VecDeque<Index>,
    /// The repositories whose abandoned temporary files have been removed.
    cleaned: BTreeSet<RepositoryName>,
}

impl Indexes {
    pub fn new(root: &Path) -> Indexes {
        Indexes {
            root: root.to_owned(),
            loaded: VecDeque::new(),
            cleaned: BTreeSet::new(),
        }
    }

    fn position(&self, repository: &RepositoryName) -> Option<usize> {
        let layout = self.root.join(repository.as_str());
        self.loaded.iter().position(|index| index.layout == layout)
    }

    /// Returns a repository's index, which is empty if the layout does not exist.
    pub fn open(&mut self, repository: &RepositoryName) -> Result<&mut Index, TransferError> {
        let loaded = self
            .position(repository)
            .and_then(|position| self.loaded.remove(position));
        if self.loaded.len() == MAX_LOADED_INDEXES {
            self.loaded[0].save(&self.root)?;
            self.loaded.pop_front();
        }
        let index = loaded.unwrap_or_else(|| {
            let layout = self.root.join(repository.as_str());
            if self.cleaned.insert(repository.clone()) {
                for dir in BLOB_DIRS {
                    partial_files::remove_abandoned(&layout.join(dir));
                }
            }
            Index::new(layout)
        });
        let last = self.loaded.len();
        self.loaded.push_back(index);
        let index = &mut self.loaded[last];
        match index.refresh() {
            Ok(()) => Ok(index),
            Err(error) => Err(TransferError::file(&index.layout.join(INDEX_FILE), &error)),
        }
    }

    /// Lists a manifest, and those of its `children` that are not listed yet. All must be stored.
    pub fn add(
        &mut self,
        repository: &RepositoryName,
        tag: Option<&str>,
        manifest: &Descriptor,
        children: &[Descriptor],
    ) -> Result<(), TransferError> {
        let root = self.root.clone();
        let index = self.open(repository)?;
        index.insert(tag, manifest);
        for child in children {
            if !index.lists(&child.digest) {
                index.insert(None, child);
            }
        }
        if index.changed.len() >= index.saved_keys.max(MIN_CHANGES_PER_WRITE) {
            index.save(&root)?;
        }
        Ok(())
    }

    /// Calls `complete` once the repository's changes so far are durable.
    pub fn when_durable(&mut self, repository: &RepositoryName, complete: Completion) {
        match self.position(repository) {
            Some(position) if !self.loaded[position].changed.is_empty() => {
                self.loaded[position].completions.push(complete);
            }
            _ => complete(),
        }
    }

    /// Writes every index that has changes, and returns the first failure.
    pub fn flush(&mut self) -> Result<(), TransferError> {
        let mut result = Ok(());
        for index in &mut self.loaded {
            result = result.and(index.save(&self.root));
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::model::oci::{Algorithm, OCI_IMAGE};

    fn manifest(number: usize) -> Descriptor {
        Descriptor {
            media_type: OCI_IMAGE.to_owned(),
            digest: Digest::of(Algorithm::Sha256, &number.to_be_bytes()),
            size: 100,
            has_urls: false,
        }
    }

    /// Creates the directory of a repository's layout.
    fn create(root: &Path, name: &str) -> RepositoryName {
        fs::create_dir_all(root.join(name)).unwrap();
        name.parse().unwrap()
    }

    fn saved(root: &Path, repository: &RepositoryName) -> Vec<Value> {
        let text = fs::read(root.join(repository.as_str()).join(INDEX_FILE)).unwrap();
        let index: Value = serde_json::from_slice(&text).unwrap();
        index["manifests"].as_array().unwrap().clone()
    }

    #[test]
    fn opening_a_layout_removes_the_files_of_an_interrupted_export() {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), "app/blobs/sha256");
        let abandoned = dir.path().join("app/blobs/sha256/.123");
        fs::write(&abandoned, "partial").unwrap();
        let app = "app".parse().unwrap();
        assert!(Indexes::new(dir.path()).open(&app).is_ok());
        assert!(!abandoned.exists());
    }

    /// Returns the bytes that this thread has read and written.
    fn io_bytes() -> usize {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        let values = counters
            .lines()
            .filter_map(|line| line.split_once("char: "));
        values
            .map(|(_, bytes)| bytes.parse::<usize>().unwrap())
            .sum()
    }

    /// Returns the I/O of a first and of an unchanged second export of `count` manifests.
    fn export_io(count: usize, is_tagged: bool) -> [usize; 2] {
        let dir = tempfile::tempdir().unwrap();
        let app = create(dir.path(), "app");
        [false, true].map(|is_listed| {
            let (mut indexes, before) = (Indexes::new(dir.path()), io_bytes());
            for number in 0..count {
                let manifest = manifest(number);
                let index = indexes.open(&app).unwrap();
                assert_eq!(index.lists(&manifest.digest), is_listed);
                if !is_listed {
                    let tag = is_tagged.then(|| format!("v{number:04}"));
                    indexes.add(&app, tag.as_deref(), &manifest, &[]).unwrap();
                }
            }
            indexes.flush().unwrap();
            io_bytes() - before
        })
    }

    #[test]
    fn four_times_the_tags_or_referrers_cost_at_most_five_times_the_io() {
        for is_tagged in [true, false] {
            let [few, many] = [150, 600].map(|count| export_io(count, is_tagged));
            for (few, many) in few.into_iter().zip(many) {
                assert!(few < many && many <= 5 * few, "{few} and {many} bytes");
            }
        }
    }

    #[test]
    fn an_index_is_written_before_it_leaves_memory() {
        let dir = tempfile::tempdir().unwrap();
        let mut indexes = Indexes::new(dir.path());
        let names = (0..=MAX_LOADED_INDEXES).map(|number| format!("team/app{number}"));
        let repositories = Vec::from_iter(names.map(|name| create(dir.path(), &name)));
        for repository in &repositories {
            indexes.add(repository, None, &manifest(1), &[]).unwrap();
        }
        assert_eq!(indexes.loaded.len(), MAX_LOADED_INDEXES);
        assert_eq!(saved(dir.path(), &repositories[0]).len(), 1);
        let reloaded = indexes.open(&repositories[0]).unwrap();
        assert!(reloaded.lists(&manifest(1).digest));
    }

    #[test]
    fn an_image_is_done_only_after_its_index_is_written() {
        let dir = tempfile::tempdir().unwrap();
        let (mut indexes, app) = (Indexes::new(dir.path()), "app".parse().unwrap());
        indexes.add(&app, Some("v1"), &manifest(1), &[]).unwrap();
        let done = Arc::new(AtomicUsize::new(0));
        let counter = done.clone();
        let complete = move || {
            counter.fetch_add(1, Ordering::Relaxed);
        };
        indexes.when_durable(&app, Box::new(complete));
        // The write fails, because the layout's directory does not exist.
        let failed = indexes.flush();
        assert!(matches!(failed, Err(TransferError::IndexNotWritten(..))));
        assert_eq!(done.load(Ordering::Relaxed), 0);
        create(dir.path(), "app");
        indexes.flush().unwrap();
        assert_eq!(done.load(Ordering::Relaxed), 1);
        assert_eq!(saved(dir.path(), &app).len(), 1);
    }

    #[test]
    fn a_moved_tag_replaces_its_entry_and_keeps_those_of_another_process() {
        let dir = tempfile::tempdir().unwrap();
        let (mut indexes, app) = (Indexes::new(dir.path()), create(dir.path(), "app"));
        indexes.add(&app, Some("v1"), &manifest(1), &[]).unwrap();
        indexes.flush().unwrap();
        indexes.add(&app, Some("v1"), &manifest(2), &[]).unwrap();
        let foreign =
            json!({"digest": manifest(3).digest.to_string(), "platform": {"os": "linux"}});
        let index = json!({"manifests": [saved(dir.path(), &app)[0], foreign]});
        fs::write(dir.path().join("app/index.json"), index.to_string()).unwrap();
        indexes.flush().unwrap();
        let entries = saved(dir.path(), &app);
        assert!(
            entries.len() == 2 && entries.contains(&foreign),
            "{entries:?}"
        );
        let index = indexes.open(&app).unwrap();
        assert_eq!(index.digest("v1"), Some(manifest(2).digest));
        assert!(!index.lists(&manifest(1).digest));
    }
}
