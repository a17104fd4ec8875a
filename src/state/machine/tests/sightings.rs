//! Tests of the sightings of upstream images, from which `min-age` counts.

use pb::command::Body;

use crate::model::oci::Reference;
use crate::state::machine::tests::replica::*;

fn see(replica: &mut Replica, tag: &str, m: u8, at_ms: u64) {
    replica.propose_ok(Body::NoteSighting(pb::NoteSighting {
        repository: "a".to_owned(),
        reference: tag.to_owned(),
        digest: digest(m).to_string(),
        at_ms,
        expires_at_ms: at_ms + 1000,
    }));
}

/// Returns the times of the pending sightings of `a:v1`.
fn pending(replica: &Replica) -> Vec<u64> {
    let tag = Reference::Tag("v1".parse().unwrap());
    let sightings = replica.view().pending_sightings(&name("a"), &tag).unwrap();
    sightings.iter().map(|sighting| sighting.at_ms).collect()
}

#[test]
fn sightings_are_newer_than_the_cached_image_and_not_withdrawn() {
    let mut replica = Replica::new();
    let cache = |replica: &mut Replica, m| replica.propose_ok(put(push("a", m, &["v1"], &[1])));
    cache(&mut replica, 100);
    for (m, at_ms) in [(101, 1), (101, 2), (102, 3), (103, 4), (104, 5)] {
        see(&mut replica, "v1", m, at_ms);
    }
    assert_eq!(pending(&replica), [1, 3, 4, 5]);
    cache(&mut replica, 101);
    assert_eq!(pending(&replica), [3, 4, 5]);
    see(&mut replica, "v1", 103, 6);
    assert_eq!(pending(&replica), [3, 4], "the upstream withdrew 104");
    see(&mut replica, "v1", 101, 7);
    assert!(pending(&replica).is_empty(), "the upstream withdrew all");
    see(&mut replica, "v1", 105, 8);
    cache(&mut replica, 106);
    assert!(pending(&replica).is_empty(), "105 may be older than 106");
    replica.check_batched_replay(4);
    replica.record_on_request();
}

#[test]
fn frequent_rebuilds_leave_sightings_of_every_age() {
    let mut replica = Replica::new();
    for m in 0..=255 {
        see(&mut replica, "v1", m, m.into());
    }
    let times = pending(&replica);
    assert_eq!((times.len(), times[0], times[99]), (100, 0, 255));
    assert!(
        times.windows(2).all(|pair| pair[1] - pair[0] <= 6),
        "{times:?}"
    );
}

#[test]
fn expired_sightings_are_dropped() {
    let mut replica = Replica::new();
    see(&mut replica, "v1", 100, 1);
    for at_ms in [1001, 1002] {
        assert_eq!(pending(&replica), [1]);
        for n in 0..100 {
            see(&mut replica, &format!("other-{n}"), 100, at_ms);
        }
    }
    assert!(pending(&replica).is_empty());
}
