//! Reads the cluster CA and join tokens, and validates a token before it is used.
//!
//! A *join token* is an expiring secret with which a new node joins one region. It is unused while
//! its `key_hash` is empty. A *standby* is a spare node that waits to replace a region's active
//! node.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, Role};
use crate::state::keys;
use crate::state::machine::joining;
use crate::state::machine::node_info::NodeInfo;
use crate::state::query::view::View;

/// Returns whether `region` has a node other than standbys. Only its removal ends that, because a
/// failover swaps the roles of two nodes in one log entry.
fn has_active_node(nodes: &[NodeInfo], region: &str) -> bool {
    let is_active = |node: &&NodeInfo| node.target_role() != Role::Standby;
    let mut active = nodes.iter().filter(is_active);
    active.any(|node| node.region.as_str() == region)
}

impl View {
    /// Returns the CA that signs node certificates, or `None` if operators provide their own.
    pub fn ca(&self) -> io::Result<Option<pb::CaRecord>> {
        self.message(keys::CA)
    }

    pub fn join_token(&self, id: &str) -> io::Result<Option<pb::JoinTokenRecord>> {
        self.message(&keys::join_token(id))
    }

    fn join_tokens(&self) -> io::Result<Vec<(String, pb::JoinTokenRecord)>> {
        self.records(keys::JOIN_TOKENS, "join token")
    }

    /// Returns the IDs of the region's unused tokens.
    pub fn unused_join_tokens(&self, region: &str) -> io::Result<Vec<String>> {
        let mut tokens = self.join_tokens()?;
        tokens.retain(|(_, token)| token.region == region && token.key_hash.is_empty());
        Ok(tokens.into_iter().map(|(id, _)| id).collect())
    }

    /// Returns the IDs of the region's tokens that can still admit a new node: unused tokens, and
    /// standby tokens, which admit any number of nodes.
    pub(crate) fn revocable_join_tokens(&self, region: &str) -> io::Result<Vec<String>> {
        let mut tokens = self.join_tokens()?;
        tokens.retain(|(_, token)| {
            let is_open = token.key_hash.is_empty() || token.role() == pb::Role::Standby;
            token.region == region && is_open
        });
        Ok(tokens.into_iter().map(|(id, _)| id).collect())
    }

    /// Returns the IDs of the standby tokens of regions that have been removed.
    pub(crate) fn orphaned_standby_tokens(&self) -> io::Result<Vec<String>> {
        // Tokens are read first, because a token is created after its region has joined.
        let (mut tokens, nodes) = (self.join_tokens()?, self.nodes()?);
        tokens.retain(|(_, token)| {
            token.role() == pb::Role::Standby && !has_active_node(&nodes, &token.region)
        });
        Ok(tokens.into_iter().map(|(id, _)| id).collect())
    }

    /// Returns the standbys of removed regions, unless their own removal has started.
    pub(crate) fn orphaned_standbys(&self) -> io::Result<Vec<NodeInfo>> {
        let nodes = self.nodes()?;
        let is_orphaned =
            |node: &&NodeInfo| node.removing == 0 && !has_active_node(&nodes, node.region.as_str());
        Ok(nodes.iter().filter(is_orphaned).cloned().collect())
    }

    /// Returns the token with which the node joined, if it is still stored.
    pub fn joined_by(&self, node: NodeId) -> io::Result<Option<pb::JoinTokenRecord>> {
        let mut tokens = self.join_tokens()?.into_iter().map(|(_, token)| token);
        Ok(tokens.find(|token| token.node == node.0))
    }

    /// Validates a join token against the local state. The inner error is the message for the user.
    pub fn check_join_token(&self, request: &pb::UseJoinToken) -> io::Result<Result<(), String>> {
        let checked = joining::validate_join_token(self.join_token(&request.id)?, request);
        Ok(checked.map(drop).map_err(|refusal| refusal.shown().message))
    }
}
