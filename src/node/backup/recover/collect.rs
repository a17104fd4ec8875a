//! Exports the state of one surviving node for recovery: its last log position, a snapshot with its
//! entire log applied, and an inventory of its blobs.
//!
//! This is the first step in recovering a cluster that has permanently lost its quorum.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::io::{BufWriter, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::blobs;
use crate::consensus;
use crate::consensus::offline::store;
use crate::consensus::offline::store::OfflineStore;
use crate::db::kv::{Kv, journal_exists};
use crate::model::oci::Digest;
use crate::model::topology::Role;
use crate::node::backup::data_dir;
use crate::node::backup::error::Error;
use crate::node::backup::manifest::{BLOBS_DIR, Count, Snapshot};
use crate::node::backup::recover::files::{
    COLLECTED_FILE, FORMAT_VERSION, HISTORY_FILE, INVENTORY_FILE, LogPosition, Member, refused,
    save,
};
use crate::node::backup::recover::push_needs::{PUSH_NEEDS_FILE, PushNeeds};
use crate::node::backup::snapshot::checksum;

const NOT_A_MEMBER_HINT: &str = "specify the data directory of a node that was a cluster member";

/// The description of a surviving node, stored as `collected.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Collected {
    pub format: u32,
    pub cluster_id: String,
    /// The ID of the cluster's history, which changes with each restore or recovery.
    pub lineage: String,
    pub node: String,
    pub region: String,
    /// Whether the node's role stores blobs.
    pub keeps_blobs: bool,
    /// The position of the node's last log entry.
    pub last: LogPosition,
    /// The last term in which the node voted.
    pub vote_term: u64,
    pub members: Vec<Member>,
    /// The voter sets, each of which needs a majority. There are two during a membership change.
    pub quorums: Vec<Vec<String>>,
    /// The ID of the arbiter's object, if the voters have one. It is in no voter set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arbiter: Option<u64>,
    pub metadata: Snapshot,
    /// The blobs on its disk or in its region's bucket.
    pub blobs: Count,
}

/// Exports the node in `data_dir` to `out`, which must be missing or empty. The caller must hold
/// the data directory lock.
pub async fn collect(data_dir: &Path, out: &Path) -> Result<Collected, Error> {
    let output = data_dir::UnfinishedOutput::create(out)?;
    let offline_store = open_offline_store(&data_dir.join("meta")).await?;
    let local = offline_store.node().map_err(Error::io("read", data_dir))?;
    // A node that a recovery excluded may hold pushes that no other node has.
    if offline_store
        .has_applied_removal()
        .map_err(Error::io("read", data_dir))?
    {
        return Err(refused(
            format!("node {} was removed from its cluster", local.node),
            NOT_A_MEMBER_HINT,
        ));
    }
    let work = out.join("work");
    let kv = data_dir::create_store(&work).await?;
    let exported = offline_store.export_until_halt(&kv, out);
    let (exported, halt) = exported.map_err(Error::io("export the metadata in", data_dir))?;
    let history = offline_store
        .history(halt)
        .map_err(Error::io("read the log in", data_dir))?;
    save(&history, &out.join(HISTORY_FILE))?;
    let needs = OfflineStore::exported_state(&kv).and_then(|view| PushNeeds::of(&view));
    let needs = needs.map_err(Error::io("read the policies in", data_dir))?;
    save(&needs, &out.join(PUSH_NEEDS_FILE))?;
    let is_local = |member: &&store::Member| member.node == local.node;
    let role = exported.members.iter().find(is_local);
    let role = role.map_or(local.role, |member| member.role);
    let inventory_size = surviving_blobs(&offline_store, &kv, role, &data_dir.join(BLOBS_DIR))
        .and_then(|blobs| write_inventory(&blobs, &out.join(INVENTORY_FILE)));
    let blobs = inventory_size.map_err(Error::io("list the blobs of", data_dir))?;
    data_dir::delete_store(kv, &work).await?;
    offline_store
        .close()
        .await
        .map_err(Error::io("close", data_dir))?;

    let path = &exported.file.path;
    let (sha256, bytes) = checksum(path).map_err(Error::io("read", path))?;
    let file = path.file_name().unwrap_or_default();
    let metadata = Snapshot {
        file: file.to_string_lossy().into_owned(),
        bytes,
        sha256,
    };
    let members = exported.members.into_iter().map(|member| Member {
        node: member.node.to_string(),
        region: member.region,
        peer: member.peer,
        keeps_blobs: member.role.stores_blobs(),
    });
    let quorum = |set: Vec<crate::model::topology::NodeId>| {
        let names = set.into_iter().map(|node| node.to_string());
        names.collect()
    };
    let (term, index) = local.last;
    let collected = Collected {
        format: FORMAT_VERSION,
        cluster_id: local.cluster_id,
        lineage: local.lineage,
        node: local.node.to_string(),
        region: local.region,
        keeps_blobs: role.stores_blobs(),
        last: LogPosition { term, index },
        vote_term: local.vote_term,
        members: members.collect(),
        quorums: exported.quorums.into_iter().map(quorum).collect(),
        arbiter: exported.arbiter,
        metadata,
        blobs,
    };
    save(&collected, &out.join(COLLECTED_FILE))?;
    output.keep();
    Ok(collected)
}

/// Opens the metadata store of a stopped node. Fails instead of creating a missing store.
pub(super) async fn open_offline_store(meta: &Path) -> Result<OfflineStore, Error> {
    open_if_member(meta).await?.ok_or_else(|| {
        let reason = format!(
            "{} contains no metadata of a cluster member",
            meta.display()
        );
        refused(reason, NOT_A_MEMBER_HINT)
    })
}

/// Like [`open_offline_store`], but returns `None` if there is no store or it has no cluster.
pub(super) async fn open_if_member(meta: &Path) -> Result<Option<OfflineStore>, Error> {
    if !meta.join("db").exists() && !journal_exists(meta) {
        return Ok(None);
    }
    let open = || consensus::open_store(meta, data_dir::CACHE_MIB);
    let kv = data_dir::uninterrupted(meta, open).await??;
    let opened = OfflineStore::open(kv.clone());
    if opened.is_err() {
        // The index may have entries that the log has lost, so it must stay usable.
        let _ = kv.close().await;
    }
    Ok(opened?)
}

/// Returns the digest and size of each blob that survives with the node.
///
/// The bucket is not contacted. The local files of a region with a bucket are only a partial cache,
/// so the replicas that the replicated state records for the region are used as well. The files of
/// a standby are ignored, because it never copies them to the bucket.
fn surviving_blobs(
    offline_store: &OfflineStore,
    exported: &Kv,
    role: Role,
    root: &Path,
) -> io::Result<BTreeSet<(Digest, u64)>> {
    let mut inventory = BTreeSet::new();
    if role == Role::Standby || blobs::recorded_bucket(root)?.is_some() {
        inventory.extend(offline_store.region_replicas(exported)?);
    }
    if role.stores_blobs() {
        for shard in 0..blobs::SHARD_COUNT {
            let files = blobs::list_shard(root, shard)?;
            inventory.extend(files.into_iter().map(|file| (file.digest, file.size)));
        }
    }
    Ok(inventory)
}

/// Writes one `DIGEST SIZE` line per blob, and syncs the file.
fn write_inventory(blobs: &BTreeSet<(Digest, u64)>, path: &Path) -> io::Result<Count> {
    let mut out = BufWriter::new(File::create(path)?);
    let mut count = Count::default();
    for (digest, size) in blobs {
        count.blobs += 1;
        count.bytes += size;
        writeln!(out, "{digest} {size}")?;
    }
    out.into_inner()?.sync_all()?;
    Ok(count)
}
