//! Gives the files that root created in a data directory to that directory's owner.
//!
//! The owner can change the directory meanwhile, so the walk works on open descriptors, follows no
//! symbolic link to another user's directory, and skips files that have several names.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, openat, statat, syncfs};

use crate::node::backup::manifest::BLOBS_DIR;
use crate::util::system_entries::is_system_entry;

/// Does nothing unless this process runs as root and `data_dir` belongs to another user.
pub(crate) fn give_to_owner(data_dir: &Path) -> io::Result<()> {
    let dir = File::open(data_dir)?;
    let metadata = dir.metadata()?;
    let owner = (metadata.uid(), metadata.gid());
    if !rustix::process::geteuid().is_root() || metadata.uid() == 0 {
        return Ok(());
    }
    give_entries(dir.as_fd(), owner)?;
    let blobs = data_dir.join(BLOBS_DIR);
    if let Ok(target) = File::open(&blobs) {
        if blobs.is_symlink() && target.metadata()?.uid() == metadata.uid() {
            give_entries(target.as_fd(), owner)?;
        }
        syncfs(target)?;
    }
    Ok(syncfs(dir)?)
}

fn give_entries(dir: BorrowedFd<'_>, (uid, gid): (u32, u32)) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if [c".", c".."].contains(&name) || name.to_str().is_ok_and(is_system_entry) {
            continue;
        }
        let stat = statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {}
            FileType::RegularFile if stat.st_uid == 0 => {}
            _ => continue,
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(openat(dir, name, flags, Mode::empty())?);
        let metadata = file.metadata()?;
        if metadata.uid() == 0 && (metadata.is_dir() || metadata.nlink() == 1) {
            fchown(&file, Some(uid), Some(gid))?;
        }
        if metadata.is_dir() {
            give_entries(file.as_fd(), (uid, gid))?;
        }
    }
    Ok(())
}
