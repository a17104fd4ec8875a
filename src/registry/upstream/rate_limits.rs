//! Shares each region's remaining upstream rate limit through the replicated state, so that a
//! region that has exhausted its limit can fetch through one that has not.
//!
//! The `NoteAllowance` command stores a region's `Allowance`: its limit (`most`) and its remaining
//! requests (`left`) in a window of `window_s` seconds.

use std::time::Duration;

use crate::model::oci::Reference;
use crate::model::proto::peer::v1::AskForRequest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::Origin;
use crate::util::budget::Budget;

/// How long another region gets to fetch a manifest.
const PEER_FETCH_TIMEOUT: Duration = Duration::from_secs(15);

impl UpstreamCache {
    /// Asks other regions, nearest first, to fetch a manifest because this one is rate limited.
    pub(super) async fn fetch_via_peers(
        &self,
        origin: &Origin,
        reference: &Reference,
    ) -> Result<(), Error> {
        let peers = &self.node.peers;
        let last_error = origin.remote.last_error();
        let mut reason = last_error.map_or_else(String::new, |reason| reason.to_string());
        for node in peers.by_distance() {
            let region = peers.address(node).map(|(region, _)| region.to_string());
            let mut recorded = origin.upstream.settings.allowances.iter();
            let is_exhausted = recorded.any(|recorded| {
                let until_ms = recorded
                    .at_ms
                    .saturating_add(recorded.window_s.saturating_mul(1000));
                Some(&recorded.region) == region.as_ref()
                    && recorded.left == 0
                    && until_ms > self.node.metadata.wall_ms()
            });
            if is_exhausted || region.is_none_or(|region| region == self.node.region().as_str()) {
                continue;
            }
            // Asks the peer to fetch the manifest. The response's `obstacle` is empty on success.
            let request = AskForRequest {
                repository: origin.repository.to_string(),
                reference: reference.to_string(),
            };
            match origin
                .activity
                .during(peers.ask_for(node, request, PEER_FETCH_TIMEOUT))
                .await
            {
                Ok(response) if response.obstacle.is_empty() => {
                    // The peer has committed the manifest, so wait until this node has applied it.
                    let applied = self.node.metadata.confirm(Budget::default(), |_| Ok(()));
                    return applied.await.map_err(Error::from);
                }
                Ok(response) if response.not_there => return Err(Error::ManifestUnknown),
                Ok(response) if response.denied => return Err(Error::Denied(response.obstacle)),
                Ok(response) => reason = response.obstacle,
                // The peer is a witness, or is unreachable.
                Err(error) => {
                    tracing::debug!(%node, %error, "failed to fetch from the upstream through another region")
                }
            }
        }
        Err(Error::Unavailable(reason))
    }

    /// Records this region's remaining rate limit in the background, if it changed by a tenth of
    /// the limit, reached or left zero, or was last recorded ten minutes ago.
    pub(super) fn report_rate_limit(&self, origin: &Origin) {
        let (Some(current), upstream) = (origin.remote.rate_limit_quota(), &origin.upstream) else {
            return;
        };
        let region = self.node.region().to_string();
        let mut recorded = upstream.settings.allowances.iter();
        let is_up_to_date = recorded.any(|recorded| {
            let changed = recorded.left.abs_diff(current.left) * 10;
            let is_recent = self.node.metadata.wall_ms().saturating_sub(recorded.at_ms) < 600_000;
            recorded.region == region
                && recorded.most == current.most
                && changed < current.most
                && is_recent
                && (recorded.left == 0) == (current.left == 0)
        });
        if is_up_to_date {
            return;
        }
        let command = Body::NoteAllowance(pb::NoteAllowance {
            upstream: upstream.name.clone(),
            allowance: Some(pb::Allowance {
                region,
                most: current.most,
                left: current.left,
                window_s: current.window_s,
                at_ms: self.node.metadata.wall_ms(),
            }),
        });
        let node = self.node.clone();
        self.node.tasks.spawn_until_stop(async move {
            if let Err(error) = node.commit(command, Budget::default()).await {
                tracing::debug!(%error, "failed to record the upstream's remaining rate limit");
            }
        });
    }
}
