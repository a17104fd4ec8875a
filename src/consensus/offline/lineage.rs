//! Builds the store of a new lineage from a snapshot. A lineage is one continuous history of a
//! cluster: restoring a backup or recovering from quorum loss starts a new one.
//!
//! The snapshot is verified in full before it is used. Log indexes, terms and the replicated clock
//! continue from the old lineage. The new cluster has a single member, which can elect itself. The
//! store is built next to the existing data, and no node starts on it until it is complete and
//! synced.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use crate::consensus::membership::identity;
use crate::consensus::raft::log_store;
use crate::consensus::raft::types::node_to_pb;
use crate::consensus::snapshot::file::SnapshotFile;
use crate::consensus::state_machine::store::StateStore;
use crate::db::decode::invalid;
use crate::db::kv::store::Kv;
use crate::db::kv::tree::Tree;
use crate::model::lineage::Origin;
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{Node, NodeId};
use crate::net::peers::ClusterIdentity;
use crate::state::machine::applied::last_applied;
use crate::state::machine::members::lineage;
use crate::state::machine::salvage;
use crate::state::machine::transaction::Pending;
use crate::state::query::view::View;
use crate::util::clock::wall_ms;

/// The only member of the new lineage.
pub struct Founder {
    pub node: NodeId,
    /// The node's region, peer address and role.
    pub place: Node,
    /// How often the node has started before.
    pub boot: u64,
}

/// The inputs for a new lineage.
pub struct Plan<'a> {
    /// The snapshot to start from.
    pub snapshot: &'a Path,
    /// The snapshot directory of the new store.
    pub snapshots: &'a Path,
    /// The ID of the new lineage. If it is empty, one is generated as for a recovery.
    pub lineage: String,
    pub founder: Founder,
    /// The highest term in which any surviving node voted. The snapshot's term is also considered.
    pub term: u64,
    /// The operator, who is recorded as having paused garbage collection.
    pub actor: &'a str,
}

/// The further inputs of a restore or recovery.
#[derive(Default)]
pub(crate) struct Options<'a> {
    /// If set, the secrets are discarded, and the credentials among them are listed here.
    pub lost_credentials: Option<&'a mut Vec<String>>,
    pub restored_at_ms: Option<u64>,
    pub restored_backup: Option<pb::RecordBackup>,
    /// The other regions with a surviving node.
    pub survivors: BTreeSet<String>,
    /// The regions that are declared lost. Other survivors of an earlier recovery remain survivors,
    /// except after a restore.
    pub lost_regions: BTreeSet<String>,
}

/// Fills the empty store `kv` and syncs it. Returns the initial state and the cluster identity.
pub async fn begin(kv: &Kv, plan: Plan<'_>) -> io::Result<(View, ClusterIdentity)> {
    begin_with(kv, plan, Options::default()).await
}

/// Like [`begin`], with the inputs that [`Plan`] lacks.
pub(crate) async fn begin_with(
    kv: &Kv,
    plan: Plan<'_>,
    options: Options<'_>,
) -> io::Result<(View, ClusterIdentity)> {
    let state = StateStore::open(kv, plan.snapshots)?;
    let file = SnapshotFile {
        path: plan.snapshot.to_owned(),
    };
    state.install(&file)?;
    let tree = state.tree().clone();
    // A standby inherits the replicas of its region's active node.
    if let Some(batch) = lineage::promote_standby(&Pending::new(&tree), plan.founder.node)? {
        tree.apply(batch)?;
    }
    forget_other_nodes(&tree, plan.founder.node)?;
    renumber_events(&tree)?;
    let is_restore = options.restored_at_ms.is_some();
    tree.apply(lineage::pause_webhooks(&Pending::new(&tree), is_restore)?)?;
    if let Some(lost) = options.lost_credentials {
        *lost = salvage::change(&tree, |apply| apply.discard_secrets())?;
    }
    if let Some(at_ms) = options.restored_at_ms {
        tree.apply(lineage::record_restore(
            &Pending::new(&tree),
            &plan.lineage,
            at_ms,
        )?)?;
    }
    if let Some(backup) = &options.restored_backup {
        tree.apply(lineage::record_restored_backup(
            &Pending::new(&tree),
            backup,
        )?)?;
    }
    let mut survivors = options.survivors;
    if !is_restore {
        survivors.extend(&View::new(tree.clone()).awaited_survivors()? - &options.lost_regions);
    }
    tree.apply(lineage::remember_regions(
        &Pending::new(&tree),
        plan.founder.node,
        &plan.founder.place.region,
        &survivors,
    )?)?;
    let log_id = apply_new_lineage(&tree, &plan)?;
    let vote = pb::Vote {
        term: log_id.term,
        node: log_id.node,
        committed: false,
    };
    log_store::initialize_after(kv, log_id, vote)?;
    // No log entry records these changes, so only a snapshot makes them durable.
    state.freeze()?;
    state.build_snapshot()?;
    state.seal()?;
    let view = View::new(tree);
    let cluster = view.cluster()?;
    let cluster = cluster.ok_or_else(|| invalid("the metadata contains no cluster record"))?;
    let record = pb::IdentityRecord {
        node: plan.founder.node.0,
        region: plan.founder.place.region.to_string(),
        cluster_id: cluster.cluster_id.clone(),
        lineage: cluster.lineage.clone(),
        boot: plan.founder.boot,
        role: pb::Role::from(plan.founder.place.role).into(),
        ..pb::IdentityRecord::default()
    };
    // This recovery is newer than the decision to which its survivor had yielded.
    let mut decisions = identity::load_decisions(kv)?;
    if decisions.yielded_to.is_some() {
        decisions.raise(decisions.next());
        identity::store_decisions(kv, &decisions).await?;
    }
    identity::put(kv, &record)?;
    kv.sync().await?;
    let cluster_identity = ClusterIdentity {
        cluster_id: cluster.cluster_id,
        lineage: cluster.lineage,
    };
    Ok((view, cluster_identity))
}

/// Deletes the records of which blobs each node stores, for every node except `founder`.
fn forget_other_nodes(tree: &Tree, founder: NodeId) -> io::Result<()> {
    for node in View::new(tree.clone()).nodes()? {
        if node.id == founder {
            continue;
        }
        while let Some(batch) = lineage::delete_holder_records(&Pending::new(tree), node.id)? {
            tree.apply(batch)?;
        }
    }
    Ok(())
}

/// Prevents the reuse of event numbers that webhook receivers saw after the snapshot was taken.
fn renumber_events(tree: &Tree) -> io::Result<()> {
    let next_event = View::new(tree.clone()).event_range()?.end;
    let first = lineage::first_event_number(next_event, wall_ms());
    while let Some(batch) = lineage::renumber_events(&Pending::new(tree), first)? {
        tree.apply(batch)?;
    }
    Ok(())
}

/// Switches the state to the new lineage, and returns the log ID of that synthetic entry.
fn apply_new_lineage(tree: &Tree, plan: &Plan<'_>) -> io::Result<pb::LogId> {
    let last = last_applied(tree)?.last.unwrap_or_default();
    let log_id = pb::LogId {
        term: last.term.max(plan.term) + 1,
        node: plan.founder.node.0,
        index: last.index + 1,
    };
    let founder_node = &plan.founder.place;
    let beginning = lineage::NewLineage {
        lineage: match View::new(tree.clone()).cluster()? {
            Some(old) if plan.lineage.is_empty() => {
                Origin::of(&old.lineage).recovered().new_lineage()
            }
            _ => plan.lineage.clone(),
        },
        node: plan.founder.node,
        member: node_to_pb(founder_node),
        log_id,
        pause: pb::CollectionPause {
            actor: plan.actor.to_owned(),
            at_ms: wall_ms(),
        },
    };
    tree.apply(lineage::begin(&Pending::new(tree), &beginning)?)?;
    Ok(log_id)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::consensus::snapshot::file;
    use crate::consensus::start::tests::{start, stop};
    use crate::model::proto::state::v1::command::Body;
    use crate::model::topology::Role;
    use crate::state::machine::hash::StateHash;
    use crate::util::budget::Budget;
    use crate::util::tasks::Tasks;

    #[tokio::test]
    async fn new_lineage_continues_alone_and_rejects_old_nodes() {
        let (old_dir, new_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (old, tasks) = (Kv::memory(), Tasks::new());
        let metadata = start(old, old_dir.path(), &tasks).await;
        metadata.bootstrap().await.unwrap();
        assert!(metadata.collect_pulls().await.is_some());
        let probe = || Body::Probe(pb::Probe {});
        let last = metadata.commit(probe(), Budget::default()).await.unwrap();
        let node = metadata.identity().node();
        let before = metadata.view().cluster().unwrap().unwrap();
        let backup = metadata.take_snapshot(Duration::from_secs(10)).await;
        let backup = backup.unwrap();
        assert!(backup.index >= last, "{backup:?}");
        assert_eq!(backup.staleness, None);
        let term = metadata.status().term;
        stop(metadata, &tasks).await;

        let snapshot = file::list(old_dir.path()).unwrap().remove(0);
        let (new, founder) = (Kv::memory(), NodeId(7));
        let plan = Plan {
            snapshot: &snapshot.path,
            snapshots: new_dir.path(),
            lineage: "after".to_owned(),
            founder: Founder {
                node: founder,
                place: Node {
                    region: "r1".parse().unwrap(),
                    peer: "127.0.0.1:1".to_owned(),
                    role: Role::Voter,
                },
                boot: 0,
            },
            term: 0,
            actor: "a test",
        };
        let (view, cluster) = begin(&new, plan).await.unwrap();
        assert_eq!(cluster.cluster_id, before.cluster_id);
        assert_eq!(cluster.lineage, "after");
        assert!(view.is_removed(node).unwrap() && !view.is_removed(founder).unwrap());
        assert_eq!(view.pull_coverage().unwrap(), None);
        let (index, hash) = view.state_hash().unwrap();
        assert_eq!(index, backup.index + 1);
        let mut sum = StateHash::default();
        for (key, value) in view.tree.prefix_page(b"", None, usize::MAX).unwrap() {
            sum.add(&key, &value);
        }
        assert_eq!(sum.as_bytes(), hash, "the hash must match the contents");

        // The new store survives a power cut.
        let (new, tasks) = (new.after_power_cut().unwrap(), Tasks::new());
        let metadata = start(new, new_dir.path(), &tasks).await;
        let written = metadata.commit(probe(), Budget::default()).await.unwrap();
        assert!(written > index, "{written:?}");
        assert!(metadata.status().term > term);
        let pause = metadata.view().collection_pause().unwrap().unwrap();
        assert_eq!(pause.actor, "a test");
        stop(metadata, &tasks).await;
    }
}
