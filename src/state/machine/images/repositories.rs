//! Maintains repository records: manifest count, description, and last push and pull times.

use std::collections::BTreeMap;
use std::io;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::version::VERSION_WITH_CREATION_TIMES;

/// The first cluster version that records more than the manifest count.
const VERSION_WITH_REPOSITORY_DETAILS: u32 = 7;
/// <https://github.com/opencontainers/image-spec/blob/main/annotations.md>
const DESCRIPTION_ANNOTATION: &str = "org.opencontainers.image.description";
/// Longer descriptions are truncated. The full text remains in the manifest.
const MAX_DESCRIPTION_CHARS: usize = 300;

fn description(put: &pb::PutManifest) -> Option<String> {
    if put.tags.is_empty() || !put.annotations_json.contains(DESCRIPTION_ANNOTATION) {
        return None;
    }
    let annotations: BTreeMap<String, String> = serde_json::from_str(&put.annotations_json).ok()?;
    let text = annotations.get(DESCRIPTION_ANNOTATION)?;
    Some(text.chars().take(MAX_DESCRIPTION_CHARS).collect())
}

impl Apply<'_> {
    /// Increments the manifest count, creating the repository if needed. Ignores recycle bins.
    pub(super) fn increment_manifest_count(&mut self, name: &str) -> io::Result<()> {
        if keys::repository_of_bin(name).is_some() {
            return Ok(());
        }
        let key = keys::repository(name);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        record.manifests += 1;
        self.tx.put(key, &record);
        Ok(())
    }

    /// Decrements the manifest count, and deletes the repository with its last manifest.
    pub(super) fn decrement_manifest_count(&mut self, name: &str) -> io::Result<()> {
        let key = keys::repository(name);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        record.manifests = record.manifests.saturating_sub(1);
        if record.manifests == 0 {
            self.tx.delete(key);
        } else {
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Updates the push time and description. The manifest must already be in the repository.
    pub(super) fn record_push(&mut self, put: &pb::PutManifest) -> io::Result<()> {
        // Linking late blobs to an existing manifest (`again`) does not count as a push, and
        // neither does attaching a scan report (`internal`).
        if !self.supports(VERSION_WITH_REPOSITORY_DETAILS)? || put.again || put.internal {
            return Ok(());
        }
        let key = keys::repository(&put.repository);
        let Some(mut record) = self.tx.get(&key)? else {
            return Ok(());
        };
        if record.pushed_at_ms == 0
            && record.manifests == 1
            && self.supports(VERSION_WITH_CREATION_TIMES)?
        {
            record.created_at_ms = put.pushed_at_ms;
        }
        record.pushed_at_ms = record.pushed_at_ms.max(put.pushed_at_ms);
        if let Some(description) = description(put) {
            record.description = description;
        }
        self.tx.put(key, &record);
        Ok(())
    }

    /// Records the last pull times of repositories and manifests. Times never move backward.
    pub fn record_pulls(&mut self, record_pulls: &pb::Pulled) -> Decision {
        for pull in &record_pulls.pulls {
            let key = keys::repository(&pull.repository);
            if let Ok(digest) = pull.digest.parse() {
                self.update_pull_time(&pull.repository, &digest, pull.at_ms)?;
            }
            let stored = self.tx.get(&key)?;
            if let Some(mut record) = stored.filter(|record| record.pulled_at_ms < pull.at_ms) {
                record.pulled_at_ms = pull.at_ms;
                self.tx.put(key, &record);
            }
        }
        Ok(DONE)
    }
}
