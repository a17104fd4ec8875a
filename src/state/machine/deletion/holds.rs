//! Legal holds, which protect a manifest, its tags and its children from deletion until a date.
//!
//! `until_ms` is the end of a hold in *log time*, the clock that the leader advances through the
//! log, and decides whether it is in effect. `ends_at_ms` is the same moment on the wall clock.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::refusal::{self, Refusal};

/// The maximum number of parent indexes that a check reads. A manifest with more counts as held.
const MAX_PARENT_INDEXES: usize = 2000;

impl Apply<'_> {
    /// Sets a legal hold, or releases it if `until_ms` is 0.
    pub fn set_hold(&mut self, set: &pb::SetHold) -> Decision {
        let (Ok(repository), Ok(digest)) = (
            set.repository.parse::<RepositoryName>(),
            set.digest.parse::<Digest>(),
        ) else {
            return Err(refusal::not_a("repository name and digest").into());
        };
        let manifest_key = keys::repository_manifest(repository.as_str(), &digest);
        if set.until_ms > 0 && !self.tx.has(&manifest_key)? {
            return Err(refusal::nothing_to_hold(&digest).into());
        }
        let current = self.active_hold(repository.as_str(), &digest)?;
        if set.extend_only && current.is_some_and(|hold| hold.ends_at_ms > set.ends_at_ms) {
            return Err(refusal::may_not_shorten_hold().into());
        }
        let key = keys::hold(repository.as_str(), &digest);
        if set.until_ms == 0 {
            self.tx.delete(key);
        } else {
            let record = pb::HoldRecord {
                until_ms: set.until_ms,
                actor: set.actor.clone(),
                ends_at_ms: set.ends_at_ms,
            };
            self.tx.put(key, &record);
        }
        Ok(DONE)
    }

    /// Returns the unexpired hold on exactly this manifest.
    pub fn active_hold(
        &self,
        repository: &str,
        digest: &Digest,
    ) -> io::Result<Option<pb::HoldRecord>> {
        let now_ms = self.log_time_ms()?;
        let hold = self.tx.get(keys::hold(repository, digest))?;
        Ok(hold.filter(|hold| hold.until_ms > now_ms))
    }

    /// Checks holds as cluster versions below 13 do: on the manifest and its parent indexes, but
    /// not on images that it is attached to.
    pub(super) fn legacy_hold(
        &self,
        repository: &str,
        manifest: &Digest,
    ) -> io::Result<Option<Refusal>> {
        if !self.tx.has_any(keys::holds(repository))? {
            return Ok(None);
        }
        let mut pending = vec![manifest.clone()];
        let mut seen: BTreeSet<Digest> = pending.iter().cloned().collect();
        while let Some(next) = pending.pop() {
            if self.active_hold(repository, &next)?.is_some() || seen.len() > MAX_PARENT_INDEXES {
                return Ok(Some(refusal::legacy_hold(repository, &next, manifest)));
            }
            let indexes = keys::indexes(repository, &next);
            for (key, _) in self.tx.first(&indexes, &indexes, MAX_PARENT_INDEXES)? {
                let index = keys::take_digest(&key[indexes.len()..]);
                pending.extend(
                    index
                        .map(|(index, _)| index)
                        .filter(|index| seen.insert(index.clone())),
                );
            }
        }
        Ok(None)
    }
}
