//! Writes the files of a backup location that is a directory.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, TryStreamExt};
use tokio::io::AsyncWriteExt;

use crate::util::durability;
use crate::util::tasks::blocking;

/// The suffix of temporary files. Earlier releases use and ignore the same suffix.
pub(super) const TEMP_SUFFIX: &str = ".part";
const CHUNK_BYTES: usize = 1 << 20;

/// A unique path whose file is deleted on drop.
pub(crate) struct TempFile(PathBuf);

impl TempFile {
    pub(super) fn in_dir(dir: &Path) -> TempFile {
        let name = format!("roadstead-{:016x}{TEMP_SUFFIX}", rand::random::<u64>());
        TempFile(dir.join(name))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the file, readable only by its owner, and writes and syncs `chunks`.
    pub async fn fill(
        &self,
        mut chunks: impl Stream<Item = io::Result<Bytes>> + Unpin,
    ) -> io::Result<()> {
        let mut options = tokio::fs::File::options();
        options.write(true).create_new(true).mode(0o600);
        let file = options.open(&self.0).await?;
        let mut file = tokio::io::BufWriter::with_capacity(CHUNK_BYTES, file);
        while let Some(chunk) = chunks.try_next().await? {
            file.write_all(&chunk).await?;
        }
        file.flush().await?;
        file.get_ref().sync_all().await
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Writes `chunks` to `path` atomically and durably. `root` is the backup directory.
pub(super) async fn write(
    root: &Path,
    path: &Path,
    chunks: BoxStream<'_, io::Result<Bytes>>,
) -> io::Result<()> {
    let file = temp_beside(path)?;
    file.fill(chunks).await?;
    publish(root, file, path).await
}

/// Makes `path` a hard link to `source`.
pub(super) async fn link(root: &Path, source: &Path, path: &Path) -> io::Result<()> {
    let file = temp_beside(path)?;
    // A link to a symbolic link would not retain the content.
    tokio::fs::hard_link(source.canonicalize()?, file.path()).await?;
    let linked = tokio::fs::File::open(file.path()).await?;
    linked.sync_all().await?;
    publish(root, file, path).await
}

pub(super) async fn delete(path: &Path) -> io::Result<()> {
    let path = path.to_owned();
    blocking(move || {
        fs::remove_file(&path)?;
        durability::sync_dir(parent(&path))
    })
    .await
}

/// Creates `root` and its missing parents durably.
pub(super) fn create_root(root: &Path) -> io::Result<()> {
    let root = std::path::absolute(root)?;
    let missing: Vec<&Path> = root.ancestors().take_while(|dir| !dir.exists()).collect();
    create_dirs(&root)?;
    let sync_parent = |dir: &Path| durability::sync_dir(parent(dir));
    missing.into_iter().try_for_each(sync_parent)
}

pub(super) fn create_dirs(dir: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn temp_beside(path: &Path) -> io::Result<TempFile> {
    create_dirs(parent(path))?;
    Ok(TempFile::in_dir(parent(path)))
}

/// Renames `file` to `path`, and syncs the directories up to `root`, any of which may be new.
async fn publish(root: &Path, file: TempFile, path: &Path) -> io::Result<()> {
    let (root, path) = (root.to_owned(), path.to_owned());
    blocking(move || {
        fs::rename(file.path(), &path)?;
        let dirs = path.ancestors().skip(1);
        dirs.take_while(|dir| dir.starts_with(&root))
            .try_for_each(durability::sync_dir)
    })
    .await
}
