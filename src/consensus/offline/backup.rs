//! Verifies and summarizes the metadata snapshot of a backup, without a running node.

use std::io;
use std::path::Path;

use crate::consensus::snapshot::content;
use crate::consensus::snapshot::file::{Reader, SnapshotFile};
use crate::db::decode::invalid;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::version;

/// A summary of a verified snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The index of the last log entry that the snapshot covers.
    pub index: u64,
    /// The number of keys in the snapshot.
    pub keys: u64,
    pub state_hash: String,
    pub cluster_id: String,
    /// Identifies the cluster's history. A restore or a recovery from quorum loss starts a new one.
    pub lineage: String,
    /// The region of each member, sorted.
    pub regions: Vec<String>,
    /// The cluster version, which determines the formats that the state may use. A release that
    /// does not support it cannot restore this snapshot.
    pub cluster_version: u32,
    /// Images cached from an upstream registry, as `REPOSITORY@DIGEST`, whose layers had not all
    /// been fetched.
    pub incomplete: Vec<String>,
}

/// Streams and verifies the snapshot at `path`. Calls `visit` with the digest and size of each
/// referenced blob, in digest order. Those values can be trusted only if this returns `Ok`.
pub fn read(
    path: &Path,
    mut visit: impl FnMut(&Digest, u64) -> io::Result<()>,
) -> io::Result<Contents> {
    let mut cluster: Option<pb::ClusterRecord> = None;
    let (mut regions, mut incomplete) = (Vec::new(), Vec::new());
    let file = SnapshotFile {
        path: path.to_owned(),
    };
    let trailer = content::verify_each(&file, |key, value| {
        if key == keys::CLUSTER.prefix() {
            cluster = Some(keys::CLUSTER.decode(value)?);
        } else if keys::NODES.owns(key) {
            let node = keys::NODES.decode(value)?;
            regions.push(node.node.unwrap_or_default().region);
        } else if keys::REPOSITORY_MANIFESTS.owns(key) {
            incomplete.extend(incomplete_image(key, value)?);
        } else if let Some((digest, size)) = referenced_blob(key, value)? {
            visit(&digest, size)?;
        }
        Ok(())
    })?;
    let cluster = cluster.ok_or_else(|| invalid("the metadata contains no cluster record"))?;
    regions.sort();
    let applied = trailer.applied.unwrap_or_default();
    Ok(Contents {
        index: applied.last.unwrap_or_default().index,
        keys: trailer.keys,
        state_hash: hex::encode(&trailer.state_hash),
        cluster_version: version::of_cluster(&cluster),
        cluster_id: cluster.cluster_id,
        lineage: cluster.lineage,
        regions,
        incomplete,
    })
}

/// Verifies the snapshot at `path`, and returns the region and peer address of each member.
pub(crate) fn members(path: &Path) -> io::Result<Vec<pb::Node>> {
    let file = SnapshotFile {
        path: path.to_owned(),
    };
    let applied = content::verify_each(&file, |_, _| Ok(()))?.applied;
    let membership = applied.and_then(|applied| applied.membership?.membership);
    Ok(membership.unwrap_or_default().nodes.into_values().collect())
}

/// Returns the ID of the key that encrypts the secrets in the snapshot at `path`, if any. Reads only
/// its beginning.
pub(crate) fn secrets_key(path: &Path) -> io::Result<Option<String>> {
    let mut reader = Reader::open(&SnapshotFile {
        path: path.to_owned(),
    })?;
    loop {
        let pairs = reader.next_pairs()?;
        match pairs
            .iter()
            .find(|(key, _)| &key[..] >= keys::ENCRYPTION.prefix())
        {
            Some((key, value)) if key == keys::ENCRYPTION.prefix() => {
                let record = keys::ENCRYPTION.decode(value)?;
                return Ok(Some(record.key_id));
            }
            None if !pairs.is_empty() => {}
            _ => return Ok(None),
        }
    }
}

/// Returns `REPOSITORY@DIGEST` if the record is a cached image with missing layers, and is not in
/// the recycle bin.
fn incomplete_image(key: &[u8], value: &[u8]) -> io::Result<Option<String>> {
    let record = keys::REPOSITORY_MANIFESTS.decode(value)?;
    // `fetched` marks a cached image, and `absent` lists the blobs that it lacks.
    Ok(keys::take_repository_manifest(key)
        .filter(|(name, _)| {
            record.fetched && !record.absent.is_empty() && keys::repository_of_bin(name).is_none()
        })
        .map(|(name, digest)| format!("{name}@{digest}")))
}

/// Returns the digest and size if the pair is the record of a blob that a manifest references.
fn referenced_blob(key: &[u8], value: &[u8]) -> io::Result<Option<(Digest, u64)>> {
    let Some(digest) = key.strip_prefix(keys::BLOBS.prefix()) else {
        return Ok(None);
    };
    let record = keys::BLOBS.decode(value)?;
    let digest = keys::take_digest(digest);
    Ok(digest
        .filter(|_| record.refs > 0)
        .map(|(digest, _)| (digest, record.size)))
}
