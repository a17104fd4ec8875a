//! Expires untagged manifests in two phases. The first command marks a manifest with the current
//! *log time* (the clock that the leader advances through the log), and a later one deletes it. The
//! leader's retention job decides when enough time has passed, and this module checks the other
//! conditions again.
//!
//! Invariants:
//! - A manifest is retained if it has a tag, a parent index, or a `subject` in the repository.
//! - The period restarts if the manifest is pushed again, referenced or reported as in use in the meantime.

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::deletion::guard::{Cause, Deletion};
use crate::state::machine::deletion::removal::Request;
use crate::state::machine::images::links::RepositoryManifest;
use crate::state::machine::refusal;

/// The maximum number of manifests per log entry, so that it applies quickly.
pub const MAX_UNTAGGED_PER_ENTRY: usize = 100;
/// Roughly the maximum number of blob references that one entry releases. Later entries delete the
/// remaining manifests.
pub(crate) const MAX_BLOBS_PER_ENTRY: usize = 4096;
/// The actor that is recorded for deletions by policy.
const POLICY_ACTOR: &str = "roadstead";

impl Apply<'_> {
    pub fn expire_untagged(&mut self, expire: &pb::ExpireUntagged) -> Decision {
        let Ok(repository) = expire.repository.parse::<RepositoryName>() else {
            return Err(refusal::not_a("repository name").into());
        };
        if expire.manifests.len() > MAX_UNTAGGED_PER_ENTRY {
            return Err(refusal::too_many_expired(MAX_UNTAGGED_PER_ENTRY, "manifests").into());
        }
        let cluster = self.cluster()?;
        let policy = self.policy(&(&repository).into())?;
        let is_policy_unchanged = expire.days > 0 && policy.untagged_days.value == expire.days;
        if cluster.collection_pause.is_some() || !is_policy_unchanged {
            return Ok(DONE);
        }
        let now_ms = self.log_time_ms()?.max(1);
        let mut blobs = 0;
        for untagged in &expire.manifests {
            let Ok(digest) = untagged.digest.parse::<Digest>() else {
                continue;
            };
            let repo_manifest = RepositoryManifest {
                repository: repository.as_str(),
                digest: &digest,
            };
            let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
            let Some(record) = self.tx.message::<pb::RepositoryManifestRecord>(&key)? else {
                continue;
            };
            let since_ms = record.untagged_since_ms;
            let manifest = Deletion::Manifest(&digest);
            if self.is_needed(repo_manifest.repository, &digest)?
                || self
                    .check_reports(&repository, manifest, &digest)?
                    .is_some()
            {
                self.set_untagged_since(&repo_manifest, 0)?;
            } else if since_ms == 0 {
                self.set_untagged_since(&repo_manifest, now_ms)?;
            } else if since_ms == untagged.since_ms && blobs < MAX_BLOBS_PER_ENTRY {
                let count = self.manifest_record(&digest)?.blobs.len();
                let request = Request {
                    cause: Cause::Policy,
                    actor: POLICY_ACTOR,
                    ..Request::default()
                };
                if self.delete(&repository, manifest, request)?.is_ok() {
                    blobs += count;
                }
            }
        }
        Ok(DONE)
    }
}
