//! Consistency checks: all nodes have the same metadata, and each region's blob files match it.
//!
//! State hashes are comparable only at the same log index, and nodes apply entries at their own
//! pace, so the nodes are polled until they have all reported a common index. A node that does not
//! respond never counts as consistent.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::Instant;

use crate::api::admin::call::{
    Api, ApiResult, NodeStatuses, Route, compare_files, internal_error, node_statuses, route,
};
use crate::api::endpoints::{VerifyBlobs, VerifyMetadata};
use crate::api::types::{
    BlobVerification, FileCounts, MetadataVerification, NodeHash, OddFile, RegionFiles, Verdict,
};
use crate::model::proto::peer::v1 as peer;
use crate::model::topology::NodeId;
use crate::state::query::{LostBlobs, NodeInfo};
use crate::util::disk_io::may_block;

pub fn routes() -> Vec<Route> {
    vec![
        route::<VerifyMetadata, _>(metadata),
        route::<VerifyBlobs, _>(blobs),
    ]
}

const COMPARE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Long enough for a region to list all of its blob files.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);

async fn metadata(State(api): State<Api>) -> ApiResult<MetadataVerification> {
    let verified = compare_hashes(&api).await;
    let verified =
        verified.map_err(|error| internal_error("read metadata for verification", &error))?;
    Ok(Json(verified))
}

/// Compares the blob files of every data region with the metadata, concurrently.
async fn blobs(State(api): State<Api>) -> ApiResult<BlobVerification> {
    api.metadata.refresh().await;
    let nodes = api.metadata.view().nodes()?;
    let data_nodes = nodes.iter().filter(|node| node.keeps_blobs());
    let regions = data_nodes.map(|node| async {
        match compare_files(&api, node.id, LIST_TIMEOUT).await {
            Ok(comparison) => describe_comparison(node, comparison),
            Err(reason) => RegionFiles {
                name: node.region.to_string(),
                node: node.id.to_string(),
                error: Some(reason),
                ..RegionFiles::default()
            },
        }
    });
    let mut regions = join_all(regions).await;
    let lost = may_block(|| api.metadata.lost_blobs(usize::MAX))?;
    for name in lost.returning.iter().filter(|_| !lost.awaited.is_empty()) {
        regions.retain(|region| region.name != *name);
        regions.push(RegionFiles {
            name: name.clone(),
            error: Some(format!(
                "it has not joined and checked its files yet, and may have {} blob(s) that no other region has",
                lost.awaited.len()
            )),
            ..RegionFiles::default()
        });
    }
    Ok(Json(summarize(
        regions,
        blobs_without_replica(&api, &lost)?,
    )))
}

/// Counts the referenced blobs that need a replica but have lost every one. No region reports them
/// as missing, because the metadata no longer lists any node as storing them (`holders`).
fn blobs_without_replica(api: &Api, lost: &LostBlobs) -> io::Result<u64> {
    let view = api.metadata.view();
    let (rules, mut placements) = (view.copy_rules()?, lost.placements(&view)?);
    placements.retain(|placement| {
        placement.holders.is_empty()
            && rules
                .repair_candidates(&placement.wanted, &BTreeSet::new())
                .is_some()
    });
    let blobs: u64 = placements.iter().map(|placement| placement.blobs).sum();
    Ok(blobs.saturating_sub(lost.awaited.len() as u64))
}

/// Converts a node's comparison to its API form. `on_record` counts the blobs that the metadata
/// lists for the node, and `odd` names the first mismatches of each kind.
fn describe_comparison(node: &NodeInfo, comparison: peer::CompareResponse) -> RegionFiles {
    let kinds = [
        ("missing", comparison.missing.unwrap_or_default()),
        ("unrecorded", comparison.unrecorded.unwrap_or_default()),
        ("wrong-size", comparison.wrong_size.unwrap_or_default()),
    ];
    let [missing, unrecorded, wrong_size] = [0, 1, 2].map(|kind| kinds[kind].1.blobs);
    let mismatches = kinds.into_iter().flat_map(|(kind, mismatches)| {
        let file = move |digest| OddFile {
            digest,
            what: kind.to_owned(),
        };
        mismatches.first.into_iter().map(file)
    });
    RegionFiles {
        name: node.region.to_string(),
        node: node.id.to_string(),
        counts: Some(FileCounts {
            files: comparison.files,
            bytes: comparison.bytes,
            on_record: comparison.on_record,
            missing,
            unrecorded,
            wrong_size,
            unreferenced: comparison.unreferenced,
        }),
        error: None,
        odd: mismatches.collect(),
    }
}

/// Adds up the counts of all regions and determines the overall result.
fn summarize(mut regions: Vec<RegionFiles>, without_replica: u64) -> BlobVerification {
    regions.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));
    let mut total = FileCounts {
        missing: without_replica,
        ..FileCounts::default()
    };
    for counts in regions.iter().filter_map(|region| region.counts) {
        total.files += counts.files;
        total.bytes += counts.bytes;
        total.on_record += counts.on_record;
        total.missing += counts.missing;
        total.unrecorded += counts.unrecorded;
        total.wrong_size += counts.wrong_size;
        total.unreferenced += counts.unreferenced;
    }
    let verdict = if total.missing + total.unrecorded + total.wrong_size > 0 {
        Verdict::Different
    } else if regions.is_empty() || regions.iter().any(|region| region.counts.is_none()) {
        Verdict::Unknown
    } else {
        Verdict::Equal
    };
    BlobVerification {
        verdict,
        regions,
        total,
    }
}

async fn compare_hashes(api: &Api) -> io::Result<MetadataVerification> {
    api.metadata.refresh().await;
    let nodes = api.metadata.view().nodes()?;
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    let deadline = Instant::now() + COMPARE_TIMEOUT;
    let mut reported = ReportedHashes::default();
    loop {
        let statuses = node_statuses(api, &ids).await?;
        reported.add(&statuses);
        let (verdict, index) = reported.verdict(&ids);
        if verdict != Verdict::Unknown || Instant::now() >= deadline {
            return Ok(MetadataVerification {
                verdict,
                index,
                nodes: reported.report(&nodes, index),
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The hashes that each node has reported, by index.
#[derive(Default)]
struct ReportedHashes {
    by_index: BTreeMap<u64, BTreeMap<NodeId, Bytes>>,
    /// Whether each node's latest report names a stalled metadata volume.
    is_stalled: BTreeMap<NodeId, bool>,
}

impl ReportedHashes {
    fn add(&mut self, statuses: &NodeStatuses) {
        for (node, status) in statuses {
            let hashes = self.by_index.entry(status.state_hash_index).or_default();
            hashes.insert(*node, status.state_hash.clone());
            let health = status.health.as_ref();
            let storage = health.and_then(|health| health.storage.as_ref());
            let is_stalled =
                storage.is_some_and(|storage| !storage.stalled_metadata_volume.is_empty());
            self.is_stalled.insert(*node, is_stalled);
        }
    }

    /// Returns the result and the log index that it is based on. One mismatch proves a difference,
    /// but equality requires a hash from every node at the same index.
    fn verdict(&self, nodes: &[NodeId]) -> (Verdict, Option<u64>) {
        let differ =
            |hashes: &BTreeMap<NodeId, Bytes>| hashes.values().collect::<BTreeSet<_>>().len() > 1;
        if let Some((index, _)) = self.by_index.iter().find(|(_, hashes)| differ(hashes)) {
            return (Verdict::Different, Some(*index));
        }
        let complete = |hashes: &BTreeMap<NodeId, Bytes>| {
            !nodes.is_empty() && nodes.iter().all(|node| hashes.contains_key(node))
        };
        let mut newest_first = self.by_index.iter().rev();
        match newest_first.find(|(_, hashes)| complete(hashes)) {
            Some((index, _)) => (Verdict::Equal, Some(*index)),
            None => (Verdict::Unknown, None),
        }
    }

    /// Returns each node's hash at `index`, or else its most recent one.
    fn report(&self, nodes: &[NodeInfo], index: Option<u64>) -> Vec<NodeHash> {
        let hash_of = |node: NodeId| {
            let hash_at = |(index, hashes): (&u64, &BTreeMap<NodeId, Bytes>)| {
                Some((*index, hex::encode(hashes.get(&node)?)))
            };
            let chosen = index
                .and_then(|index| self.by_index.get_key_value(&index))
                .and_then(hash_at);
            chosen.or_else(|| self.by_index.iter().rev().find_map(hash_at))
        };
        let describe = |node: &NodeInfo| {
            let (index, hash) = hash_of(node.id).unzip();
            NodeHash {
                node: node.id.to_string(),
                region: node.region.to_string(),
                index,
                hash,
                stalled: self.is_stalled.get(&node.id) == Some(&true),
            }
        };
        nodes.iter().map(describe).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::proto::peer::v1::NodeStatusResponse;

    fn reported(statuses: &[(u64, u64, u8)]) -> ReportedHashes {
        let mut reported = ReportedHashes::default();
        for (node, index, hash) in statuses {
            let status = NodeStatusResponse {
                state_hash_index: *index,
                state_hash: Bytes::copy_from_slice(&[*hash]),
                ..NodeStatusResponse::default()
            };
            reported.add(&NodeStatuses::from([(NodeId(*node), status)]));
        }
        reported
    }

    #[test]
    fn compares_hashes_only_at_same_index() {
        let nodes = [NodeId(1), NodeId(2)];
        assert_eq!(
            reported(&[(1, 5, 7), (2, 6, 8)]).verdict(&nodes),
            (Verdict::Unknown, None)
        );
        let common_index = reported(&[(1, 5, 7), (2, 6, 8), (1, 6, 8)]);
        assert_eq!(common_index.verdict(&nodes), (Verdict::Equal, Some(6)));
        let differ = reported(&[(1, 6, 7), (2, 6, 8)]);
        assert_eq!(differ.verdict(&nodes), (Verdict::Different, Some(6)));
    }

    #[test]
    fn unreachable_node_gives_unknown_result() {
        assert_eq!(
            reported(&[(1, 5, 7)]).verdict(&[NodeId(1), NodeId(2)]).0,
            Verdict::Unknown
        );
    }

    #[test]
    fn unreachable_region_gives_unknown_result() {
        let region = |name: &str, missing: Option<u64>| RegionFiles {
            name: name.to_owned(),
            node: "0000000000000001".to_owned(),
            counts: missing.map(|missing| FileCounts {
                files: 5,
                missing,
                ..FileCounts::default()
            }),
            ..RegionFiles::default()
        };
        let verdict = |regions| summarize(regions, 0).verdict;
        assert_eq!(verdict(Vec::new()), Verdict::Unknown);
        assert_eq!(
            summarize(vec![region("r1", Some(0))], 1).verdict,
            Verdict::Different
        );
        assert_eq!(verdict(vec![region("r1", Some(0))]), Verdict::Equal);
        let unreachable = vec![region("r2", Some(0)), region("r1", None)];
        assert_eq!(verdict(unreachable), Verdict::Unknown);
        let lost = summarize(vec![region("r2", Some(2)), region("r1", None)], 0);
        assert_eq!((lost.verdict, lost.total.missing), (Verdict::Different, 2));
        assert_eq!(lost.regions[0].name, "r1");
    }
}
