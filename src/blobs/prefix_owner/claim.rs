//! Decides at startup whether this node may use a bucket prefix, and records which bucket the local
//! files cache.
//!
//! A node that has used the prefix before makes no request, so it can start while the store is
//! down. Startup never replaces the ownership marker, the object that names the prefix's owner.
//! `ownership.rs` does that once the node is a member.
//!
//! To claim a prefix is to write one's own marker, and to adopt it is to replace the marker of an
//! owner that has stopped. A lineage identifies the history of a cluster's log, and changes when
//! the cluster is restored or recovered. A legacy marker holds only a node ID.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use crate::blobs::disk::files;
use crate::blobs::disk::files::if_exists;
use crate::blobs::error::OpenError;
use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::prefix_owner::marker::Marker;
use crate::model::proto::state::v1::{BucketClaim, BucketRecord};
use crate::model::topology::{NodeId, RegionName};
use crate::util::durability;
use crate::util::tasks::blocking;
use crate::util::tuning::Tuning;

/// A node's role in its region's bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The node is the region's active node, and writes and deletes objects. Holds the store ID,
    /// under which the region's replicas are recorded: the ID of the region's first active node.
    Keeps(NodeId),
    /// The node is a standby, and only reads the objects that the active node stores.
    Reads,
}

/// What the replicated state says about a node's region.
#[derive(Clone, Debug)]
pub(crate) struct RegionState {
    pub cluster: String,
    pub lineage: String,
    pub name: RegionName,
    /// The ID under which the region's replicas are recorded.
    pub store: NodeId,
    /// The node is the region's active node.
    pub is_active: bool,
    /// The region's recorded bucket location and ownership claims.
    pub record: BucketRecord,
    /// The store ID and name of every other data region.
    pub others: Vec<(NodeId, RegionName)>,
}

impl RegionState {
    /// Returns the other member region that `marker` names, if any.
    pub(super) fn other_member(&self, marker: &Marker) -> Option<&RegionName> {
        let mut others = self.others.iter();
        let found = others.find(|(store, _)| Some(*store) == marker.store());
        found.map(|(_, name)| name)
    }
}

/// What a starting node knows about itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Startup {
    /// `--adopt-blobs` is set.
    pub adopt: bool,
    /// `None` until the node is a member.
    pub member: Option<RegionState>,
    /// The lineage and region that the node belongs to or is about to join.
    pub joining: Option<(String, RegionName)>,
    pub tuning: Arc<Tuning>,
}

/// The file that holds the marker this node is about to replace, from the approval of an adoption
/// until the claim.
const ADOPTING_FILE: &str = "adopting";
/// The file in the blob directory that names the bucket once the bucket has all blobs.
const BUCKET_FILE: &str = "bucket";
/// The file that names the destination bucket during a migration into it.
const INTO_BUCKET_FILE: &str = "into-bucket";
/// The file that exists during a migration from the bucket to disk.
const TO_DISK_FILE: &str = "to-disk";

/// Whether the bucket has all of this node's blobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BucketState {
    /// The bucket has every blob, and the local files are a cache.
    Complete,
    /// A migration into the bucket is in progress, and the local files are complete.
    Filling,
}

fn read_bucket_record(root: &Path) -> io::Result<Option<(String, BucketState)>> {
    for (file, state) in [
        (BUCKET_FILE, BucketState::Complete),
        (INTO_BUCKET_FILE, BucketState::Filling),
    ] {
        if let Some(name) = if_exists(fs::read_to_string(root.join(file)))? {
            return Ok(Some((name.trim().to_owned(), state)));
        }
    }
    Ok(None)
}

/// Returns the name of the bucket that the blob directory caches or is migrating to, if any.
pub fn recorded_bucket(root: &Path) -> io::Result<Option<String>> {
    Ok(read_bucket_record(root)?.map(|(name, _)| name))
}

/// Returns whether the directory only caches a bucket, so that its files may be incomplete.
pub(in crate::blobs) fn is_cache(root: &Path) -> io::Result<bool> {
    Ok(read_bucket_record(root)?.is_some_and(|(_, state)| state == BucketState::Complete))
}

/// Durably records `bucket` and its `state` in the blob directory.
pub async fn record_bucket(root: &Path, bucket: &Bucket, state: BucketState) -> io::Result<()> {
    let (root, name) = (root.to_owned(), bucket.name().to_owned());
    blocking(move || {
        let (file, other) = match state {
            BucketState::Complete => (BUCKET_FILE, INTO_BUCKET_FILE),
            BucketState::Filling => (INTO_BUCKET_FILE, BUCKET_FILE),
        };
        files::write_atomically(&root.join(file), &name)?;
        if_exists(fs::remove_file(root.join(other)))?;
        durability::sync_dir(&root)
    })
    .await
}

/// Returns whether a migration to disk is in progress.
pub fn is_migrating_to_disk(root: &Path) -> bool {
    root.join(TO_DISK_FILE).exists()
}

/// Durably records that a migration to disk has started.
pub fn record_migration_to_disk(root: &Path) -> io::Result<()> {
    File::create(root.join(TO_DISK_FILE))?.sync_all()?;
    durability::sync_dir(root)
}

/// Records that the migration in progress is canceled, whichever its direction.
pub fn clear_migration(root: &Path) -> io::Result<()> {
    for file in [TO_DISK_FILE, INTO_BUCKET_FILE] {
        if_exists(fs::remove_file(root.join(file)))?;
    }
    durability::sync_dir(root)
}

/// Records that the directory no longer uses a bucket. A crash between the two steps leaves it as a
/// cache, which is safe because the bucket still has every blob.
pub fn clear_bucket(root: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(root.join(TO_DISK_FILE)))?;
    durability::sync_dir(root)?;
    if_exists(fs::remove_file(root.join(BUCKET_FILE)))?;
    durability::sync_dir(root)
}

/// Forgets the bucket of a node that has not joined and has no blobs, so that its prefix can be
/// corrected.
pub(crate) fn clear_unused_bucket(root: &Path, node: NodeId) -> io::Result<()> {
    if files::owner(root)? == Some(node.to_string()) && !files::has_blobs(root)? {
        clear_bucket(root)?;
    }
    Ok(())
}

/// Returns the marker whose adoption has been approved but not completed, if any.
pub(super) fn pending_adoption(root: &Path) -> io::Result<Option<BucketClaim>> {
    let bytes = if_exists(fs::read(root.join(ADOPTING_FILE)))?;
    Ok(bytes.map(|bytes| Marker::parse(&bytes).claim()))
}

/// Removes the record of a pending adoption, if there is one.
pub(super) fn finish_adoption(root: &Path) -> io::Result<()> {
    if if_exists(fs::remove_file(root.join(ADOPTING_FILE)))?.is_some() {
        durability::sync_dir(root)?;
    }
    Ok(())
}

/// Checks and records the configured bucket, if any. Returns the region's store ID, and whether the
/// bucket has all blobs yet.
pub async fn claim(
    root: &Path,
    bucket: Option<&Bucket>,
    claim: Claim,
    startup: &Startup,
) -> Result<Option<(NodeId, BucketState)>, OpenError> {
    let io_error = |source| OpenError::Io {
        path: root.to_owned(),
        source,
    };
    let dir = root.to_owned();
    let local_state =
        blocking(move || Ok((read_bucket_record(&dir)?, files::has_blobs(&dir)?))).await;
    let (recorded, has_files) = local_state.map_err(io_error)?;
    let expected = bucket.map(Bucket::name);
    // A new cache volume has no record, but the replicated state does. Files without a record are
    // blobs on disk, which the state may not show yet after a migration.
    let member = startup.member.as_ref().filter(|_| !has_files);
    let replicated = member
        .map(|region| &region.record.location)
        .filter(|location| !location.is_empty());
    if let Some(recorded) = recorded.as_ref().map(|(name, _)| name).or(replicated)
        && Some(recorded.as_str()) != expected
    {
        return Err(OpenError::OtherPlace {
            found: recorded.clone(),
            expected: expected.unwrap_or("the data directory").to_owned(),
        });
    }
    let Some(bucket) = bucket else {
        return Ok(None);
    };
    let has_used =
        |region: &&RegionState| recorded.is_some() || region.record.location == bucket.name();
    let owner = match startup.member.as_ref().filter(has_used) {
        Some(region) => region.store,
        None => {
            let (owner, adopted) = check_marker(bucket, claim, startup).await?;
            if let Some(marker) = adopted {
                let text = String::from_utf8_lossy(&marker.encode()).into_owned();
                let path = root.join(ADOPTING_FILE);
                let written = blocking(move || files::write_atomically(&path, text.trim()));
                written.await.map_err(io_error)?;
            }
            owner
        }
    };
    let state = match recorded {
        Some((_, state)) => state,
        None if has_files && claim != Claim::Reads => BucketState::Filling,
        None => BucketState::Complete,
    };
    record_bucket(root, bucket, state).await.map_err(io_error)?;
    Ok(Some((owner, state)))
}

/// Checks that the prefix is unused or belongs to this region, and marks an unused one. Returns the
/// store ID.
pub async fn claim_prefix(bucket: &Bucket, claim: Claim) -> Result<NodeId, OpenError> {
    Ok(check_marker(bucket, claim, &Startup::default()).await?.0)
}

fn unavailable(bucket: &Bucket, error: &io::Error) -> OpenError {
    OpenError::Bucket {
        name: bucket.name().to_owned(),
        why: error.to_string(),
    }
}

async fn read_marker(bucket: &Bucket) -> Result<Option<Marker>, OpenError> {
    let found = bucket.read_marker().await;
    let found = found.map_err(|error| unavailable(bucket, &error))?;
    Ok(found.map(|(marker, _)| marker))
}

/// Returns the region's store ID, and the marker to replace if an adoption was approved.
async fn check_marker(
    bucket: &Bucket,
    claim: Claim,
    startup: &Startup,
) -> Result<(NodeId, Option<Marker>), OpenError> {
    let name = bucket.name().to_owned();
    let Claim::Keeps(store) = claim else {
        let marker = read_marker(bucket).await?.ok_or(OpenError::Unused(name))?;
        return Ok((check_standby(bucket, &marker, startup)?, None));
    };
    let Some(marker) = read_marker(bucket).await? else {
        // A joining node cannot record a claim yet, and this format needs none.
        let marker = Marker::Legacy(store);
        let created = bucket.replace_marker(None, &marker).await;
        if !created.map_err(|error| unavailable(bucket, &error))? {
            let owner = "another node that started at the same time".to_owned();
            return Err(OpenError::PrefixInUse { name, owner });
        }
        bucket.fence().approve(marker.claim());
        return Ok((store, None));
    };
    if marker.store() == Some(store) {
        return Ok((store, None));
    }
    let owner = marker.writer();
    if !startup.adopt {
        return Err(OpenError::PrefixInUse { name, owner });
    }
    // For a node that has not joined yet, the leader checks membership.
    let member = startup.member.as_ref();
    let reason = if member.and_then(|own| own.other_member(&marker)).is_some() {
        "is a member of this cluster"
    } else if is_renewed(bucket, &marker).await? {
        "is still running and renewing its lease"
    } else {
        bucket.fence().approve(marker.claim());
        return Ok((store, Some(marker)));
    };
    Err(OpenError::OwnerIsLive {
        name,
        owner,
        reason,
    })
}

/// Watches `marker` for a full lease, and returns whether it changed. That includes a legacy marker,
/// which the running owner of a new prefix has yet to replace.
async fn is_renewed(bucket: &Bucket, marker: &Marker) -> Result<bool, OpenError> {
    const POLLS: u32 = 6;
    let lease = bucket.fence().lease;
    tracing::info!(
        bucket = bucket.name(),
        ?lease,
        "checking that the previous owner of the prefix has stopped"
    );
    for _ in 0..POLLS {
        tokio::time::sleep(lease / POLLS).await;
        if read_marker(bucket).await?.as_ref() != Some(marker) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the store ID in `marker` unless it belongs to another region or cluster. For a legacy
/// marker and a standby that has not joined yet, the leader makes this check.
fn check_standby(bucket: &Bucket, marker: &Marker, startup: &Startup) -> Result<NodeId, OpenError> {
    let is_own = match (marker, &startup.member, &startup.joining) {
        (_, Some(region), _) => marker.store() == Some(region.store),
        (Marker::Fenced(owner), None, Some((lineage, region))) => {
            owner.lineage == *lineage && owner.region == region.as_str()
        }
        _ => true,
    };
    let store = marker.store().filter(|_| is_own);
    store.ok_or_else(|| OpenError::StandbyPrefix {
        name: bucket.name().to_owned(),
        owner: marker.writer(),
    })
}
