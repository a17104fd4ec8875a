//! Tests of migrations between the disk and an in-memory bucket.

use std::sync::Arc;

use bytes::Bytes;
use object_store::ObjectStoreExt;
use object_store::memory::InMemory;
use tempfile::TempDir;

use crate::blobs::disk::files;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::bucket_tests::{memory_bucket, object_key, put_blob};
use crate::blobs::prefix_owner::claim::{Claim, recorded_bucket};
use crate::blobs::store::BlobStore;
use crate::model::oci::{Algorithm, Digest};
use crate::model::topology::NodeId;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;

const BUCKET: &str = "memory";
const NODE: NodeId = NodeId(1);

struct Node {
    objects: Arc<InMemory>,
    dir: TempDir,
    store: BlobStore,
}

fn blob(seed: u8) -> (Digest, Bytes) {
    let bytes = Bytes::from(vec![seed; 200_000]);
    (Digest::of(Algorithm::Sha256, &bytes), bytes)
}

impl Node {
    async fn open(objects: Arc<InMemory>, dir: TempDir, uses_bucket: bool) -> Node {
        let bucket = uses_bucket.then(|| memory_bucket(objects.clone(), dir.path()));
        let claim = Claim::Keeps(NODE);
        let opened = BlobStore::open_with(dir.path(), NODE, Metrics::new(), bucket, claim).await;
        let (store, _) = opened.unwrap();
        Node {
            objects,
            dir,
            store,
        }
    }

    async fn new(uses_bucket: bool) -> Node {
        Node::open(Arc::default(), tempfile::tempdir().unwrap(), uses_bucket).await
    }

    async fn push(&self, seed: u8) -> Digest {
        put_blob(&self.store, blob(seed).1).await
    }

    async fn push_and_evict(&self, seed: u8) -> Digest {
        let digest = self.push(seed).await;
        assert!(files::deallocate(&self.store.path(&digest)).unwrap() > 0);
        digest
    }

    async fn put_object(&self, digest: &Digest, bytes: Bytes) {
        let key = object_key(digest);
        self.objects.put(&key, bytes.into()).await.unwrap();
    }

    fn assert_on_disk(&self, seeds: &[u8]) {
        assert_eq!(self.store.location().moving(), None);
        assert_eq!(recorded_bucket(self.dir.path()).unwrap(), None);
        for (digest, bytes) in seeds.iter().copied().map(blob) {
            assert!(std::fs::read(self.store.path(&digest)).unwrap() == bytes);
        }
    }
}

#[tokio::test]
async fn migration_to_disk_includes_uncached_objects() {
    for is_reconciled in [false, true] {
        let node = Node::new(true).await;
        if is_reconciled {
            node.store.reconcile().await.unwrap();
        }
        for (digest, bytes) in [blob(1), blob(2)] {
            node.put_object(&digest, bytes).await;
        }
        node.store.begin_migration_to_disk().await.unwrap();
        node.store.complete_migration().await.unwrap();
        node.assert_on_disk(&[1, 2]);
    }
}

#[tokio::test]
async fn missing_object_blocks_migration_to_disk() {
    let node = Node::new(true).await;
    node.store.reconcile().await.unwrap();
    let (cold, cached) = (node.push_and_evict(1).await, node.push(2).await);
    for digest in [&cold, &cached] {
        node.objects.delete(&object_key(digest)).await.unwrap();
    }
    node.store.begin_migration_to_disk().await.unwrap();
    for _ in 0..2 {
        node.store.complete_migration().await.unwrap_err();
    }
    let last_error = node.store.location().moving().unwrap().last_error.unwrap();
    assert!(last_error.contains(cold.hex()), "{last_error}");
    assert_eq!(node.store.quarantined().await.unwrap(), []);

    node.put_object(&cold, blob(1).1).await;
    node.store.complete_migration().await.unwrap();
    node.assert_on_disk(&[1, 2]);
}

#[tokio::test]
async fn corrupt_object_blocks_migration_to_disk() {
    let node = Node::new(true).await;
    let digest = node.push_and_evict(1).await;
    node.put_object(&digest, blob(2).1).await;
    node.store.begin_migration_to_disk().await.unwrap();
    node.store.complete_migration().await.unwrap_err();
    assert!(!node.store.has_file(&digest).await);
    node.push(1).await;
    node.store.complete_migration().await.unwrap();
    node.assert_on_disk(&[1]);
}

#[tokio::test]
async fn late_incomplete_file_blocks_migration() {
    let node = Node::new(true).await;
    let (digest, bytes) = blob(1);
    node.store.begin_migration_to_disk().await.unwrap();
    let appears = async { files::set_len(&node.store.path(&digest), bytes.len() as u64) };
    node.store.advance_migration(appears).await.unwrap_err();
    assert!(node.store.location().is_in_bucket());
}

#[tokio::test]
async fn cancellation_survives_restart() {
    let node = Node::new(false).await;
    node.push(1).await;
    let destination = memory_bucket(node.objects.clone(), node.dir.path());
    let begun = node.store.begin_migration_to_bucket(destination, NODE);
    begun.await.unwrap();
    let redirected = node.store.redirect_migration(Some("another")).await;
    redirected.unwrap_err();
    assert!(node.store.redirect_migration(Some(BUCKET)).await.unwrap());
    assert!(node.store.location().moving().is_some());

    assert!(node.store.redirect_migration(None).await.unwrap());
    let later = node.push(2).await;
    assert!(node.objects.head(&object_key(&later)).await.is_err());
    let node = Node::open(node.objects, node.dir, false).await;
    node.assert_on_disk(&[1, 2]);
}

#[tokio::test]
async fn migration_to_disk_can_be_canceled_at_last_step() {
    let node = Node::new(true).await;
    node.push_and_evict(1).await;
    node.store.begin_migration_to_disk().await.unwrap();
    let cancel = async { node.store.redirect_migration(Some(BUCKET)).await.map(drop) };
    node.store.advance_migration(cancel).await.unwrap();
    assert!(node.store.location().is_in_bucket());
    let node = Node::open(node.objects, node.dir, true).await;
    assert_eq!(node.store.location().moving(), None);
    assert!(node.store.location().is_in_bucket());
}

#[tokio::test]
async fn rejects_migration_between_buckets() {
    let node = Node::new(true).await;
    let (name, multipart_dir) = ("other".to_owned(), node.dir.path().join("unfinished"));
    let objects = node.objects.clone();
    let other = Bucket::new(name, objects, "us".into(), multipart_dir, &Tasks::new()).unwrap();
    let begun = node.store.begin_migration_to_bucket(other, NODE).await;
    let text = begun.unwrap_err().to_string();
    assert!(text.contains("already uses memory"), "{text}");
    assert!(text.contains("to `disk` first"), "{text}");
}

#[tokio::test]
async fn repeating_finished_migration_succeeds() {
    let node = Node::new(true).await;
    let same = memory_bucket(node.objects.clone(), node.dir.path());
    let begun = node.store.begin_migration_to_bucket(same, NODE).await;
    begun.unwrap();
    assert!(node.store.location().moving().is_none());
}
