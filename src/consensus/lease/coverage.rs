//! Decides which writes a read lease covers (A9).
//!
//! A write waits for every lease that covers it, so one distant node delays all writes. Such a node
//! gets a *partial* lease, which does not cover an *untagged push*: a client's push of a manifest
//! without a tag or subject. Clients read that manifest by digest, and the node asks the leader on
//! a miss. All other nodes get a *full* lease, because skipping them would save too little.

use std::io;
use std::time::Duration;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::query::view::View;

/// The least time that a partial lease must save an untagged push. It exceeds the usual jitter.
const MIN_SAVING: Duration = Duration::from_millis(40);

/// The writes that a lease covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// All writes.
    Full,
    /// All writes except untagged pushes.
    Partial,
}

impl Coverage {
    /// Returns the coverage for a node at `round_trip` from the leader. A commit waits for `acks`
    /// other voters, and `voter_round_trips` lists the reachable ones.
    pub fn for_distance(
        round_trip: Duration,
        mut voter_round_trips: Vec<Duration>,
        acks: usize,
    ) -> Coverage {
        if voter_round_trips.len() < acks {
            return Coverage::Full;
        }
        voter_round_trips.sort_unstable();
        let commit_time = voter_round_trips[..acks].last().copied();
        let commit_time = commit_time.unwrap_or_default();
        if round_trip >= commit_time + commit_time.max(MIN_SAVING) {
            Coverage::Partial
        } else {
            Coverage::Full
        }
    }
}

/// A client's push of a manifest without a tag or subject.
pub struct UntaggedPush {
    repository: RepositoryName,
    digest: Digest,
    has_children: bool,
}

impl UntaggedPush {
    /// Returns `None` if `put` has a tag or subject, or if the registry itself has proposed it.
    pub fn of(put: &pb::PutManifest) -> Option<UntaggedPush> {
        let is_from_client = !(put.fetched || put.again || put.internal);
        if !is_from_client || !put.tags.is_empty() || !put.subject.is_empty() {
            return None;
        }
        Some(UntaggedPush {
            repository: put.repository.parse().ok()?,
            digest: put.digest.parse().ok()?,
            has_children: !put.children.is_empty(),
        })
    }

    /// Returns whether the push must wait for partial leases too, because it changes a response that
    /// a node gives without asking the leader. `view` must include the push.
    pub fn affects_local_reads(&self, view: &View) -> io::Result<bool> {
        // After a miss, a pull-through cache asks its upstream instead of the leader.
        if view.upstream_of(&self.repository)?.is_some() {
            return Ok(true);
        }
        // The signatures, scan results and blocks of an index also apply to its children.
        Ok(self.has_children
            && (view.checks_pulls(&self.repository)?
                || view.manifest_block(&self.digest)?.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn only_a_node_far_beyond_the_quorum_gets_a_partial_lease() {
        use Coverage::{Full, Partial};
        let cases: [(&str, u64, &[u64], usize, Coverage); 9] = [
            ("a distant third region", 150, &[150, 20], 1, Partial),
            ("the near region", 20, &[150, 20], 1, Full),
            ("equal distances", 150, &[150, 150], 1, Full),
            ("less than twice as far", 150, &[80, 150], 1, Full),
            ("jitter", 30, &[1, 30], 1, Full),
            ("the near region is down", 150, &[150], 1, Full),
            ("no quorum", 150, &[], 1, Full),
            (
                "part of a quorum of five",
                150,
                &[20, 150, 150, 150],
                2,
                Full,
            ),
            ("the learner of a single voter", 150, &[], 0, Partial),
        ];
        for (case, round_trip, voters, acks, expected) in cases {
            let voters = voters.iter().copied().map(Duration::from_millis).collect();
            let coverage = Coverage::for_distance(Duration::from_millis(round_trip), voters, acks);
            assert_eq!(coverage, expected, "{case}");
        }
    }

    #[test]
    fn only_a_clients_push_without_tag_or_subject_is_untagged() {
        let is_untagged = |change: fn(&mut pb::PutManifest)| {
            let mut put = pb::PutManifest {
                repository: "app".to_owned(),
                digest: Digest::of(Algorithm::Sha256, b"manifest").to_string(),
                ..pb::PutManifest::default()
            };
            change(&mut put);
            UntaggedPush::of(&put).is_some()
        };
        assert!(is_untagged(|_| {}));
        assert!(!is_untagged(|put| put.tags.push("v1".to_owned())));
        assert!(!is_untagged(|put| put.subject.push_str("sha256:ab")));
        assert!(!is_untagged(|put| put.fetched = true));
        assert!(!is_untagged(|put| put.again = true));
        assert!(!is_untagged(|put| put.internal = true));
    }
}
