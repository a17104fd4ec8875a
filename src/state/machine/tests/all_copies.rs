//! Tests of `copies=all`: every region receives each blob, but only three replicas are required.

use crate::model::policy::{ALL_COPIES, Prefix};
use crate::model::topology::RegionName;
use crate::state::machine::tests::leaving::drain;
use crate::state::machine::tests::policies::{finish_recount, set};
use crate::state::machine::tests::replica::*;
use crate::state::machine::tests::replica_targets::copies;
use crate::state::machine::version::{VERSION_WITH_SAFE_DEFAULTS, of_command};
use crate::state::query::{ReplicaOutlook, Serving};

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

/// Returns a cluster of `count` regions with `copies=all`, in which r1 to r3 have blob 7 of `app`.
fn with_three_replicas(count: u64) -> Replica {
    let mut replica = Replica::new();
    grow(&mut replica, count);
    replica.propose_ok(set("*", copies(ALL_COPIES)));
    replica.propose_ok(put(push("app", 100, &["v"], &[7])));
    replica.propose(3, add_holder(7, 3));
    replica
}

/// Returns the number of blobs that block the removal of `node`.
fn blocking(replica: &Replica, node: u64) -> u64 {
    let blocking = replica.view().under_replicated_without(NodeId(node));
    blocking.unwrap().blobs
}

/// Drains `node`, and returns whether its removal is accepted.
fn is_removed(replica: &mut Replica, node: u64) -> bool {
    replica.propose_ok(drain(node));
    let remove = pb::command::Body::Remove(pb::Remove {
        node,
        forced: false,
        vouches_for_nothing: true,
    });
    is_done(&replica.propose(3, remove))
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
        assert_eq!(blocking(&replica, 1), 1);
        replica.propose(3, add_holder(7, 3));
        let view = replica.view();
        assert_eq!(view.under_replicated().unwrap(), 0);
        assert_eq!(blocking(&replica, 9), 0);
        assert_eq!(blocking(&replica, 1), 0, "empty regions block no removal");
        let shares = view.region_shares().unwrap();
        assert_eq!(shares[&region(3)].stored_bytes, 7);
        assert_eq!(shares[&region(3)].wanted_blobs, 0);
        assert_eq!(shares[&region(9)].stored_blobs, 0);
        assert_eq!(shares[&region(9)].wanted_bytes, 7);
        assert_eq!(view.bytes_for_new_region(&region(10)).unwrap(), (7, 7));
    }
}

#[test]
fn removal_leaves_two_replicas_if_the_other_regions_are_behind() {
    for regions in 3..=5 {
        let mut replica = with_three_replicas(regions);
        let behind = BTreeSet::from_iter((4..=regions).map(region));
        let exposed = u64::from(regions > 3);
        let preview = replica.view().left_under_replicated_by(NodeId(1)).unwrap();
        assert_eq!(preview, (exposed, behind));
        assert!(is_removed(&mut replica, 1), "{regions} regions");
        assert_eq!(replica.view().under_replicated().unwrap(), exposed);
        // Only a cluster that shrinks to one region is left with one replica.
        assert_eq!(is_removed(&mut replica, 2), regions == 3);
    }
}

#[test]
fn removal_warns_only_if_it_leaves_fewer_than_three_replicas() {
    let mut replica = with_three_replicas(5);
    let exposed = |replica: &Replica, node: u64| {
        let preview = replica.view().left_under_replicated_by(NodeId(node));
        preview.unwrap().0
    };
    assert_eq!(exposed(&replica, 5), 0);
    replica.propose(4, add_holder(7, 4));
    assert_eq!(exposed(&replica, 1), 0);
}

#[test]
fn removal_keeps_the_replicas_that_a_policy_names() {
    let ack = pb::PolicyRecord {
        ack: Some(3),
        ..Default::default()
    };
    for prefix in ["*", "app"] {
        for policy in [copies(3), ack.clone()] {
            let mut replica = with_three_replicas(4);
            replica.propose_ok(set(prefix, policy));
            finish_recount(&mut replica);
            let preview = replica.view().left_under_replicated_by(NodeId(1)).unwrap();
            assert_eq!(preview.0, 0, "the removal waits instead");
            assert!(!is_removed(&mut replica, 1));
            replica.propose(4, add_holder(7, 4));
            assert!(is_removed(&mut replica, 1));
        }
    }
}

#[test]
fn removal_needs_two_replicas_within_the_allowed_regions() {
    for (allowed, expected) in [([1, 2, 3, 4], true), ([1, 2, 4, 5], false)] {
        let mut replica = with_three_replicas(5);
        let resident = pb::PolicyRecord {
            regions: allowed.map(|number| region(number).to_string()).into(),
            ..Default::default()
        };
        replica.propose_ok(set("app", resident));
        finish_recount(&mut replica);
        assert_eq!(is_removed(&mut replica, 1), expected, "{allowed:?}");
    }
}

#[test]
fn removal_needs_two_replicas_in_distinct_stores() {
    let mut replica = with_three_replicas(4);
    for node in [2, 3] {
        let domain = "s3://a".to_owned();
        let record = pb::command::Body::RecordFailureDomain(pb::RecordFailureDomain { domain });
        assert!(is_done(&replica.propose(node, record)));
    }
    assert!(!is_removed(&mut replica, 1));
}

#[test]
fn region_that_is_down_is_not_one_of_the_two_replicas() {
    let mut replica = with_three_replicas(4);
    let blocking_while_r2_is_down = |replica: &Replica| {
        let view = replica.view();
        let serving = Serving::new(&view.nodes().unwrap(), |name| *name != region(2));
        let blocking = view.blobs_blocking_removal(NodeId(1), &serving);
        blocking.unwrap().blobs
    };
    assert_eq!(blocking(&replica, 1), 0, "r2 is not gone yet");
    assert_eq!(blocking_while_r2_is_down(&replica), 1);
    replica.propose_ok(pb::command::Body::Gone(pb::Gone { node: 2 }));
    assert!(!is_removed(&mut replica, 1));

    // With a replica in r4, r2 is the region that is behind.
    replica.propose(4, add_holder(7, 4));
    assert_eq!(blocking_while_r2_is_down(&replica), 0);
    assert!(is_removed(&mut replica, 1));
}

#[test]
fn repair_is_urgent_unless_only_the_new_region_makes_it_necessary() {
    let is_urgent = |replica: &Replica, new_region: u64, blob: u8| {
        let view = replica.view();
        let digests = [digest(blob)];
        let urgent = view.under_replicated_in_other_regions(&region(new_region), digests.iter());
        !urgent.unwrap().is_empty()
    };
    let mut replica = Replica::new();
    replica.propose_ok(set("*", copies(ALL_COPIES)));
    replica.propose_ok(put(push("app", 100, &["v"], &[7])));
    assert!(!is_urgent(&replica, 3, 7), "both other regions have it");
    assert!(is_urgent(&replica, 3, 8), "the push is not applied yet");
    grow(&mut replica, 4);
    assert!(is_urgent(&replica, 4, 7), "r3 lacks it too");
    replica.propose(3, add_holder(7, 3));
    replica.propose_ok(set("*", copies(4)));
    assert!(!is_urgent(&replica, 4, 7));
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
