//! Deletes old generations, and the blobs that no retained generation references.
//!
//! A generation is one restore point of a backup location: a metadata snapshot and a manifest. It
//! is complete if the location had every blob that it references. All generations share the blobs.
//!
//! Nothing is deleted until every retained snapshot has been read and verified. Manifests are
//! deleted before blobs, so an interruption never leaves a visible generation without its blobs.

use std::collections::HashSet;
use std::num::NonZeroUsize;
use std::path::Path;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use crate::model::oci::{Algorithm, Digest};
use crate::node::backup::directory::TEMP_SUFFIX;
use crate::node::backup::error::Error;
use crate::node::backup::generations::{Generation, list_generations, time_of};
use crate::node::backup::inventory::marked_corrupt;
use crate::node::backup::layout::GENERATIONS;
use crate::node::backup::lock::Lock;
use crate::node::backup::manifest::{BLOBS_DIR, Count, MANIFEST_FILE};
use crate::node::backup::store::Store;
use crate::node::backup::{layout, snapshot};

const MAX_CONCURRENT_DELETES: usize = 8;

/// The result of pruning.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Pruned {
    /// The IDs of the deleted generations.
    pub generations: Vec<String>,
    pub blobs: Count,
    /// The number of generations that were retained because they belong to another lineage.
    pub other_lineages: usize,
}

/// The generations to retain and to delete.
pub(super) struct Plan {
    retained: Vec<Generation>,
    expired: Vec<Generation>,
    /// The fingerprints of the blobs that retained generations reference.
    referenced: HashSet<u64>,
    other_lineages: usize,
}

/// Shortens a digest to save memory. A collision only retains an unreferenced blob.
fn fingerprint(digest: &Digest) -> u64 {
    u64::from_str_radix(&digest.hex()[..16], 16).unwrap_or_default()
}

/// Returns whether a generation belongs to another lineage (cluster history). A restored copy of a
/// cluster has the original's cluster ID, and must not prune its backups.
fn is_of_other_lineage(generation: &Generation, lineage: &str) -> bool {
    let manifest = generation.manifest.as_ref();
    manifest.is_ok_and(|manifest| manifest.lineage != lineage)
}

/// Splits `generations` into the retained and the expired ones, each newest first.
///
/// Retains the newest `keep` generations, successful ones with blobs, and complete ones. An unreadable
/// generation may be complete, so it is retained like one but does not count as one.
pub(super) fn partition(
    generations: Vec<Generation>,
    keep: usize,
    lineage: &str,
) -> (Vec<Generation>, Vec<Generation>) {
    let (mut newer, mut newer_successful, mut newer_complete) = (0, 0, 0);
    generations.into_iter().rev().partition(|generation| {
        if is_of_other_lineage(generation, lineage) {
            return true;
        }
        let may_be_complete = generation.is_complete() || generation.manifest.is_err();
        let is_retained = newer < keep
            || (may_be_complete && newer_complete < keep)
            || (generation.lacks_only_lost() && newer_successful < keep);
        newer_successful += usize::from(generation.is_complete() || generation.lacks_only_lost());
        newer += 1;
        newer_complete += usize::from(generation.is_complete());
        // The generation that the location's top-level files mirror is always retained.
        is_retained || generation.is_top_level
    })
}

/// Selects the generations to delete and collects the blobs that the others reference.
pub(super) async fn plan(
    store: &Store,
    scratch: &Path,
    keep: NonZeroUsize,
    lineage: &str,
) -> Result<Plan, Error> {
    let (retained, expired) = partition(list_generations(store).await?, keep.get(), lineage);
    if retained.is_empty() {
        return Err(Error::NotABackup {
            path: store.path(""),
            why: "its listing lacks the generation that was just written".to_owned(),
        });
    }
    let mut referenced = HashSet::new();
    for generation in &retained {
        let (path, _download) = snapshot::open(store, generation, scratch).await?;
        let (mut blobs, contents) = snapshot::stream_blobs(&path);
        while let Some((digest, _)) = blobs.next().await {
            referenced.insert(fingerprint(&digest));
        }
        contents.await?;
    }
    let others = retained
        .iter()
        .filter(|generation| is_of_other_lineage(generation, lineage));
    Ok(Plan {
        other_lineages: others.count(),
        retained,
        expired,
        referenced,
    })
}

/// Deletes the expired generations, then the unreferenced blobs. Stops if `lock` expires.
pub(super) async fn execute(store: &Store, lock: &Lock<'_>, plan: Plan) -> Result<Pruned, Error> {
    let delete = |key: String| async move {
        lock.check()?;
        store.delete(&key).await
    };
    let mut pruned = Pruned {
        other_lineages: plan.other_lineages,
        ..Pruned::default()
    };
    for generation in plan.expired.iter().rev() {
        delete(generation.key(MANIFEST_FILE)).await?;
        pruned.generations.push(generation.id.clone());
    }
    // This includes the directories of runs that failed before they wrote a manifest.
    for id in store.children(GENERATIONS).await? {
        if time_of(&id).is_none() || plan.retained.iter().any(|entry| entry.id == id) {
            continue;
        }
        let dir = format!("{GENERATIONS}/{id}");
        for file in store.list(&dir).await? {
            delete(file.key).await?;
        }
        store.remove_empty_dir(&dir).await;
    }
    let is_unreferenced = |digest: &Digest| !plan.referenced.contains(&fingerprint(digest));
    for algorithm in [Algorithm::Sha256, Algorithm::Sha512] {
        let dir = format!("{BLOBS_DIR}/{}", algorithm.as_str());
        for shard in store.children(&dir).await? {
            let mut garbage = Vec::new();
            for file in store.list(&format!("{dir}/{shard}")).await? {
                if layout::parse_blob_key(&file.key).is_some_and(|entry| is_unreferenced(&entry)) {
                    pruned.blobs.blobs += 1;
                    pruned.blobs.bytes += file.size;
                    garbage.push(file.key);
                } else if file.key.ends_with(TEMP_SUFFIX) {
                    garbage.push(file.key);
                }
            }
            let deletes = stream::iter(garbage).map(delete);
            let deletes = deletes.buffer_unordered(MAX_CONCURRENT_DELETES);
            deletes.try_collect::<()>().await?;
        }
    }
    for digest in marked_corrupt(store).await? {
        if is_unreferenced(&digest) {
            delete(layout::corrupt_key(&digest)).await?;
        }
    }
    Ok(pruned)
}
