//! An arbiter in an object store, which each of two regions reaches through its own proxy.

use serde_json::json;

use super::admin::put_policy;
use super::cluster::Cluster;
use super::flaky::Flaky;
use super::object_stores::TestObjectStore;

/// The prefix of the arbiter's objects in the bucket.
pub const PREFIX: &str = "arbiter";

pub struct BucketArbiter {
    /// The proxy of each region.
    pub proxies: [Flaky; 2],
    pub objects: TestObjectStore,
}

impl BucketArbiter {
    pub async fn new(objects: TestObjectStore) -> BucketArbiter {
        let proxies = [
            Flaky::transparent(&objects).await,
            Flaky::transparent(&objects).await,
        ];
        BucketArbiter { proxies, objects }
    }

    /// Starts two regions that keep their blobs on disk and accept pushes with one replica. Does not
    /// wait for the arbiter.
    pub async fn start_cluster(&self, env: &[(&str, &str)]) -> Cluster {
        let region_envs = [self.settings(0), self.settings(1)];
        let cluster = Cluster::start_each(&region_envs, env).await;
        put_policy(&cluster.client(0), "*", json!({"on-unmet": "accept"})).await;
        cluster
    }

    /// Returns the environment variables with which a node of region `i` uses the arbiter.
    pub fn settings(&self, i: usize) -> Vec<(String, String)> {
        let proxy = &self.proxies[i];
        let settings = self.objects.settings_through(PREFIX, proxy.address);
        settings
            .into_iter()
            .map(|(name, value)| (name.replace("_BLOBS__", "_ARBITER__"), value))
            .collect()
    }
}

/// Waits until both regions report that either of them can fail.
pub async fn wait_for_ready_arbiter(cluster: &Cluster) {
    for i in 0..2 {
        cluster.wait_for_arbiter(i, "ready").await;
    }
}
