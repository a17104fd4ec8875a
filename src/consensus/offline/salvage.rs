//! Builds a snapshot from everything that is still readable in a damaged store, and lists the rest.
//!
//! The result differs from the state that the log once produced, so it can only start a new lineage.

use std::io;
use std::path::Path;

use prost::Message;

use crate::consensus::membership::bootstrap::new_cluster;
use crate::consensus::membership::{identity, known_members};
use crate::consensus::offline::lineage::Founder;
use crate::consensus::offline::remains::{Remains, read_snapshot};
use crate::consensus::offline::store::copy_tree;
use crate::consensus::open::SNAPSHOTS;
use crate::consensus::raft::log::Log;
use crate::consensus::raft::types::node_from_pb;
use crate::consensus::snapshot::content;
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::state_machine::entries::{describe_change, describe_push};
use crate::consensus::state_machine::guard;
use crate::consensus::state_machine::store::StateStore;
use crate::db::decode::{decode, invalid};
use crate::db::kv::salvage_from_journal;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::db::wal::acknowledged::AcknowledgedFile;
use crate::db::wal::segment::Segment;
use crate::db::wal::survey::Survey;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::entry::Payload;
use crate::model::topology::{Node, NodeId, Role};
use crate::state::keys;
use crate::state::machine::applied::last_applied;
use crate::state::machine::salvage;
use crate::state::machine::salvage::Survivor;
use crate::state::machine::transaction::Pending;
use crate::state::query::view::View;
use crate::util::tuning::Tuning;

/// The salvaged state of a node.
pub(crate) struct Salvaged {
    pub snapshot: SnapshotFile,
    pub founder: Founder,
    /// The last term in which the node is known to have voted.
    pub term: u64,
    /// The other members of the cluster.
    pub others: Vec<pb::Node>,
    /// A description of each loss.
    pub lost: Vec<String>,
    /// The prefixes that were public, and are not any more.
    pub made_private: Vec<String>,
}

/// Salvages the store in `meta`, and writes the snapshot to the directory of the empty store `work`.
/// `opened` is the store itself, if it can be opened. `owner` owns the node's blob directory.
pub(crate) fn read(
    meta: &Path,
    opened: Option<&Kv>,
    owner: Option<NodeId>,
    work: &Kv,
) -> io::Result<Salvaged> {
    let local =
        |key: &[u8]| salvage_from_journal(meta, identity::TREE, key).map(Option::unwrap_or_default);
    let identity: pb::IdentityRecord = decode("identity", &local(identity::KEY)?)?;
    let members: pb::Membership = decode("members", &local(known_members::KEY)?)?;
    let node = Some(NodeId(identity.node))
        .filter(|node| node.0 != 0)
        .or(owner);
    let node =
        node.ok_or_else(|| invalid("neither the metadata nor the blob directory names the node"))?;
    let acknowledged = AcknowledgedFile::open(Some(meta))?.get();
    let log = Log::survey(meta)?;

    let (found, mut remains) = read_state(meta, opened, work)?;
    let first_logged = log.runs().next().map_or(0, |run| run.first);
    let before_log = first_logged.checked_sub(1).map(|index| pb::LogId {
        index,
        ..Default::default()
    });
    if let (None, Some(last)) = (remains.last, before_log) {
        remains = Remains::nothing(last);
    }
    let recorded = keys::read(&found, keys::node(node))?.unwrap_or_default();
    let known = members.nodes.get(&node.0).cloned().or(recorded.node);
    let survivor = Survivor {
        // The node reports its real address when it starts.
        member: known.unwrap_or(pb::Node {
            region: identity.region,
            peer: String::new(),
            role: identity.role,
        }),
        cluster: (!identity.cluster_id.is_empty())
            .then(|| new_cluster(identity.cluster_id, identity.lineage)),
    };
    let mut replay = Replay::new(found, &remains, &survivor);
    if let Some(last) = remains.last.filter(|_| !replay.lost.is_empty()) {
        // The log usually still has the last entries that the snapshot covers, and may have all.
        let start = before_log.map_or_else(Remains::default, Remains::nothing);
        let mut covered = Replay::new(work.tree("covered")?, &start, &survivor);
        covered.apply_log(&log, last.index, last.index)?;
        if covered.lost.is_empty() {
            replay = covered;
        } else {
            let found = std::mem::replace(&mut replay.tree, work.tree("rebuilt")?);
            copy_tree(&covered.tree, &found, |key| remains.lacks(key))?;
            replay
                .lost
                .extend(salvage::rebuild(&found, &replay.tree, &survivor)?);
        }
    }
    replay.apply_log(&log, acknowledged.last_index, u64::MAX)?;
    let Replay {
        tree,
        last,
        lost,
        may_lack_policy,
        ..
    } = replay;
    salvage::finish(&tree, last.unwrap_or_default(), &survivor)?;
    let made_private = match may_lack_policy {
        true => salvage::make_private(&tree)?,
        false => Vec::new(),
    };

    let own = keys::read(&tree, keys::node(node))?.unwrap_or_default();
    let mut others = members.nodes;
    if others.is_empty() {
        let membership = last_applied(&tree)?
            .membership
            .and_then(|stored| stored.membership);
        others = membership.unwrap_or_default().nodes;
    }
    others.remove(&node.0);
    if View::new(tree.clone()).is_removed(node)? || identity.removed {
        return Err(io::Error::other("the node was removed from its cluster"));
    }
    let place = Node {
        role: Role::Voter,
        ..node_from_pb(&own.node.unwrap_or(survivor.member))?
    };
    Ok(Salvaged {
        snapshot: content::write_tree(work.directory().unwrap_or(meta), &tree)?,
        founder: Founder {
            node,
            place,
            boot: own.boot.max(identity.boot),
        },
        term: acknowledged.vote_term,
        others: others.into_values().collect(),
        lost,
        made_private,
    })
}

/// Copies the newest readable state to a tree of `work`. After a clean shutdown, the index may have
/// entries that the log has lost.
fn read_state(meta: &Path, opened: Option<&Kv>, work: &Kv) -> io::Result<(Tree, Remains)> {
    let snapshots = meta.join(SNAPSHOTS);
    if let Some(state) = opened.and_then(|kv| StateStore::inspect(kv, &snapshots).ok()) {
        let tree = work.tree("whole")?;
        let copied = copy_tree(state.tree(), &tree, |_| true);
        let _ = state.seal();
        if let (Ok(()), Some(last)) = (copied, last_applied(&tree)?.last) {
            return Ok((tree, Remains::whole(last)));
        }
    }
    let tree = work.tree("found")?;
    let remains = read_snapshot(&snapshots, &tree)?;
    Ok((tree, remains))
}

/// Applies the readable entries of a log, and records the others.
struct Replay<'a> {
    tree: Tree,
    last: Option<pb::LogId>,
    lost: Vec<String>,
    /// Whether anything but a push is lost.
    may_lack_policy: bool,
    /// The last push that was applied, which tells an operator when a loss occurred.
    last_push: Option<String>,
    tuning: Tuning,
    survivor: &'a Survivor,
}

impl<'a> Replay<'a> {
    /// Continues from the state in `tree`, which `remains` describes.
    fn new(tree: Tree, remains: &Remains, survivor: &'a Survivor) -> Replay<'a> {
        Replay {
            tree,
            last: remains.last,
            lost: Vec::from_iter(remains.loss()),
            may_lack_policy: remains.loss().is_some(),
            last_push: None,
            tuning: Tuning::load(),
            survivor,
        }
    }

    fn next_index(&self) -> u64 {
        self.last.map_or(0, |last| last.index + 1)
    }

    /// Applies the entries up to `last`. Those up to `acknowledged` must have existed.
    fn apply_log(&mut self, log: &Survey, acknowledged: u64, last: u64) -> io::Result<()> {
        let mut previous = None;
        for run in log
            .runs()
            .filter(|run| !run.is_empty() && run.first <= last)
        {
            self.skip_to(run.first, previous)?;
            run.for_each(self.next_index(), |entry| match self.next_index() <= last {
                true => self.apply(&decode("log entry", &entry)?),
                false => Ok(()),
            })?;
            previous = Some(run);
        }
        self.skip_to(acknowledged + u64::from(acknowledged > 0), previous)
    }

    /// Records the entries before `index` as lost. `previous` is the run of entries before them.
    fn skip_to(&mut self, index: u64, previous: Option<&Segment>) -> io::Result<()> {
        let first = self.next_index();
        if index <= first {
            return Ok(());
        }
        let mut line = match index - first {
            1 => format!("log entry {first}"),
            _ => format!("log entries {first} to {}", index - 1),
        };
        let previous = previous.filter(|run| run.next_index() == first);
        let corrupt = previous.map(Segment::corrupt_entry).transpose()?.flatten();
        let entry = corrupt.and_then(|bytes| pb::Entry::decode(bytes.as_slice()).ok());
        if let Some(push) = &self.last_push {
            line += &format!(", after the {push}");
        }
        let push = entry.as_ref().and_then(describe_push);
        self.may_lack_policy |= push.is_none() || index - first > 1;
        if let Some(push) = push {
            line += &format!(" (entry {first} was probably a {push})");
        }
        self.lost.push(line);
        self.last = Some(pb::LogId {
            index: index - 1,
            ..self.last.unwrap_or_default()
        });
        Ok(())
    }

    fn apply(&mut self, entry: &pb::Entry) -> io::Result<()> {
        let is_after_loss = !self.lost.is_empty();
        if let (Some(Payload::Command(command)), true) = (&entry.payload, is_after_loss) {
            salvage::prepare(&self.tree, command, self.survivor)?;
        }
        let applied = match guard::apply(&Pending::new(&self.tree), entry, &self.tuning)
            .map_err(io::Error::other)?
        {
            Ok(applied) => applied,
            Err(halt) => {
                salvage::change(&self.tree, |apply| apply.suspect_command(&halt.kind))?;
                self.lost.push(format!(
                    "{}, because {halt}",
                    describe_change(entry).unwrap_or_else(|| "a change".to_owned())
                ));
                self.may_lack_policy |= describe_push(entry).is_none();
                self.last = entry.id;
                return Ok(());
            }
        };
        self.tree.apply(applied.batch)?;
        self.last = entry.id;
        self.last_push = describe_push(entry).or(self.last_push.take());
        if let (Some(pb::outcome::Result::Refused(refused)), Some(push), true) = (
            applied.outcome.and_then(|outcome| outcome.result),
            describe_push(entry),
            is_after_loss,
        ) {
            self.lost.push(format!(
                "{push}, unless it was rejected at the time: {}",
                refused.message
            ));
        }
        Ok(())
    }
}
