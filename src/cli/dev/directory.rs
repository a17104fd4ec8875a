//! Manages the data directory of a `dev` cluster: validation, locking, the initial admin password
//! and cleanup for `--fresh`.

use std::fs::File;
use std::path::{Path, PathBuf};

use secrecy::SecretString;

use crate::auth::{PASSWORD_FILE, initial_password};
use crate::cli::dev::arguments::MAX_REGIONS;
use crate::client::Failure;
use crate::util::system_entries;

const ARBITER_DIRECTORY: &str = "arbiter";

/// The initial admin's password, and the file that stores it.
#[derive(Clone, Debug)]
pub struct Admin {
    pub password: SecretString,
    pub file: PathBuf,
}

/// Reads the initial admin password, generating it on the first start.
pub fn load_or_create_admin(dir: &Path) -> Result<Admin, Failure> {
    let file = dir.join(PASSWORD_FILE);
    let password = initial_password(&file);
    let action = format!(
        "read or create the initial admin password file {}",
        file.display()
    );
    let password = password.map_err(|error| Failure::failed(&action, &error))?;
    Ok(Admin { password, file })
}

/// Creates the arbiter's directory if necessary and returns its path.
pub fn create_arbiter_directory(dir: &Path) -> Result<PathBuf, Failure> {
    let path = dir.join(ARBITER_DIRECTORY);
    std::fs::create_dir_all(&path).map_err(|error| Failure::file("create", &path, &error))?;
    Ok(path)
}

/// Creates the data directory if necessary and returns its canonical path.
///
/// Rejects a non-empty directory that `dev` did not create, to protect unrelated files.
pub fn claim(path: &Path) -> Result<PathBuf, Failure> {
    let failed = |error| Failure::file("use the directory", path, &error);
    std::fs::create_dir_all(path).map_err(failed)?;
    let dir = path.canonicalize().map_err(failed)?;
    let is_dev_dir = dir.join("dev.json").exists() || dir.join("dev.lock").exists();
    let is_empty = system_entries::read_dir(&dir)
        .map_err(failed)?
        .next()
        .is_none();
    if is_dev_dir || is_empty {
        return Ok(dir);
    }
    Err(Failure::refused(
        format!(
            "{} is not empty and is not a `roadstead dev` data directory",
            dir.display()
        ),
        "specify a new or empty directory with `--data-dir DIR`",
    ))
}

/// Excludes other `dev` processes from a data directory until it is dropped.
#[derive(Debug)]
pub struct DirectoryLock(File);

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that is starting shares the descriptor.
        let _ = self.0.unlock();
    }
}

/// Locks `dir`, or fails if another `dev` process is using it.
pub fn lock(dir: &Path) -> Result<DirectoryLock, Failure> {
    let path = dir.join("dev.lock");
    let failed = |error| Failure::file("lock", &path, &error);
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(failed)?;
    match file.try_lock() {
        Ok(()) => Ok(DirectoryLock(file)),
        Err(std::fs::TryLockError::Error(error)) => Err(failed(error)),
        Err(std::fs::TryLockError::WouldBlock) => Err(Failure::refused(
            format!("another `roadstead dev` is already using {}", dir.display()),
            "stop the other process, or use a different `--data-dir` and `--base-port`",
        )),
    }
}

/// Deletes the regions' data, the arbiter, the admin password and the tour's images. Leaves other
/// files alone.
pub fn remove_regions(dir: &Path) -> Result<(), Failure> {
    let password = dir.join(PASSWORD_FILE);
    if password.exists() {
        std::fs::remove_file(&password)
            .map_err(|error| Failure::file("delete", &password, &error))?;
    }
    let names = (1..=MAX_REGIONS)
        .map(|i| format!("r{i}"))
        .chain(["sample", "pulled", ARBITER_DIRECTORY].map(str::to_owned));
    for name in names {
        let path = dir.join(name);
        match std::fs::remove_dir_all(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(Failure::file("delete", &path, &error));
            }
            _ => {}
        }
    }
    Ok(())
}
