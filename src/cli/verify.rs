//! `roadstead verify`: checks that all nodes have the same metadata, or that each region's blob
//! files match the metadata.
//!
//! Fields of the server's response:
//!
//! - `verdict`: the overall result of the comparison.
//! - `on_record`: the number of blobs that the metadata lists as stored in a region.
//! - `unrecorded`: the number of referenced blobs that a region stores but has not registered.
//! - `odd`: the first few mismatched files of each kind. `what` names the mismatch.

use std::time::Duration;

use crate::api::endpoints::{VerifyBlobs, VerifyMetadata};
use crate::api::types::{
    BlobVerification, FileCounts, MetadataVerification, NodeHash, OddFile, RegionFiles, Verdict,
};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, FILE_SCAN_TIMEOUT, Failure};

/// Exceeds the ten seconds that the server may spend querying the nodes.
const METADATA_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
#[command(after_help = "Examples:
  roadstead verify --metadata
  roadstead verify --blobs")]
pub struct Args {
    /// Compare the replicated metadata of all nodes at the same log index
    #[arg(long)]
    metadata: bool,
    /// Compare the names and sizes of each region's blob files with the metadata; can take several minutes
    #[arg(long)]
    blobs: bool,
}

pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    if args.blobs {
        let client = client.with_timeout(FILE_SCAN_TIMEOUT);
        let verification = client.send(VerifyBlobs {}).await?;
        format.show(&verification, render_blobs)?;
        return check_blobs(&verification);
    }
    let client = client.with_timeout(METADATA_TIMEOUT);
    let verification = client.send(VerifyMetadata {}).await?;
    format.show(&verification, render_metadata)?;
    check_metadata(&verification)
}

/// Fails unless every region was checked and its files match the metadata.
fn check_blobs(verification: &BlobVerification) -> Result<(), Failure> {
    let total = &verification.total;
    match verification.verdict {
        Verdict::Equal => Ok(()),
        Verdict::Different => Err(Failure::other(
            format!(
                "blob files do not match the metadata (missing: {}, unregistered: {}, wrong size: {})",
                total.missing, total.unrecorded, total.wrong_size
            ),
            "restart the affected region to reconcile its files with the metadata and re-create missing replicas; `roadstead risk` lists tags that have no other replica",
        )),
        Verdict::Unknown if verification.regions.is_empty() => Err(Failure::other(
            "the server knows no region that stores blobs",
            "check with `roadstead status` that the server has joined the cluster",
        )),
        Verdict::Unknown => {
            let unverified = verification
                .regions
                .iter()
                .filter(|region| region.counts.is_none());
            let unverified: Vec<&str> = unverified.map(|region| region.name.as_str()).collect();
            Err(Failure::other(
                format!("failed to check some regions: {}", unverified.join(", ")),
                "restore the regions or their object storage (see `roadstead status`), then run `roadstead verify --blobs` again",
            ))
        }
    }
}

fn render_blobs(verification: &BlobVerification) -> String {
    let cells = |counts: &FileCounts| {
        vec![
            counts.files.to_string(),
            output::bytes(counts.bytes),
            counts.on_record.to_string(),
            counts.missing.to_string(),
            counts.unrecorded.to_string(),
            counts.wrong_size.to_string(),
            counts.unreferenced.to_string(),
        ]
    };
    let row = |region: &RegionFiles| {
        let count_cells = region.counts.as_ref().map(cells);
        let count_cells = count_cells.unwrap_or_else(|| vec!["not checked".to_owned()]);
        [vec![region.name.clone()], count_cells].concat()
    };
    let mut rows: Vec<Vec<String>> = verification.regions.iter().map(row).collect();
    rows.push([vec!["total".to_owned()], cells(&verification.total)].concat());
    let header = [
        "REGION",
        "FILES",
        "BYTES",
        "REGISTERED",
        "MISSING",
        "UNREGISTERED",
        "WRONG SIZE",
        "UNREFERENCED",
    ];
    let mut text = output::table(&header, rows);
    for region in &verification.regions {
        if let Some(error) = &region.error {
            text += &format!("\n{}: {error}", region.name);
        }
        for OddFile { digest, what } in &region.odd {
            text += &format!("\n{}: {what} {digest}", region.name);
        }
    }
    let counts = verification
        .regions
        .iter()
        .filter_map(|region| region.counts);
    let missing_in_regions: u64 = counts.map(|counts| counts.missing).sum();
    if verification.total.missing > missing_in_regions {
        text += &format!(
            "\n{} referenced blob(s) have no replica in any region; repair uses any cached copy, and `roadstead risk` lists the tags that must be pushed again",
            verification.total.missing - missing_in_regions
        );
    }
    match verification.verdict {
        Verdict::Equal => text + "\nall blob files are present and match the metadata\n",
        _ => text + "\n",
    }
}

/// Fails unless every node responded with the same state hash.
fn check_metadata(verification: &MetadataVerification) -> Result<(), Failure> {
    let unverified: Vec<&str> = verification
        .nodes
        .iter()
        .filter(|node| node.hash.is_none())
        .map(|node| node.region.as_str())
        .collect();
    let stalled: Vec<String> = verification
        .nodes
        .iter()
        .filter(|node| node.stalled)
        .map(|node| format!("{} (node {})", node.region, node.node))
        .collect();
    match verification.verdict {
        Verdict::Equal => Ok(()),
        Verdict::Different => Err(Failure::other(
            "the metadata differs between nodes",
            "rejoin the node that differs from the majority with an empty data directory; keep its old data directory and report the problem",
        )),
        Verdict::Unknown if !stalled.is_empty() => Err(Failure::other(
            format!(
                "failed to compare the nodes: the metadata volume is stalled in {}",
                stalled.join(", ")
            ),
            "repair the disk (see `roadstead status`), then run `roadstead verify --metadata` again",
        )),
        Verdict::Unknown if unverified.is_empty() => Err(Failure::other(
            "failed to compare the nodes: they were never at the same log index",
            "try again when there are fewer writes, or when the slow region has caught up",
        )),
        Verdict::Unknown => Err(Failure::other(
            format!("some nodes did not respond: {}", unverified.join(", ")),
            "bring the nodes back online, then run `roadstead verify --metadata` again",
        )),
    }
}

fn short_hash(node: &NodeHash) -> &str {
    let hash = node.hash.as_deref();
    hash.map_or("no response", |hash| hash.get(..16).unwrap_or(hash))
}

fn render_metadata(verification: &MetadataVerification) -> String {
    let mut text = output::Columns::of(&verification.nodes)
        .column("REGION", |node| &node.region)
        .column("NODE", |node| &node.node)
        .optional("INDEX", |node| node.index)
        .column("STATE HASH", short_hash)
        .render();
    if let (Verdict::Equal, Some(index)) = (verification.verdict, verification.index) {
        text += &format!("\nevery node has the same state at index {index}\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(region: &str, hash: Option<&str>) -> NodeHash {
        NodeHash {
            node: "0000000000000001".to_owned(),
            region: region.to_owned(),
            index: hash.map(|_| 42),
            hash: hash.map(str::to_owned),
            stalled: false,
        }
    }

    #[test]
    fn passes_only_if_all_nodes_report_same_hash() {
        let verification = |verdict, second| MetadataVerification {
            verdict,
            index: Some(42),
            nodes: vec![node("r1", Some("aa")), node("r2", second)],
        };
        let equal = verification(Verdict::Equal, Some("aa"));
        assert_eq!(check_metadata(&equal), Ok(()));
        assert!(render_metadata(&equal).ends_with("every node has the same state at index 42\n"));
        assert!(check_metadata(&verification(Verdict::Different, Some("bb"))).is_err());
        let unverified = check_metadata(&verification(Verdict::Unknown, None)).unwrap_err();
        assert!(unverified.message().contains("r2"), "{unverified:?}");
        let mut behind = verification(Verdict::Unknown, Some("bb"));
        behind.nodes[1].stalled = true;
        let failure = check_metadata(&behind).unwrap_err();
        assert!(failure.message().contains("stalled in r2"), "{failure:?}");
    }

    #[test]
    fn a_region_with_a_failing_bucket_is_not_reported_as_offline() {
        let verification: BlobVerification = serde_json::from_value(serde_json::json!({
            "verdict": "unknown",
            "regions": [{"name": "r1", "node": "n", "counts": null, "odd": [],
                         "error": "this region's object storage is unavailable"}],
            "total": {"files": 0, "bytes": 0, "on_record": 0, "missing": 0, "unrecorded": 0,
                      "wrong_size": 0, "unreferenced": 0},
        }))
        .unwrap();
        assert!(render_blobs(&verification).contains("not checked"));
        let failure = check_blobs(&verification).unwrap_err();
        assert_eq!(failure.message(), "failed to check some regions: r1");
    }

    #[test]
    fn renders_file_problems_by_region() {
        let verification: BlobVerification = serde_json::from_value(serde_json::json!({
            "verdict": "different",
            "regions": [
                {"name": "r1", "node": "n", "error": null,
                 "counts": {"files": 4, "bytes": 2048, "on_record": 5, "missing": 1, "unrecorded": 0,
                            "wrong_size": 0, "unreferenced": 0},
                 "odd": [{"digest": "sha256:ab", "what": "missing"}]},
                {"name": "r2", "node": "m", "error": "out of reach", "counts": null, "odd": []},
            ],
            "total": {"files": 4, "bytes": 2048, "on_record": 5, "missing": 1, "unrecorded": 0,
                      "wrong_size": 0, "unreferenced": 0},
        }))
        .unwrap();
        let text = render_blobs(&verification);
        assert!(text.contains("r1: missing sha256:ab\n"), "{text}");
        assert!(text.contains("r2: out of reach"), "{text}");
        let failure = check_blobs(&verification).unwrap_err();
        assert!(failure.message().contains("(missing: 1,"));
        let unverified = BlobVerification {
            verdict: Verdict::Unknown,
            ..verification
        };
        let failure = check_blobs(&unverified).unwrap_err();
        assert!(failure.message().contains("r2"));
    }
}
