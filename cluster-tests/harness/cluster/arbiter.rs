//! Runs a test cluster of two voters with an arbiter, whose store is a directory.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use super::Cluster;
use crate::harness::admin::put_policy;
use crate::harness::faults::Links;
use crate::harness::wait::eventually;

const DIRECTORY_VARIABLE: &str = "ROADSTEAD_TEST__ARBITER_DIRECTORY";
const STATE_TIMEOUT: Duration = Duration::from_secs(90);

/// Creates `dir`, and returns the environment variable that makes it a node's arbiter store.
pub fn arbiter_env(dir: &Path) -> (String, String) {
    std::fs::create_dir_all(dir).expect("create the arbiter's directory");
    (DIRECTORY_VARIABLE.to_owned(), dir.display().to_string())
}

impl Cluster {
    /// Starts two voters that accept pushes with one replica, and waits until their arbiter is
    /// ready. Authentication is enabled if `env` sets the admin password.
    pub async fn start_with_arbiter(env: &[(&str, &str)]) -> Cluster {
        Cluster::start_with_arbiter_at(Duration::ZERO, env).await
    }

    /// Like [`Self::start_with_arbiter`], with `round_trip` between the regions from the start.
    pub async fn start_with_arbiter_at(round_trip: Duration, env: &[(&str, &str)]) -> Cluster {
        let links = Links::new();
        links.set_round_trip(round_trip);
        let nodes = Cluster::allocate_regions(&links, 2, true).await;
        let has_accounts = env
            .iter()
            .any(|(name, _)| *name == "ROADSTEAD_ADMIN_PASSWORD");
        let mut cluster = Cluster::stopped(links, nodes, env, has_accounts);
        let variable = arbiter_env(&cluster.arbiter_dir());
        cluster.env.push(variable);
        cluster.run_all().await;
        put_policy(&cluster.client(0), "*", json!({"on-unmet": "accept"})).await;
        for i in 0..2 {
            cluster.wait_for_arbiter(i, "ready").await;
        }
        cluster
    }

    /// Returns the directory that is the arbiter's store.
    pub fn arbiter_dir(&self) -> PathBuf {
        self.dir().join("arbiter")
    }

    /// Returns the files of all arbiter objects in the store.
    pub fn arbiter_objects(&self) -> Vec<PathBuf> {
        let entries = std::fs::read_dir(self.arbiter_dir()).expect("list the arbiter's directory");
        let names = entries.map(|entry| {
            let name = entry.expect("read a directory entry").file_name();
            name.to_string_lossy().into_owned()
        });
        let names = names.filter(|name| name.starts_with("arbiter-") && name.ends_with(".json"));
        names.map(|name| self.arbiter_dir().join(name)).collect()
    }

    /// Returns the file of the arbiter's object. Panics unless there is exactly one.
    pub fn arbiter_object(&self) -> PathBuf {
        let mut objects = self.arbiter_objects();
        assert_eq!(objects.len(), 1, "{objects:?}");
        objects.remove(0)
    }

    /// Makes every request to the arbiter's store fail, by putting a file in the directory's place.
    pub fn break_arbiter(&self) {
        let dir = self.arbiter_dir();
        std::fs::rename(&dir, dir.with_extension("down")).expect("move the arbiter's directory");
        std::fs::write(dir, "").expect("create a file");
    }

    /// Undoes [`Self::break_arbiter`].
    pub fn repair_arbiter(&self) {
        let dir = self.arbiter_dir();
        std::fs::remove_file(&dir).expect("delete the file");
        std::fs::rename(dir.with_extension("down"), dir).expect("move the arbiter's directory");
    }

    /// Waits until region `i` reports the arbiter in `state`, and returns that whole status.
    pub async fn wait_for_arbiter(&self, i: usize, state: &str) -> Value {
        let description = format!("{} reports the arbiter as {state}", self.name(i));
        eventually(&description, STATE_TIMEOUT, || async {
            self.assert_alive(i);
            let status = self.status(i).await?;
            (status["arbiter"]["state"] == state).then_some(status)
        })
        .await
    }
}
