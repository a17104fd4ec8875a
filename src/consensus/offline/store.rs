//! Reads the store of a stopped node, and exports its state for recovery from quorum loss.
//!
//! The export applies the node's whole log, as if the node were elected now. That includes entries
//! that were never committed, because the survivors cannot tell them from committed ones. The store
//! is not modified, apart from the repairs when it is opened. As at startup, a store that has
//! lost acknowledged entries is rejected (A18). The export of a halted node ends before the entry that it cannot apply.

use std::io;
use std::path::Path;

use crate::consensus::error::StartError;
use crate::consensus::membership::{identity, known_members};
use crate::consensus::open::SNAPSHOTS;
use crate::consensus::raft::log_store::{LogStore, purged};
use crate::consensus::raft::types::entry_to_pb;
use crate::consensus::repair;
use crate::consensus::repair::{MissingSnapshot, Stores};
use crate::consensus::snapshot::content;
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::state_machine::entries::describe_change;
use crate::consensus::state_machine::guard;
use crate::consensus::state_machine::store::StateStore;
use crate::db::decode::invalid;
use crate::db::kv::batch::Batch;
use crate::db::kv::layered::sidecar::Checked;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::model::halt::{Halt, History};
use crate::model::lineage::Decisions;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, Role};
use crate::state::machine::applied::last_applied;
use crate::state::machine::salvage;
use crate::state::machine::transaction::Pending;
use crate::state::query::view::View;
use crate::util::tuning::Tuning;

/// Key-value pairs per read. Small, because a value can be a 4 MiB manifest.
const PAGE_SIZE: usize = 16;
const MAX_READ_BYTES: usize = 2 << 20;
/// The tree of the work store that holds the exported state.
const EXPORT_TREE: &str = "export";

/// The metadata store of a stopped node.
pub struct OfflineStore {
    kv: Kv,
    log: LogStore,
    state: StateStore,
    identity: pb::IdentityRecord,
}

/// The identity and log position of a stopped node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OfflineNode {
    pub node: NodeId,
    pub region: String,
    pub role: Role,
    /// How often the node has started.
    pub boot: u64,
    pub cluster_id: String,
    /// Identifies the cluster's history. A restore or a recovery from quorum loss starts a new one.
    pub lineage: String,
    /// Whether the node was permanently removed from its cluster.
    pub removed: bool,
    /// The last term in which the node voted.
    pub vote_term: u64,
    /// The term and index of the node's last log entry.
    pub last: (u64, u64),
}

/// A cluster member, according to the node's whole log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub node: NodeId,
    pub region: String,
    pub peer: String,
    pub role: Role,
}

/// An exported snapshot and the membership that it contains.
#[derive(Clone, Debug)]
pub struct Exported {
    pub file: SnapshotFile,
    /// Sorted by region.
    pub members: Vec<Member>,
    /// The voter sets that each need a majority. There are two during a joint consensus.
    pub quorums: Vec<Vec<NodeId>>,
    /// The ID of the arbiter's object, if the voters have one. It is in no voter set.
    pub arbiter: Option<u64>,
}

impl OfflineStore {
    /// Returns `None` if the store has no identity, or its node never joined a cluster.
    pub fn open(kv: Kv) -> Result<Option<OfflineStore>, StartError> {
        let Some(identity) = identity::load(&kv)?.filter(|id| !id.cluster_id.is_empty()) else {
            return Ok(None);
        };
        let dir = kv.directory();
        let dir = dir.ok_or_else(|| io::Error::other("the metadata store is not on disk"))?;
        let opened = repair::open(&kv, &dir.join(SNAPSHOTS))?;
        let Stores { log, state } = opened.map_err(MissingSnapshot::into_error)?;
        Ok(Some(OfflineStore {
            log,
            state,
            kv,
            identity,
        }))
    }

    /// Returns the node's identity and log position.
    pub fn node(&self) -> io::Result<OfflineNode> {
        let applied = last_applied(self.state.tree())?.last.unwrap_or_default();
        let logged = self.log.last()?;
        let logged = logged.map_or((0, 0), |id| (id.committed_leader_id().term, id.index));
        let identity = &self.identity;
        // The identity has the role that the node joined with, which a failover does not update.
        let member = View::new(self.state.tree().clone()).node(NodeId(identity.node))?;
        Ok(OfflineNode {
            node: NodeId(identity.node),
            region: identity.region.clone(),
            role: member.map_or(Role::from(identity.role()), |member| member.target_role()),
            boot: identity.boot,
            cluster_id: identity.cluster_id.clone(),
            lineage: identity.lineage.clone(),
            removed: identity.removed,
            vote_term: self.log.vote()?.map_or(0, |vote| vote.leader_id.term),
            last: logged.max((applied.term, applied.index)),
        })
    }

    /// Applies the whole log to a copy of the state in the empty store `work`, and writes the
    /// result to `dir` as a snapshot.
    pub fn export(&self, work: &Kv, dir: &Path) -> io::Result<Exported> {
        Ok(self.export_until_halt(work, dir)?.0)
    }

    /// Like [`Self::export`], and also returns the entry before which the state ends.
    pub(crate) fn export_until_halt(
        &self,
        work: &Kv,
        dir: &Path,
    ) -> io::Result<(Exported, Option<Halt>)> {
        let tree = work.tree(EXPORT_TREE)?;
        let halt = self.replay(&tree)?;
        if let Some(halt) = &halt {
            // The leader of the new lineage tries such commands before it appends them
            // (`leader/trial.rs`).
            salvage::change(&tree, |apply| apply.suspect_command(&halt.kind))?;
        }
        let applied = last_applied(&tree)?;
        let file = content::write_tree(dir, &tree)?;
        let view = View::new(tree.clone());
        let members = [view.nodes()?, view.awaited_nodes()?].concat();
        let members = members.into_iter().map(|node| Member {
            node: node.id,
            region: node.region.to_string(),
            role: node.target_role(),
            peer: node.peer,
        });
        let mut members: Vec<Member> = members.collect();
        members.sort_by(|a, b| a.region.cmp(&b.region));
        let membership = applied.membership.unwrap_or_default();
        let sets = membership.membership.unwrap_or_default().configs;
        let arbiter = sets.iter().map(|set| set.arbiter).find(|id| *id != 0);
        let quorum = |set: pb::VoterSet| set.nodes.into_iter().map(NodeId).collect();
        let quorums = sets.into_iter().map(quorum).collect();
        Ok((
            Exported {
                file,
                members,
                quorums,
                arbiter,
            },
            halt,
        ))
    }

    /// Lists the changes in the retained log.
    pub(crate) fn history(&self, halt: Option<Halt>) -> io::Result<History> {
        let first = purged(&self.kv)?.map_or(0, |index| index + 1);
        let (mut next, mut changes) = (first, Vec::new());
        while let entries @ [_, ..] = &self.log.read(next, u64::MAX, MAX_READ_BYTES)?[..] {
            for entry in entries.iter().map(entry_to_pb) {
                next = entry.id.unwrap_or_default().index + 1;
                changes.extend(describe_change(&entry).map(|text| (next - 1, text)));
            }
        }
        let applied = halt
            .as_ref()
            .map_or(self.log.committed_index(), |it| it.index.saturating_sub(1));
        Ok(History {
            halt,
            first,
            applied,
            changes,
        })
    }

    /// Returns the state with the whole log applied, which it builds in an empty tree of `work`.
    pub(crate) fn replayed(&self, work: &Kv, tree_name: &str) -> io::Result<View> {
        let tree = work.tree(tree_name)?;

        self.replay(&tree)?;
        Ok(View::new(tree))
    }

    /// Reads the whole snapshot, and returns whether it is intact or was repaired.
    pub(crate) fn has_intact_snapshot(&self) -> bool {
        let checked = (0..).map(|group| self.state.scrub(Some(group)));
        let mut checked = checked.skip_while(|checked| {
            matches!(checked, Ok(Some(Checked::Intact | Checked::CorruptParity)))
        });
        matches!(checked.next(), Some(Ok(_)))
    }

    /// Returns whether the node's own state records its removal. That is not so for a node that a
    /// recovery excluded, or that was unreachable when it was removed.
    pub(crate) fn has_applied_removal(&self) -> io::Result<bool> {
        View::new(self.state.tree().clone()).is_removed(NodeId(self.identity.node))
    }

    pub(crate) fn decisions(&self) -> io::Result<Decisions> {
        identity::load_decisions(&self.kv)
    }

    /// Durably allows the node to start again, and ranks its lineage above all that it knows of. The
    /// count of reinstatements becomes `at_least` or more.
    pub(crate) async fn reinstate(&mut self, at_least: u64) -> io::Result<()> {
        let mut decisions = self.decisions()?;
        if std::mem::replace(&mut decisions.reinstated_boot, self.identity.boot)
            != self.identity.boot
        {
            decisions.raise(decisions.next());
        }
        decisions.raise(at_least);
        identity::store_decisions(&self.kv, &decisions).await?;
        self.identity.removed = false;
        identity::put(&self.kv, &self.identity)?;
        self.kv.sync().await
    }

    /// Returns the state in `work`, the store that `export` filled.
    pub(crate) fn exported_state(work: &Kv) -> io::Result<View> {
        Ok(View::new(work.tree(EXPORT_TREE)?))
    }

    /// Returns the digest and size of each replica that is recorded for this node's region.
    /// `work` is the store that `export` filled.
    pub(crate) fn region_replicas(&self, work: &Kv) -> io::Result<Vec<(Digest, u64)>> {
        let view = Self::exported_state(work)?;
        let mut replicas = Vec::new();
        for node in view.nodes()? {
            if node.region.as_str() != self.identity.region {
                continue;
            }
            for (digest, _) in view.held_by(node.id, None, usize::MAX)? {
                replicas.extend(view.blob(&digest)?.map(|blob| (digest, blob.size)));
            }
        }
        Ok(replicas)
    }

    /// Copies the state to `tree`, and applies the rest of the log, unless it halts.
    fn replay(&self, tree: &Tree) -> io::Result<Option<Halt>> {
        copy_tree(self.state.tree(), tree, |_| true)?;
        let (recorded, tuning) = (
            self.kv.directory().and_then(guard::recorded_halt),
            Tuning::load(),
        );
        let mut next = last_applied(tree)?.last.map_or(0, |last| last.index + 1);
        loop {
            let entries = self.log.read(next, u64::MAX, MAX_READ_BYTES)?;
            if entries.is_empty() {
                return Ok(None);
            }
            for entry in &entries {
                let entry = entry_to_pb(entry);
                let index = entry.id.unwrap_or_default().index;
                if index != next {
                    return Err(invalid(format!(
                        "log entry {next} is missing; the next entry found is {index}"
                    )));
                }
                // The export ends where the node halted, even if this program could apply the
                // entry.
                if recorded.as_ref().is_some_and(|it| it.index == index) {
                    return Ok(recorded);
                }
                match guard::apply(&Pending::new(tree), &entry, &tuning)
                    .map_err(io::Error::other)?
                {
                    Ok(applied) => tree.apply(applied.batch)?,
                    Err(halt) => return Ok(Some(halt)),
                }
                next += 1;
            }
        }
    }

    /// Copies the unreplicated data, such as upload sessions and the times at which blobs arrived,
    /// to another store. The identity and the members are left out.
    pub fn copy_local(&self, to: &Kv) -> io::Result<()> {
        let (from, to) = (self.kv.tree(identity::TREE)?, to.tree(identity::TREE)?);
        copy_tree(&from, &to, |key| {
            key != identity::KEY && key != known_members::KEY
        })
    }

    pub async fn close(self) -> io::Result<()> {
        let OfflineStore { kv, log, state, .. } = self;
        state.seal()?;
        drop((log, state));
        kv.close().await
    }
}

/// Copies the pairs whose keys satisfy `include`.
pub(super) fn copy_tree(from: &Tree, to: &Tree, include: impl Fn(&[u8]) -> bool) -> io::Result<()> {
    from.for_each_page(PAGE_SIZE, |page| {
        let mut batch = Batch::default();
        for (key, value) in page.into_iter().filter(|(key, _)| include(key)) {
            batch.put(key, value);
        }
        to.apply(batch)
    })
}
