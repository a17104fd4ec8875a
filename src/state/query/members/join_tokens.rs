//! Reads the cluster CA and join tokens, and validates a token before it is used.
//!
//! A *join token* is an expiring secret with which a new node joins one region. It is unused while
//! its `key_hash` is empty.

use std::collections::BTreeSet;
use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, Role};
use crate::state::json_records::RegionSettings;
use crate::state::keys;
use crate::state::machine::members::joining;
use crate::state::machine::members::node_info::NodeInfo;
use crate::state::query::view::View;

/// Returns whether `region` has a node other than standbys. Only its removal ends that, because a
/// failover swaps the roles of two nodes in one log entry.
fn has_active_node(nodes: &[NodeInfo], region: &str) -> bool {
    let is_active = |node: &&NodeInfo| node.target_role() != Role::Standby;
    let mut active = nodes.iter().filter(is_active);
    active.any(|node| node.region.as_str() == region)
}

impl View {
    pub(crate) fn expected_region(&self, region: &str) -> io::Result<Option<RegionSettings>> {
        self.dry_run(|apply| apply.expected_region(region))
    }

    /// Returns a placeholder for each region that is awaited, and has no node.
    pub(crate) fn awaited_nodes(&self) -> io::Result<Vec<NodeInfo>> {
        let (mut awaited, nodes) = (self.dry_run(|apply| apply.awaited_nodes())?, self.nodes()?);
        awaited.retain(|it| !has_active_node(&nodes, it.region.as_str()));
        Ok(awaited)
    }

    /// Returns the awaited regions that survived a recovery. The others await a replacement.
    pub(crate) fn awaited_survivors(&self) -> io::Result<BTreeSet<String>> {
        let mut survivors = BTreeSet::new();
        for node in self.awaited_nodes()? {
            let key = keys::expected_region(node.region.as_str());
            let expected = self.get(&key)?;
            if expected.is_some_and(|expected| expected.is_survivor == Some(true)) {
                survivors.insert(node.region.to_string());
            }
        }
        Ok(survivors)
    }

    /// Returns the role that a region had before, or that an administrator previewed for it, or else
    /// the `configured` one.
    pub(crate) fn approved_role(
        &self,
        region: &str,
        configured: Role,
        now_ms: u64,
    ) -> io::Result<Result<Role, String>> {
        let mut approvals = Vec::from_iter(self.join_tokens()?.into_iter().map(|(_, token)| token));
        approvals.retain(|token| {
            token.region == region
                && token.role() != pb::Role::Standby
                && token.key_hash.is_empty()
                && token.expires_at_ms > now_ms
        });
        let by_token = approvals
            .iter()
            .max_by_key(|token| token.expires_at_ms)
            .map(|token| token.role().into());
        // A token is for a voter by default. An explicit choice of that role is in the expected settings.
        let by_token = by_token.filter(|role| *role != Role::Voter);
        let role = self
            .expected_region(region)?
            .map(|settings| settings.role)
            .or(by_token)
            .unwrap_or(configured);
        // A witness has neither the configuration nor the disk of a region that stores blobs.
        Ok(if role.stores_blobs() == configured.stores_blobs() {
            Ok(role)
        } else {
            Err(format!(
                "region {region} was approved as a {role}, but its node is configured as a {configured}; correct node.role, or run `roadstead region cancel-add {region}` and `roadstead region add {region} --role {configured}`"
            ))
        })
    }

    /// Returns the CA that signs node certificates, or `None` if operators provide their own.
    pub fn ca(&self) -> io::Result<Option<pb::CaRecord>> {
        Ok(self.decrypted(keys::CA, "", self.get(keys::CA)?))
    }

    pub fn join_token(&self, id: &str) -> io::Result<Option<pb::JoinTokenRecord>> {
        self.get(keys::join_token(id))
    }

    pub(crate) fn join_tokens(&self) -> io::Result<Vec<(String, pb::JoinTokenRecord)>> {
        self.records(keys::JOIN_TOKENS)
    }

    /// Returns whether a token is unused, or was used by a node that has not become a member.
    pub(crate) fn is_join_pending(&self, token: &pb::JoinTokenRecord) -> io::Result<bool> {
        let node = NodeId(token.node);
        Ok(token.key_hash.is_empty() || self.node(node)?.is_none() && !self.is_removed(node)?)
    }

    /// Returns the IDs of the region's tokens that can still admit a new node: those of pending
    /// joins, and standby tokens, which admit any number of nodes.
    pub(crate) fn revocable_join_tokens(&self, region: &str) -> io::Result<Vec<String>> {
        let mut ids = Vec::new();
        for (id, token) in self.join_tokens()? {
            if token.region == region
                && (token.role() == pb::Role::Standby || self.is_join_pending(&token)?)
            {
                ids.push(id);
            }
        }
        Ok(ids)
    }

    /// Returns one token for each region that can join but is not a member yet, sorted by region.
    /// A token that a node has used comes before an unused one.
    pub(crate) fn pending_joins(&self, now_ms: u64) -> io::Result<Vec<pb::JoinTokenRecord>> {
        let (mut pending, nodes) = (Vec::new(), self.nodes()?);
        for (_, token) in self.join_tokens()? {
            // A node that has its certificate can still join after the token has expired.
            let is_usable = !token.key_hash.is_empty() || token.expires_at_ms > now_ms;
            let is_new_region =
                token.role() != pb::Role::Standby && !has_active_node(&nodes, &token.region);
            if is_usable && is_new_region && self.is_join_pending(&token)? {
                pending.push(token);
            }
        }
        pending.sort_by_key(|token| (token.region.clone(), token.key_hash.is_empty()));
        pending.dedup_by(|later, first| later.region == first.region);
        Ok(pending)
    }

    /// Returns whether certificates from the operator's CA are rejected for `region`, because it
    /// was removed or its join was canceled, and it has not been added since.
    pub(crate) fn is_region_blocked(&self, region: &str) -> io::Result<bool> {
        if !self.has(keys::blocked_region(region))? {
            return Ok(false);
        }
        let mut nodes = self.nodes()?;
        nodes.retain(|node| node.removing == 0);
        Ok(!has_active_node(&nodes, region))
    }

    /// Returns whether a certificate from the operator's CA for `region` can show that another
    /// lineage is running. Giving up a region that a restore left behind does not stop its old nodes.
    pub(crate) fn may_be_rival(&self, region: &str) -> io::Result<bool> {
        let is_left_behind = self.has(keys::left_behind(region))?;
        Ok(is_left_behind || !self.is_region_blocked(region)?)
    }

    /// Returns whether a stored token admits `node`. A standby token records only its last user,
    /// so it admits every node of its region.
    pub(crate) fn has_join_token(&self, node: NodeId, region: &str) -> io::Result<bool> {
        Ok(self.join_tokens()?.iter().any(|(_, token)| {
            token.region == region && (token.node == node.0 || token.role() == pb::Role::Standby)
        }))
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
    pub(crate) fn joined_by(&self, node: NodeId) -> io::Result<Option<pb::JoinTokenRecord>> {
        let mut tokens = self.join_tokens()?.into_iter().map(|(_, token)| token);
        Ok(tokens.find(|token| token.node == node.0))
    }

    /// Validates a join token against the local state. The inner error is the message for the user.
    pub(crate) fn check_join_token(
        &self,
        request: &pb::UseJoinToken,
    ) -> io::Result<Result<(), String>> {
        let checked = joining::validate_join_token(self.join_token(&request.id)?, request);
        Ok(checked.map(drop).map_err(|refusal| refusal.shown().message))
    }
}
