//! Compares the blocked manifests with a model, for any order of pushes, deletions and blocks.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::json;

use crate::state::machine::tests::replica::*;

fn children(manifest: u8) -> &'static [u8] {
    match manifest {
        100 => &[101],
        101 => &[103, 104],
        102 => &[104],
        _ => &[],
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn a_block_covers_every_manifest_that_was_seen_below_it(steps in prop::collection::vec((0..4, 100..105_u8), 1..25)) {
        let mut replica = Replica::without_recycle_bin();
        let mut model = BTreeMap::<u8, BTreeSet<u8>>::new();
        for (action, m) in steps {
            let set = |block| extension(json!({"SetBlock": {"digest": digest(m).to_string(), "block": block}}));
            let body = match action {
                0 => put(index("a", m, &[], children(m))),
                1 => delete_manifest("a", m),
                2 => {
                    model.entry(m).or_default().insert(m);
                    set(Some(json!({"reason": "bad", "by": "ann", "at_ms": 1, "parts": []})))
                }
                _ => {
                    model.remove(&m);
                    set(None)
                }
            };
            replica.propose(1, body);
            let view = replica.view();
            for m in 100..105 {
                let is_stored = view.manifest_record(&digest(m)).unwrap().is_some();
                for parts in model.values_mut().filter(|parts| is_stored && parts.contains(&m)) {
                    parts.extend(children(m));
                }
                let is_blocked = view.manifest_block(&digest(m)).unwrap().is_some();
                prop_assert_eq!(is_blocked, model.values().any(|parts| parts.contains(&m)));
            }
            for m in 100..105 {
                let parts = view.block_parts(&digest(m)).unwrap();
                let covering = model.iter().filter(|(_, covered)| covered.iter().any(|part| parts.contains(&digest(*part))));
                let expected = BTreeSet::from_iter(covering.map(|(blocked, _)| digest(*blocked).to_string()));
                let found = view.blocks_of(&digest(m)).unwrap().into_iter().map(|(blocked, _)| blocked);
                prop_assert_eq!(BTreeSet::from_iter(found), expected);
            }
        }
        replica.check_batched_replay(4);
    }
}
