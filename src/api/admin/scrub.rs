//! Routes that start integrity checks (scrubs) and report their progress and results.
//!
//! Each region verifies its own blobs against their digests, in numbered passes, and moves corrupt
//! files to a quarantine. No request can make a region delete anything.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use futures_util::future::join_all;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, data_nodes, parse_optional, parse_query,
    route,
};
use crate::api::endpoints::{GetScrubReport, ScrubQuery, ScrubReportQuery, StartScrub};
use crate::api::types::{LostBlob, RegionScrub, ScrubPass, ScrubReport};
use crate::audit::Outcome;
use crate::model::proto::peer::v1 as peer;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;
use crate::registry::scrub::percent;
use crate::state::query::NodeInfo;

pub fn routes() -> Vec<Route> {
    vec![
        route::<GetScrubReport, _>(report),
        route::<StartScrub, _>(run),
    ]
}

const HINT: &str = "see `roadstead scrub run --help`";
/// Long enough for a node to look up the tags of lost blobs and to list its quarantine.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_MIB_PER_SECOND: u64 = 1 << 20;

async fn report(
    State(api): State<Api>,
    query: QueryParams<ScrubReportQuery>,
) -> ApiResult<ScrubReport> {
    let query = parse_query(query, HINT)?;
    let nodes = select_nodes(&api, query.region, query.mib_per_second)?;
    if query.mib_per_second.is_some() {
        let message = "`mib_per_second` is only valid when starting an integrity check";
        return Err(ApiError::invalid(message, HINT));
    }
    Ok(Json(
        query_regions(&api, &nodes, peer::ScrubRequest::default()).await,
    ))
}

async fn run(
    State(api): State<Api>,
    caller: Caller,
    query: QueryParams<ScrubQuery>,
) -> ApiResult<ScrubReport> {
    let query = parse_query(query, HINT)?;
    let nodes = select_nodes(&api, query.region, query.mib_per_second)?;
    let request = peer::ScrubRequest {
        start: true,
        bytes_per_second: query.mib_per_second.map(|mib| mib << 20),
    };
    let started = query_regions(&api, &nodes, request).await;
    let running = started
        .regions
        .iter()
        .filter(|region| region.error.is_none());
    let running: Vec<&str> = running.map(|region| region.name.as_str()).collect();
    caller.audit(caller.event("scrub-run", running.join(" "), Outcome::Done));
    Ok(Json(started))
}

/// Validates the rate limit, and returns the data nodes of `region`, or of all regions.
fn select_nodes(
    api: &Api,
    region: Option<String>,
    mib_per_second: Option<u64>,
) -> Result<Vec<NodeInfo>, ApiError> {
    if mib_per_second > Some(MAX_MIB_PER_SECOND) {
        let message =
            format!("`mib_per_second` must be at most {MAX_MIB_PER_SECOND}; use 0 for no limit");
        return Err(ApiError::invalid(message, HINT));
    }
    let only: Option<RegionName> = parse_optional(region, HINT)?;
    data_nodes(api, only.as_ref())
}

/// Sends `request` to all `nodes` concurrently. A node's failure is reported in its own entry.
async fn query_regions(api: &Api, nodes: &[NodeInfo], request: peer::ScrubRequest) -> ScrubReport {
    let regions = nodes.iter().map(|node| async move {
        let response = match api.local_registry(node.id) {
            Some(registry) => {
                let response = registry.scrubber().report(request).await;
                response.map_err(|error| error.to_string())
            }
            None => {
                let response = api.peers.scrub(node.id, request, PEER_TIMEOUT).await;
                response.map_err(|error| error.to_string())
            }
        };
        region_scrub(node, response)
    });
    ScrubReport {
        regions: join_all(regions).await,
    }
}

fn region_scrub(node: &NodeInfo, response: Result<peer::ScrubResponse, String>) -> RegionScrub {
    let mut region = RegionScrub {
        name: node.region.to_string(),
        node: node.id.to_string(),
        ..RegionScrub::default()
    };
    let response = match response {
        Ok(response) => response,
        Err(reason) => {
            region.error = Some(reason);
            return region;
        }
    };
    let is_idle = response.pass.is_none();
    let lost_blobs = response.first_lost.into_iter().map(describe_lost_blob);
    RegionScrub {
        // The number of the pass that is about to start, or else of the latest one.
        awaited: response.awaited,
        running: response.pass.map(describe_pass),
        last: response.last.map(describe_pass),
        next_in_seconds: Some(response.due_in_ms.div_ceil(1000))
            .filter(|left| is_idle && *left > 0),
        // The number of corrupt or missing replicas that have not been repaired yet.
        waiting: response.waiting,
        lost: response.lost,
        lost_blobs: lost_blobs.collect(),
        quarantine_files: response.quarantine_files,
        quarantine_bytes: response.quarantine_bytes,
        ..region
    }
}

/// Converts a pass to its API form. `asked` means that an operator started it. `mended` counts
/// rewritten checksums, `unread` unreadable files, `healed` repaired replicas, and `dropped`
/// damaged replicas that are no longer needed.
fn describe_pass(record: pb::ScrubPass) -> ScrubPass {
    let has_ended = record.ended_ms > 0;
    ScrubPass {
        percent: if has_ended { 100 } else { percent(&record) },
        number: record.number,
        asked: record.asked,
        bytes_per_second: record.bytes_per_second,
        began_ms: record.began_ms,
        ended_ms: has_ended.then_some(record.ended_ms),
        files: record.files,
        bytes: record.bytes,
        files_all: record.files_all,
        bytes_all: record.bytes_all,
        corrupt: record.corrupt,
        missing: record.missing,
        mended: record.mended,
        unread: record.unread,
        healed: record.healed,
        dropped: record.dropped,
    }
}

fn describe_lost_blob(blob: peer::LostBlob) -> LostBlob {
    LostBlob {
        digest: blob.digest,
        size: blob.size,
        quarantined: blob.quarantined,
        images: blob.tags,
        more_images: blob.more_tags,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::{NodeId, Role};

    #[test]
    fn reports_error_or_progress_per_region() {
        let node = NodeInfo::new(NodeId(1), "r1".parse().unwrap(), "", Role::Voter);
        let unreachable = region_scrub(&node, Err("out of reach".to_owned()));
        assert_eq!(unreachable.error.as_deref(), Some("out of reach"));
        assert_eq!((unreachable.name.as_str(), unreachable.last), ("r1", None));
        let response = peer::ScrubResponse {
            awaited: 2,
            pass: Some(pb::ScrubPass {
                number: 2,
                bytes_all: 200,
                bytes: 50,
                ..Default::default()
            }),
            last: Some(pb::ScrubPass {
                number: 1,
                ended_ms: 77,
                ..Default::default()
            }),
            due_in_ms: 5000,
            ..Default::default()
        };
        let scrub = region_scrub(&node, Ok(response.clone()));
        assert_eq!(scrub.error, None);
        assert_eq!(scrub.running.as_ref().unwrap().percent, 25);
        assert_eq!(scrub.running.unwrap().ended_ms, None);
        let last = scrub.last.unwrap();
        assert_eq!((last.percent, last.ended_ms), (100, Some(77)));
        assert_eq!(scrub.next_in_seconds, None, "a pass is running");
        let idle = peer::ScrubResponse {
            pass: None,
            ..response
        };
        let scrub = region_scrub(&node, Ok(idle));
        assert_eq!(scrub.next_in_seconds, Some(5));
    }
}
