//! Status inputs for three regions, which the tests of other modules also use.

use std::collections::BTreeMap;

use crate::consensus::{Profile, RaftStatus};
use crate::health::inputs::StatusInputs;
use crate::health::round_trips::RoundTrips;
use crate::health::statuses::NodeStatuses;
use crate::health::types::{StateHash, Status};
use crate::model::policy::{CopyRules, Regions, ReplicaRequirements};
use crate::model::proto::peer::v1::{
    ArbiterState, ArbiterStatus, Health, NodeStatusResponse, RoundTrip, StorageHealth,
    StoreOperationStatus, StoreStatus,
};
use crate::model::topology::{NodeId, Role};
use crate::state::query::{AckPolicy, NodeInfo, Placement};

pub fn info(id: u64, region: &str) -> NodeInfo {
    let peer = format!("127.0.0.1:501{id}");
    NodeInfo {
        boot: 1,
        // The node has checked its blob files against the metadata since it started.
        listed: true,
        version: "0.1.0".to_owned(),
        ..NodeInfo::new(NodeId(id), region.parse().unwrap(), &peer, Role::Voter)
    }
}

/// Returns `count` voters with IDs from 1, in the regions r1, r2 and so on.
pub fn voters(count: u64) -> Vec<NodeInfo> {
    (1..=count).map(|id| info(id, &format!("r{id}"))).collect()
}

pub fn policy(prefix: &str, regions: &str) -> AckPolicy {
    AckPolicy {
        prefix: prefix.parse().unwrap(),
        ack: 2,
        required: 2,
        regions: regions.parse().unwrap(),
        sets_regions: regions != "*",
    }
}

pub fn placement(holders: &[u64], blobs: u64, bytes: u64) -> Placement {
    Placement {
        holders: holders.iter().copied().map(NodeId).collect(),
        wanted: ReplicaRequirements::default(),
        blobs,
        bytes,
    }
}

/// Returns r2's view of three regions that r1 leads, where only the `reachable` nodes respond.
pub fn three_regions(reachable: &[u64]) -> StatusInputs {
    let response = |id: &u64| {
        let to_r1 = RoundTrip {
            node: 1,
            microseconds: 1240,
        };
        let response = NodeStatusResponse {
            applied: 40 + id,
            round_trips: if *id == 2 { vec![to_r1] } else { Vec::new() },
            ..NodeStatusResponse::default()
        };
        (NodeId(*id), response)
    };
    let statuses: NodeStatuses = reachable.iter().map(response).collect();
    StatusInputs {
        local_id: NodeId(2),
        cluster: None,
        state_hash: StateHash {
            index: 0,
            hash: String::new(),
        },
        raft: RaftStatus {
            leader: Some(NodeId(1)),
            term: 3,
            applied: 42,
            last_log: 43,
            voters: vec![NodeId(1), NodeId(2), NodeId(3)],
            has_arbiter: false,
            members: Vec::new(),
            writable: true,
            progress: vec![(NodeId(3), 39, None)],
        },
        nodes: voters(3),
        round_trips: RoundTrips::from_statuses(&statuses),
        statuses,
        stores: BTreeMap::new(),
        placements: vec![placement(&[1, 2, 3], 9, 900)],
        under_replicated: 0,
        shares: BTreeMap::new(),
        given_up_blobs: 0,
        lost_blobs: 0,
        awaited_blobs: 0,
        returning: Default::default(),
        survivors: Default::default(),
        waiting_nodes: Default::default(),
        drills: Default::default(),
        awaited: Vec::new(),
        placement_rules: CopyRules {
            copies: 3,
            regions: Regions::Any,
            data_regions: voters(3).into_iter().map(|node| node.region).collect(),
            ..CopyRules::default()
        },
        under_replicated_pushes: 0,
        policies: vec![policy("*", "*")],
        is_recounting: false,
        rejecting_addresses: Vec::new(),
        has_upstreams: false,
        pending_joins: Vec::new(),
        failing_transfers: 0,
        overdue_reports: 0,
        denied_reports: 0,
        weak_signers: Vec::new(),
        frozen: Vec::new(),
        has_safe_defaults: true,
        supports_arbiter: true,
        stored_conditions: Vec::new(),
        unfetched_images: 0,
        missing_upstreams: Vec::new(),
        warm_regions: Default::default(),
        reported: BTreeMap::new(),
        nearly_full_quotas: Vec::new(),
        rollouts: Vec::new(),
        reports: BTreeMap::new(),
        expiries: Vec::new(),
        consumers: Vec::new(),
        linearizable_prefixes: Default::default(),
        is_stale: false,
        now_ms: 0,
        log_time_ms: 0,
        reconnecting: Default::default(),
        profile: Profile::Local,
        preferred_leader: None,
        gc_pause: None,
        last_backups: Default::default(),
        maintenance: None,
        encryption: None,
        lost_credentials: Vec::new(),
        clock_offsets_ms: BTreeMap::new(),
        peer_address: "127.0.0.1:5012".to_owned(),
        is_for_admin: true,
    }
}

pub fn sample() -> Status {
    three_regions(&[1, 2, 3]).evaluate()
}

pub fn sample_without_the_leader() -> Status {
    three_regions(&[2, 3]).evaluate()
}

/// Returns three voters and the learner r4, which responds if it is in `reachable`.
pub fn with_learner(reachable: &[u64]) -> StatusInputs {
    let mut inputs = three_regions(reachable);
    inputs.nodes.push(NodeInfo {
        role: Role::Learner,
        ..info(4, "r4")
    });
    inputs
        .placement_rules
        .data_regions
        .insert("r4".parse().unwrap());
    inputs
}

/// Returns r2's view of two voters with a released arbiter and `on-unmet=accept`, which r1 leads.
pub fn with_arbiter(reachable: &[u64]) -> StatusInputs {
    let mut inputs = three_regions(reachable);
    inputs.nodes.truncate(2);
    inputs.raft.voters.truncate(2);
    inputs.raft.progress.clear();
    inputs.raft.has_arbiter = true;
    inputs.placements = vec![placement(&[1, 2], 9, 900)];
    inputs.placement_rules.data_regions = voters(2).into_iter().map(|node| node.region).collect();
    inputs.policies[0].required = 1;
    for status in inputs.statuses.values_mut() {
        status.arbiter = Some(ArbiterStatus {
            location: "s3://third/site".to_owned(),
            object: 7,
            state: ArbiterState::Usable.into(),
            counter: Some(4),
            is_boot_applied: true,
            ..ArbiterStatus::default()
        });
    }
    inputs
}

pub fn arbiter_of(inputs: &mut StatusInputs, node: u64) -> &mut ArbiterStatus {
    let status = inputs.statuses.entry(NodeId(node)).or_default();
    status.arbiter.get_or_insert_default()
}

/// Lets `node` report a newer record, in which `holder` holds the arbiter.
pub fn hold_arbiter(inputs: &mut StatusInputs, node: u64, holder: u64) {
    let report = arbiter_of(inputs, node);
    report.counter = Some(5);
    report.holder = holder;
    report.is_alone = node == holder;
}

/// Lets `node` report that the arbiter's store denies its requests.
pub fn lose_arbiter(inputs: &mut StatusInputs, node: u64) {
    let report = arbiter_of(inputs, node);
    report.set_state(ArbiterState::Unreachable);
    report.problem = "a request to the store failed: role/registry is not authorized".to_owned();
}

#[track_caller]
pub fn assert_line(lines: &[String], text: &str) {
    assert!(
        lines.iter().any(|line| line.contains(text)),
        "{text:?} in {lines:?}"
    );
}

pub fn health_of(inputs: &mut StatusInputs, node: u64) -> &mut Health {
    let status = inputs.statuses.entry(NodeId(node)).or_default();
    status.health.get_or_insert_default()
}

pub fn with_stalled_blobs(node: u64) -> StatusInputs {
    let mut inputs = three_regions(&[1, 2, 3]);
    health_of(&mut inputs, node).storage = Some(StorageHealth {
        stalled_blob_volume: "/data/blobs".to_owned(),
        ..StorageHealth::default()
    });
    inputs
}

/// Returns a bucket whose reads, writes and deletes fail as given.
pub fn bucket(failing: [bool; 3]) -> StoreStatus {
    let [read, write, delete] = failing.map(|failing| {
        Some(StoreOperationStatus {
            checked: true,
            failing,
            failures: 1,
            last_error: "AccessDenied: role/registry is not authorized".to_owned(),
            last_error_code: "AccessDenied".to_owned(),
            last_error_ms: 1,
        })
    });
    StoreStatus {
        read,
        write,
        delete,
        ownership_conflict: String::new(),
    }
}
