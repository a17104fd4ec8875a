//! Applies commands for joining the cluster: the CA that signs node certificates, and join tokens.
//! Commands carry the wall-clock time of the region that proposed them.
//!
//! A *join token* is an expiring secret with which a new node obtains its certificate and joins one
//! region.

use std::io;

use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;
use crate::model::wire::Wire;
use crate::state::json_records::RegionSettings;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::members::node_info::REMOTE_GRACE_MS;
use crate::state::machine::refusal::{self, Refusal, invalid};

/// The maximum number of stored join tokens, far above any realistic number of regions.
const MAX_JOIN_TOKENS: usize = 1000;
/// How long an expired token is retained, so that it is reported as expired and not as unknown.
const EXPIRED_TOKEN_RETENTION_MS: u64 = 24 * 3600 * 1000;
const SECRET_HASH_BYTES: usize = 32;

impl Apply<'_> {
    /// Stores the CA unless there already is one, whose certificates must remain trusted.
    pub fn put_ca(&mut self, put: &pb::PutCa) -> Decision {
        if self.tx.has(keys::CA)? {
            return Ok(DONE);
        }
        if put.certificate.is_empty() || put.key.is_empty() {
            return Err(refusal::empty_ca().into());
        }
        let record = pb::CaRecord {
            certificate: put.certificate.clone(),
            key: put.key.clone(),
        };
        self.tx.put(keys::CA, &record);
        Ok(pb::outcome::Result::Done(pb::Done { created: true }))
    }

    pub fn create_join_token(&mut self, create: &pb::CreateJoinToken) -> Decision {
        if !self.tx.has(keys::CA)? {
            return Err(refusal::no_ca().into());
        }
        create.region.parse::<RegionName>().map_err(invalid)?;
        if create.id.is_empty() || create.secret_hash.len() != SECRET_HASH_BYTES {
            return Err(refusal::incomplete_token().into());
        }
        if create.expires_at_ms <= create.now_ms {
            return Err(refusal::token_created_expired().into());
        }
        let nodes = self.nodes()?;
        let is_member = nodes
            .iter()
            .any(|node| node.region.as_str() == create.region);
        match (create.role() == pb::Role::Standby, is_member) {
            (true, true) | (false, false) => {}
            (true, false) => return Err(refusal::not_yet_a_member(&create.region).into()),
            (false, true) => return Err(refusal::already_a_member(&create.region).into()),
        }
        self.prune_expired_join_tokens(create.now_ms)?;
        if self.tx.scan(keys::JOIN_TOKENS)?.len() >= MAX_JOIN_TOKENS {
            return Err(refusal::too_many_tokens(MAX_JOIN_TOKENS).into());
        }
        let key = keys::join_token(&create.id);
        if self.tx.has(&key)? {
            return Err(refusal::token_exists(&create.id).into());
        }
        let record = pb::JoinTokenRecord {
            region: create.region.clone(),
            role: create.role,
            secret_hash: create.secret_hash.clone(),
            expires_at_ms: create.expires_at_ms,
            actor: create.actor.clone(),
            ..pb::JoinTokenRecord::default()
        };
        self.tx.put(key, &record);
        Ok(DONE)
    }

    /// Binds a join token to the first key that uses it. A standby token accepts any key, so that
    /// a standby can rejoin with it after losing its disk.
    pub fn use_join_token(&mut self, request: &pb::UseJoinToken) -> Decision {
        self.prune_expired_join_tokens(request.now_ms)?;
        let key = keys::join_token(&request.id);
        let record = self.tx.get(&key)?;
        let mut record = validate_join_token(record, request)?;
        record.key_hash = request.key_hash.clone();
        record.node = request.node;
        self.tx.put(key, &record);
        Ok(DONE)
    }

    pub fn revoke_join_token(&mut self, revoke: &pb::RevokeJoinToken) -> Decision {
        let key = keys::join_token(&revoke.id);
        if !self.tx.has(&key)? {
            return Err(refusal::no_token_to_revoke(&revoke.id).into());
        }
        self.tx.delete(key);
        Ok(DONE)
    }

    /// Blocks a region name for certificates from the operator's CA, or allows it again.
    pub(crate) fn block_region(&mut self, block: &pb::BlockRegion) -> Decision {
        if block.region.parse::<RegionName>().is_err() {
            return Err(refusal::bad_region_name().into());
        }
        let key = keys::blocked_region(&block.region);
        if block.blocked {
            self.tx.mark(key);
        } else {
            self.tx.delete(key);
        }
        Ok(DONE)
    }

    pub(crate) fn expect_region(&mut self, expect: &pb::ExpectRegion) -> Decision {
        let region = &expect.region;
        let key = keys::expected_region(region);
        match expect.settings.map(RegionSettings::from_wire) {
            Some(settings) => self.tx.put(key, &settings.into()),
            None => {
                self.tx.delete(key);
                self.stop_awaiting(region)?;
            }
        }
        Ok(DONE)
    }

    pub(crate) fn expected_region(&self, region: &str) -> io::Result<Option<RegionSettings>> {
        let expected = self.tx.get(keys::expected_region(region))?;
        Ok(expected.map(|expected| expected.settings))
    }

    /// Returns the record of a node that enters the membership, and uses up its expected settings.
    pub(super) fn new_node_record(&mut self, node: &pb::Node) -> io::Result<pb::NodeRecord> {
        let mut record = pb::NodeRecord::default();
        if node.role() != pb::Role::Standby
            && let Some(settings) = self.expected_region(&node.region)?
        {
            self.tx.delete(keys::expected_region(&node.region));
            record.place = settings.place.map(|(latitude, longitude)| pb::Place {
                latitude,
                longitude,
            });
            if settings.is_remote && node.role() == pb::Role::Learner {
                (record.draining, record.grace_ms) = (true, REMOTE_GRACE_MS);
                record.drained_at_ms = self.log_time_ms()?;
            }
        }
        Ok(record)
    }

    fn prune_expired_join_tokens(&mut self, now_ms: u64) -> io::Result<()> {
        for (key, value) in self.tx.scan(keys::JOIN_TOKENS)? {
            let record = value.decode()?;
            if record
                .expires_at_ms
                .saturating_add(EXPIRED_TOKEN_RETENTION_MS)
                <= now_ms
            {
                self.tx.delete(key);
            }
        }
        Ok(())
    }
}

/// Returns the token's record if the token admits the node.
///
/// Runs both before a join request is read and when the command is applied. In the first case the
/// node's key is not known yet, and `key_hash` is empty.
pub fn validate_join_token(
    record: Option<pb::JoinTokenRecord>,
    request: &pb::UseJoinToken,
) -> Result<pb::JoinTokenRecord, Refusal> {
    let hint = match record.as_ref().map(pb::JoinTokenRecord::role) {
        Some(pb::Role::Standby) => "create a new token with `roadstead region add-node`",
        Some(_) => "create a new token with `roadstead region add`",
        None => {
            "create a new token with `roadstead region add`, or with `roadstead region add-node` \
             for a standby"
        }
    };
    let record = record.ok_or_else(|| refusal::unknown_token(&request.id, hint))?;
    if record.secret_hash != request.secret_hash {
        return Err(refusal::wrong_token_secret(&request.id, hint));
    }
    if record.expires_at_ms <= request.now_ms {
        let ago = (request.now_ms - record.expires_at_ms) / 1000;
        return Err(refusal::token_expired(ago, hint));
    }
    if record.region != request.region {
        let (expected, actual) = (&record.region, &request.region);
        return Err(refusal::token_of_other_region(expected, actual, hint));
    }
    let is_single_use = record.role() != pb::Role::Standby;
    if is_single_use
        && !record.key_hash.is_empty()
        && !request.key_hash.is_empty()
        && record.key_hash != request.key_hash
    {
        return Err(refusal::token_used(format!("{:016x}", record.node), hint));
    }
    Ok(record)
}
