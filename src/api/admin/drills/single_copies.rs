//! Counts the blobs that only the target region of a drill can serve.
//!
//! A push with `ack=1` and a miss of the pull-through cache each leave a single replica for a moment.
//! Under steady traffic, some blob is always in that state. The count therefore follows only the blobs
//! that it finds at its start, and waits briefly for their second replica.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::api::admin::call::{Api, ApiError};
use crate::health::StatusInputs;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::state::View;
use crate::state::query::{Blob, Serving};

/// More blobs than this are a backlog, for which the count does not wait.
const MAX_AWAITED_BLOBS: u64 = 1000;
/// Well below the timeout of the client's request.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const BLOBS_PER_PAGE: usize = 1000;

/// The nodes of the target region, and the serving nodes of the others.
#[derive(Clone)]
struct Sides {
    lost: BTreeSet<NodeId>,
    survivors: Serving,
}

impl Sides {
    /// A blob that no region has is unavailable with or without the drill, so it does not count.
    fn is_single_copy(&self, blob: &Blob) -> bool {
        let holders = blob.replica_holders();
        blob.refs > 0
            && holders.iter().any(|node| self.lost.contains(node))
            && !holders.iter().any(|node| self.survivors.has(*node))
    }

    /// Reads every blob record. Returns `None` if there are too many single copies to wait for.
    fn find_single_copies(&self, view: &View) -> io::Result<Option<Vec<Digest>>> {
        let mut found = Vec::new();
        let mut after = None;
        while found.len() as u64 <= MAX_AWAITED_BLOBS {
            let page = view.blobs(after.as_ref(), BLOBS_PER_PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok(Some(found));
            };
            after = Some(last.clone());
            let single = page
                .into_iter()
                .filter(|(_, blob)| self.is_single_copy(blob));
            found.extend(single.map(|(digest, _)| digest));
        }
        Ok(None)
    }

    /// Returns those of `digests` that still have no replica in another region.
    fn remaining(&self, view: &View, digests: Vec<Digest>) -> io::Result<Vec<Digest>> {
        let mut remaining = Vec::new();
        for digest in digests {
            if view
                .blob(&digest)?
                .is_some_and(|blob| self.is_single_copy(&blob))
            {
                remaining.push(digest);
            }
        }
        Ok(remaining)
    }
}

/// Returns the number of blobs that have a replica in `region`, and get none elsewhere in time.
pub async fn count_single_copies(
    api: &Api,
    inputs: &StatusInputs,
    region: &str,
) -> Result<u64, ApiError> {
    let lost = inputs.outage_of(region).nodes;
    let serving = inputs.serving();
    let (count, _) = serving.cost(&inputs.placements, &lost);
    let mut wanting_one = inputs.placements.clone();
    let rules = &inputs.placement_rules;
    wanting_one.retain(|placement| rules.target_replica_count(&placement.wanted) == 1);
    let (permanent, _) = serving.cost(&wanting_one, &lost);
    if count == 0 || count > MAX_AWAITED_BLOBS || permanent > 0 {
        return Ok(count);
    }
    let sides = Sides {
        survivors: serving.without(&lost),
        lost,
    };
    let scanned = sides.clone();
    let found = api.walk(move |view| scanned.find_single_copies(view));
    let Some(mut awaited) = found.await? else {
        return Ok(count);
    };
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    while !awaited.is_empty() && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let sides = sides.clone();
        awaited = api.walk(move |view| sides.remaining(view, awaited)).await?;
    }
    Ok(awaited.len() as u64)
}
