//! Conditions of retention and deletion.

use std::io;

use crate::model::conditions::{Condition, codes};
use crate::state::query::View;

pub(super) fn check(view: &View, all: &mut Vec<Condition>) -> io::Result<()> {
    if !view.has_safe_defaults()? && view.has_indexes()? {
        let condition = codes::UNSAFE_UNTIL_FINALIZED.of_cluster(
            "a registry client can delete a platform that an index lists, and build attestations \
             outlive their index; after `upgrade finalize`, such a request is refused and \
             attestations are deleted with their last index, so make cleanup scripts delete an \
             index before its platforms",
        );
        all.push(condition.about("deletion of indexes".to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::machine::tests::replica::{Replica, index, push, put};

    #[test]
    fn only_an_unfinalized_cluster_with_indexes_is_affected() {
        for (version, expected) in [(18, 1), (19, 0)] {
            let (mut replica, mut all) = (Replica::with_version(version), Vec::new());
            replica.propose_ok(put(push("a", 100, &["v1"], &[1])));
            check(&replica.view(), &mut all).unwrap();
            assert!(all.is_empty());
            replica.propose_ok(put(index("a", 101, &["v2"], &[100])));
            check(&replica.view(), &mut all).unwrap();
            assert_eq!(all.len(), expected);
        }
    }
}
