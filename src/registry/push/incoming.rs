//! Tracks the replicas that other regions are sending into this node's staging directory.
//!
//! The sender transfers the ranges of the data and the expected digest in separate, concurrent
//! requests, so they may arrive in any order.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{OnceCell, watch};
use tokio::time::Instant;

use crate::blobs::{Assembly, Upload};
use crate::registry::error::Error;
use crate::registry::push::transfer::MAX_OUTAGE;
use crate::util::locks::Locked;

/// A transfer that receives no data for this long is dropped.
const IDLE_TIMEOUT: Duration = MAX_OUTAGE;
const MAX_INCOMING: usize = 256;
/// How long a request to finish a replica waits for the next data request.
const DATA_TIMEOUT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The staging file of a replica, which its first data request creates.
type SharedAssembly = Arc<OnceCell<Arc<Assembly>>>;

/// The incoming replicas, by the ID that their sender chose.
#[derive(Default)]
pub(crate) struct IncomingReplicas {
    replicas: Mutex<HashMap<String, IncomingReplica>>,
    /// Notified when a data request ends.
    changed: watch::Sender<()>,
}

struct IncomingReplica {
    assembly: SharedAssembly,
    /// The number of running data requests.
    requests: usize,
    /// When the last data request ended.
    touched: Instant,
}

impl IncomingReplica {
    fn is_idle_for(&self, time: Duration) -> bool {
        self.requests == 0 && self.touched.elapsed() >= time
    }
}

/// A running data request, which keeps its replica from expiring.
pub(super) struct DataRequest<'a> {
    incoming: &'a IncomingReplicas,
    id: &'a str,
    pub assembly: SharedAssembly,
}

impl Drop for DataRequest<'_> {
    fn drop(&mut self) {
        if let Some(replica) = self.incoming.replicas().get_mut(self.id)
            && Arc::ptr_eq(&replica.assembly, &self.assembly)
        {
            replica.requests -= 1;
            replica.touched = Instant::now();
        }
        self.incoming.changed.send_replace(());
    }
}

impl IncomingReplicas {
    fn replicas(&self) -> MutexGuard<'_, HashMap<String, IncomingReplica>> {
        self.replicas.locked()
    }

    /// Registers a data request. An unknown `id` starts a new replica only if `may_create` is set.
    pub(super) fn begin<'a>(
        &'a self,
        id: &'a str,
        may_create: bool,
    ) -> Result<DataRequest<'a>, Error> {
        let mut replicas = self.replicas();
        let is_new = !replicas.contains_key(id);
        if is_new && !may_create {
            return Err(Error::UploadUnknown);
        }
        if is_new && replicas.len() >= MAX_INCOMING {
            return Err(Error::Unavailable(
                "this node is at its limit for concurrent incoming replicas".to_owned(),
            ));
        }
        let new = || IncomingReplica {
            assembly: SharedAssembly::default(),
            requests: 0,
            touched: Instant::now(),
        };
        let replica = replicas.entry(id.to_owned()).or_insert_with(new);
        replica.requests += 1;
        Ok(DataRequest {
            incoming: self,
            id,
            assembly: replica.assembly.clone(),
        })
    }

    /// Drops the transfers that are idle.
    pub fn sweep(&self) {
        self.drop_idle(IDLE_TIMEOUT);
    }

    /// Drops the transfers that have been idle for `time`, and returns their size.
    pub fn drop_idle(&self, time: Duration) -> u64 {
        let mut replicas = self.replicas();
        let idle = replicas.extract_if(|_, replica| replica.is_idle_for(time));
        idle.filter_map(|(_, replica)| Some(replica.assembly.get()?.bytes()))
            .sum()
    }

    pub(super) fn remove(&self, id: &str) {
        self.replicas().remove(id);
    }

    /// Returns a replica's staging file, if it has one, and whether more data can be expected.
    fn state(&self, id: &str) -> (Option<Arc<Assembly>>, bool) {
        match self.replicas().get(id) {
            Some(replica) => (
                replica.assembly.get().cloned(),
                !replica.is_idle_for(DATA_TIMEOUT),
            ),
            None => (None, false),
        }
    }

    /// Removes and returns a replica once it has `size` bytes. Waits as long as data is arriving.
    pub(super) async fn take(&self, id: &str, size: u64) -> Result<Upload, Error> {
        let (started, mut changed) = (Instant::now(), self.changed.subscribe());
        loop {
            let (assembly, is_active) = self.state(id);
            if let Some(assembly) = &assembly
                && assembly.prefix_len() == size
                && assembly.bytes() == size
            {
                let removed = self.replicas().remove(id);
                removed.ok_or(Error::UploadUnknown)?;
                return Ok(assembly.complete(size).await?);
            }
            if !is_active && started.elapsed() >= DATA_TIMEOUT {
                let received = assembly.ok_or(Error::UploadUnknown)?.bytes();
                return Err(Error::SizeMismatch(format!(
                    "size mismatch: received {received} bytes, expected {size}"
                )));
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, changed.changed()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::{StreamExt, stream};

    use super::*;
    use crate::blobs::BlobStore;
    use crate::model::oci::Algorithm;
    use crate::util::telemetry::Metrics;

    /// Checks `take` with ranges that start late, and each arrive for longer than `DATA_TIMEOUT`.
    async fn assert_take_waits(ranges: &[(u64, &'static str)]) {
        let dir = tempfile::tempdir().unwrap();
        let node = crate::model::topology::NodeId(1);
        let (store, _) = BlobStore::open(dir.path(), node, Metrics::new())
            .await
            .unwrap();
        let assembly = Arc::new(store.staging().assemble(Algorithm::Sha256).await.unwrap());
        let incoming = IncomingReplicas::default();
        let sender = async {
            for (offset, text) in ranges {
                tokio::time::sleep(DATA_TIMEOUT / 2).await;
                let request = incoming.begin("id", true).unwrap();
                tokio::time::sleep(DATA_TIMEOUT * 2).await;
                let _ = request.assembly.set(assembly.clone());
                let bytes = stream::iter([Ok(Bytes::from(*text))]).boxed();
                assembly.write_stream(*offset, bytes).await.unwrap();
            }
        };
        let size: u64 = ranges.iter().map(|(_, text)| text.len() as u64).sum();
        let (taken, ()) = tokio::join!(incoming.take("id", size), sender);
        assert_eq!(taken.unwrap().len(), size);
        assert!(incoming.replicas.lock().unwrap().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn take_waits_for_data() {
        assert_take_waits(&[(3, "def"), (0, "abc")]).await;
    }

    #[tokio::test(start_paused = true)]
    async fn take_waits_for_empty_blob() {
        assert_take_waits(&[(0, "")]).await;
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_replica_is_neither_continued_nor_taken() {
        let incoming = IncomingReplicas::default();
        assert!(incoming.begin("id", false).is_err());
        let taken = incoming.take("id", 3).await;
        assert!(matches!(taken, Err(Error::UploadUnknown)));
    }
}
