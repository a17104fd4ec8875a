//! The cluster that `roadstead login` has remembered, which commands use if nothing else selects one.
//!
//! The file holds no credential. Docker's configuration has that, under the addresses of the login.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::client::Failure;
use crate::util::{atomic_file, input_file};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultCluster {
    /// The addresses of the login. The credential is stored under the first one.
    pub servers: Vec<String>,
    /// Those of `servers` whose regions have left the cluster.
    #[serde(default)]
    pub retired: Vec<String>,
    /// The other addresses that the cluster published. They get the credential of the login.
    #[serde(default)]
    pub published: Vec<String>,
    /// The contents of `--cacert`.
    #[serde(default)]
    pub ca: String,
    /// The addresses that each region published.
    #[serde(default)]
    pub regions: BTreeMap<String, BTreeSet<String>>,
    /// Empty until a region has reported it.
    #[serde(default)]
    pub cluster_id: String,
}

fn path() -> Option<PathBuf> {
    let dir = |name: &str| {
        std::env::var_os(name)
            .map(PathBuf::from)
            .filter(|dir| dir.is_absolute())
    };
    let dir = dir("XDG_CONFIG_HOME").or_else(|| Some(dir("HOME")?.join(".config")))?;
    Some(dir.join("roadstead/default-cluster.json"))
}

impl DefaultCluster {
    /// Fails if the file is damaged, because the command would otherwise reach another cluster.
    pub fn load() -> Result<Option<DefaultCluster>, Failure> {
        // A service account may have a home directory that it cannot enter.
        let Some(path) = path().filter(|path| path.exists()) else {
            return Ok(None);
        };
        let read = || -> std::io::Result<DefaultCluster> {
            let cluster: DefaultCluster = serde_json::from_slice(&input_file::read(&path)?)?;
            match cluster.servers.is_empty() || cluster.addresses().is_empty() {
                true => Err(std::io::Error::other("it lists no server")),
                false => Ok(cluster),
            }
        };
        read().map(Some).map_err(|error| {
            Failure::file("read the default cluster from", &path, &error)
                .with_next_step("run `roadstead login HOST --remember`, or delete the file")
        })
    }

    pub fn store(&self) -> Result<(), Failure> {
        let path = path().ok_or_else(|| {
            let message = "cannot remember the cluster: no home directory is set";
            Failure::refused(message, "set HOME or XDG_CONFIG_HOME")
        })?;
        let write = || {
            std::fs::create_dir_all(path.with_file_name(""))?;
            let temp_path = path.with_extension(std::process::id().to_string());
            atomic_file::replace_user_file(&path, &temp_path, &serde_json::to_vec_pretty(self)?)
        };
        write().map_err(|error| Failure::file("write", &path, &error))
    }

    pub fn forget() -> Result<(), Failure> {
        let Some(path) = path() else { return Ok(()) };
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Failure::file("delete", &path, &error))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the file is older than `interval`, and then resets its age. Returns `false`
    /// if the file cannot be changed.
    pub(super) fn take_turn(interval: Duration) -> bool {
        let Some(Ok(file)) = path().map(std::fs::File::open) else {
            return false;
        };
        let modified = file.metadata().and_then(|metadata| metadata.modified());
        let is_recent = modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age < interval));
        !is_recent && file.set_modified(SystemTime::now()).is_ok()
    }

    /// Returns all current addresses, in the order in which to try them.
    pub fn addresses(&self) -> Vec<String> {
        let all = self.servers.iter().chain(&self.published);
        all.filter(|url| self.has(url)).cloned().collect()
    }

    pub fn has(&self, server: &String) -> bool {
        (self.servers.contains(server) || self.published.contains(server))
            && !self.retired.contains(server)
    }
}
