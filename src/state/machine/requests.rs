//! Deduplicates requests, so that each is applied at most once even if it is proposed again.
//!
//! A request ID is (node, boot, sequence number), where *boot* counts the node's starts. Its
//! outcome is stored until the proposer reports it as *settled*, which means that it no longer
//! waits for it. A request that the proposer has abandoned (`given_up`) is recorded too, so that it
//! cannot take effect later.

use std::io;

use crate::model::fault::Fault;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::NodeId;
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::refusal::{self, Refusal};
use crate::state::machine::version::COMMAND_VERSION;

impl Apply<'_> {
    /// Updates the proposer's request bookkeeping. Returns an outcome if the command must not run:
    /// the stored one for a duplicate or abandoned request, or a refusal for a stale one.
    pub fn deduplicate(
        &mut self,
        command: &pb::Command,
        body: &pb::command::Body,
    ) -> io::Result<Option<pb::Outcome>> {
        debug_assert!(command.version <= COMMAND_VERSION);
        let reject = |apply: &Self, refusal: Refusal| {
            let refused = pb::outcome::Result::Refused(refusal.shown());
            Ok(Some(apply.outcome(refused)))
        };
        let Some(id) = command.request else {
            return reject(self, refusal::no_request_id());
        };
        self.proposer = NodeId(id.node);
        if !self.tx.has(keys::node(self.proposer))? {
            return reject(self, refusal::unknown_proposer());
        }
        let key = keys::requests(self.proposer);
        let mut requests = match body {
            pb::command::Body::Boot(_) => self.start_requests(self.proposer, id.boot)?,
            _ => self.tx.get(&key)?.unwrap_or_default(),
        };
        if id.boot != requests.boot {
            return reject(self, refusal::other_boot());
        }
        for seq in &command.given_up {
            let outcome = keys::outcome(self.proposer, *seq);
            if *seq >= requests.settled && !self.tx.has(&outcome)? {
                let abandoned = self.outcome(pb::outcome::Result::Abandoned(pb::Abandoned {}));
                self.tx.put(outcome, &abandoned);
            }
        }
        if command.settled > requests.settled {
            for (outcome, _) in self.tx.scan(keys::outcomes(self.proposer))? {
                if outcome < keys::outcome(self.proposer, command.settled) {
                    self.tx.delete(outcome);
                }
            }
            requests.settled = command.settled;
            self.tx.put(key, &requests);
        }
        if id.seq < requests.settled {
            return reject(self, refusal::already_answered());
        }
        self.tx.get(keys::outcome(self.proposer, id.seq))
    }

    /// Forgets the requests of the starts of `node` before `boot`, and returns its record.
    pub fn start_requests(&mut self, node: NodeId, boot: u64) -> io::Result<pb::RequestsRecord> {
        let key = keys::requests(node);
        let mut requests = self.tx.get(&key)?.unwrap_or_default();
        if boot > requests.boot {
            for (outcome, _) in self.tx.scan(keys::outcomes(node))? {
                self.tx.delete(outcome);
            }
            requests = pb::RequestsRecord { boot, settled: 0 };
            self.tx.put(key, &requests);
        }
        Ok(requests)
    }

    /// Stores the outcome for retries. `NeedReceipts`, which asks for new proof that a push's blobs
    /// are stored, is not stored, because the proposer obtains that proof and retries under the
    /// same ID.
    pub fn store_outcome(&mut self, command: &pb::Command, outcome: &pb::Outcome) {
        let is_retryable = matches!(outcome.result, Some(pb::outcome::Result::NeedReceipts(_)));
        let should_store = !is_retryable && !Fault::SkipsRequestDeduplication.is_injected();
        if let (Some(id), true) = (command.request, should_store) {
            self.tx.put(keys::outcome(NodeId(id.node), id.seq), outcome);
        }
    }
}
