//! Keeps pruning (the deletion of old backups) from deleting blobs that a concurrent backup relies
//! on.
//!
//! Any number of backups may run at once, but pruning runs alone. Each side writes its lock file
//! and then lists the others, so at least one side sees the other. No conditional write is needed.
//!
//! A lock is a lease. Other processes ignore it after [`EXPIRY`] by the store's clock, and its
//! holder stops relying on it after [`VALIDITY`] by its own clock.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::Pid;

use crate::blobs::file_tree::REQUEST_TIMEOUT;
use crate::model::oci::{Algorithm, Digest};
use crate::node::backup::error::Error;
use crate::node::backup::layout::LOCKS;
use crate::node::backup::store::Store;
use crate::util::clock::Clock;

const RENEW_INTERVAL: Duration = Duration::from_secs(20);
const VALIDITY: Duration = Duration::from_secs(180);
/// Leaves time for a request that started just before the end of [`VALIDITY`].
pub(super) const EXPIRY: Duration =
    Duration::from_secs(VALIDITY.as_secs() + REQUEST_TIMEOUT.as_secs() + 30);

/// The kinds of lock, used as the prefix of the lock file's name.
pub(super) const CREATE: &str = "create";
pub(super) const PRUNE: &str = "prune";

/// A lease on a backup location, stored as a lock file.
pub(super) struct Lock<'a> {
    store: &'a Store,
    /// `LOCKS/KIND-HOST-PID-RANDOM`.
    key: String,
    clock: Clock,
    /// When the last successful renewal started.
    renewed: Cell<Duration>,
}

/// The locks of other processes.
#[derive(Default)]
pub(super) struct OtherLocks {
    pub is_any_live: bool,
    /// Whether one of the live locks is held for pruning.
    pub is_pruning: bool,
    /// The keys of the locks that have expired or whose holder has exited.
    pub expired: Vec<String>,
}

impl<'a> Lock<'a> {
    pub async fn acquire(store: &'a Store, kind: &str, clock: Clock) -> Result<Lock<'a>, Error> {
        let (host, pid) = (host_id().unwrap_or_default(), std::process::id());
        let key = format!("{LOCKS}/{kind}-{host}-{pid}-{:016x}", rand::random::<u64>());
        let lock = Lock {
            store,
            key,
            renewed: Cell::new(clock.now()),
            clock,
        };
        lock.write().await?;
        Ok(lock)
    }

    async fn write(&self) -> Result<(), Error> {
        let now = format!("{}\n", crate::util::clock::wall_ms());
        self.store.write_bytes(&self.key, now.into_bytes()).await
    }

    /// Fails if other processes may have considered the lock expired at any time.
    pub fn check(&self) -> Result<(), Error> {
        if self.clock.now().saturating_sub(self.renewed.get()) < VALIDITY {
            Ok(())
        } else {
            Err(self.expired_error())
        }
    }

    fn expired_error(&self) -> Error {
        let expired = io::Error::other("the lock expired");
        Error::io("renew", &self.store.path(&self.key))(expired)
    }

    /// Runs `work` while renewing the lock.
    pub async fn hold<T>(&self, work: impl Future<Output = T>) -> T {
        let renew = async {
            loop {
                tokio::time::sleep(RENEW_INTERVAL).await;
                let started = self.clock.now();
                if self.check().is_ok() && self.write().await.is_ok() && self.check().is_ok() {
                    self.renewed.set(started);
                }
            }
        };
        tokio::select! {
            result = work => result,
            never = renew => never,
        }
    }

    /// Lists the locks other than this one and `own`.
    pub async fn others(&self, own: Option<&Lock<'_>>) -> Result<OtherLocks, Error> {
        let files = self.store.list(LOCKS).await?;
        // This lock's modification time is a recent reading of the store's clock.
        let this_lock = files.iter().find(|file| file.key == self.key);
        let now = this_lock.ok_or_else(|| self.expired_error())?.modified;
        let mut others = OtherLocks::default();
        for file in files {
            if file.key == self.key || own.is_some_and(|own| own.key == file.key) {
                continue;
            }
            let name = file.key.rsplit('/').next().unwrap_or_default();
            if now - file.modified > EXPIRY.as_secs().cast_signed() || holder_has_exited(name) {
                others.expired.push(file.key);
            } else if name.starts_with(CREATE) || name.starts_with(PRUNE) {
                others.is_any_live = true;
                others.is_pruning |= name.starts_with(PRUNE);
            }
        }
        Ok(others)
    }

    /// Deletes the lock. If that fails, the lock expires.
    pub async fn release(&self) {
        let _ = self.store.delete(&self.key).await;
    }
}

/// Identifies the running kernel and PID namespace, within which process IDs are comparable.
fn host_id() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/self/ns/pid").ok()?;
    let both = format!("{boot}{}", namespace.display());
    Some(Digest::of(Algorithm::Sha256, both.as_bytes()).hex()[..16].to_owned())
}

/// Returns whether a backup lock belongs to a local process that no longer exists.
///
/// A pruning lock must always expire, because the store may still execute its holder's last delete.
fn holder_has_exited(name: &str) -> bool {
    let parts: Vec<&str> = name.split('-').collect();
    let [CREATE, host, pid, _] = parts[..] else {
        return false;
    };
    let pid = pid.parse().ok().and_then(Pid::from_raw);
    host_id().as_deref() == Some(host)
        && pid.is_some_and(|pid| rustix::process::test_kill_process(pid) == Err(Errno::SRCH))
}
