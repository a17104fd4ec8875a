//! Tests how an upload is stored and linked, on a cluster of one in-memory node.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::Bytes;
use futures_util::FutureExt;

use crate::blobs::BlobStore;
use crate::consensus::membership::identity;
use crate::consensus::{Metadata, Parts, Profile};
use crate::db::kv::Kv;
use crate::flow::rate_limit::RateLimit;
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::Role;
use crate::net::peers::{Connector, Peers};
use crate::registry::delta::service::Deltas;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::LocalBlobs;
use crate::registry::local::node::LocalNode;
use crate::registry::placement::queue::RepairQueue;
use crate::registry::pull::fetcher::BlobFetcher;
use crate::registry::push::replicator::Replicator;
use crate::registry::uploads::service::Uploads;
use crate::registry::uploads::table::Sessions;
use crate::registry::upstream::claims::Claims;
use crate::util::budget::Budget;
use crate::util::clock::Clock;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

/// Starts the only node of a new cluster.
pub(in crate::registry) async fn start_node(snapshots: &Path, blobs: &Path) -> Arc<LocalNode> {
    let (kv, tasks) = (Kv::memory(), Tasks::new());
    let (region, address) = ("r1".parse().ok(), "127.0.0.1:1".to_owned());
    let identity = identity::load_or_create(&kv, region, Role::Voter, address);
    let identity = identity.await.unwrap();
    let peers = Peers::new(identity.clone(), Connector::tcp(None), None, None, &tasks).unwrap();
    let opened = BlobStore::open(blobs, identity.node(), Metrics::new()).await;
    let (blobs, _bad_copies) = opened.unwrap();
    let metadata = Metadata::open_and_start(Parts {
        kv,
        snapshots: snapshots.to_owned(),
        snapshot_rate: 0,
        identity,
        peers: peers.clone(),
        clock: Clock::System,
        timing: Profile::Local.timing(),
        metrics: Metrics::new(),
        tasks: tasks.clone(),
        tuning: Default::default(),
        keyring: Default::default(),
        arbiter: None,
    });
    let metadata = metadata.await.unwrap();
    metadata.bootstrap().await.unwrap();
    Arc::new(LocalNode {
        metadata,
        blobs,
        peers,
        metrics: Metrics::new(),
        tasks,
        delta_mode: Default::default(),
        inventoried_snapshot: AtomicU64::new(0),
        missing_files: Default::default(),
    })
}

fn new_uploads(node: &Arc<LocalNode>) -> Arc<Uploads> {
    let (links, local) = (Links::new(node).unwrap(), LocalBlobs::new(node));
    let (claims, repairs) = (Claims::new(node), Arc::new(RepairQueue::new().0));
    let deltas = Deltas::new(node);
    let fetcher = BlobFetcher::new(
        node,
        &local,
        &links,
        &claims,
        &repairs,
        &deltas,
        RateLimit::new(0),
    );
    let replicator = Replicator::new(node, &local, &links, &fetcher, &deltas);
    let staging = node.blobs.staging().clone();
    let sessions = Sessions::load(node.id(), node.metadata.local(), staging).unwrap();
    Uploads::new(node, &local, &links, &replicator, sessions)
}

#[tokio::test]
async fn link_that_is_deleted_while_file_is_stored_is_recreated() {
    let (snapshots, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let node = start_node(snapshots.path(), dir.path()).await;
    let uploads = new_uploads(&node);
    let (blobs, links) = (&node.blobs, &uploads.links);
    let name: RepositoryName = "team/app".parse().unwrap();
    let digest = Digest::of(Algorithm::Sha256, b"abc");
    let mut upload = blobs.staging().create(Algorithm::Sha256).await.unwrap();
    upload.append(Bytes::from_static(b"abc")).await.unwrap();

    // After pinning the digest, the upload locks it once for the link and once for the file. The
    // lock is fair, so the test gets it in between.
    let lock = blobs.lock(&digest).await;
    let mut store = Box::pin(uploads.store_and_link(&name, upload, &digest));
    while blobs.pins().pinned_until_ms(&digest).is_none() {
        assert!(store.as_mut().now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    drop(lock);
    let lock = tokio::select! {
        biased;
        lock = blobs.lock(&digest) => lock,
        _ = &mut store => panic!("the file was stored without its lock"),
    };
    assert!(links.live_link(&name, &digest).unwrap().is_some());
    let delete = Body::DeleteBlob(pb::DeleteBlob {
        repository: name.to_string(),
        digest: digest.to_string(),
        actor: String::new(),
    });
    node.commit(delete, Budget::default()).await.unwrap();
    assert!(links.live_link(&name, &digest).unwrap().is_none());
    drop(lock);

    assert_eq!(store.await.unwrap(), 3);
    assert!(links.live_link(&name, &digest).unwrap().is_some());
    assert_eq!(blobs.stat(&digest).await.unwrap(), Some(3));
    node.metadata.shutdown().await;
    node.tasks.stop_and_wait().await;
}
