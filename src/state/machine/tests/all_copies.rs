//! Tests of `copies=all`: every region receives each blob, but only three replicas are required.

use crate::model::policy::{ALL_COPIES, Prefix};
use crate::model::topology::RegionName;
use crate::state::machine::tests::policies::{finish_recount, set};
use crate::state::machine::tests::replica::*;
use crate::state::machine::tests::replica_targets::copies;
use crate::state::machine::version::{VERSION_WITH_SAFE_DEFAULTS, of_command};
use crate::state::query::ReplicaOutlook;

fn region(number: u64) -> RegionName {
    format!("r{number}").parse().unwrap()
}

/// Adds live data regions to the three of `replica`, until there are `count`.
fn grow(replica: &mut Replica, count: u64) {
    let ids = Vec::from_iter(1..=count);
    let members = Vec::from_iter(ids.iter().map(|id| (*id, *id, Role::Voter)));
    replica.set_members(&ids, &members);
    for id in 4..=count {
        replica.propose(id, pb::command::Body::Boot(pb::Boot::default()));
        replica.propose(id, pb::command::Body::Listed(pb::Listed {}));
    }
}

fn outlook(replica: &Replica, blob: u8, number: u64) -> ReplicaOutlook {
    let view = replica.view();
    let blob = view.blob(&digest(blob)).unwrap().unwrap();
    view.replica_outlook(&blob, &region(number)).unwrap()
}

#[test]
fn blob_with_three_replicas_is_behind_but_not_under_replicated() {
    for prefix in ["*", "app"] {
        let mut replica = Replica::new();
        grow(&mut replica, 9);
        replica.propose_ok(set(prefix, copies(ALL_COPIES)));
        finish_recount(&mut replica);
        replica.propose_ok(put(push("app", 100, &["v"], &[7])));
        assert_eq!(replica.view().under_replicated().unwrap(), 1);
        replica.propose(3, add_holder(7, 3));
        let view = replica.view();
        assert_eq!(view.under_replicated().unwrap(), 0);
        assert_eq!(view.under_replicated_without(NodeId(9)).unwrap().blobs, 0);
        assert_eq!(view.under_replicated_without(NodeId(1)).unwrap().blobs, 1);
        let shares = view.region_shares().unwrap();
        assert_eq!(shares[&region(3)].stored_bytes, 7);
        assert_eq!(shares[&region(3)].wanted_blobs, 0);
        assert_eq!(shares[&region(9)].stored_blobs, 0);
        assert_eq!(shares[&region(9)].wanted_bytes, 7);
        assert_eq!(view.bytes_for_new_region(&region(10)).unwrap(), (7, 7));

        replica.propose(4, add_holder(7, 4));
        let blocking = replica.view().under_replicated_without(NodeId(1)).unwrap();
        assert_eq!(blocking.blobs, 0, "five empty regions block no removal");
    }
}

#[test]
fn outlook_promises_only_replicas_that_will_come() {
    let mut replica = Replica::new();
    replica.propose_ok(put(push("three", 100, &["v"], &[1])));
    assert_eq!(outlook(&replica, 1, 3), ReplicaOutlook::Expected);
    grow(&mut replica, 5);
    assert_eq!(outlook(&replica, 1, 1), ReplicaOutlook::Stored);
    assert_eq!(outlook(&replica, 1, 4), ReplicaOutlook::Possible);
    replica.propose(3, add_holder(1, 3));
    assert_eq!(outlook(&replica, 1, 4), ReplicaOutlook::Never);

    let resident = pb::PolicyRecord {
        regions: ["r1", "r2", "r3", "r4"].map(str::to_owned).into(),
        ..copies(ALL_COPIES)
    };
    replica.propose_ok(set("eu", resident));
    finish_recount(&mut replica);
    replica.propose_ok(put(push("eu/app", 101, &["v"], &[2])));
    replica.propose(3, add_holder(2, 3));
    assert_eq!(replica.view().under_replicated().unwrap(), 0);
    assert_eq!(outlook(&replica, 2, 4), ReplicaOutlook::Expected);
    assert_eq!(outlook(&replica, 2, 5), ReplicaOutlook::Never);
    let view = replica.view();
    assert_eq!(view.region_shares().unwrap()[&region(4)].wanted_bytes, 2);
    assert_eq!(view.bytes_for_new_region(&region(6)).unwrap(), (0, 3));
}

#[test]
fn finalizing_changes_the_default_without_starting_transfers() {
    for (regions, explicit, expected) in [
        (3, None, (ALL_COPIES, None)),
        (4, None, (3, Some("*"))),
        (3, Some(2), (2, Some("*"))),
        (5, Some(4), (4, Some("*"))),
    ] {
        let mut replica = Replica::with_version(VERSION_WITH_SAFE_DEFAULTS - 1);
        grow(&mut replica, regions);
        if let Some(number) = explicit {
            replica.propose_ok(set("*", copies(number)));
        }
        let kept = replica.view().copies_kept_at_finalize().unwrap();
        assert_eq!(kept, (regions == 4).then_some(3));
        let to = COMMAND_VERSION;
        replica.propose_ok(pb::command::Body::RaiseVersion(pb::RaiseVersion { to }));
        let view = replica.view();
        let policy = view.policy(&Prefix::All).unwrap().copies;
        assert_eq!((policy.value, policy.from.as_deref()), expected);
        assert_eq!(view.policy_defaults().unwrap().copies, ALL_COPIES);
        assert_eq!(view.copies_kept_at_finalize().unwrap(), None);
    }
}

#[test]
fn awaited_region_counts_at_finalize() {
    let mut replica = Replica::with_version(VERSION_WITH_SAFE_DEFAULTS - 1);
    replica.propose_ok(pb::command::Body::AwaitRegion(pb::AwaitRegion {
        region: "r4".to_owned(),
        settings: Some(pb::RegionSettings {
            role: pb::Role::Voter.into(),
            ..Default::default()
        }),
    }));
    assert_eq!(replica.view().copies_kept_at_finalize().unwrap(), Some(3));
}

#[test]
fn all_needs_a_finalized_upgrade() {
    let needed = of_command(&set("app", copies(ALL_COPIES)));
    assert_eq!(needed, VERSION_WITH_SAFE_DEFAULTS);
    assert!(of_command(&set("app", copies(7))) < needed);
}
