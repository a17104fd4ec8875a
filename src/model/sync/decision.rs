//! Decides whether a sync (an import from or an export to another registry) may move a tag.
//!
//! "Local" is this cluster and the "peer" is the remote repository. An import's target is local,
//! and an export's target is the peer. After each sync the cluster records the digest on which both
//! sides agreed (`synced`).
//!
//! Without `overwrite`, a tag moves only if the target still has that digest (invariant I15), so a
//! change made at the target is never lost. If no digest was recorded, the tag moves only when its
//! origin (pushed, imported or cached) and its history show that the target is behind.
//!
//! A sync can be interrupted after it has moved a tag and before it has recorded that. It therefore
//! announces the digest first. If the target has the announced digest, that counts as recorded.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::fault::Fault;
use crate::model::sync::state::{Origin, SyncState};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "SyncDirection")]
pub enum Direction {
    Import,
    Export,
}

impl SyncState {
    /// Returns whether an interrupted sync has moved the target's tag to `target`, its current
    /// digest, without recording that.
    pub fn is_unrecorded(&self, direction: Direction, target: &str) -> bool {
        let pending = match direction {
            Direction::Import if self.origin == Origin::Imported => self.pending_import.as_deref(),
            Direction::Import => None,
            Direction::Export => self.pending_export.as_deref(),
        };
        pending == Some(target) && self.history.iter().any(|digest| digest == target)
    }
}

/// What a sync does with one tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Both sides agree. The sync records the digest.
    Same,
    /// The sync creates or moves the target's tag and records the digest.
    Copy,
    /// The tag was deleted here and has not changed at the source, so it stays deleted.
    KeepDeleted,
    /// Someone else may have moved the target's tag, so it stays.
    Conflict,
}

/// Both sides of a tag that exists at the source.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    pub direction: Direction,
    pub local: &'a SyncState,
    /// The tag's digest at the peer. Read it after `local`: otherwise a concurrent export looks
    /// like a rollback there.
    pub remote: Option<&'a str>,
    pub overwrite: bool,
}

impl<'a> Comparison<'a> {
    /// Returns the manifests to look up at the peer before calling [`Comparison::decide`]. Without
    /// a recorded digest, their presence there is the evidence of which side is behind.
    pub fn probes(&self) -> &'a [String] {
        let local = self.local;
        if local.synced.is_some() || local.digest.as_deref() == self.remote {
            return &[];
        }
        match self.direction {
            Direction::Import => local.digest.as_slice(),
            Direction::Export => &local.history[..self.moves_since_remote().unwrap_or(0)],
        }
    }

    /// Returns how many moves ago the local tag had the peer's digest.
    fn moves_since_remote(&self) -> Option<usize> {
        let mut history = self.local.history.iter();
        history.position(|digest| Some(digest.as_str()) == self.remote)
    }

    /// Returns the action for the tag. `peer_has_probe` is whether the peer had any of
    /// [`Comparison::probes`] before this run.
    pub fn decide(&self, peer_has_probe: bool) -> Action {
        let (local, remote) = (self.local, self.remote);
        let digest = local.digest.as_deref();
        let target = match self.direction {
            Direction::Import => digest,
            Direction::Export => remote,
        };
        let unrecorded = target.filter(|target| local.is_unrecorded(self.direction, target));
        let synced = unrecorded.or(local.synced.as_deref());
        let remote_is_in_history = self.moves_since_remote().is_some();
        let may_copy = match self.direction {
            _ if digest == remote => return Action::Same,
            _ if self.overwrite => true,
            _ if Fault::RevertsPromotions.is_injected() => peer_has_probe,
            Direction::Export if remote.is_none() => true,
            Direction::Export if synced.is_some() => remote == synced,
            // A peer that never had the newer images cannot have been rolled back from them.
            Direction::Export => remote_is_in_history && !peer_has_probe,
            Direction::Import if digest.is_none() && remote == synced => {
                return Action::KeepDeleted;
            }
            Direction::Import if digest.is_none() => true,
            Direction::Import => match local.origin {
                Origin::Cached if synced.is_some() => remote != synced,
                Origin::Pushed if local.moved_since_sync => false,
                _ if synced.is_some() => digest == synced,
                // The tag may have come from a different source, unless this one has its image.
                Origin::Cached | Origin::Imported => peer_has_probe,
                Origin::Unknown => peer_has_probe && !remote_is_in_history,
                Origin::Pushed => false,
            },
        };
        if may_copy {
            Action::Copy
        } else {
            Action::Conflict
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Conflict, Copy, KeepDeleted, Same};
    use super::Direction::{Export, Import};
    use super::Origin::{Cached, Imported, Pushed, Unknown};
    use super::*;

    #[test]
    fn a_tag_moves_only_if_the_target_is_unchanged() {
        // Each letter is a digest. The columns are the local history (newest first), the last
        // agreement, the peer's tag and the peer's manifests.
        for (direction, origin, case, expected) in [
            (Import, Pushed, "- - a a: new tag", Copy),
            (Import, Pushed, "b a b ab: same move on both sides", Same),
            (Import, Imported, "a a b b: source moved", Copy),
            (Import, Pushed, "ba b a ab: source rolled back", Copy),
            (Import, Pushed, "ba a a ab: promoted here", Conflict),
            (Import, Pushed, "aba b b ab: rolled back here", Conflict),
            (Import, Pushed, "aba a b ab: moved and back", Conflict),
            (Import, Pushed, "ba a c abc: both moved", Conflict),
            (Import, Imported, "ba a c abc: second source", Conflict),
            (Import, Cached, "ba a c c: followed the upstream", Copy),
            (Import, Cached, "ba a a ab: outdated source", Conflict),
            (Import, Pushed, "- a a a: deleted here", KeepDeleted),
            (Import, Pushed, "- a b ab: deleted, source moved", Copy),
            (Import, Imported, "a - b ab: new address", Copy),
            (Import, Imported, "a - b b: unrelated source", Conflict),
            (Import, Pushed, "b - a ab: retagged here", Conflict),
            (Import, Unknown, "a - b ab: source moved", Copy),
            (Import, Unknown, "ba - a ab: maybe pushed here", Conflict),
            (Import, Unknown, "b - a a: pushed here", Conflict),
            (Export, Pushed, "a a - -: target was emptied", Copy),
            (Export, Pushed, "ba a a ab: promoted here", Copy),
            (Export, Pushed, "aba b b ab: rolled back here", Copy),
            (Export, Imported, "a a b ab: promoted there", Conflict),
            (Export, Cached, "ba b a ab: rolled back there", Conflict),
            (Export, Unknown, "cba - a a: target is behind", Copy),
            (Export, Unknown, "cba - a ab: maybe rolled back", Conflict),
            (Export, Unknown, "a - b b: pushed there", Conflict),
        ] {
            let fields: Vec<&str> = case.split([' ', ':']).collect();
            let first = |field: usize| Some(&fields[field][..1]).filter(|digest| *digest != "-");
            let local = SyncState {
                digest: first(0).map(str::to_owned),
                origin,
                synced: first(1).map(str::to_owned),
                moved_since_sync: first(1).is_some_and(|synced| fields[0][1..].contains(synced)),
                history: fields[0].chars().map(String::from).collect(),
                ..SyncState::default()
            };
            let mut comparison = Comparison {
                direction,
                local: &local,
                remote: first(2),
                overwrite: false,
            };
            let probes = comparison.probes();
            let has_probe = probes.iter().any(|probe| fields[3].contains(probe));
            let action = comparison.decide(has_probe);
            assert_eq!(action, expected, "{direction:?} {case}");
            comparison.overwrite = true;
            let forced = if expected == Same { Same } else { Copy };
            assert_eq!(comparison.decide(has_probe), forced);
        }
    }
}
