//! A cluster of one in-memory node, on which the jobs of this module are tested.

use std::time::Duration;

use crate::consensus::membership::identity;
use crate::consensus::{Metadata, Parts, Profile};
use crate::db::kv::Kv;
use crate::model::topology::Role;
use crate::net::peers::{Connector, Peers};
use crate::util::clock::Clock;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

const START_TIMEOUT: Duration = Duration::from_secs(30);

pub struct SingleNode {
    pub metadata: Metadata,
    pub peers: Peers,
    _snapshots: tempfile::TempDir,
}

impl SingleNode {
    pub async fn start() -> SingleNode {
        let (kv, tasks) = (Kv::memory(), Tasks::new());
        let snapshots = tempfile::tempdir().unwrap();
        let (region, address) = ("r1".parse().ok(), "127.0.0.1:1".to_owned());
        let identity = identity::load_or_create(&kv, region, Role::Voter, address);
        let identity = identity.await.unwrap();
        let peers = Peers::new(identity.clone(), Connector::tcp(None), None, None, &tasks).unwrap();
        let metadata = Metadata::open_and_start(Parts {
            kv,
            snapshots: snapshots.path().to_owned(),
            snapshot_rate: 0,
            identity,
            peers: peers.clone(),
            clock: Clock::System,
            timing: Profile::Local.timing(),
            metrics: Metrics::new(),
            tasks,
            tuning: Default::default(),
            keyring: Default::default(),
            arbiter: None,
        });
        let metadata = metadata.await.unwrap();
        let bootstrapped = tokio::time::timeout(START_TIMEOUT, metadata.bootstrap()).await;
        bootstrapped.unwrap().unwrap();
        SingleNode {
            metadata,
            peers,
            _snapshots: snapshots,
        }
    }
}
