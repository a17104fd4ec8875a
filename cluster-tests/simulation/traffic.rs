//! Simulated clients. They push and pull continuously, record what was acknowledged, and check tag
//! reads against that record.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use roadstead::consensus::{Metadata, WriteError};
use roadstead::model::oci::{Algorithm, Digest, RepositoryName, Tag};
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;
use roadstead::util::budget::Budget;

use super::blobs;
use super::world::{POLL_INTERVAL, World};

const REPOSITORY: &str = "team/app";

/// The latest versions pushed to one tag. Versions are pushed sequentially, starting at 1.
#[derive(Default)]
pub struct TagHistory {
    pub attempted: u64,
    pub acknowledged: u64,
}

/// What the clients have observed so far.
#[derive(Default)]
pub struct Ledger {
    pub tags: BTreeMap<String, TagHistory>,
    pub pushes: u64,
    /// The number of reads that were not marked as stale.
    pub fresh_reads: u64,
    /// The number of reads that were marked as stale.
    pub stale_reads: u64,
    /// The number of linearizable reads that succeeded.
    pub confirmed_reads: u64,
}

pub type SharedLedger = Arc<Mutex<Ledger>>;

/// Parses the version from a simulated manifest, whose content is `TAG VERSION`.
fn version_of(bytes: &[u8]) -> u64 {
    let text = std::str::from_utf8(bytes).unwrap();
    text.rsplit_once(' ').unwrap().1.parse().unwrap()
}

fn digest(tag: &str, version: u64) -> String {
    Digest::of(Algorithm::Sha256, format!("{tag} {version}").as_bytes()).to_string()
}

pub fn put_manifest(
    tag: &str,
    version: u64,
    blobs: Vec<pb::BlobRef>,
    receipts: Vec<pb::Receipt>,
) -> pb::PutManifest {
    pb::PutManifest {
        repository: REPOSITORY.to_owned(),
        digest: digest(tag, version),
        media_type: "application/vnd.oci.image.manifest.v1+json".to_owned(),
        bytes: format!("{tag} {version}").into(),
        tags: vec![tag.to_owned()],
        blobs,
        receipts,
        ..pb::PutManifest::default()
    }
}

/// Deletes an earlier version of `tag`, so that its blobs lose a reference.
async fn delete(world: &World, node: &'static str, tag: &str, version: u64) {
    let body = Body::DeleteManifest(pb::DeleteManifest {
        repository: REPOSITORY.to_owned(),
        digest: digest(tag, version),
        ..Default::default()
    });
    let deleted = world.run_on(node, |metadata| async move {
        let _ = metadata.commit(body, Budget::default()).await;
    });
    deleted.await;
}

/// Pushes through one node forever. After a push with an unknown outcome it switches to a new tag,
/// because that push could still take effect after a later one.
pub async fn run_push_loop(world: Arc<World>, ledger: SharedLedger, node: &'static str) {
    let (mut series, mut version) = (0, 0);
    loop {
        version += 1;
        let tag = format!("{node}-{series}");
        ledger
            .lock()
            .unwrap()
            .tags
            .entry(tag.clone())
            .or_default()
            .attempted = version;
        let blobs = blobs::choose_blobs();
        let outcome = loop {
            let receipts = world.receipts(node, &blobs).await;
            let body = Body::PutManifest(put_manifest(&tag, version, blobs.clone(), receipts));
            let written = world.run_on(node, |metadata| async move {
                metadata.commit(body, Budget::default()).await
            });
            let outcome = written.await;
            // If the receipts expired or came from too few regions, gather them again.
            match outcome {
                Some(Err(WriteError::NotApplied(Some(pb::outcome::Result::NeedReceipts(_))))) => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                outcome => break outcome,
            }
        };
        if matches!(outcome, Some(Ok(_))) {
            if version > 1 {
                delete(&world, node, &tag, version - 1).await;
            }
            let mut locked = ledger.lock().unwrap();
            locked.pushes += 1;
            locked.tags.entry(tag).or_default().acknowledged = version;
        } else {
            (series, version) = (series + 1, 0);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads `tag`. Returns its version (0 if absent) and whether the read was fresh, or `None` if the
/// read failed.
pub async fn read_tag(metadata: &Metadata, tag: &str) -> Option<(u64, bool)> {
    let (repository, tag) = (
        REPOSITORY.parse::<RepositoryName>().ok()?,
        tag.parse::<Tag>().ok()?,
    );
    let read = metadata.read(move |view| view.manifest_by_tag(&repository, &tag));
    let read = read.await.ok()?;
    let version = read.value.map_or(0, |manifest| version_of(&manifest.bytes));
    Some((version, read.staleness.is_none()))
}

/// Reads the newest tags through one node forever. A read that is not marked as stale must reflect
/// every acknowledged push.
pub async fn run_pull_loop(world: Arc<World>, ledger: SharedLedger, node: &'static str) {
    loop {
        let newest: Vec<(String, u64)> = {
            let locked = ledger.lock().unwrap();
            let acknowledged = locked
                .tags
                .iter()
                .filter(|(_, history)| history.acknowledged > 0);
            acknowledged
                .rev()
                .take(4)
                .map(|(tag, history)| (tag.clone(), history.acknowledged))
                .collect()
        };
        let _ = blobs::assert_holders_have_files(&world, node).await;
        for (tag, min_version) in newest {
            let name = tag.clone();
            let read = world.run_on(
                node,
                |metadata| async move { read_tag(&metadata, &name).await },
            );
            let mut found = None;
            if let Some(Some((version, is_fresh))) = read.await {
                found = Some((version, is_fresh));
                let mut locked = ledger.lock().unwrap();
                if is_fresh {
                    locked.fresh_reads += 1
                } else {
                    locked.stale_reads += 1
                }
                assert!(
                    !is_fresh || version >= min_version,
                    "{node} returned version {version} of {tag} as fresh, but {min_version} was already acknowledged"
                );
            }
            tracing::debug!(node, tag, floor = min_version, ?found, "pull");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Makes a linearizable read if this node believes that it is the leader. Returns the highest index
/// that any node had applied before the read, and the index that the read reflects.
async fn read_as_leader(world: Arc<World>, metadata: Metadata) -> Option<(u64, u64)> {
    if !metadata.is_leader() {
        return None;
    }
    let min_index = world.max_applied.load(Ordering::Relaxed);
    let read = metadata.confirmed_read(Budget::default(), |_| Ok(()));
    Some((min_index, read.await.ok()?.applied_index))
}

/// Makes linearizable reads on one node forever. Each must reflect every entry that any node has
/// applied, although a follower can commit an entry before its leader does (A28).
pub async fn run_confirmed_read_loop(world: Arc<World>, ledger: SharedLedger, node: &'static str) {
    loop {
        let shared = world.clone();
        let read = world.run_on(node, move |metadata| read_as_leader(shared, metadata));
        if let Some(Some((min_index, index))) = read.await {
            ledger.lock().unwrap().confirmed_reads += 1;
            assert!(
                index >= min_index,
                "{node} confirmed a read at index {index}, but a node had already applied {min_index}"
            );
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
