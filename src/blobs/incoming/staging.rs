//! The staging directory, `ROOT/staging`, which holds incoming blob data until its digest is
//! verified.
//!
//! An upload can be parked, which closes its file, and later reopened by name, even after a
//! restart. Reopening hashes the file again, so the digest always reflects the bytes on disk.

use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::blobs::disk::files::if_exists;
use crate::blobs::disk::lookup;
use crate::blobs::disk::space::{HEADROOM_BYTES, SpaceManager};
use crate::blobs::incoming::assembly::Assembly;
use crate::blobs::incoming::upload::{Hashers, Upload};
use crate::model::oci::Algorithm;
use crate::util::durability;
use crate::util::durability::WriteKind;
use crate::util::system_entries;
use crate::util::tasks::blocking;
use crate::util::volume::Volume;
use crate::util::volume_probe::PROBE_NAME;

/// Creates and reopens uploads in the staging directory.
#[derive(Clone)]
pub struct Staging {
    dir: PathBuf,
    space: SpaceManager,
}

/// Makes the content of `source` available at `destination` without copying it. Prefers a reflink,
/// which is unaffected by later writes to `source`, and falls back to a hard link.
fn reflink_or_hard_link(source: &Path, destination: &Path) -> io::Result<File> {
    let source = fs::canonicalize(source)?;
    if !source.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let clone = File::create_new(destination)?;
    if rustix::fs::ioctl_ficlone(&clone, File::open(&source)?).is_ok() {
        return Ok(clone);
    }
    fs::remove_file(destination)?;
    fs::hard_link(source, destination)?;
    // Blob files must be writable, in case this directory later becomes the cache of a bucket.
    File::options().read(true).write(true).open(destination)
}

impl Staging {
    pub(in crate::blobs) fn new(dir: PathBuf, volume: &Volume) -> Staging {
        Staging {
            dir,
            space: SpaceManager::new(volume),
        }
    }

    pub(crate) fn space(&self) -> &SpaceManager {
        &self.space
    }

    fn new_path(&self) -> PathBuf {
        self.dir.join(format!("{:032x}", rand::random::<u128>()))
    }

    /// Evicts cached data if necessary. Fails with `StorageFull` if writing `bytes` more would still
    /// use the volume's free space reserve.
    pub(crate) async fn make_space_for(&self, bytes: u64) -> io::Result<()> {
        self.space.ensure(&self.dir, bytes).await
    }

    /// Starts an upload. This call and later appends fail with `StorageFull` if only the volume's
    /// reserve is left, and with `ResourceBusy` if the volume is stalled.
    ///
    /// The data is hashed with `algorithm` as it arrives. Finishing the upload with a digest of
    /// another algorithm reads the file again.
    pub async fn create(&self, algorithm: Algorithm) -> io::Result<Upload> {
        match self.create_if_free(algorithm, HEADROOM_BYTES).await {
            Err(error) if durability::is_full(&error) => {}
            created => return created,
        }
        self.make_space_for(0).await?;
        self.create_if_free(algorithm, 0).await
    }

    /// Starts an upload if the volume has `bytes` free beyond its reserve. Does not evict.
    async fn create_if_free(&self, algorithm: Algorithm, bytes: u64) -> io::Result<Upload> {
        let (dir, path, space) = (self.dir.clone(), self.new_path(), self.space.clone());
        // The upload is built on the thread, so that it deletes its file if the caller is gone.
        let create = move || {
            durability::check_free_space_for(&dir, WriteKind::Blobs, bytes)?;
            let file = File::create_new(&path)?;
            Ok(Upload::new(path, file, 0, Hashers::new(algorithm), space))
        };
        let volume = self.space.volume();
        let created = volume.guarded_write(create).await;
        created.map_err(|error| volume.observe_error(&self.dir, error))
    }

    /// Like [`Self::create`], for a blob whose ranges arrive in any order.
    pub(crate) async fn assemble(&self, algorithm: Algorithm) -> io::Result<Assembly> {
        let upload = self.create(algorithm).await?;
        let (dir, space) = (self.dir.clone(), self.space.clone());
        Ok(Assembly::new(upload, algorithm, dir, space))
    }

    /// Stages an existing file by linking it instead of copying it. The caller must not append to
    /// the upload. Returns `None` if the file system or this node's permissions do not allow the
    /// link.
    pub async fn link(&self, source: &Path, algorithm: Algorithm) -> io::Result<Option<Upload>> {
        self.make_space_for(0).await?;
        let space = self.space.clone();
        let (source, path) = (source.to_owned(), self.new_path());
        self.space.volume().guarded_write(move || {
            let linked = reflink_or_hard_link(&source, &path).and_then(|file| {
                let (sums, len) = Hashers::read(&file, algorithm)?;
                Ok(Upload::new(path.clone(), file, len, sums, space))
            });
            if let Err(error) = &linked {
                tracing::info!(file = %source.display(), %error, "failed to link a file; it must be uploaded instead");
                if_exists(fs::remove_file(&path))?;
            }
            Ok(linked.ok())
        })
        .await
    }

    /// Resumes an upload that was parked or interrupted by a crash. Fails with `NotFound` if its
    /// file does not exist.
    pub async fn reopen(&self, name: &str, algorithm: Algorithm) -> io::Result<Upload> {
        let path = self.dir.join(name);
        let file_path = path.clone();
        let (file, len, sums) = blocking(move || {
            let mut file = File::options().read(true).write(true).open(file_path)?;
            let (sums, len) = Hashers::read(&file, algorithm)?;
            file.seek(SeekFrom::Start(len))?;
            Ok((file, len, sums))
        })
        .await?;
        Ok(Upload::new(path, file, len, sums, self.space.clone()))
    }

    /// Returns the length of a parked upload, or `None` if its file does not exist. Blocks.
    pub(crate) fn parked_len(&self, name: &str) -> io::Result<Option<u64>> {
        if_exists(fs::metadata(self.dir.join(name)).map(|metadata| metadata.len()))
    }

    /// Like [`Self::parked_len`], for async callers.
    pub(crate) async fn look_up_parked_len(&self, name: &str) -> io::Result<Option<u64>> {
        let file = lookup::metadata(&self.dir.join(name)).await?;
        Ok(file.map(|file| file.len()))
    }

    /// Frees the space of a parked file at once, even if it is still open.
    pub(crate) async fn truncate(&self, name: &str) -> io::Result<()> {
        let path = self.dir.join(name);
        let truncate = move || File::options().write(true).open(path)?.set_len(0);
        self.space.volume().guarded_write(truncate).await
    }

    /// Removes a parked file in the background.
    pub(crate) fn discard(&self, name: &str) {
        let (path, volume) = (self.dir.join(name), self.space.volume());
        volume.clean_up(move || drop(fs::remove_file(path)));
    }

    /// Removes every staging file whose name `is_kept` rejects. Must be called before any upload
    /// starts.
    pub fn sweep(&self, is_kept: impl Fn(&str) -> bool) -> io::Result<()> {
        for entry in system_entries::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name();
            // The probe removes its own file, and reports a directory that refuses that.
            if name != PROBE_NAME && !name.to_str().is_some_and(&is_kept) {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }
}
