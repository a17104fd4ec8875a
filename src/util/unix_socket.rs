//! Addresses for Unix sockets whose path is longer than the kernel's limit.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The size of `sun_path` on Linux, without its terminator.
const MAX_ADDRESS_BYTES: usize = 107;

/// Returns an address for the socket at `path`, and a file that must stay open while it is in use.
///
/// A path that is too long is shortened by opening its directory and addressing that through
/// `/proc/self/fd`.
pub fn socket_address(path: &Path) -> io::Result<(PathBuf, Option<File>)> {
    match (path.parent(), path.file_name()) {
        (Some(dir), Some(name)) if path.as_os_str().len() > MAX_ADDRESS_BYTES => {
            let dir_handle = File::open(dir)?;
            let short_dir = PathBuf::from(format!("/proc/self/fd/{}", dir_handle.as_raw_fd()));
            Ok((short_dir.join(name), Some(dir_handle)))
        }
        _ => Ok((path.to_owned(), None)),
    }
}
