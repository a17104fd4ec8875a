//! Tests that only a region that can lead may be set as the preferred leader region.
//!
//! A *witness* votes but stores no blobs, so it can lead. A learner does not vote.

use pb::command::Body;

use crate::state::machine::tests::replica::*;

pub fn prefer(region: &str) -> Body {
    Body::PreferLeader(pb::PreferLeader {
        region: region.to_owned(),
    })
}

fn preferred(replica: &Replica) -> String {
    let cluster = replica.tree.get(keys::CLUSTER.prefix()).unwrap().unwrap();
    let cluster: pb::ClusterRecord = decode("cluster", &cluster).unwrap();
    cluster.preferred_region
}

/// Asserts that the query returns the stored preferred region.
pub fn check(replica: &Replica) {
    let preferred = preferred(replica);
    let parsed = replica.view().preferred_region().unwrap();
    let parsed = parsed.map_or(String::new(), |region| region.to_string());
    assert_eq!(preferred, parsed, "the preferred region");
}

#[test]
fn sets_and_clears_preferred_region() {
    let mut replica = Replica::new();
    replica.propose(1, prefer("r2"));
    assert_eq!(preferred(&replica), "r2");
    let message = refusal(replica.propose(1, prefer("r9")));
    assert!(message.contains("no region r9"), "{message}");
    refusal(replica.propose(1, prefer("BAD")));
    assert_eq!(preferred(&replica), "r2");
    let cluster = replica.view().cluster().unwrap().unwrap();
    assert_eq!(
        (cluster.ack, cluster.copies),
        (2, 3),
        "nothing else changes"
    );
    replica.propose(3, prefer(""));
    assert_eq!(replica.view().preferred_region().unwrap(), None);
}

#[test]
fn witness_can_be_preferred_but_learner_cannot() {
    let mut replica = Replica::new();
    let members = [(1, Role::Voter), (2, Role::Learner), (3, Role::Witness)];
    replica.set_members(&[1, 3], &members.map(|(id, role)| (id, id, role)));
    let message = refusal(replica.propose(1, prefer("r2")));
    assert!(message.contains("learner"), "{message}");
    replica.propose(1, prefer("r3"));
    assert_eq!(preferred(&replica), "r3");
}
