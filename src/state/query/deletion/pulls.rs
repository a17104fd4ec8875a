//! Reads recorded pulls. Time without reports from every serving node never counts as idle.
//!
//! *Pull coverage* is the period for which every serving node has reported its pulls. It is
//! extended in *rounds*, each of which all of those nodes must answer.

use std::collections::HashSet;
use std::io;

use crate::model::fault::Fault;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::PullCoverage;
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    pub(crate) fn pull_coverage_record(&self) -> io::Result<Option<pb::PullCoverageRecord>> {
        self.get(keys::PULL_COVERAGE)
    }

    /// Returns the period for which all pulls are recorded, or `None` before the first round
    /// and while a node has not answered the latest round. Read it before reading any pull time.
    pub(crate) fn pull_coverage(&self) -> io::Result<Option<PullCoverage>> {
        if Fault::CountsUnrecordedTimeAsIdle.is_injected() {
            let (since_ms, until_ms) = (0, u64::MAX);
            return Ok(Some(PullCoverage { since_ms, until_ms }));
        }
        let record = self.pull_coverage_record()?;
        let complete = record.filter(|record| record.pending.is_empty());
        Ok(complete.map(|record| PullCoverage {
            since_ms: record.since_ms,
            until_ms: record.until_ms,
        }))
    }

    /// Returns the last recorded pull of a manifest, its descendants or a parent index; 0 if none.
    pub(crate) fn last_pull_ms(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
    ) -> io::Result<u64> {
        let mut related = HashSet::new();
        let mut queue = vec![digest.clone()];
        while let Some(next) = queue.pop() {
            if related.insert(next.clone()) {
                queue.extend(self.children_of(&next)?);
            }
        }
        let parents = keys::indexes(repository.as_str(), digest);
        related.extend(self.digest_page(&parents, None, usize::MAX)?);
        related.iter().try_fold(0, |last_ms, digest| {
            let record = self.held_manifest(repository, digest)?.unwrap_or_default();
            Ok(record.pulled_at_ms.max(last_ms))
        })
    }
}
