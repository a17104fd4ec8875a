//! The status with full or stalled volumes, and with failing buckets.

use serde_json::json;

use crate::health::inputs::StatusInputs;
use crate::health::object_storage;
use crate::health::tests::fixtures::*;
use crate::health::types::State;
use crate::model::proto::peer::v1::{NodeStatusResponse, StorageHealth, StoreStatus};
use crate::model::proto::state::v1::MaintenanceRecord;
use crate::model::topology::{NodeId, Role};
use crate::state::query::NodeInfo;

#[test]
fn warns_about_low_metadata_space() {
    let warnings = |total: u64, free: u64| {
        let mut inputs = three_regions(&[1, 2, 3]);
        let response = inputs.statuses.get_mut(&NodeId(3)).unwrap();
        (response.meta_total, response.meta_free) = (total << 30, free << 30);
        inputs.evaluate().warnings.len()
    };
    assert_eq!(
        (warnings(20, 3), warnings(20, 5), warnings(250, 40)),
        (1, 0, 0)
    );
}

fn with_bucket(node: u64, bucket: StoreStatus) -> StatusInputs {
    let mut inputs = three_regions(&[1, 2, 3]);
    let response = inputs.statuses.get_mut(&NodeId(node)).unwrap();
    response.object_storage = Some(bucket);
    inputs
}

#[test]
fn failing_bucket_blocks_pushes_only_in_its_region() {
    let own = with_bucket(2, bucket([false, true, false])).evaluate();
    assert!(!own.healthy && !own.writable);
    assert!(own.reasons[0].contains("region r2 is failing (writes)"));
    assert!(own.reasons[0].ends_with("role/registry is not authorized"));
    assert_eq!(own.regions[0].object_storage, None);

    let mut other = with_bucket(3, bucket([true; 3]));
    other.statuses.values_mut().for_each(object_storage::redact);
    let other = other.evaluate();
    assert!(!other.healthy && other.writable);
    assert!(other.reasons[0].ends_with(": AccessDenied"));
}

#[test]
fn failing_deletes_warn_and_ownership_conflict_is_unhealthy() {
    let mut store = bucket([false, false, true]);
    let status = with_bucket(2, store.clone()).evaluate();
    assert!(status.healthy && status.writable);
    assert!(status.warnings[0].contains("failing deletes"));
    store.ownership_conflict = "the marker changed".to_owned();
    let status = with_bucket(2, store).evaluate();
    assert!(!status.healthy && status.writable);
    assert!(status.reasons[0].ends_with("the marker changed"));
}

#[test]
// Node 4 is a standby: a spare node in r2 that uses the same bucket as the active node.
fn standby_reports_state_of_its_region() {
    let mut inputs = with_bucket(2, bucket([false, true, false]));
    let standby = NodeStatusResponse {
        object_storage: Some(bucket([true, false, false])),
        ..NodeStatusResponse::default()
    };
    inputs.local_id = NodeId(4);
    inputs.statuses.insert(NodeId(4), standby);
    inputs.nodes.push(NodeInfo {
        role: Role::Standby,
        ..info(4, "r2")
    });
    assert!(!inputs.evaluate().writable);

    inputs.statuses.get_mut(&NodeId(2)).unwrap().object_storage = Some(bucket([false; 3]));
    let status = inputs.evaluate();
    assert!(status.healthy && status.writable);
    assert!(status.warnings[0].contains("cannot use the bucket (reads)"));

    inputs.nodes[1].draining = true;
    assert_eq!(inputs.evaluate().regions[1].state, State::Draining);
}

#[test]
fn full_metadata_volume_is_named_and_stops_pushes() {
    let mut inputs = three_regions(&[1, 2, 3]);
    let own = inputs.statuses.get_mut(&NodeId(2)).unwrap();
    (own.meta_total, own.meta_free) = (10 << 30, 1 << 20);
    let status = inputs.evaluate();
    assert!(!status.healthy && !status.writable);
    assert!(status.reasons[0].starts_with("the metadata volume of region r2 is full"));
}

#[test]
fn stalled_disk_is_named_and_fails_its_region() {
    let status = with_stalled_blobs(3).evaluate();
    assert!(!status.healthy && status.writable);
    assert_eq!(status.failure_tolerance, 0);
    assert!(status.regions[2].has_stalled_disk() && !status.regions[1].has_stalled_disk());
    let expected =
        "the blob volume of region r3 is stalled (node 0000000000000003, directory /data/blobs)";
    assert!(status.reasons[0].starts_with(expected), "{status:?}");
    assert_eq!(
        serde_json::to_value(&status).unwrap()["regions"][2]["nodes"][0]["stalled_volumes"],
        json!([{"kind": "blobs", "directory": "/data/blobs"}])
    );
    assert!(!with_stalled_blobs(2).evaluate().writable);
}

#[test]
fn stall_during_a_drill_is_reported_as_simulated() {
    let mut inputs = with_stalled_blobs(3);
    assert!(inputs.evaluate().reasons[0].ends_with("replace the node"));
    inputs.maintenance = Some(MaintenanceRecord {
        region: "r3".to_owned(),
        what: "stalled-disk".to_owned(),
        ..MaintenanceRecord::default()
    });
    assert!(inputs.evaluate().reasons[0].ends_with("a drill simulates the stall"));
}

#[test]
fn pushes_are_blocked_if_too_few_regions_can_acknowledge() {
    let mut inputs = with_stalled_blobs(1);
    inputs.statuses.remove(&NodeId(3));
    let status = inputs.evaluate();
    assert!(!status.writable && status.leader.is_some());
    let reason = status.reasons.last().unwrap();
    assert!(
        reason.contains("requires 2 regions, but only 1 can"),
        "{reason}"
    );
    inputs.policies[0].required = 1;
    assert!(inputs.evaluate().writable);
}

#[test]
fn stalled_node_does_not_claim_that_there_is_no_leader() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.raft.leader = None;
    assert!(inputs.evaluate().reasons[0].starts_with("no leader"));
    health_of(&mut inputs, 2).storage = Some(StorageHealth {
        stalled_metadata_volume: "/data/meta".to_owned(),
        ..StorageHealth::default()
    });
    let reason = &inputs.evaluate().reasons[0];
    assert!(reason.contains("cannot follow the leader"), "{reason}");
}

#[test]
fn a_standby_that_is_taking_over_stores_no_push() {
    let mut inputs = three_regions(&[1, 2, 3]);
    assert_eq!(inputs.storing_regions(&inputs.evaluate().regions).len(), 3);
    health_of(&mut inputs, 2).storage = Some(StorageHealth {
        is_taking_over: true,
        ..StorageHealth::default()
    });
    assert_eq!(inputs.storing_regions(&inputs.evaluate().regions).len(), 2);
}

#[test]
fn redacted_status_names_no_directory() {
    let mut inputs = with_stalled_blobs(3);
    inputs.is_for_admin = false;
    let status = inputs.evaluate();
    assert!(status.reasons[0].contains("r3 is stalled (node 0000000000000003)"));
    assert!(!serde_json::to_string(&status).unwrap().contains("/data"));
}

#[test]
fn stalled_witness_counts_as_failed() {
    let mut inputs = three_regions(&[1, 2, 3]);
    inputs.nodes[2].role = Role::Witness;
    assert_eq!(inputs.evaluate().failure_tolerance, 1);
    health_of(&mut inputs, 3).storage = Some(StorageHealth {
        stalled_metadata_volume: "/data/meta".to_owned(),
        ..StorageHealth::default()
    });
    let status = inputs.evaluate();
    assert_eq!(status.failure_tolerance, 0);
    assert!(status.reasons[0].starts_with("the metadata volume of region r3 is stalled"));
}

#[test]
fn stalled_standby_only_warns() {
    let mut inputs = with_stalled_blobs(4);
    inputs.nodes.push(NodeInfo {
        role: Role::Standby,
        ..info(4, "r3")
    });
    let status = inputs.evaluate();
    assert!(status.healthy && status.failure_tolerance == 1);
    assert!(status.warnings[0].contains("is stalled (node 0000000000000004"));
}
