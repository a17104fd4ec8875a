//! Decides when a leader claims the arbiter, renews that claim, and releases it.
//!
//! These decisions affect only availability. `voter.rs` checks what safety needs.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::arbiter::member::enrolled_object;
use crate::consensus::arbiter::voter::{Arbiter, Standing};
use crate::model::proto::peer::v1 as pb;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long a follower that responds may take to confirm an entry.
const LAG_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the follower must keep up before a release, and the pause between two attempts.
const MIN_STEADY_TIME: Duration = Duration::from_millis(1500);
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl Arbiter {
    /// Claims the arbiter while the follower does not keep up, and releases it when it does.
    pub async fn supervise(self: Arc<Self>) {
        let mut steady_since = Instant::now();
        while !self.node.sleep_or_stop(POLL_INTERVAL).await {
            let round = self.supervise_once(steady_since.elapsed() >= MIN_STEADY_TIME);
            match self.node.stop.run_until_cancelled(round).await {
                Some(true) => {}
                Some(false) => steady_since = Instant::now(),
                None => return,
            }
        }
    }

    /// Returns whether the follower has kept up, and nothing was attempted.
    async fn supervise_once(&self, may_release: bool) -> bool {
        let is_enrolled = enrolled_object(self.node.membership().membership()).is_some();
        if !is_enrolled || self.node.leader() != Some(self.node.id()) {
            return false;
        }
        let Some(standing) = self.leading().await else {
            return false;
        };
        let is_alone = self.acknowledgments.is_alone(standing.tenure);
        let keeps_up = if is_alone {
            self.is_confirmed(standing, standing.last_entry).await
        } else {
            self.follower_keeps_up(standing).await
        };
        let is_renewal_due = is_alone && !self.acknowledgments.is_renewed(standing.tenure);
        if is_renewal_due || !is_alone && !keeps_up {
            self.claim_or_pause(is_alone).await;
            return false;
        }
        // Also when not alone: an earlier leader, or a late write, may have left a holder.
        let record = self.access.last_observed(standing.tenure.object);
        let is_held = is_alone || record.is_ok_and(|record| record.holder().is_some());
        if !(keeps_up && is_held && may_release) {
            return keeps_up;
        }
        if self.has_follower_booted(standing).await {
            match self.release().await {
                Ok(true) => tracing::info!("released the arbiter; either voter can fail again"),
                Ok(false) => {}
                Err(problem) => {
                    tracing::info!(%problem, "failed to release the arbiter; will retry")
                }
            }
        }
        false
    }

    async fn claim_or_pause(&self, is_renewal: bool) {
        match self.claim().await {
            Ok(true) if is_renewal => {}
            Ok(true) => tracing::info!(
                "claimed the arbiter, because the other voter does not keep up; writes continue here"
            ),
            // The status reports the problem.
            failure => {
                tracing::debug!(?failure, "failed to claim the arbiter; will retry");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns whether the follower confirms the present log in time, and is never silent meanwhile.
    async fn follower_keeps_up(&self, standing: Standing) -> bool {
        let stays_responsive = async { while self.is_confirmed(standing, None).await {} };
        let timeout = LAG_TIMEOUT.max(self.silence_timeout());
        let (leader, last) = (standing.tenure.leader, standing.last_entry);
        let replies = &self.acknowledgments;
        tokio::select! {
            biased;
            is_confirmed = replies.is_confirmed_by(leader, standing.partner, last, timeout) => is_confirmed,
            () = stays_responsive => false,
        }
    }

    /// Until its `Boot` entry is applied, the follower could not use a released arbiter, whereas the
    /// holder can use it even after a restart.
    async fn has_follower_booted(&self, standing: Standing) -> bool {
        let request = pb::NodeStatusRequest {};
        let peers = &self.node.peers;
        let status = peers.node_status(standing.partner, request, STATUS_TIMEOUT);
        let arbiter = status.await.ok().and_then(|status| status.arbiter);
        arbiter.is_some_and(|arbiter| arbiter.is_boot_applied)
    }
}
