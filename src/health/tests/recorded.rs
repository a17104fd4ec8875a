//! Compares the verdicts for a list of faults with those in `recorded.json`.
//!
//! Released programs read these fields and sentences. After an intended change, run
//! `ROADSTEAD_BLESS=1 cargo test --lib recorded_verdicts`, and review the difference.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::health::drills::DrillHistory;
use crate::health::inputs::StatusInputs;
use crate::health::round_trips::RoundTrips;
use crate::health::tests::fixtures::*;
use crate::health::tests::shares::{report_watermark, with_share};
use crate::health::types::PendingJoin;
use crate::model::addresses::AddressKey;
use crate::model::conditions::{Code, codes};
use crate::model::consumer::consumer;
use crate::model::expiry::{Expiry, ExpiryKind};
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::state::v1::{EncryptionRecord, MaintenanceRecord};
use crate::model::rollout::{Phase, Rollout};
use crate::model::topology::{NodeId, Role};
use crate::state::query::{GcPause, NodeInfo};

const RECORDED: &str = "src/health/tests/recorded.json";
const DAY_MS: u64 = 24 * 3600 * 1000;

fn status_of(inputs: &mut StatusInputs, node: u64) -> &mut pb::NodeStatusResponse {
    inputs.statuses.entry(NodeId(node)).or_default()
}

fn stop(inputs: &mut StatusInputs, nodes: &[u64]) {
    inputs.statuses.retain(|id, _| !nodes.contains(&id.0));
}

/// Adds node 4, which responds.
fn add(inputs: &mut StatusInputs, region: &str, role: Role) {
    inputs.nodes.push(NodeInfo {
        role,
        ..info(4, region)
    });
    status_of(inputs, 4).applied = 43;
}

fn report(inputs: &mut StatusInputs, node: u64, report: Value) {
    let report = serde_json::from_value(report).unwrap();
    inputs.reports.insert(NodeId(node), report);
}

/// Adds a condition that the node reports about itself.
fn report_condition(inputs: &mut StatusInputs, node: u64, code: Code, message: &str) {
    let id = NodeId(node);
    let condition = code.of_region(format!("r{node}"), [id], message);
    inputs.reported.entry(id).or_default().push(condition);
}

fn halt(inputs: &mut StatusInputs, node: u64) {
    let halt = json!({"index": 43, "kind": "PutManifest", "cause": "a panic"});
    report(inputs, node, json!({"halt": halt}));
}

fn stall(inputs: &mut StatusInputs, node: u64, blobs: &str, metadata: &str) {
    health_of(inputs, node).storage = Some(pb::StorageHealth {
        stalled_blob_volume: blobs.to_owned(),
        stalled_metadata_volume: metadata.to_owned(),
        ..Default::default()
    });
}

fn certificate(inputs: &mut StatusInputs, node: u64, is_for_clients: bool, days: u64) {
    inputs.now_ms = 360 * DAY_MS;
    status_of(inputs, node).certificates = vec![pb::CertificateStatus {
        not_after_ms: days * DAY_MS,
        is_for_clients,
        ..Default::default()
    }];
}

fn rival(inputs: &mut StatusInputs, has_quorum: bool, is_excluded: bool) {
    health_of(inputs, 3).rivals = vec![pb::Rival {
        address: "192.0.2.9:5010".to_owned(),
        has_quorum,
        is_excluded,
    }];
}

fn rollout(inputs: &mut StatusInputs, phase: Phase) {
    inputs.rollouts.push(Rollout {
        region: "r3".to_owned(),
        revision: "a-b".to_owned(),
        phase,
        regressions: vec!["its URL returns 404".to_owned()],
        ..Rollout::default()
    });
}

fn route(node: u64, relays: &[u64]) -> pb::PeerRoute {
    let relays = relays.to_vec();
    pb::PeerRoute { node, relays }
}

/// Sets the size and the free space of the blob volume and of the metadata volume, in MiB.
fn disks(inputs: &mut StatusInputs, node: u64, [total, free, meta_total, meta_free]: [u64; 4]) {
    let it = status_of(inputs, node);
    (it.disk_total, it.disk_free) = (total << 20, free << 20);
    (it.meta_total, it.meta_free) = (meta_total << 20, meta_free << 20);
}

/// A change to r2's view of three voters that r1 leads.
type Fault = fn(&mut StatusInputs);

const FAULTS: &[(&str, Fault)] = &[
    ("none", |_| ()),
    ("a follower is down", |it| stop(it, &[3])),
    ("a new region waits for its first fill", |it| {
        status_of(it, 2).first_fill = Some(pb::FirstFill {
            done_images: 12,
            total_images: 100,
            bytes_left: 3 << 20,
            ..Default::default()
        });
    }),
    ("two regions cannot reach an address", |it| {
        let url = "https://r3.example";
        status_of(it, 3).registry_urls = vec![url.to_owned()];
        for node in [1, 2] {
            let reached = &mut it
                .reports
                .entry(NodeId(node))
                .or_default()
                .reached_addresses;
            reached.insert(
                AddressKey::of(url),
                Some("the request timed out".to_owned()),
            );
        }
    }),
    ("a node fails requests without a known cause", |it| {
        let errors = |requests, most| json!({"requests": requests, "affects_most": most, "last_cause": "a bug in team/app"});
        let errors = [errors("pulls", false), errors("pushes", true)];
        report(it, 3, json!({"unexplained_errors": errors}));
    }),
    ("a blob volume is failing", |it| {
        stall(it, 3, "/data/blobs", "");
        let fault = json!({"directory": "/data/blobs/staging", "error": "Read-only file system (os error 30)"});
        report(
            it,
            3,
            json!({"blob_volume_fault": fault, "has_lease": true}),
        );
    }),
    ("a scheduled drill is overdue", |inputs| {
        let drills = std::mem::take(&mut inputs.drills);
        inputs.drills = drills.with_overdue(["r3".to_owned()].into());
    }),
    ("a drill found an unreadable image", |inputs| {
        let report = json!({
            "id": "d-1", "scenario": "region-down", "region": "r2", "began_ms": 0, "passed": true,
            "problems": [], "images": {"unreadable": 1},
        });
        inputs.drills = DrillHistory::read(vec![(report.to_string().into(), Default::default())]);
    }),
    ("the leader is down", |it| stop(it, &[1])),
    ("no quorum", |it| stop(it, &[1, 3])),
    ("no quorum for linearizable reads", |it| {
        it.linearizable_prefixes.insert("team".to_owned());
        stop(it, &[1, 3]);
    }),
    ("no quorum for logins", |it| {
        report(it, 2, json!({"logins_need_quorum": true}));
        report_condition(
            it,
            2,
            codes::LOGINS_STALE,
            "region r2 refuses private pulls",
        );
        stop(it, &[1, 3]);
    }),
    ("no contact with the quorum", |it| it.raft.writable = false),
    ("not joined", |it| {
        (it.raft.leader, it.raft.voters) = (None, Vec::new());
    }),
    ("stale", |it| it.is_stale = true),
    ("a voter is joining", |it| it.raft.voters.truncate(2)),
    ("a region is draining", |it| it.nodes[2].draining = true),
    ("a region is gone", |it| it.nodes[2].gone = true),
    ("no inventory", |it| it.nodes[1].listed = false),
    ("this node is stopping", |it| {
        status_of(it, 2).is_stopping = true;
    }),
    ("a voter is stopping", |it| {
        status_of(it, 3).is_stopping = true;
    }),
    ("a learner is down", |it| {
        add(it, "r4", Role::Learner);
        stop(it, &[4]);
    }),
    ("a standby is down", |it| {
        add(it, "r3", Role::Standby);
        stop(it, &[4]);
    }),
    ("only a standby is up", |it| {
        add(it, "r3", Role::Standby);
        stop(it, &[3]);
    }),
    ("two voters and a learner", |it| {
        it.nodes[2].role = Role::Learner;
        it.raft.voters.truncate(2);
    }),
    ("the arbiter is ready", |it| *it = with_arbiter(&[1, 2])),
    ("the arbiter is unreachable", |it| {
        *it = with_arbiter(&[1, 2]);
        lose_arbiter(it, 1);
    }),
    ("only one voter has an arbiter", |it| {
        *it = with_arbiter(&[1, 2]);
        it.raft.has_arbiter = false;
        arbiter_of(it, 2).object = 0;
        status_of(it, 1).arbiter = None;
    }),
    ("a standby has no arbiter", |it| {
        *it = with_arbiter(&[1, 2]);
        add(it, "r1", Role::Standby);
    }),
    ("the arbiter cannot be replaced", |it| {
        *it = with_arbiter(&[1, 2]);
        arbiter_of(it, 1).set_state(pb::ArbiterState::Missing);
        arbiter_of(it, 1).enrollment_problem = "the leader cannot create the object".to_owned();
    }),
    ("the arbiter awaits the end of an upgrade", |it| {
        *it = with_arbiter(&[1, 2]);
        (it.raft.has_arbiter, it.supports_arbiter) = (false, false);
    }),
    ("this region holds the arbiter", |it| {
        *it = with_arbiter(&[2]);
        it.raft.leader = Some(NodeId(2));
        hold_arbiter(it, 2, 2);
    }),
    ("a lost region holds the arbiter", |it| {
        *it = with_arbiter(&[2]);
        hold_arbiter(it, 2, 1);
    }),
    ("a witness and one data region", |it| {
        it.nodes[0].role = Role::Witness;
        stop(it, &[3]);
    }),
    ("a replacement is awaited", |it| {
        it.awaited.push(info(4, "r4"));
    }),
    ("a join is pending", |it| {
        it.pending_joins.push(PendingJoin {
            region: "r4".to_owned(),
            role: Role::Voter,
            has_certificate: false,
        });
    }),
    ("this node has halted", |it| halt(it, 2)),
    ("another node has halted", |it| halt(it, 3)),
    ("all nodes have halted", |it| {
        (1..=3).for_each(|node| halt(it, node));
    }),
    ("a link is broken", |it| {
        health_of(it, 2).routes = vec![route(1, &[]), route(3, &[1])];
    }),
    ("a voter gets no updates", |it| {
        health_of(it, 1).routes = vec![route(2, &[])];
    }),
    ("an address rejects calls", |it| {
        it.rejecting_addresses = vec!["192.0.2.3:5010".to_owned()];
    }),
    ("voters are far apart", |it| {
        it.peer_address = "192.0.2.2:5010".to_owned();
        status_of(it, 2).round_trips[0].microseconds = 400_000;
        it.round_trips = RoundTrips::from_statuses(&it.statuses);
    }),
    ("a clock is wrong", |it| {
        it.clock_offsets_ms = [(1, 0), (2, 0), (3, 60_000)]
            .map(|(id, ms)| (NodeId(id), ms))
            .into();
    }),
    ("a rival has a quorum", |it| rival(it, true, false)),
    ("a rival has no quorum", |it| rival(it, false, false)),
    ("an excluded node returned", |it| rival(it, false, true)),
    ("this disk is full", |it| {
        disks(it, 2, [99_000, 9, 9000, 5000])
    }),
    ("a shared disk is full", |it| {
        disks(it, 2, [99_000, 9, 99_000, 9]);
    }),
    ("another disk is full", |it| disks(it, 3, [99_000, 9, 0, 0])),
    ("the metadata volume is full", |it| {
        disks(it, 2, [0, 0, 9000, 1]);
    }),
    ("the metadata volume is low", |it| {
        disks(it, 2, [0, 0, 20_000, 3000]);
    }),
    ("a standby's disk is full", |it| {
        add(it, "r3", Role::Standby);
        disks(it, 4, [99_000, 9, 0, 0]);
    }),
    ("this blob volume is stalled", |it| stall(it, 2, "/b", "")),
    ("this metadata volume is stalled", |it| {
        it.raft.leader = None;
        stall(it, 2, "", "/m");
    }),
    ("a blob volume is not mounted", |it| {
        stall(it, 3, "/b", "");
        status_of(it, 3).is_blob_volume_absent = true;
    }),
    ("a standby is stalled", |it| {
        add(it, "r3", Role::Standby);
        stall(it, 4, "/b", "");
    }),
    ("this bucket is failing", |it| {
        status_of(it, 2).object_storage = Some(bucket([true, true, false]));
    }),
    ("deletes are failing", |it| {
        status_of(it, 3).object_storage = Some(bucket([false, false, true]));
    }),
    ("a standby cannot use the bucket", |it| {
        add(it, "r3", Role::Standby);
        status_of(it, 3).object_storage = Some(bucket([false; 3]));
        status_of(it, 4).object_storage = Some(bucket([true, false, false]));
    }),
    ("a bucket has two owners", |it| {
        status_of(it, 2).object_storage = Some(pb::StoreStatus {
            ownership_conflict: "the marker changed".to_owned(),
            ..bucket([false; 3])
        });
    }),
    ("two regions share a bucket", |it| {
        it.stores = [1, 3].map(|id| (NodeId(id), "s3://a".to_owned())).into();
    }),
    ("a snapshot is overdue", |it| {
        let status = status_of(it, 3);
        (status.log_bytes, status.log_bytes_since_snapshot) = (Some(1 << 30), 1 << 30);
    }),
    ("a blob has no working replica", |it| {
        it.placements.push(placement(&[3], 1, 50));
        stop(it, &[3]);
    }),
    ("blobs are lost", |it| {
        it.lost_blobs = 2;
        status_of(it, 3).scrub.get_or_insert_default().lost = 2;
    }),
    ("repair is in progress", |it| {
        it.under_replicated = 3;
        status_of(it, 1).is_repair_stalled = Some(false);
    }),
    ("repair has stalled", |it| {
        it.under_replicated = 3;
        status_of(it, 1).is_repair_stalled = Some(true);
    }),
    ("a region is behind", |inputs| {
        *inputs = with_share(&[1, 2, 3, 4], 9, 1);
        report_watermark(inputs, 2, 10);
    }),
    ("a push is under-replicated", |it| {
        it.under_replicated_pushes = 1;
    }),
    ("a prefix cannot meet its ack", |it| {
        it.policies.push(policy("team", "r1,r3"));
        stop(it, &[3]);
    }),
    ("settings name a removed region", |it| {
        it.policies.push(policy("team", "r1,r2,r9"));
        it.preferred_leader = Some("r9".to_owned());
        it.warm_regions.insert("r9".to_owned());
    }),
    ("a policy is being applied", |it| it.is_recounting = true),
    ("a prefix is frozen", |it| it.frozen.push("team".to_owned())),
    ("everything is frozen", |it| it.frozen.push("*".to_owned())),
    ("maintenance", |it| {
        it.maintenance = Some(MaintenanceRecord {
            region: "r3".to_owned(),
            what: "maintenance".to_owned(),
            actor: "ann".to_owned(),
            ..Default::default()
        });
    }),
    ("garbage collection is paused", |it| {
        let (actor, at_ms) = ("ann".to_owned(), 1);
        it.gc_pause = Some(GcPause { actor, at_ms });
    }),
    ("a rollout is verifying", |it| rollout(it, Phase::Verifying)),
    ("a rollout has failed", |it| rollout(it, Phase::Failed)),
    ("this registry certificate has expired", |it| {
        certificate(it, 2, true, 350);
    }),
    ("a peer certificate has expired", |it| {
        certificate(it, 3, false, 350);
    }),
    ("a certificate expires soon", |it| {
        certificate(it, 3, true, 365);
    }),
    ("a robot expires soon", |it| {
        let subject = "account ci".to_owned();
        let expiry = Expiry::new(ExpiryKind::Account, subject, DAY_MS, "extend it");
        it.expiries.push(expiry);
    }),
    ("a key file lacks the key", |it| {
        it.encryption = Some(EncryptionRecord {
            key_id: "k1".to_owned(),
            erase_up_to: 7,
            ..Default::default()
        });
        for node in [1, 2] {
            status_of(it, node).secrets_keys = vec!["k1".to_owned()];
        }
    }),
    ("secrets are not encrypted", |it| {
        status_of(it, 3).secrets_keys = vec!["k1".to_owned()];
    }),
    ("a credential was discarded", |it| {
        it.lost_credentials.push("webhook chat".to_owned());
    }),
    ("a signer is weak", |it| {
        it.weak_signers.push("change the identity".to_owned());
    }),
    ("an upstream is failing", |it| {
        status_of(it, 3).upstream_troubles = vec!["hub returned 503".to_owned()];
    }),
    ("a job and a rule are failing", |it| {
        it.failing_transfers = 1;
        status_of(it, 1).jobs = vec![pb::JobStatus {
            name: "retention".to_owned(),
            active: true,
            consecutive_failures: 2,
            ..Default::default()
        }];
    }),
    ("reports need attention", |it| {
        (it.overdue_reports, it.denied_reports, it.unfetched_images) = (1, 2, 3);
    }),
    ("consumers lack a path", |it| {
        it.consumers = vec![consumer("a", "r2 !r3"), consumer("b", "!r1")];
    }),
    ("test overrides are set", |it| {
        status_of(it, 3).test_overrides = vec!["ROADSTEAD_TEST__DAY".to_owned()];
    }),
    ("a node runs an older release", |it| {
        let status = status_of(it, 3);
        status.command_version = 17;
        status.version = "0.7.0".to_owned();
    }),
    ("a node waits for the migration", |it| {
        report_condition(it, 1, codes::MIGRATION_WAITING, "region r3 runs 0.7.0");
    }),
    ("a node reports on itself", |it| {
        report(it, 3, json!({}));
        for (code, message) in [
            (
                codes::DISK_NEARLY_FULL,
                "the disk of region r3 is nearly full",
            ),
            (
                codes::LOGINS_FAILING,
                "region r3 rejected credentials of ci",
            ),
            (
                codes::ADOPTED_BLOBS,
                "region r3 has adopted the blobs of another cluster",
            ),
        ] {
            report_condition(it, 3, code, message);
        }
    }),
];

/// Returns the verdicts, without the fields that are empty or have their healthy value.
fn verdicts(inputs: &StatusInputs) -> Value {
    let verdict = inputs.verdict();
    let (mut status, conditions) = (verdict.status.clone(), &verdict.conditions);
    let own = status.regions.iter().find(|it| it.name == "r2").unwrap();
    let checks = inputs.check_own_region(&verdict, own).into_iter();
    let checks =
        checks.filter_map(|(check, it)| Some((format!("{check:?}"), it.problem()?.to_owned())));
    let checks = BTreeMap::from_iter(checks);
    let serving = inputs.service_by_region(conditions).into_iter();
    let serving = serving.map(|(region, mut it)| {
        it.causes.sort();
        let (pulls, pushes) = (it.pulls.as_str(), it.pushes.as_str());
        let text = format!(
            "{region}: pulls {pulls}, pushes {pushes} {}",
            it.causes.join(" ")
        );
        text.trim().to_owned()
    });
    let serving = Vec::from_iter(serving).join("; ");
    let summary = format!(
        "healthy {}, writable {}, pulls {}, tolerance {}",
        status.healthy,
        status.writable,
        inputs.pulls(conditions).as_str(),
        status.failure_tolerance
    );
    status.warnings.sort();
    // Clients show the first reason alone where space is short.
    status.reasons.get_mut(1..).unwrap_or_default().sort();
    let mut all = json!({"summary": summary, "serving": serving, "reasons": status.reasons, "warnings": status.warnings, "rollout checks": checks});
    let fields = all.as_object_mut().unwrap();
    fields.retain(|_, it| *it != json!([]) && *it != json!({}));
    all
}

#[test]
fn recorded_verdicts_are_unchanged() {
    let mut current = BTreeMap::new();
    for (name, apply) in FAULTS {
        let mut inputs = three_regions(&[1, 2, 3]);
        apply(&mut inputs);
        let for_admin = verdicts(&inputs);
        crate::health::collect::gather::redact(&mut inputs);
        let for_others = verdicts(&inputs);
        if for_others != for_admin {
            current.insert(format!("{name}, without *:admin"), for_others);
        }
        current.insert((*name).to_owned(), for_admin);
    }
    let path = format!("{}/{RECORDED}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("ROADSTEAD_BLESS").is_some() {
        std::fs::write(&path, format!("{:#}\n", json!(current))).unwrap();
    }
    let recorded = std::fs::read(path).unwrap();
    let recorded: BTreeMap<String, Value> = serde_json::from_slice(&recorded).unwrap();
    for (name, verdicts) in &current {
        assert_eq!(Some(verdicts), recorded.get(name), "{name}");
    }
    assert_eq!(current.len(), recorded.len());
}
