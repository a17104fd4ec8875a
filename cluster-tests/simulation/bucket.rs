//! The arbiter's simulated store. It delays, repeats and loses requests, loses responses, and can be
//! unreachable from any node. An ETag is a hash of the content, as in S3.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use roadstead::model::oci::{Algorithm, Digest};
use roadstead::util::conditional_store::{ConditionalStore, Version, WriteError};

const MAX_LATENCY_MS: u64 = 60;
/// Longer than a node waits for a response, so a write can arrive after the node's next one.
const MAX_DELAY_MS: u64 = 6000;
/// One in this many messages is lost, and one in this many writes is delayed or repeated.
const FAULT_ODDS: u8 = 30;

#[derive(Clone)]
struct Write {
    name: String,
    content: Bytes,
    expected: Option<Version>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    /// The writes that are in transit, by their time of arrival. They outlive their sender.
    delayed: BTreeMap<Duration, Vec<Write>>,
    /// The nodes that cannot reach the store.
    cut_off: BTreeSet<&'static str>,
}

fn version_of(content: &[u8]) -> Version {
    Version {
        e_tag: Some(Digest::of(Algorithm::Sha256, content).to_string()),
        generation: None,
    }
}

fn now() -> Duration {
    turmoil::sim_elapsed().unwrap_or_default()
}

fn is_faulty() -> bool {
    fastrand::u8(..FAULT_ODDS) == 0
}

impl State {
    fn apply(&mut self, write: Write) -> Result<(), WriteError> {
        let current = self.objects.get(&write.name);
        if current.map(|content| version_of(content)) != write.expected {
            return Err(WriteError::Conflict);
        }
        self.objects.insert(write.name, write.content);
        Ok(())
    }

    fn delay(&mut self, write: Write) {
        let arrival = now() + Duration::from_millis(fastrand::u64(..MAX_DELAY_MS));
        self.delayed.entry(arrival).or_default().push(write);
    }

    /// Handles a write that has reached the store's frontend, and returns what the client sees.
    fn receive(&mut self, write: Write) -> Result<(), WriteError> {
        if is_faulty() {
            self.delay(write);
            return Err(WriteError::Failed(io::ErrorKind::TimedOut.into()));
        }
        if is_faulty() {
            self.delay(write.clone());
        }
        // A client library that repeats a successful write reports a conflict.
        if is_faulty() {
            let _ = self.apply(write.clone());
        }
        self.apply(write)
    }
}

/// The store, which all nodes share.
#[derive(Default)]
pub struct Bucket(Mutex<State>);

impl Bucket {
    /// Locks the state, and applies the delayed writes that have arrived.
    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock().unwrap();
        let in_transit = state.delayed.split_off(&now());
        let arrived = std::mem::replace(&mut state.delayed, in_transit);
        for write in arrived.into_values().flatten() {
            let _ = state.apply(write);
        }
        state
    }

    pub fn client(self: &Arc<Self>, node: &'static str) -> Arc<dyn ConditionalStore> {
        let bucket = self.clone();
        Arc::new(Client { bucket, node })
    }

    /// Makes the store unreachable from `nodes`, and reachable from all others.
    pub fn cut_off(&self, nodes: &[&'static str]) {
        self.state().cut_off = nodes.iter().copied().collect();
    }

    /// Returns whether the arbiter `object` has no holder, and no delayed write can give it one.
    pub fn is_released(&self, object: u64) -> bool {
        let name = format!("arbiter-{object:016x}.json");
        let state = self.state();
        let Some(content) = state.objects.get(&name) else {
            return false;
        };
        let record: serde_json::Value = serde_json::from_slice(content).unwrap();
        let current = Some(version_of(content));
        let mut delayed = state.delayed.values().flatten();
        !record["is_held"].as_bool().unwrap() && delayed.all(|write| write.expected != current)
    }
}

/// One node's connection to the store.
struct Client {
    bucket: Arc<Bucket>,
    node: &'static str,
}

impl Client {
    /// Carries a request or a response. A lost one causes an error or a hang.
    async fn transmit(&self) -> io::Result<()> {
        let latency = Duration::from_millis(fastrand::u64(1..MAX_LATENCY_MS));
        tokio::time::sleep(latency).await;
        let is_cut_off = self.bucket.state().cut_off.contains(self.node);
        if !is_cut_off && !is_faulty() {
            return Ok(());
        }
        if fastrand::u8(..3) == 0 {
            std::future::pending::<()>().await;
        }
        Err(io::ErrorKind::ConnectionReset.into())
    }
}

impl ConditionalStore for Client {
    fn location(&self) -> String {
        "simulated".to_owned()
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<(Bytes, Version)>>> {
        Box::pin(async move {
            self.transmit().await?;
            let found = self.bucket.state().objects.get(name).cloned();
            self.transmit().await?;
            Ok(found.map(|content| (content.clone(), version_of(&content))))
        })
    }

    fn write<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
        expected: Option<Version>,
    ) -> BoxFuture<'a, Result<(), WriteError>> {
        let write = Write {
            name: name.to_owned(),
            content,
            expected,
        };
        Box::pin(async move {
            self.transmit().await?;
            let result = self.bucket.state().receive(write);
            self.transmit().await?;
            result
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            self.transmit().await?;
            self.bucket.state().objects.remove(name);
            self.transmit().await
        })
    }
}
