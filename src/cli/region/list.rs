//! `roadstead region list` and `region show`: a table of all regions, and the details of one.
//!
//! Draining a region recreates its replicas in other regions, and stops it from accepting pushes
//! after a grace period. `sole_copies` counts the blobs that have no replica in another region.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::api::endpoints::{GetRegion, ListRegions};
use crate::api::types::{Drain, Node, RegionMember, State, StoreOperation, StoreState};
use crate::cli::output::Format;
use crate::cli::region::move_blobs;
use crate::cli::{output, status};
use crate::client::{Client, Failure};
use crate::model::topology::RegionName;
use crate::model::topology::Role;
use crate::util::clock::wall_ms;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let client = client.clone().with_timeout(REQUEST_TIMEOUT);
    let regions = client.send(ListRegions {}).await?;
    format.show(&regions, |regions| {
        let header = [
            "REGION",
            "ROLE",
            "STATE",
            "LAG",
            "BLOBS",
            "BYTES",
            "SOLE REPLICAS",
            "IN PROGRESS",
        ];
        let mut pending = BTreeMap::new();
        for join in &regions.pending_joins {
            pending.insert(&join.region, (join.role.to_string(), join.progress()));
        }
        for name in &regions.awaited {
            let (_, progress) = pending.entry(name).or_insert(("-".to_owned(), ""));
            *progress = match regions.survivors.contains(name) {
                true => "survived the recovery, and has yet to rejoin",
                false => "awaits its replacement",
            };
        }
        let pending = pending.iter().map(|(name, (role, progress))| {
            let cells: [&str; 8] = [name, role, "pending", "-", "-", "-", "-", progress];
            cells.map(str::to_owned).to_vec()
        });
        output::table(
            &header,
            regions
                .regions
                .iter()
                .map(|member| row(member, &regions.remote_regions))
                .chain(pending)
                .collect(),
        )
    })
}

pub async fn show(client: &Client, region: &RegionName, format: Format) -> Result<(), Failure> {
    let client = client.clone().with_timeout(REQUEST_TIMEOUT);
    let name = region.to_string();
    let member = client.send(GetRegion { name }).await?;
    let mut remote = BTreeMap::new();
    if member.region.role == Role::Learner && format == Format::Table {
        remote = client.send(ListRegions {}).await?.remote_regions;
    }
    format.show(&member, |member| render_details(member, &remote))
}

fn row(member: &RegionMember, remote: &BTreeMap<String, u64>) -> Vec<String> {
    let region = &member.region;
    let is_reachable = region.state != State::Unreachable;
    let role = if member.leads {
        format!("{} (leader)", region.role)
    } else {
        status::role(region, remote)
    };
    vec![
        region.name.clone(),
        role,
        status::state(region),
        output::or_dash(is_reachable.then_some(region.lag)),
        region.blobs_held.to_string(),
        output::bytes(region.bytes_held),
        region.sole_copies.to_string(),
        operations_in_progress(member),
    ]
}

/// Describes the removal, drain, role change or blob move in progress, or returns `-`.
fn operations_in_progress(member: &RegionMember) -> String {
    if member.removing {
        return "being removed".to_owned();
    }
    let role_change = member.becomes.map(|role| format!("becoming a {role}"));
    let drain = member.drain.as_ref().map(drain_progress);
    let blob_move = member.region.moving.as_ref();
    let blob_move =
        blob_move.map(|moving| format!("moving blobs: {}", move_blobs::describe_remaining(moving)));
    let operations: Vec<String> = drain
        .into_iter()
        .chain(role_change)
        .chain(blob_move)
        .collect();
    if operations.is_empty() {
        "-".to_owned()
    } else {
        operations.join(", ")
    }
}

fn drain_progress(drain: &Drain) -> String {
    let or_unknown = |left: Option<u64>| left.map_or("?".to_owned(), |left| left.to_string());
    let mut text = format!(
        "draining: {} blob(s) ({}), {} unreferenced blob(s) and {} upload(s) left",
        drain.blobs_left,
        output::bytes(drain.bytes_left),
        // Blobs that were pushed to the region, but that no manifest references yet.
        or_unknown(drain.links_left),
        or_unknown(drain.uploads_left)
    );
    if drain.grace_left_seconds > 0 {
        text += &format!(
            ", accepting pushes for another {} s",
            drain.grace_left_seconds
        );
    }
    text
}

/// Describes the health of one kind of object storage operation, with its last error.
fn store_operation(operation: &StoreOperation) -> String {
    let state = match operation.state {
        StoreState::Ok => "ok",
        StoreState::Failing => "failing",
        StoreState::Unknown => "unknown",
    };
    match operation.last_error.as_ref().zip(operation.last_error_ms) {
        Some((error, at_ms)) => {
            let age = output::approximate_duration(wall_ms().saturating_sub(at_ms) / 1000);
            format!("{state} (last error {age} ago: {error})")
        }
        None => state.to_owned(),
    }
}

fn render_details(member: &RegionMember, remote: &BTreeMap<String, u64>) -> String {
    let region = &member.region;
    let version = Some(&region.version).filter(|version| !version.is_empty());
    let round_trip = region.round_trip_ms.map(|ms| format!("{ms:.1} ms"));
    let free = |bytes: Option<u64>| output::or_dash(bytes.map(output::bytes));
    let size = output::bytes(region.bytes_held);
    let mut rows = vec![
        ("region", region.name.clone()),
        ("role", status::role(region, remote)),
        ("state", status::state(region)),
        ("leader", if member.leads { "yes" } else { "no" }.to_owned()),
        ("version", output::or_dash(version)),
        ("entries behind", region.lag.to_string()),
        ("round-trip time", output::or_dash(round_trip)),
        ("disk free", free(region.disk_free)),
        ("metadata free", free(region.metadata_disk_free)),
        ("blobs", format!("{} ({size})", region.blobs_held)),
        ("missing blobs", region.blobs_to_receive().to_string()),
        ("sole replicas", region.sole_copies.to_string()),
        ("in progress", operations_in_progress(member)),
    ];
    if let Some(storage) = &region.object_storage {
        let labels = ["bucket reads", "bucket writes", "bucket deletes"];
        let states = [&storage.read, &storage.write, &storage.delete].map(store_operation);
        rows.extend(labels.into_iter().zip(states));
        let conflict = storage.ownership_conflict.clone();
        rows.extend(conflict.map(|conflict| ("bucket conflict", conflict)));
    }
    for node in &region.nodes {
        let Node {
            id,
            peer,
            role,
            state,
            ..
        } = node;
        let mut text = format!("{id} at {peer}, {role}, {state}");
        if !node.stalled_volumes.is_empty() {
            text.push_str(", disk stalled");
        }
        rows.push(("node", text));
    }
    let line = |(label, value): &(&str, String)| format!("{label:<15} {value}\n");
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::{StalledVolume, VolumeKind};

    fn member() -> RegionMember {
        let region = crate::api::types::Region {
            state: State::Draining,
            sole_copies: 1,
            moving: None,
            ..crate::api::admin::sample_status().regions.remove(0)
        };
        RegionMember {
            region,
            leads: true,
            becomes: None,
            drain: None,
            removing: false,
        }
    }

    #[test]
    fn describes_operations_in_progress() {
        let mut member = member();
        assert_eq!(operations_in_progress(&member), "-");
        member.drain = Some(Drain {
            grace_left_seconds: 30,
            blobs_left: 2,
            bytes_left: 1024,
            links_left: Some(0),
            uploads_left: None,
        });
        assert_eq!(
            operations_in_progress(&member),
            "draining: 2 blob(s) (1.0 KiB), 0 unreferenced blob(s) and ? upload(s) left, accepting pushes for another 30 s"
        );
        assert!(render_details(&member, &BTreeMap::new()).contains("sole replicas   1\n"));
        member.removing = true;
        assert_eq!(row(&member, &BTreeMap::new())[7], "being removed");
    }

    #[test]
    fn marks_a_node_with_a_stalled_disk() {
        let mut member = member();
        assert!(render_details(&member, &BTreeMap::new()).ends_with("voter, up\n"));
        member.region.nodes[0].stalled_volumes = vec![StalledVolume {
            kind: VolumeKind::Metadata,
            directory: None,
        }];
        assert!(render_details(&member, &BTreeMap::new()).ends_with("voter, up, disk stalled\n"));
    }
}
