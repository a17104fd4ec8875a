//! The `region-cleanup` job: completes region removals whose API request was interrupted.
//!
//! The request removes the region's active node first, and then its join tokens and its standby
//! nodes. It can fail in between, for example because the removed node was serving it.

use std::time::Duration;

use crate::cluster::scheduler::{Failures, Job, JobError, commit};
use crate::consensus::Metadata;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;

const POLL_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct RegionCleanup(pub Metadata);

impl Job for RegionCleanup {
    const NAME: &'static str = "region-cleanup";

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let metadata = &self.0;
        let mut failures = Failures::default();
        let tokens = metadata.view().orphaned_standby_tokens()?;
        for id in tokens {
            let revoke = Body::RevokeJoinToken(pb::RevokeJoinToken { id: id.clone() });
            let revoked = commit(metadata, revoke).await;
            if revoked.is_ok() {
                tracing::info!(id, "revoked a standby join token of a removed region");
            }
            failures.record(format_args!("join token {id}"), revoked);
        }
        // The name of a region is free once its last node has left, so its tokens must go first.
        failures.into_result()?;
        let standbys = metadata.view().orphaned_standbys()?;
        for standby in standbys {
            let remove = Body::Remove(pb::Remove {
                node: standby.id.0,
                forced: false,
                // No unfinished push depends on a standby.
                vouches_for_nothing: true,
            });
            commit(metadata, remove).await?;
            tracing::info!(node = %standby.id, region = %standby.region, "removing a standby of a removed region");
        }
        Ok(())
    }
}
