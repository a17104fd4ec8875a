//! Reads referrers: manifests with a `subject`, such as signatures and SBOMs. An image can have
//! many, so they are read in pages.

use std::collections::HashSet;
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::query::view::View;

/// The size limit of a page. Clients read at most 4 MiB, and one entry may be nearly that large.
const MAX_PAGE_BYTES: usize = 3 << 20;
/// The estimated size of one entry, excluding its annotations.
const ENTRY_OVERHEAD_BYTES: usize = 512;
/// The maximum number of referrers to scan for one page when filtering by artifact type.
const MAX_SCANNED_PER_PAGE: usize = 10_000;

/// One entry of a referrers API response.
#[derive(Clone, Debug)]
pub struct Referrer {
    pub media_type: String,
    pub digest: Digest,
    pub size: u64,
    pub artifact_type: String,
    pub annotations_json: String,
}

impl View {
    /// Returns every manifest of the repository that has a `subject`.
    pub(crate) fn manifests_with_subject(
        &self,
        repository: &RepositoryName,
    ) -> io::Result<HashSet<Digest>> {
        let prefix = keys::all_referrers(repository.as_str());
        let pairs = self.all(&prefix)?;
        let referrers = pairs.iter().map(|(key, _)| {
            let (_subject, rest) = keys::valid(keys::take_digest(&key[prefix.len()..]))?;
            Ok(keys::valid(keys::take_digest(rest))?.0)
        });
        referrers.collect()
    }

    /// Returns the digests of at most `limit` referrers of `subject`, in order, starting after
    /// `after`.
    pub(crate) fn referrer_digests(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        after: Option<&Digest>,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        let prefix = keys::referrers(repository.as_str(), subject);
        let after = after.map(|after| keys::referrer(repository.as_str(), subject, after));
        self.digest_page(&prefix, after.as_deref(), limit)
    }

    /// Returns a page of the referrers of `subject` after `after`, and the cursor of the next page
    /// if there is one. Filters by `artifact_types` unless it is empty.
    pub fn referrers(
        &self,
        repository: &RepositoryName,
        subject: &Digest,
        artifact_types: &[String],
        after: Option<&Digest>,
    ) -> io::Result<(Vec<Referrer>, Option<Digest>)> {
        let prefix = keys::referrers(repository.as_str(), subject);
        let after = after.map(|after| keys::referrer(repository.as_str(), subject, after));
        let mut found = Vec::new();
        let mut bytes = 0;
        let keys = self.page(&prefix, after.as_deref(), MAX_SCANNED_PER_PAGE + 1)?;
        let mut last = None;
        for (n, (key, _)) in keys.iter().enumerate() {
            let (digest, _) = keys::valid(keys::take_digest(&key[prefix.len()..]))?;
            if n == MAX_SCANNED_PER_PAGE {
                return Ok((found, last));
            }
            let matches_filter = |record: &pb::ManifestRecord| {
                artifact_types.is_empty() || artifact_types.contains(&record.artifact_type)
            };
            if let Some(record) = self.manifest_record(&digest)?.filter(matches_filter) {
                bytes += record.annotations_json.len() + ENTRY_OVERHEAD_BYTES;
                if bytes > MAX_PAGE_BYTES && !found.is_empty() {
                    return Ok((found, last));
                }
                found.push(Referrer {
                    media_type: record.media_type,
                    digest: digest.clone(),
                    size: record.size,
                    artifact_type: record.artifact_type,
                    annotations_json: record.annotations_json,
                });
            }
            last = Some(digest);
        }
        Ok((found, None))
    }
}
