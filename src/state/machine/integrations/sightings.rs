//! Records when the cluster first saw each image of an upstream's tag or digest, for `min-age`.
//!
//! Invariants: the pending sightings of a tag are in the upstream's order and newer than its cached
//! image, so the tag never moves backward. Losing a sighting can only delay an image.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};

const MAX_SIGHTINGS: usize = 100;
/// The number of other records that each sighting checks for expiry.
const SWEEP_SIZE: usize = 8;

impl Apply<'_> {
    fn cached_digest(&self, repository: &str, reference: &str) -> io::Result<String> {
        let tag = self.tag_record(repository, reference)?;
        Ok(tag.unwrap_or_default().digest)
    }

    /// Returns the images that were seen under `reference` after the cached one, oldest first.
    pub(crate) fn pending_sightings(
        &self,
        repository: &str,
        reference: &str,
    ) -> io::Result<Vec<pb::Sighting>> {
        let key = keys::sightings(repository, reference);
        let Some(record) = self.tx.get(&key)? else {
            return Ok(Vec::new());
        };
        let cached = self.cached_digest(repository, reference)?;
        let mut sightings = record.sightings;
        Ok(match sightings.iter().position(|it| it.digest == cached) {
            Some(position) => sightings.split_off(position + 1),
            None if record.cached == cached => sightings,
            // The tag has moved in another way, so these images may be older than the cached one.
            None => Vec::new(),
        })
    }

    pub fn record_sighting(&mut self, seen: &pb::NoteSighting) -> Decision {
        let key = keys::sightings(&seen.repository, &seen.reference);
        for (other, value) in self.tx.first(keys::SIGHTINGS, &key, SWEEP_SIZE)? {
            if value.decode()?.expires_at_ms < seen.at_ms {
                self.tx.delete(other);
            }
        }
        let cached = self.cached_digest(&seen.repository, &seen.reference)?;
        // An upstream that returns to an earlier image has withdrawn the later ones.
        if seen.digest == cached {
            self.tx.delete(key);
            return Ok(DONE);
        }
        let mut sightings = self.pending_sightings(&seen.repository, &seen.reference)?;
        match sightings.iter().position(|it| it.digest == seen.digest) {
            Some(position) => sightings.truncate(position + 1),
            None => sightings.push(pb::Sighting {
                digest: seen.digest.clone(),
                at_ms: seen.at_ms,
            }),
        }
        if sightings.len() > MAX_SIGHTINGS {
            // Dropping the oldest would freeze a tag that is rebuilt often enough.
            let gap = |&n: &usize| sightings[n + 1].at_ms.abs_diff(sightings[n - 1].at_ms);
            let densest = (1..MAX_SIGHTINGS).min_by_key(gap).unwrap_or(1);
            sightings.remove(densest);
        }
        let record = pb::SightingsRecord {
            repository: seen.repository.clone(),
            reference: seen.reference.clone(),
            cached,
            sightings,
            expires_at_ms: seen.expires_at_ms,
        };
        self.tx.put(key, &record);
        Ok(DONE)
    }
}
