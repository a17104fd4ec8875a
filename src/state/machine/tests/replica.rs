//! Test fixture: an in-memory state machine for a three-node cluster, and command builders.
//!
//! Tests identify blobs and manifests by small numbers. Blob `n` has the digest `digest(n)` and a
//! size of `n` bytes. By convention, manifests are numbered from 100.

pub use std::collections::{BTreeMap, BTreeSet};
pub use std::ops::Bound;

pub use bytes::Bytes;

pub use crate::db::decode::decode;
pub use crate::db::kv::batch::Batch;
pub use crate::db::kv::store::Kv;
pub use crate::db::kv::tree::Tree;
pub use crate::model::oci::{Algorithm, Digest, RepositoryName};
pub use crate::model::proto::state::v1 as pb;
pub use crate::model::topology::{NodeId, Role};
pub use crate::state::keys;
pub use crate::state::machine::applied::last_applied;
pub use crate::state::machine::commands::{ApplyError, apply};
pub use crate::state::machine::hash::StateHash;
pub use crate::state::machine::transaction::Pending;
pub use crate::state::machine::version::COMMAND_VERSION;
pub use crate::state::query::view::View;

/// The test cluster's lineage: an ID that changes when a cluster is recovered from a disaster.
pub const LINEAGE: &str = "lineage";

/// Returns the digest of the single byte `n`.
pub fn digest(n: u8) -> Digest {
    Digest::of(Algorithm::Sha256, &[n])
}

/// One node's copy of the replicated state, and the log that produced it.
pub struct Replica {
    pub tree: Tree,
    pub log: Vec<pb::Entry>,
    /// The last request sequence number of each node.
    pub seqs: BTreeMap<u64, u64>,
}

impl Replica {
    /// Creates a cluster of three data nodes in regions `r1` to `r3`, with `ack=2` and `copies=3`.
    /// All nodes have booted and reported the inventory of their files (`Listed`). `ack` is the
    /// number of regions that a push needs, and `copies` is the target replica count.
    pub fn new() -> Replica {
        Replica::with_version(COMMAND_VERSION)
    }

    /// Like [`Replica::new`], but with the recycle bin disabled.
    pub(crate) fn without_recycle_bin() -> Replica {
        let mut replica = Replica::new();
        let set = pb::PolicyRecord {
            bin_days: Some(0),
            ..Default::default()
        };
        let prefix = "*".to_owned();
        let set = pb::SetPolicy {
            prefix,
            set: Some(set),
        };
        replica.propose(1, pb::command::Body::SetPolicy(set));
        replica
    }

    /// Like [`Replica::new`], at the given cluster version. Version 0 predates versioning.
    pub(crate) fn with_version(version: u32) -> Replica {
        let mut replica = Replica {
            tree: Kv::memory().tree("state").unwrap(),
            log: Vec::new(),
            seqs: BTreeMap::new(),
        };
        replica.set_members(&[1, 2, 3], &[1, 2, 3].map(|id| (id, id, Role::Voter)));
        for id in 1..=3 {
            replica.propose(id, pb::command::Body::Boot(pb::Boot::default()));
        }
        let create = pb::CreateCluster {
            cluster_id: "c".into(),
            lineage: LINEAGE.into(),
            ack: 2,
            copies: 3,
            version,
        };
        replica.propose(1, pb::command::Body::CreateCluster(create));
        for id in 1..=3 {
            replica.propose(id, pb::command::Body::Listed(pb::Listed {}));
        }
        replica
    }

    /// Applies a membership entry. Each member is `(node ID, region number, role)`.
    pub(crate) fn set_members(&mut self, voters: &[u64], members: &[(u64, u64, Role)]) {
        let node = |&(id, region, role): &(u64, u64, Role)| {
            let node = pb::Node {
                region: format!("r{region}"),
                peer: String::new(),
                role: pb::Role::from(role).into(),
            };
            (id, node)
        };
        let nodes = voters.to_vec();
        self.entry(pb::entry::Payload::Membership(pb::Membership {
            configs: vec![pb::VoterSet { nodes, arbiter: 0 }],
            nodes: members.iter().map(node).collect(),
        }));
    }

    /// Appends an entry to the log and applies it.
    pub fn entry(&mut self, payload: pb::entry::Payload) -> Option<pb::Outcome> {
        let id = pb::LogId {
            term: 1,
            node: 1,
            index: self.log.len() as u64,
        };
        let entry = pb::Entry {
            id: Some(id),
            payload: Some(payload),
        };
        self.log.push(entry.clone());
        let applied = apply(&Pending::new(&self.tree), &entry).unwrap();
        self.tree.apply(applied.batch).unwrap();
        applied.outcome
    }

    /// Appends `command` to the log and applies it.
    pub fn command(&mut self, command: pb::Command) -> pb::Outcome {
        self.entry(pb::entry::Payload::Command(command)).unwrap()
    }

    /// Wraps `body` in a command with the next request ID of `node`, without applying it.
    pub fn next_command(&mut self, node: u64, body: pb::command::Body) -> pb::Command {
        let seq = self.seqs.entry(node).or_insert(0);
        *seq += 1;
        let request = Some(pb::RequestId {
            node,
            boot: 1,
            seq: *seq,
        });
        pb::Command {
            version: COMMAND_VERSION,
            request,
            // Declares that the node has the outcomes of all its earlier requests.
            settled: *seq,
            given_up: Vec::new(),
            body: Some(body),
        }
    }

    /// Applies `body` as the next request of `node`.
    pub fn propose(&mut self, node: u64, body: pb::command::Body) -> pb::Outcome {
        let command = self.next_command(node, body);
        self.command(command)
    }

    /// Returns the outcome that the state records for the latest request of `node`.
    pub(crate) fn stored_outcome(&self, node: u64) -> pb::Outcome {
        let key = keys::outcome(NodeId(node), self.seqs[&node]);
        decode("outcome", &self.tree.get(&key).unwrap().unwrap()).unwrap()
    }

    pub fn view(&self) -> View {
        View::new(self.tree.clone())
    }

    /// Asserts that replaying the log in batches of the given size produces identical state.
    pub fn check_batched_replay(&self, batch_size: usize) {
        let replayed = Kv::memory().tree("state").unwrap();
        for entries in self.log.chunks(batch_size) {
            let mut pending = Pending::new(&replayed);
            for entry in entries {
                let applied = apply(&pending, entry).unwrap();
                pending.add(applied.batch);
            }
            replayed.apply(pending.into_batch()).unwrap();
        }
        let range = (Bound::Unbounded, Bound::Unbounded);
        assert_eq!(
            replayed.page(range.0, range.1, usize::MAX).unwrap(),
            self.dump()
        );
    }

    /// Returns every key and value of the state.
    pub fn dump(&self) -> Vec<(Bytes, Bytes)> {
        self.tree
            .page(Bound::Unbounded, Bound::Unbounded, usize::MAX)
            .unwrap()
    }
}

/// Returns a receipt: the promise of `node` that it has stored `blob`.
pub fn receipt(blob: &Digest, size: u64, node: u64) -> pb::Receipt {
    pb::Receipt {
        digest: blob.to_string(),
        size,
        node,
        boot: 1,
        expires_at_ms: 1_000_000,
        lineage: LINEAGE.into(),
        took_over_ms: 0,
    }
}

/// Returns a push of manifest `m`, with receipts from nodes 1 and 2 for each blob.
pub fn push(repository: &str, m: u8, tags: &[&str], blobs: &[u8]) -> pb::PutManifest {
    let blob = |n: &u8| pb::BlobRef {
        digest: digest(*n).to_string(),
        size: u64::from(*n),
    };
    let receipts = |n: &u8| [1, 2].map(|node| receipt(&digest(*n), u64::from(*n), node));
    pb::PutManifest {
        repository: repository.into(),
        digest: digest(m).to_string(),
        media_type: "type".into(),
        bytes: Bytes::copy_from_slice(&[m]),
        tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        blobs: blobs.iter().map(blob).collect(),
        receipts: blobs.iter().flat_map(receipts).collect(),
        ..Default::default()
    }
}

pub fn put(push: pb::PutManifest) -> pb::command::Body {
    pb::command::Body::PutManifest(push)
}

/// Returns a command that deletes manifest `m`.
pub fn delete_manifest(repository: &str, m: u8) -> pb::command::Body {
    pb::command::Body::DeleteManifest(pb::DeleteManifest {
        repository: repository.into(),
        digest: digest(m).to_string(),
        ..Default::default()
    })
}

pub fn delete_tag(repository: &str, tag: &str) -> pb::command::Body {
    pb::command::Body::DeleteTag(pb::DeleteTag {
        repository: repository.into(),
        tag: tag.into(),
        ..Default::default()
    })
}

/// Returns a command that records a replica of `blob` on `node`.
pub fn add_holder(blob: u8, node: u64) -> pb::command::Body {
    let receipts = vec![receipt(&digest(blob), blob.into(), node)];
    pb::command::Body::Hold(pb::Hold { receipts })
}

pub fn is_done(outcome: &pb::Outcome) -> bool {
    matches!(outcome.result, Some(pb::outcome::Result::Done(_)))
}

/// Returns the reason code of a refusal. Panics on any other outcome.
pub fn reason(outcome: &pb::Outcome) -> pb::Reason {
    match &outcome.result {
        Some(pb::outcome::Result::Refused(refused)) => refused.reason(),
        other => panic!("not refused: {other:?}"),
    }
}

pub fn name(text: &str) -> RepositoryName {
    text.parse().unwrap()
}

/// Returns a push of index `m` with the given child manifests.
pub fn index(repository: &str, m: u8, tags: &[&str], children: &[u8]) -> pb::PutManifest {
    let children = children.iter().map(|child| digest(*child).to_string());
    pb::PutManifest {
        children: children.collect(),
        ..push(repository, m, tags, &[])
    }
}

/// Returns whether a push was turned back because too few regions have confirmed its blobs.
pub fn needs_receipts(outcome: &pb::Outcome) -> bool {
    matches!(outcome.result, Some(pb::outcome::Result::NeedReceipts(_)))
}

/// Returns the message of a refusal. Panics on any other outcome.
pub fn refusal(outcome: pb::Outcome) -> String {
    match outcome.result {
        Some(pb::outcome::Result::Refused(refused)) => refused.message,
        other => panic!("not refused: {other:?}"),
    }
}

/// Returns a JSON command in its carrier, as cluster versions 15 to 18 stored it.
pub fn extension(json: serde_json::Value) -> pb::command::Body {
    pb::command::Body::UpdateInUse(pb::UpdateInUse {
        name: "+extension".into(),
        added: vec![json.to_string()],
        ..Default::default()
    })
}
