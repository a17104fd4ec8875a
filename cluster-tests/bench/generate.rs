//! Adds images to a stopped node by running its state machine in memory, which takes minutes instead
//! of an hour for a million. That many need about 10 GB of memory.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use roadstead::consensus::open_store;
use roadstead::consensus::snapshot::file as snapshot;
use roadstead::consensus::{LogStore, entry_to_pb};
use roadstead::db::kv::{Batch, Kv, Tree};
use roadstead::model::proto::state::v1 as pb;
use roadstead::state;

use crate::catalog::Catalog;

const BATCH_SIZE: usize = 200;

fn push_of(entry: &pb::Entry) -> Option<(&pb::Command, &pb::PutManifest)> {
    match &entry.payload {
        Some(pb::entry::Payload::Command(
            command @ pb::Command {
                body: Some(pb::command::Body::PutManifest(put)),
                ..
            },
        )) => Some((command, put)),
        _ => None,
    }
}

/// The pairs that no later push reads. A list holds them in less memory than the tree.
type Finished = Vec<(Vec<u8>, Bytes)>;

fn apply(tree: &Tree, entries: &[pb::Entry], finished: &mut Finished) -> anyhow::Result<()> {
    let mut pending = state::Pending::new(tree);
    for entry in entries {
        let applied = state::apply(&pending, entry)?;
        let result = applied.outcome.and_then(|outcome| outcome.result);
        assert!(
            push_of(entry).is_none() || matches!(result, Some(pb::outcome::Result::Done(_))),
            "{result:?}"
        );
        let mut batch = applied.batch;
        let own = batch
            .writes
            .extract_if(.., |(key, _)| b"bglmnvy".contains(&key[0]));
        finished
            .extend(own.map(|(key, write)| (key, write.value.expect("a push deletes nothing"))));
        pending.add(batch);
    }
    Ok(tree.apply(pending.into_batch())?)
}

fn write_snapshot(tree: &Tree, dir: &Path, mut pairs: Finished) -> io::Result<()> {
    let applied = state::last_applied(tree)?;
    let name = snapshot::name(&applied);
    let mut header = pb::SnapshotHeader {
        format: snapshot::FORMAT,
        applied: Some(applied),
        ..Default::default()
    };
    let mut writer = snapshot::Writer::create(dir, &name, &header)?;
    tree.for_each_page(1000, |page| {
        pairs.extend(page.into_iter().map(|(key, value)| (key.into(), value)));
        Ok(())
    })?;
    pairs.sort_unstable();
    pairs
        .iter()
        .try_for_each(|(key, value)| writer.write_pair(key, value))?;
    header.keys = pairs.len() as u64;
    header.state_hash = state::state_hash(tree)?.1.to_vec().into();
    writer.finish(&header, &name).map(drop)
}

/// Adds `images` with their files and arrival times. The node must have the shared layers, its whole
/// log, and a push since its last start, which serves as the template.
pub async fn add_images(dir: &Path, catalog: &Catalog, images: Range<usize>) -> anyhow::Result<()> {
    let kv = open_store(&dir.join("meta"), 256)?;
    let log = Vec::from_iter(
        LogStore::open(&kv)?
            .read(0, u64::MAX, usize::MAX)?
            .iter()
            .map(entry_to_pb),
    );
    let tree = Kv::memory().tree("state")?;
    let mut finished = Finished::new();
    apply(&tree, &log, &mut finished)?;
    let (command, put) = log.iter().rev().find_map(push_of).expect("a push");
    for first in images.clone().step_by(BATCH_SIZE) {
        let (mut entries, mut arrivals) = (Vec::new(), Batch::default());
        for n in first..images.end.min(first + BATCH_SIZE) {
            let image = catalog.image(n);
            let (digest, layer) = image.blobs.last().expect("a layer");
            let shard = dir.join("blobs/sha256").join(&digest.hex()[..2]);
            std::fs::create_dir_all(&shard)?;
            std::fs::write(shard.join(digest.hex()), layer)?;
            arrivals.put(format!("stored/{digest}"), vec![0; 8]);
            let blobs = Vec::from_iter(image.blobs.iter().map(|(digest, bytes)| pb::BlobRef {
                digest: digest.to_string(),
                size: bytes.len() as u64,
            }));
            let receipt = |blob: &pb::BlobRef| pb::Receipt {
                digest: blob.digest.clone(),
                size: blob.size,
                ..put.receipts[0].clone()
            };
            let put = pb::PutManifest {
                repository: catalog.repository(n),
                digest: image.digest.to_string(),
                bytes: image.manifest,
                tags: vec![format!("v{n}")],
                receipts: blobs.iter().map(receipt).collect(),
                blobs,
                ..put.clone()
            };
            let seq = (log.len() + n + 1000) as u64;
            let command = pb::Command {
                version: command.version,
                request: command.request.map(|id| pb::RequestId { seq, ..id }),
                settled: seq,
                body: Some(pb::command::Body::PutManifest(put)),
                ..Default::default()
            };
            // With the ID of the last entry, the log continues from the snapshot.
            entries.push(pb::Entry {
                id: log[log.len() - 1].id,
                payload: Some(pb::entry::Payload::Command(command)),
            });
        }
        apply(&tree, &entries, &mut finished)?;
        kv.tree("local")?.apply(arrivals)?;
    }
    write_snapshot(&tree, &dir.join("meta/snapshots"), finished)?;
    kv.compact_journal()?;
    kv.sync().await?;
    Ok(kv.close().await?)
}
