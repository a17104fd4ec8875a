//! Reads the upstream images that wait for `min-age`.

use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Reference, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::query::view::View;

/// Bounds the cost of a status.
const MAX_LISTED_RECORDS: usize = 200;

impl View {
    /// Returns the images that were seen under `reference` after the cached one, oldest first.
    pub(crate) fn pending_sightings(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
    ) -> io::Result<Vec<pb::Sighting>> {
        self.dry_run(|apply| apply.pending_sightings(repository.as_str(), &reference.to_string()))
    }

    /// Returns a sample of the cached tags that `min-age` holds back, each after the time since which
    /// it lacks an image. The longest wait comes first.
    pub(crate) fn held_back_tags(&self) -> io::Result<Vec<(u64, String)>> {
        let mut found = Vec::new();
        for (_, value) in self.page(keys::SIGHTINGS, None, MAX_LISTED_RECORDS)? {
            let record = value.decode()?;
            let repository: RepositoryName = record.repository.parse().map_err(invalid)?;
            if let Ok(Reference::Tag(tag)) = record.reference.parse()
                && self.tag(&repository, &tag)?.is_some()
                && let Some(oldest) = self
                    .pending_sightings(&repository, &Reference::Tag(tag))?
                    .first()
                && self.policy(&(&repository).into())?.min_age_hours.value > 0
            {
                found.push((oldest.at_ms, format!("{repository}:{}", record.reference)));
            }
        }
        found.sort();
        Ok(found)
    }
}
