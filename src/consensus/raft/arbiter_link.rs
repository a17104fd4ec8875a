//! Answers openraft's RPCs to the arbiter, which is no node.
//!
//! Every refusal is an error. openraft would take a response to an append as proof of leadership,
//! and would adopt the vote in the response to a pre-vote.

use std::sync::{Arc, OnceLock, Weak};

use openraft::AnyError;
use openraft::errors::Unreachable;
use openraft::raft::{VoteRequest, VoteResponse};

use crate::consensus::arbiter::acknowledgments::{Acknowledgments, Tenure};
use crate::consensus::arbiter::voter::Arbiter;
use crate::consensus::raft::types::{LogId, TypeConfig, Vote};

fn refusal(reason: &str) -> Unreachable<TypeConfig> {
    Unreachable::new(&AnyError::error(reason))
}

/// The way from openraft's network to this node's side of the arbiter.
#[derive(Clone)]
pub(crate) struct ArbiterLink {
    pub acknowledgments: Arc<Acknowledgments>,
    /// Set once Raft runs. Weak, because the arbiter owns the Raft instance that owns this link.
    pub arbiter: Arc<OnceLock<Weak<Arbiter>>>,
}

impl ArbiterLink {
    /// Answers an append, heartbeat or snapshot for `object` that ends with `last`.
    pub(super) async fn acknowledge(
        &self,
        object: u64,
        vote: &Vote,
        last: Option<LogId>,
    ) -> Result<(), Unreachable<TypeConfig>> {
        let leader = vote.leader_id;
        let tenure = Tenure { leader, object };
        match self.acknowledgments.acknowledge(tenure, last).await {
            true => Ok(()),
            false => Err(refusal("this leader does not hold the arbiter")),
        }
    }

    pub(super) async fn request_vote(
        &self,
        request: VoteRequest<TypeConfig>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<TypeConfig>, Unreachable<TypeConfig>> {
        let candidate = request.vote.leader_id;
        let is_granted = match self.arbiter.get().and_then(Weak::upgrade) {
            Some(arbiter) if is_pre_vote => arbiter.pre_vote(candidate).await,
            Some(arbiter) => arbiter.vote(candidate).await,
            None => false,
        };
        match is_granted {
            true => Ok(VoteResponse::new(request.vote, None, true)),
            false => Err(refusal("the arbiter does not vote for this node")),
        }
    }
}
