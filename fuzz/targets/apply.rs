//! Fuzzes the state machine with arbitrary log entries on a three-region cluster.
//!
//! Applying entries one by one or in batches must give identical state, the incremental hash must
//! match that state, and the invariants must hold. Most commands draw on a few names so that they
//! interact. Some are decoded directly from the input.
//! An input that starts with `log` mutates a recorded log instead.

#![cfg_attr(fuzzing, no_main)]

#[path = "apply/commands.rs"]
mod commands;
#[path = "apply/mutations.rs"]
mod mutations;

use arbitrary::Result;
use arbitrary::Unstructured;
use commands::body;
use commands::membership;
use commands::node;
use commands::short_list;
#[cfg(fuzzing)]
use libfuzzer_sys::arbitrary;
use prost::Message;
use prost::bytes::Bytes;
use roadstead::consensus::fuzzing::ApplyError;
use roadstead::consensus::fuzzing::Pending;
use roadstead::consensus::fuzzing::apply;
use roadstead::db::kv::Batch;
use roadstead::db::kv::Kv;
use roadstead::db::kv::Tree;
use roadstead::model::oci::Digest;
use roadstead::model::policy::Demand;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;
use roadstead::model::proto::state::v1::entry::Payload;
use roadstead::state::View;
use roadstead::state::keys;
use roadstead::state::machine::StateHash;
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::LazyLock;

const LINEAGE: &str = "lineage";
const MAX_ENTRIES: usize = 32;

/// An in-memory state machine and the log that produced it.
struct Replica {
    tree: Tree,
    /// The index of the first entry in `log`.
    first_index: u64,
    log: Vec<pb::Entry>,
    /// The last request sequence number of each node.
    seqs: BTreeMap<u64, u64>,
    /// False once a command was decoded from raw input, whose references cannot be checked.
    has_known_manifests: bool,
}

impl Replica {
    /// Creates a cluster of three nodes in three regions that have booted and run an inventory.
    fn new() -> Replica {
        let tree = Kv::memory().tree("state").unwrap();
        let mut replica = Replica {
            tree,
            first_index: 0,
            log: Vec::new(),
            seqs: BTreeMap::new(),
            has_known_manifests: true,
        };
        let node = |id: u64| pb::Node {
            region: format!("r{id}"),
            peer: String::new(),
            role: pb::Role::Voter.into(),
        };
        let nodes = (1..=3).map(|id| (id, node(id))).collect();
        replica.entry(Payload::Membership(pb::Membership {
            configs: Vec::new(),
            nodes,
        }));
        for id in 1..=3 {
            replica.propose(id, Body::Boot(pb::Boot::default()));
            replica.propose(id, Body::Listed(pb::Listed {}));
        }
        let create = pb::CreateCluster {
            cluster_id: "c".into(),
            lineage: LINEAGE.into(),
            ack: 2,
            copies: 3,
            version: 6,
        };
        replica.propose(1, Body::CreateCluster(create));
        replica
    }

    /// Returns a copy of the state from [`Replica::new`], which is built only once.
    fn from_template() -> Replica {
        static TEMPLATE: LazyLock<(Pairs, u64, BTreeMap<u64, u64>)> = LazyLock::new(|| {
            let replica = Replica::new();
            (bytes(&replica.tree), replica.log.len() as u64, replica.seqs)
        });
        let (pairs, first_index, seqs) = &*TEMPLATE;
        Replica {
            tree: tree_of(pairs),
            first_index: *first_index,
            log: Vec::new(),
            seqs: seqs.clone(),
            has_known_manifests: true,
        }
    }

    /// Wraps `body` in a command with the next request ID of `node`.
    fn next_command(&mut self, node: u64, body: Body) -> pb::Command {
        let seq = self.seqs.entry(node).or_insert(0);
        *seq += 1;
        let request = Some(pb::RequestId {
            node,
            boot: 1,
            seq: *seq,
        });
        pb::Command {
            version: 4,
            request,
            settled: *seq,
            given_up: Vec::new(),
            body: Some(body),
        }
    }

    /// Applies `body` as the next request of `node`.
    fn propose(&mut self, node: u64, body: Body) {
        let command = self.next_command(node, body);
        self.entry(Payload::Command(command));
    }

    fn entry(&mut self, payload: Payload) {
        let id = pb::LogId {
            term: 1,
            node: 1,
            index: self.first_index + self.log.len() as u64,
        };
        let entry = pb::Entry {
            id: Some(id),
            payload: Some(payload),
        };
        // Apply may fail only for an entry from a newer release. Such entries are left out.
        match apply(&Pending::new(&self.tree), &entry) {
            Ok(applied) => {
                self.tree.apply(applied.batch).unwrap();
                self.log.push(entry);
            }
            Err(ApplyError::Unknown { index }) => assert_eq!(index, id.index),
            Err(error) => panic!("{error:?}"),
        }
    }

    /// Generates one entry from the input and applies it.
    fn apply_arbitrary(&mut self, u: &mut Unstructured) -> Result<()> {
        match u.int_in_range(0..=19)? {
            0 => self.entry(Payload::Membership(membership(u)?)),
            1 => self.entry(Payload::Blank(pb::Blank {})),
            2 => {
                let len = usize::from(u.arbitrary::<u8>()?).min(u.len());
                if let Ok(command) = pb::Command::decode(u.bytes(len)?) {
                    self.has_known_manifests = false;
                    self.entry(Payload::Command(command));
                }
            }
            3 => {
                let (from, body) = (node(u)?, body(u)?);
                let mut command = self.next_command(from, body);
                command.request = Some(pb::RequestId {
                    node: from,
                    boot: u.int_in_range(0..=2)?,
                    seq: u.int_in_range(0..=9)?,
                });
                command.settled = u.int_in_range(0..=9)?;
                command.given_up = short_list(u, |u| u.int_in_range(0..=9))?;
                command.version = u.int_in_range(0..=3)?;
                self.entry(Payload::Command(command));
            }
            _ => {
                let (from, body) = (node(u)?, body(u)?);
                self.propose(from, body);
            }
        }
        Ok(())
    }
}

type Pairs = Vec<(Bytes, Bytes)>;

fn tree_of(pairs: &Pairs) -> Tree {
    let tree = Kv::memory().tree("state").unwrap();
    let mut batch = Batch::default();
    pairs
        .iter()
        .for_each(|(key, value)| batch.put(key.to_vec(), value.clone()));
    tree.apply(batch).unwrap();
    tree
}

fn bytes(tree: &Tree) -> Pairs {
    tree.page(Bound::Unbounded, Bound::Unbounded, usize::MAX)
        .unwrap()
}

/// Returns the number of links that `blob` records for each replication requirement.
fn links_by_demand(blob: &pb::BlobRecord) -> BTreeMap<Demand, u32> {
    let demand = |requirement: &pb::WantedCopies| {
        let stored_manifest = pb::RepositoryManifestRecord {
            copies: requirement.copies,
            regions: requirement.regions.clone(),
            ..Default::default()
        };
        (Demand::from(&stored_manifest), requirement.links)
    };
    blob.wanted.iter().map(demand).collect()
}

/// Asserts that reference counts, links and replica targets match the stored manifests (I2).
fn check_references(pairs: &[(Bytes, Bytes)], view: &View) {
    let (mut refs, mut links, mut repository_counts) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    let mut wanted: BTreeMap<Digest, BTreeMap<Demand, u32>> = BTreeMap::new();
    let record = |manifest: &Digest| {
        view.manifest_record(manifest)
            .unwrap()
            .expect("manifest exists")
    };
    for (key, value) in pairs.iter().filter(|(key, _)| key[0] == b'l') {
        let Some((name, manifest)) = keys::take_repository_manifest(key) else {
            continue;
        };
        let stored_manifest = pb::RepositoryManifestRecord::decode(value.clone()).unwrap();
        *repository_counts.entry(manifest.clone()).or_insert(0) += 1;
        for blob in record(&manifest).blobs {
            if stored_manifest.absent.contains(&blob.digest) {
                continue;
            }
            let blob: Digest = blob.digest.parse().unwrap();
            *links.entry((name, blob.clone())).or_insert(0u32) += 1;
            *wanted
                .entry(blob.clone())
                .or_default()
                .entry(Demand::from(&stored_manifest))
                .or_default() += 1;
            refs.entry(blob)
                .or_insert_with(BTreeSet::new)
                .insert(manifest.clone());
        }
    }
    for (manifest, count) in repository_counts {
        assert_eq!(record(&manifest).repositories, count);
    }
    for (key, value) in pairs.iter().filter(|(key, _)| key[0] == b'k') {
        let (blob, name) = keys::take_digest(&key[1..]).unwrap();
        let name = std::str::from_utf8(name).unwrap();
        let count = links.remove(&(name, blob)).unwrap_or(0);
        assert_eq!(value.as_ref(), count.to_be_bytes());
    }
    assert!(links.is_empty());
    let mut expected_placements = BTreeMap::new();
    for (digest, blob) in view.blobs(None, usize::MAX).unwrap() {
        let expected_refs = refs
            .remove(&digest)
            .map_or(0, |manifests| manifests.len() as u64);
        assert_eq!(blob.refs, expected_refs, "{digest}");
        assert!(
            blob.refs > 0 || blob.holders.is_empty(),
            "an unreferenced blob has holders (A2)"
        );
        let key = keys::blob(&digest);
        let (_, stored) = pairs
            .iter()
            .find(|(found, _)| found[..] == key[..])
            .unwrap();
        let stored = pb::BlobRecord::decode(stored.clone()).unwrap();
        let mut demands = wanted.remove(&digest).unwrap_or_default();
        let by_default = demands.remove(&Demand::default()).unwrap_or(0);
        assert_eq!(links_by_demand(&stored), demands, "{digest}");
        assert_eq!(stored.links_by_default, by_default, "{digest}");
        assert!(!(by_default > 0 && stored.only_by_prefix), "{digest}");
        if blob.refs > 0 {
            let replicas: Vec<_> = blob
                .holders
                .iter()
                .filter(|h| h.counted)
                .map(|h| h.node)
                .collect();
            *expected_placements
                .entry(keys::placement(&replicas, &blob.wanted))
                .or_insert(0) += 1;
        }
    }
    assert!(refs.is_empty());
    let placements = view.placements().unwrap().into_iter();
    let recorded = placements.map(|p| (keys::placement(&p.holders, &p.wanted), p.blobs));
    assert_eq!(recorded.collect::<BTreeMap<_, _>>(), expected_placements);
}

fn check(replica: &Replica) {
    let view = View::new(replica.tree.clone());
    let pairs = bytes(&replica.tree);
    let mut hash = StateHash::default();
    pairs.iter().for_each(|(key, value)| hash.add(key, value));
    assert_eq!(
        view.state_hash().unwrap().1,
        hash.as_bytes(),
        "incremental hash"
    );
    // Every tag points to a manifest in its own repository (I5).
    for name in view.repositories(None, usize::MAX).unwrap() {
        let name = name.parse().unwrap();
        for tag in view.tags(&name, None, usize::MAX).unwrap() {
            assert!(
                view.manifest_by_tag(&name, &tag.parse().unwrap())
                    .unwrap()
                    .is_some()
            );
        }
    }
    for unmet in view.under_replicated_pushes(None, usize::MAX).unwrap() {
        assert!(view.has_manifest(&unmet.repository, &unmet.digest).unwrap());
    }
    if replica.has_known_manifests {
        check_references(&pairs, &view);
    }
}

/// Asserts that replaying the log in batches of the given size produces identical state.
fn check_batched_replay(replica: &Replica, batch_size: usize) {
    let tree = Replica::from_template().tree;
    for entries in replica.log.chunks(batch_size) {
        let mut pending = Pending::new(&tree);
        for entry in entries {
            let applied = apply(&pending, entry).unwrap();
            pending.add(applied.batch);
        }
        tree.apply(pending.into_batch()).unwrap();
    }
    assert_eq!(bytes(&tree), bytes(&replica.tree));
}

pub fn run(bytes: &[u8]) {
    if let Some(rest) = bytes.strip_prefix(b"log") {
        return mutations::run(&mut Unstructured::new(rest));
    }
    let mut u = Unstructured::new(bytes);
    let batch_size = u.int_in_range(1..=12).unwrap_or(1);
    let mut replica = Replica::from_template();
    let mut time = 0;
    while !u.is_empty() && replica.log.len() < MAX_ENTRIES {
        // Running out of input only shortens the test case.
        let _ = replica.apply_arbitrary(&mut u);
        let now = View::new(replica.tree.clone()).log_time_ms().unwrap();
        assert!(now >= time, "log time decreased (I8)");
        time = now;
    }
    check(&replica);
    check_batched_replay(&replica, batch_size);
}

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| run(bytes));
