//! Property test: a state that has lost any of its records about images is rebuilt into a consistent
//! one, which keeps every tag whose records remain.

use proptest::prelude::{any, proptest};
use proptest::test_runner::{Config, FileFailurePersistence::WithSource};

use crate::state::machine::salvage::{Survivor, rebuild};
use crate::state::machine::tests::properties::{any_body, check_invariants};
use crate::state::machine::tests::replica::*;

/// The kinds of keys that may be lost. A test manifest cannot be parsed, and the invariants do not
/// look in `lost-and-found`, so `m` and `l` remain.
const DERIVED_KINDS: &[u8] = b"HrgvfkdnhiwWeNQ";

proptest! {
    #![proptest_config(Config { cases: 64, ..Config::with_failure_persistence(WithSource("regressions")) })]

    #[test]
    fn rebuilt_state_is_consistent(
        bodies in proptest::collection::vec((1u64..4, any_body()), 0..40),
        is_lost in any::<[bool; 31]>(),
    ) {
        let mut replica = Replica::new();
        for (node, body) in bodies {
            replica.propose(node, body);
        }
        let found = Kv::memory().tree("found").unwrap();
        for ((key, value), is_lost) in replica.dump().into_iter().zip(is_lost.iter().cycle()) {
            if !(*is_lost && DERIVED_KINDS.contains(&key[0])) {
                found.put(&key, value.to_vec()).unwrap();
            }
        }
        replica.tree = Kv::memory().tree("rebuilt").unwrap();
        let survivor = Survivor { member: pb::Node::default(), cluster: None };
        let lost = rebuild(&found, &replica.tree, &survivor).unwrap();
        assert_eq!(lost, BTreeSet::new());
        for (key, value) in found.prefix_page(keys::TAGS.prefix(), None, usize::MAX).unwrap() {
            assert_eq!(replica.tree.get(&key).unwrap(), Some(value));
        }
        check_invariants(&replica);
    }
}

#[test]
fn a_block_survives_the_loss_of_either_kind_of_record() {
    for lost in [keys::BLOCKS.prefix(), keys::BLOCKED_PARTS.prefix()] {
        let (mut replica, found) = (Replica::new(), Kv::memory().tree("found").unwrap());
        let block = serde_json::json!({"reason": "bad", "by": "ann", "at_ms": 1, "parts": []});
        replica.propose_ok(put(index("a", 100, &[], &[101])));
        replica.propose_ok(extension(
            serde_json::json!({"SetBlock": {"digest": digest(100).to_string(), "block": block}}),
        ));
        for (key, value) in replica
            .dump()
            .into_iter()
            .filter(|(key, _)| !key.starts_with(lost))
        {
            found.put(&key, value.to_vec()).unwrap();
        }
        replica.tree = Kv::memory().tree("rebuilt").unwrap();
        rebuild(
            &found,
            &replica.tree,
            &Survivor {
                member: pb::Node::default(),
                cluster: None,
            },
        )
        .unwrap();
        assert!(
            replica
                .view()
                .manifest_block(&digest(101))
                .unwrap()
                .is_some()
        );
        assert_eq!(replica.view().blocks().unwrap().len(), 1);
    }
}
