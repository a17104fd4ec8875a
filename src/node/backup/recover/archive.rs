//! Preserves the directories of a lineage in a data directory, under the name `NAME.of-lineage-ID`.

use std::path::{Path, PathBuf};

use crate::blobs::file_tree;
use crate::node::backup::data_dir;
use crate::node::backup::error::Error;

/// The directories that belong to a lineage. `meta` is moved last, because it tells a repeated
/// operation which lineage is in place.
pub(super) const LINEAGE_DIRS: [&str; 2] = ["peer", "meta"];

/// The saved directories of one lineage.
pub(super) struct LineageArchive<'a> {
    data_dir: &'a Path,
    /// The first characters of the lineage.
    pub id: String,
}

impl LineageArchive<'_> {
    pub fn new<'a>(data_dir: &'a Path, lineage: &str) -> LineageArchive<'a> {
        let id = lineage.chars().take(8).collect();
        LineageArchive { data_dir, id }
    }

    /// Returns the IDs of the lineages whose metadata is saved in `data_dir`.
    pub fn list(data_dir: &Path) -> Result<Vec<String>, Error> {
        let names = file_tree::local_children(data_dir).map_err(Error::io("read", data_dir))?;
        let ids = names
            .iter()
            .filter_map(|name| name.strip_prefix("meta.of-lineage-"));
        Ok(ids.map(str::to_owned).collect())
    }

    pub fn archived_path(&self, name: &str) -> PathBuf {
        self.data_dir.join(format!("{name}.of-lineage-{}", self.id))
    }

    /// Moves the old metadata back if an earlier run crashed after archiving it but before
    /// renaming `meta.part` to `meta`.
    pub fn undo_interrupted_swap(&self) -> Result<(), Error> {
        let (meta, archived) = (self.data_dir.join("meta"), self.archived_path("meta"));
        if !meta.exists() && archived.exists() && self.data_dir.join("meta.part").exists() {
            data_dir::rename(&archived, &meta)
        } else {
            Ok(())
        }
    }

    /// Archives those of `names` that exist, in order, and returns their new paths.
    pub fn archive_dirs(&self, names: &[&str]) -> Result<Vec<String>, Error> {
        let mut archived = Vec::new();
        for name in names {
            let (from, to) = (self.data_dir.join(name), self.archived_path(name));
            if from.exists() {
                data_dir::rename(&from, &to)?;
                archived.push(to.display().to_string());
            }
        }
        Ok(archived)
    }

    /// Puts this lineage's directories in place, and moves the ones that they replace to `replaced`.
    /// Returns the new paths of those.
    pub fn swap_in(&self, replaced: &LineageArchive<'_>) -> Result<Vec<String>, Error> {
        let mut archived = Vec::new();
        for name in LINEAGE_DIRS {
            if self.archived_path(name).exists() {
                archived.extend(replaced.archive_dirs(&[name])?);
                data_dir::rename(&self.archived_path(name), &self.data_dir.join(name))?;
            }
        }
        Ok(archived)
    }
}
