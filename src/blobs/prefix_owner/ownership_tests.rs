//! Tests of the protocol that gives a bucket prefix a single owner (A26, A27), with a simulated
//! clock and a stand-in for the replicated state.
//!
//! The marker is the object that names the owner, which alone may delete objects. In each round, a
//! node reads the marker and then renews its lease, claims the prefix, waits or reports a conflict.
//! It may claim only after watching the marker stay unchanged for a full lease, and only if its
//! cluster recorded that marker, or an operator asks it to adopt or reclaim the prefix. A standby
//! is a node that only reads the bucket until a failover.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use bytes::Bytes;
use futures_util::FutureExt;
use object_store::aws::AmazonS3Builder;
use object_store::memory::InMemory;
use object_store::path::Path as ObjectPath;
use object_store::throttle::{ThrottleConfig, ThrottledStore};
use object_store::{ObjectStoreExt, RetryConfig};
use tempfile::TempDir;
use tokio::time::advance;

use crate::blobs::error::OpenError;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::bucket_tests::{memory_bucket, object_key, put_blob};
use crate::blobs::object_storage::connect::Objects;
use crate::blobs::prefix_owner::claim::{Claim, RegionState, Startup};
use crate::blobs::prefix_owner::marker::{Decision, Marker};
use crate::blobs::prefix_owner::ownership::Ownership;
use crate::blobs::store::BlobStore;
use crate::model::oci::Digest;
use crate::model::proto::state::v1::BucketRecord;
use crate::model::topology::NodeId;
use crate::util::clock::Clock;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;
use crate::util::tuning::Tuning;

const LEASE: Duration = Duration::from_secs(30);

type Store = Arc<dyn Objects>;

fn memory() -> Store {
    Arc::new(InMemory::new())
}

fn region(store: u64) -> RegionState {
    RegionState {
        cluster: "cluster".to_owned(),
        lineage: "lineage".to_owned(),
        name: "r1".parse().unwrap(),
        store: NodeId(store),
        is_active: true,
        record: BucketRecord::default(),
        others: Vec::new(),
    }
}

async fn marker(objects: &Store) -> Bytes {
    let response = objects.get(&ObjectPath::from("eu/node")).await.unwrap();
    response.bytes().await.unwrap()
}

async fn exists(objects: &Store, digest: &Digest) -> bool {
    objects.head(&object_key(digest)).await.is_ok()
}

fn bucket(objects: &Store, dir: &Path) -> Bucket {
    memory_bucket(objects.clone(), dir).fenced(Clock::simulated(), &Tuning::default())
}

struct Node {
    objects: Store,
    dir: Arc<TempDir>,
    store: BlobStore,
    state: RegionState,
}

impl Node {
    async fn open(
        objects: &Store,
        dir: Arc<TempDir>,
        state: &RegionState,
        adopt: bool,
    ) -> Result<Node, OpenError> {
        let startup = Startup {
            adopt,
            member: Some(state.clone()),
            ..Startup::default()
        };
        let claim = if state.is_active {
            Claim::Keeps(state.store)
        } else {
            Claim::Reads
        };
        let (root, bucket) = (dir.path(), Some(bucket(objects, dir.path())));
        let opened =
            BlobStore::open_for_node(root, NodeId(7), Metrics::new(), bucket, claim, &startup);
        let store = opened.await?.0;
        Ok(Node {
            objects: objects.clone(),
            dir,
            store,
            state: state.clone(),
        })
    }

    /// Starts a node with an empty blob directory.
    async fn start(objects: &Store, state: &RegionState, adopt: bool) -> Result<Node, OpenError> {
        let dir = Arc::new(tempfile::tempdir().unwrap());
        Node::open(objects, dir, state, adopt).await
    }

    /// Starts a node on an unused prefix, and acquires the lease.
    async fn owner(objects: &Store, state: RegionState) -> Node {
        let mut node = Node::start(objects, &state, false).await.unwrap();
        node.round().await;
        assert_eq!(node.round().await, Decision::Renew);
        node
    }

    /// Starts another process with this node's data and `--adopt-blobs`: a restart or a copy.
    async fn copy(&self) -> Node {
        let copy = Node::open(&self.objects, self.dir.clone(), &self.state, true);
        copy.await.unwrap()
    }

    fn ownership(&self) -> Ownership {
        self.store.ownership().unwrap()
    }

    /// Runs one round of the protocol. Without `writes_marker`, simulates a crash before the marker
    /// is written.
    async fn round_with(&mut self, reclaim: bool, writes_marker: bool) -> Decision {
        let ownership = self.ownership();
        let observation = ownership.observe().await.unwrap();
        let mut plan = ownership.plan(&observation, &self.state, reclaim);
        if let Some(mut record) = plan.record.take() {
            let older = self.state.record.claims.iter();
            record.claims.extend(older.filter(|c| c.generation > 0));
            self.state.record = record;
        }
        let decision = plan.decision;
        if writes_marker {
            ownership.commit(observation, plan).await.unwrap();
        }
        decision
    }

    async fn round(&mut self) -> Decision {
        self.round_with(false, true).await
    }

    /// Asserts that the node gets the lease, but only after a full watch and one renewal.
    async fn assert_acquires_lease(&mut self) {
        for (wait, expected) in [
            (Duration::ZERO, Decision::Wait),
            (LEASE - Duration::from_secs(1), Decision::Wait),
            (Duration::from_secs(1), Decision::Claim),
            (Duration::ZERO, Decision::Renew),
        ] {
            assert!(self.store.deletion_blocker().is_some());
            advance(wait).await;
            assert_eq!(self.round().await, expected);
            assert_eq!(self.store.ownership_conflict(), None);
        }
        let digest = self.push(b"garbage").await;
        assert!(self.store.delete(&digest).await.unwrap());
        assert!(!exists(&self.objects, &digest).await);
    }

    /// Asserts that the node still stores blobs, but deletes nothing and leaves the marker alone.
    async fn assert_stays_in_conflict(&mut self) {
        let before = marker(&self.objects).await;
        for _ in 0..3 {
            assert_eq!(self.round().await, Decision::Conflict);
            advance(LEASE).await;
        }
        let conflict = self.store.ownership_conflict().unwrap();
        assert!(conflict.contains("region reclaim-blobs r1"), "{conflict}");
        let digest = self.push(b"kept").await;
        assert!(self.store.delete(&digest).await.is_err());
        assert!(self.store.stat(&digest).await.unwrap().is_some());
        let bucket = self.store.location().bucket().unwrap();
        assert!(bucket.delete(&digest).await.is_err());
        assert!(exists(&self.objects, &digest).await);
        assert!(!self.ownership().abort_stale_uploads().await.unwrap());
        assert_eq!(marker(&self.objects).await, before);
    }

    async fn push(&self, bytes: &'static [u8]) -> Digest {
        put_blob(&self.store, bytes.into()).await
    }
}

#[tokio::test(start_paused = true)]
async fn clone_cannot_claim_after_original_renews() {
    let mut original = Node::owner(&memory(), region(1)).await;
    let mut copy = original.copy().await;
    assert_eq!(copy.round().await, Decision::Wait);
    advance(LEASE / 3).await;
    assert_eq!(original.round().await, Decision::Renew);
    copy.assert_stays_in_conflict().await;
    copy.copy().await.assert_stays_in_conflict().await;

    // The copy's standby has the same state, so a failover changes nothing.
    copy.state.is_active = false;
    let mut standby = Node::start(&copy.objects, &copy.state, true).await.unwrap();
    standby.state.is_active = true;
    standby.store.set_active(true);
    standby.assert_stays_in_conflict().await;

    // The original was not renewing meanwhile, as in a store outage.
    assert!(original.store.deletion_blocker().is_some());
    assert_eq!(original.round().await, Decision::Renew);
    assert_eq!(original.store.deletion_blocker(), None);
}

#[tokio::test(start_paused = true)]
async fn original_reclaims_prefix_after_clone_stops() {
    let mut original = Node::owner(&memory(), region(1)).await;
    let mut copy = original.copy().await;
    copy.assert_acquires_lease().await;
    original.assert_stays_in_conflict().await;
    copy.round().await;
    assert_eq!(original.round_with(true, true).await, Decision::Conflict);
    advance(LEASE).await;
    assert_eq!(original.round_with(true, true).await, Decision::Claim);
    assert_eq!(original.round().await, Decision::Renew);
    assert_eq!(original.store.ownership_conflict(), None);
    copy.assert_stays_in_conflict().await;
}

#[tokio::test(start_paused = true)]
async fn restarts_failovers_and_a_deleted_marker_need_no_operator() {
    let objects = memory();
    let mut crashed = Node::owner(&objects, region(1)).await;
    crashed.round_with(false, false).await;
    let mut first = crashed.copy().await;
    first.assert_acquires_lease().await;

    let mut standby_state = first.state.clone();
    standby_state.is_active = false;
    let before = marker(&objects).await;
    let mut second = Node::start(&objects, &standby_state, true).await.unwrap();
    assert_eq!(second.round().await, Decision::Wait);
    assert_eq!(marker(&objects).await, before);
    for _ in 0..2 {
        first.round().await;
        second.state = first.state.clone();
        first.state.is_active = false;
        first.round().await;
        second.store.set_active(true);
        second.assert_acquires_lease().await;
        std::mem::swap(&mut first, &mut second);
    }

    objects.delete(&ObjectPath::from("eu/node")).await.unwrap();
    assert_eq!(first.round().await, Decision::Wait);
    first.assert_acquires_lease().await;
}

#[tokio::test(start_paused = true)]
async fn adoption_requires_flag_and_stopped_owner() {
    let objects = memory();
    let mut owner = Node::owner(&objects, region(1)).await;
    let error_message = |started: Result<Node, OpenError>| started.err().unwrap().to_string();
    let mut state = region(2);
    let text = error_message(Node::start(&objects, &state, false).await);
    assert!(text.contains("this node has left it unchanged"), "{text}");

    let renew = async {
        tokio::time::sleep(LEASE / 2).await;
        owner.round().await;
    };
    let (started, ()) = tokio::join!(Node::start(&objects, &state, true), renew);
    assert!(error_message(started).contains("still running"));

    state.others = vec![(NodeId(1), "r2".parse().unwrap())];
    assert!(error_message(Node::start(&objects, &state, true).await).contains("is a member"));

    // An approved adoption survives a restart.
    let approved = Node::start(&objects, &region(2), true).await.unwrap();
    let mut adopter = approved.copy().await;
    adopter.assert_acquires_lease().await;
    owner.assert_stays_in_conflict().await;

    // The flag has no effect the second time, even with a new blob volume.
    assert_eq!(owner.round_with(true, true).await, Decision::Claim);
    adopter.copy().await.assert_stays_in_conflict().await;
    let emptied = Node::start(&objects, &adopter.state, true).await;
    emptied.unwrap().assert_stays_in_conflict().await;
}

#[tokio::test(start_paused = true)]
async fn adoption_watches_an_owner_that_has_not_claimed_yet() {
    let objects = memory();
    let mut owner = Node::start(&objects, &region(1), false).await.unwrap();
    let claim = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(owner.round().await, Decision::Claim);
    };
    let copy = region(2);
    let (started, ()) = tokio::join!(Node::start(&objects, &copy, true), claim);
    let error = started.err().unwrap().to_string();
    assert!(error.contains("still running"), "{error}");
    assert_eq!(owner.round().await, Decision::Renew);

    // An owner that stopped before its first claim loses the prefix, but only after a lease.
    let objects = memory();
    drop(Node::start(&objects, &region(1), false).await.unwrap());
    let began = tokio::time::Instant::now();
    Node::start(&objects, &copy, true).await.unwrap();
    assert!(began.elapsed() >= LEASE);
}

#[tokio::test(start_paused = true)]
async fn rejects_standby_on_foreign_prefix() {
    for is_claimed in [true, false] {
        let objects = memory();
        let mut other = Node::start(&objects, &region(1), false).await.unwrap();
        if is_claimed {
            assert_eq!(other.round().await, Decision::Claim);
        }
        let mut state = region(2);
        state.is_active = false;
        let started = Node::start(&objects, &state, true).await;
        assert!(matches!(started, Err(OpenError::StandbyPrefix { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn legacy_marker_is_replaced_after_one_lease() {
    let objects = memory();
    let earlier = Node::start(&objects, &region(1), false).await.unwrap();
    assert_eq!(marker(&objects).await, "0000000000000001\n");
    let (mut restarted, mut copy) = (earlier.copy().await, earlier.copy().await);
    restarted.assert_acquires_lease().await;
    let migrated = Marker::parse(&marker(&objects).await);
    assert!(matches!(migrated, Marker::Fenced(owner) if owner.region == "r1"));
    copy.assert_stays_in_conflict().await;
}

#[tokio::test(start_paused = true)]
async fn delete_outliving_lease_is_abandoned_and_rechecked() {
    let slow = ThrottleConfig {
        wait_delete_per_call: Duration::from_secs(10),
        ..ThrottleConfig::default()
    };
    let objects: Store = Arc::new(ThrottledStore::new(InMemory::new(), slow));
    let mut owner = Node::owner(&objects, region(1)).await;
    let digest = owner.push(b"pushed again").await;

    // The process freezes after it has checked the lease.
    let bucket = owner.store.location().bucket().unwrap();
    let mut delete = std::pin::pin!(bucket.delete(&digest));
    assert!(delete.as_mut().now_or_never().is_none());
    advance(LEASE).await;
    assert!(delete.await.is_err());
    assert!(exists(&objects, &digest).await);
    advance(LEASE).await;
    let due = owner.ownership().take_uncertain_deletes();
    assert_eq!(due, std::slice::from_ref(&digest));

    // The request takes its deadline from the lease.
    owner.round().await;
    advance(Duration::from_secs(19)).await;
    assert!(owner.store.delete(&digest).await.is_err());
    assert!(exists(&objects, &digest).await);
    assert!(owner.ownership().track_if_undeleted(&digest).await.unwrap());
    assert!(owner.store.stat(&digest).await.unwrap().is_some());
}

/// Starts an S3 endpoint with one object. It answers conditional writes with `rejection`, or
/// ignores the condition.
async fn without_conditions(rejection: Option<StatusCode>, tasks: &Tasks) -> Store {
    let object = Arc::new(Mutex::new(None::<Bytes>));
    let written = object.clone();
    let etag = [("etag", "\"1\"")];
    let get = move || async move {
        match object.lock().unwrap().clone() {
            Some(bytes) => (etag, bytes).into_response(),
            None => {
                let error = "<Error><Code>NoSuchKey</Code></Error>";
                (StatusCode::NOT_FOUND, error).into_response()
            }
        }
    };
    let put = move |headers: HeaderMap, body: Bytes| async move {
        let has_condition = headers.keys().any(|name| name.as_str().starts_with("if-"));
        if let Some(status) = rejection.filter(|_| has_condition) {
            return status.into_response();
        }
        *written.lock().unwrap() = Some(body);
        (etag, "").into_response()
    };
    let routes = axum::Router::new().route("/images/eu/node", axum::routing::get(get).put(put));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    tasks.spawn_until_stop(async move { axum::serve(listener, routes).await.unwrap() });
    let no_retries = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let s3 = AmazonS3Builder::new()
        .with_endpoint(endpoint)
        .with_allow_http(true)
        .with_bucket_name("images")
        .with_access_key_id("test")
        .with_secret_access_key("test")
        .with_retry(no_retries);
    Arc::new(s3.build().unwrap())
}

#[tokio::test]
async fn stores_without_conditional_writes_work() {
    let tasks = Tasks::new();
    let rejections = [StatusCode::NOT_IMPLEMENTED, StatusCode::BAD_REQUEST];
    for rejection in rejections.map(Some).into_iter().chain([None]) {
        let objects = without_conditions(rejection, &tasks).await;
        let mut owner = Node::owner(&objects, region(1)).await;
        let mut copy = owner.copy().await;
        for _ in 0..3 {
            assert_eq!(owner.round().await, Decision::Renew);
        }
        assert_eq!(copy.round().await, Decision::Conflict);
    }
    tasks.stop_and_wait().await;
}

#[tokio::test]
async fn changed_marker_is_not_overwritten() {
    let (objects, dir) = (memory(), tempfile::tempdir().unwrap());
    let bucket = bucket(&objects, dir.path());
    let [first, second, third] = [1, 2, 3].map(|id| Marker::Legacy(NodeId(id)));
    assert!(bucket.replace_marker(None, &first).await.unwrap());
    assert!(!bucket.replace_marker(None, &second).await.unwrap());
    let read = bucket.read_marker().await.unwrap();
    // The second call is a retry after a lost response.
    for _ in 0..2 {
        assert!(bucket.replace_marker(read.as_ref(), &second).await.unwrap());
    }
    assert!(!bucket.replace_marker(read.as_ref(), &third).await.unwrap());
    assert_eq!(marker(&objects).await, second.encode());
}
