//! Tests of the recorded bucket location and ownership claims of a region.
//!
//! A node proves that it owns a bucket prefix by writing a *marker* object there. It first records
//! a *claim* in the replicated state, which covers the markers with that ID up to a generation.
//! A standby shares the bucket, and may record claims only after a failover (`TakeOver`) to it.

use pb::command::Body;

use crate::state::machine::tests::replica::*;

const LOCATION: &str = "s3://images/r1";

/// Returns a `RecordBucket` command with the given `(id, generation)` claims.
pub fn record_bucket(claims: &[(u64, u64)]) -> Body {
    let claim = |&(id, generation): &(u64, u64)| pb::BucketClaim { id, generation };
    Body::RecordBucket(pb::RecordBucket {
        bucket: Some(pb::BucketRecord {
            location: LOCATION.to_owned(),
            claims: claims.iter().map(claim).collect(),
        }),
    })
}

fn claims(replica: &Replica) -> Vec<(u64, u64)> {
    let claims = replica.view().bucket_record(NodeId(1)).unwrap().claims;
    claims.iter().map(|c| (c.id, c.generation)).collect()
}

#[test]
fn claims_are_merged_and_bounded() {
    let mut replica = Replica::new();
    for (recorded, expected) in [
        (vec![(10, 1), (1, 0)], vec![(10, 1), (1, 0)]),
        (vec![(10, 3)], vec![(10, 3)]),
        (vec![(10, 2)], vec![(10, 3)]),
        (vec![(20, 4), (10, 2)], vec![(20, 4), (10, 3)]),
    ] {
        replica.propose_ok(record_bucket(&recorded));
        assert_eq!(claims(&replica), expected);
    }
    // A crash loop in which no marker is ever written.
    for id in 21..50 {
        replica.propose(1, record_bucket(&[(id, id), (10, 2)]));
    }
    assert_eq!(claims(&replica).len(), 8);
    assert!(claims(&replica).contains(&(10, 3)));
}

#[test]
fn bucket_record_survives_failover_but_not_region_removal() {
    let (mut replica, region) = (Replica::new(), "r1".parse().unwrap());
    let second = (2, 2, Role::Voter);
    let members = [(1, 1, Role::Voter), second, (4, 1, Role::Standby)];
    replica.set_members(&[2], &members);
    replica.propose(4, Body::Boot(pb::Boot::default()));
    assert_eq!(replica.view().region_location(&region).unwrap(), None);
    replica.propose_ok(record_bucket(&[(10, 1)]));
    assert!(!is_done(&replica.propose(4, record_bucket(&[(40, 2)]))));

    replica.propose(2, Body::TakeOver(pb::TakeOver { node: 4, from: 1 }));
    assert!(!is_done(&replica.propose(1, record_bucket(&[(10, 2)]))));
    assert!(is_done(&replica.propose(4, record_bucket(&[(40, 2)]))));
    assert_eq!(claims(&replica), [(40, 2), (10, 1)]);
    let location = replica.view().region_location(&region).unwrap();
    assert_eq!(location.as_deref(), Some(LOCATION));

    replica.set_members(&[2], &[second]);
    assert_eq!(replica.view().region_location(&region).unwrap(), None);
    replica.propose(2, record_bucket(&[(20, 1)]));
    assert!(claims(&replica).is_empty());
}
