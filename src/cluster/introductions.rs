//! A member's answers to the nodes that introduce themselves with the join secret or with a
//! certificate from the operator's CA.
//!
//! A new region is admitted at once. A region that was removed needs `roadstead region add`. A node
//! that may not join receives the reason, and retries.

use std::error::Error;
use std::io;
use std::time::Duration;

use crate::cluster::enrollment::new_join_token;
use crate::consensus::{Metadata, WriteError};
use crate::model::lineage::Standing;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::{RegionName, Role};
use crate::net::peers::introduction::{Answer, Candidate, Question, Trust};
use crate::state::View;
use crate::util::budget::Budget;

const TOKEN_LIFETIME_MS: u64 = 3600 * 1000;
/// The limit for each read and write. The candidate tries another member if this one has no quorum.
const STEP_TIMEOUT: Duration = Duration::from_secs(4);

/// Answers a question from an authenticated node of `region`.
pub(crate) async fn answer(
    metadata: &Metadata,
    trust: &Trust,
    region: RegionName,
    question: Question,
) -> Answer {
    let candidate = match question {
        Question::Status => return Answer::HasCluster,
        Question::Compare(other) => {
            return compare(metadata, trust, &region, other)
                .map_or(Answer::HasCluster, Answer::Member);
        }
        Question::Join(candidate) => candidate,
    };
    let needs_token = matches!(trust, Trust::JoinSecret(_));
    let admitted = admit(metadata, &region, &candidate, needs_token).await;
    let refusal = admitted.as_ref().err().map(ToString::to_string);
    let mut findings = metadata.findings().latest();
    findings
        .waiting
        .update(&region, &candidate.address, refusal);
    admitted.unwrap_or_else(|reason| Answer::Wait {
        reason: reason.to_string(),
    })
}

/// Records the node of `region` as a rival if it has another lineage. Returns this node's standing.
pub(crate) fn compare(
    metadata: &Metadata,
    trust: &Trust,
    region: &RegionName,
    other: Standing,
) -> io::Result<Standing> {
    let own = metadata.standing()?;
    let is_revoked = matches!(trust, Trust::Certificates(_))
        && !metadata.view().may_be_rival(region.as_str())?;
    if other.lineage != own.lineage && !is_revoked {
        metadata.peers().record_rival(&own, other, false);
    }
    Ok(own)
}

async fn admit(
    metadata: &Metadata,
    region: &RegionName,
    candidate: &Candidate,
    needs_token: bool,
) -> Result<Answer, Box<dyn Error + Send + Sync>> {
    let decide = async |own_token: &str| {
        let decide =
            |view: &View| choose_role(view, region, candidate, (metadata.wall_ms(), own_token));
        let decided = metadata
            .confirmed_read(Budget::new(STEP_TIMEOUT), decide)
            .await;
        decided
            .map_err(|error| format!("the cluster cannot admit nodes now ({error}); if most voters are permanently lost, see `roadstead recover --help`"))?
            .value
    };
    if let Some(due_at) = metadata.peers().claims_due_at() {
        tokio::time::sleep_until(due_at).await;
    }
    metadata.check_not_displaced()?;
    let role = decide("").await?;
    if !needs_token {
        return Ok(Answer::Admitted { role, token: None });
    }
    let actor = format!("join secret at {}", candidate.address);
    let (token, create) = new_join_token(metadata, (region, role), TOKEN_LIFETIME_MS, &actor)?
        .ok_or("the cluster has not created its CA yet, or uses an external one")?;
    commit(metadata, create).await?;
    // The join may have been canceled before the token existed.
    if let Err(reason) = decide(&token.id).await {
        commit(
            metadata,
            Body::RevokeJoinToken(pb::RevokeJoinToken { id: token.id }),
        )
        .await?;
        return Err(reason.into());
    }
    // The token replaces the node's earlier ones, and consumes the approval of `region add`.
    for (id, other) in metadata.view().join_tokens()? {
        let is_approval = other.role() != pb::Role::Standby && other.key_hash.is_empty();
        if id != token.id
            && other.region == region.as_str()
            && (is_approval || other.actor == actor)
        {
            commit(metadata, Body::RevokeJoinToken(pb::RevokeJoinToken { id })).await?;
        }
    }
    tracing::info!(%region, %role, address = candidate.address, "admitted a node that has the join secret");
    Ok(Answer::Admitted {
        role,
        token: Some(token.expose()),
    })
}

async fn commit(metadata: &Metadata, command: Body) -> Result<(), String> {
    match metadata.commit(command, Budget::new(STEP_TIMEOUT)).await {
        Ok(_) => Ok(()),
        Err(WriteError::Refused(refused, _)) => Err(refused.message),
        Err(WriteError::NotApplied(_)) => Err("a write was not confirmed".to_owned()),
        Err(WriteError::Failed(error)) => Err(error.to_string()),
    }
}

/// Returns the role with which the candidate may join, or why it must wait. The token with the ID
/// `own_token` does not count as an approval.
fn choose_role(
    view: &View,
    region: &RegionName,
    candidate: &Candidate,
    (now_ms, own_token): (u64, &str),
) -> io::Result<Result<Role, String>> {
    let mut nodes = view.nodes()?;
    nodes.retain(|node| node.region == *region);
    let active = nodes
        .iter()
        .find(|node| node.target_role() != Role::Standby);
    let is_survivor = view.awaited_survivors()?.contains(region.as_str());
    let add = format!("`roadstead region add {region}`");
    Ok(match (active, candidate.role) {
        (Some(active), _) if active.removing == 0 && candidate.can_be_standby => Ok(Role::Standby),
        (Some(active), _) if active.removing == 0 => Err(format!(
            "region {region} is already a member as node {}, and this node has no data; if that \
             node's volume is permanently lost, run `roadstead region replace {region}` in another region",
            active.id
        )),
        _ if !nodes.is_empty() => Err(format!("region {region} is being removed")),
        (_, role) if is_survivor && (role.is_none() || candidate.may_be_outranked) => Err(format!(
            "another node must rejoin for region {region} first; start the one that the recovery \
             plan chose; only if its disk is destroyed, start every listed node of {region}"
        )),
        (_, None) => Err(format!(
            "the first node of region {region} has not joined yet"
        )),
        (_, Some(role)) => {
            let mut is_allowed = !view.is_region_blocked(region.as_str())?;
            for (id, token) in view.join_tokens()? {
                is_allowed |= id != own_token
                    && token.region == region.as_str()
                    && token.role() != pb::Role::Standby
                    && token.expires_at_ms > now_ms
                    && view.is_join_pending(&token)?;
            }
            let role = view.approved_role(region.as_str(), role, now_ms)?;
            if is_allowed {
                role
            } else {
                Err(format!(
                    "region {region} was removed, or its join was canceled; to let it join again, run \
                 {add} in another region"
                ))
            }
        }
    })
}
