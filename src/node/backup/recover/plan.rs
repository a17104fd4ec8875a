//! Creates a recovery plan: chooses the state to recover, the first node of the new lineage and
//! the lost nodes. Changes no node.
//!
//! Recovery rebuilds a cluster that has lost its quorum. It starts a new lineage: a history of the
//! cluster with its own ID, which nodes of the old one cannot join. Its input is the state that
//! `recover collect` exported from each surviving node. A region has one active node, which stores
//! its blobs, and may have standbys, which are spare nodes.
//!
//! Invariants: every region of the newest state has a surviving node or is declared lost by name,
//! and the survivors that have not halted have no quorum. A node that was not collected counts as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::model::halt::History;
use crate::model::lineage::Origin;
use crate::node::backup::data_dir;
use crate::node::backup::error::Error;
use crate::node::backup::manifest::Snapshot;
use crate::node::backup::recover::collect::Collected;
use crate::node::backup::recover::files::{
    COLLECTED_FILE, FORMAT_VERSION, HISTORY_FILE, INVENTORY_FILE, LogPosition, Member, PLAN_FILE,
    load, refused, save, verify_snapshot,
};
use crate::node::backup::recover::probe::responding_members;
use crate::node::backup::recover::push_needs::{PUSH_NEEDS_FILE, PushNeeds};

/// A recovery plan, stored as `plan.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    pub format: u32,
    pub cluster_id: String,
    pub old_lineage: String,
    pub new_lineage: String,
    /// The region whose state is recovered.
    pub newest: String,
    /// The last log position of the recovered state.
    pub end: LogPosition,
    /// The highest term that a survivor has voted in.
    pub term: u64,
    /// The node that starts the new lineage. The others join it.
    pub first: Survivor,
    /// The first survivor of each further region rejoins as that region, and the rest as standbys.
    pub others: Vec<Survivor>,
    pub lost: Vec<Member>,
    /// The ID of the arbiter's object, which the first node retires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arbiter: Option<u64>,
    pub metadata: Snapshot,
}

/// A surviving node in a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survivor {
    pub node: String,
    pub region: String,
    /// The `host:port` of the node's peer listener.
    pub peer: String,
    /// The node's last log position when it was collected. Used to detect that it has run since.
    pub last: LogPosition,
    /// The number of the node's blobs. `bytes` is their total size.
    pub blobs: u64,
    pub bytes: u64,
}

impl Plan {
    /// Returns whether `node` rejoins as a standby, because another survivor represents its region.
    pub(super) fn is_standby(&self, node: &str, region: &str) -> bool {
        let mut survivors = std::iter::once(&self.first).chain(&self.others);
        let active = survivors.find(|survivor| survivor.region == region);
        active.is_some_and(|active| active.node != node)
    }

    /// Returns the regions that have a survivor, other than that of the first node.
    pub(super) fn awaited_regions(&self) -> BTreeSet<String> {
        let regions = self.others.iter().map(|survivor| survivor.region.clone());
        regions.filter(|it| *it != self.first.region).collect()
    }
}

const WARNINGS_FILE: &str = "warnings.json";
const COLLECT_AGAIN_HINT: &str = "run `roadstead recover collect` again on every surviving node, and pass each result with `--from`";
const LIST_LOST_HINT: &str = "list the regions without a surviving node in `--lost`; if several nodes survive, pass each one to `roadstead recover plan` with `--from`";

/// Creates a plan from the collected directories `from` and the regions declared `lost`. Writes it
/// to `out`, along with the newest snapshot and the inventory of all surviving blobs.
pub async fn create_plan(out: &Path, from: &[PathBuf], lost: &[String]) -> Result<Plan, Error> {
    let (mut survivors, mut histories) = (Vec::new(), Vec::new());
    for dir in from {
        let collected: Collected = load(
            dir,
            COLLECTED_FILE,
            "the output of `roadstead recover collect`",
        )?;
        if collected.format != FORMAT_VERSION {
            let reason = format!("{} was collected by a different release", dir.display());
            return Err(refused(reason, COLLECT_AGAIN_HINT));
        }
        survivors.push(collected);
        // Earlier releases collect no history.
        histories.push(if dir.join(HISTORY_FILE).exists() {
            load(dir, HISTORY_FILE, "a collected state")?
        } else {
            History::default()
        });
    }
    let (newest, mut plan) = build_plan(&histories, &survivors, lost)?;
    let responding = responding_members(&plan.lost).await;
    if !responding.is_empty() {
        return Err(refused(
            format!(
                "nodes listed as lost are still responding: {}",
                responding.join(", ")
            ),
            "if those nodes are usable, start enough voters to form a quorum instead of \
             recovering; otherwise, stop them first",
        ));
    }
    let output = data_dir::UnfinishedOutput::create(out)?;
    let source = verify_snapshot(&from[newest], &survivors[newest].metadata)?;
    let copied = out.join(&plan.metadata.file);
    std::fs::copy(&source, &copied)
        .and_then(|_| File::open(&copied)?.sync_all())
        .map_err(Error::io("write", &copied))?;
    let inventories: Vec<PathBuf> = from.iter().map(|dir| dir.join(INVENTORY_FILE)).collect();
    let list = out.join(INVENTORY_FILE);
    merge_inventories(&inventories, &list)
        .map_err(Error::io("write the list of surviving blobs to", &list))?;
    plan.new_lineage = Origin::of(&plan.old_lineage).recovered().new_lineage();
    let (state, mut warnings) = (&survivors[newest], Vec::new());
    warnings.extend(
        histories[newest]
            .halt
            .iter()
            .flat_map(|it| it.losses(&histories)),
    );
    warnings.extend(fix_instead(&histories, &survivors, newest));
    if from[newest].join(PUSH_NEEDS_FILE).exists() {
        let needs: PushNeeds = load(&from[newest], PUSH_NEEDS_FILE, "a collected state")?;
        // A survivor of an earlier recovery has no state to collect, but it still has its blobs.
        let mut awaited = needs.awaited.clone();
        awaited.retain(|region| !lost.contains(region));
        plan.lost.retain(|member| !awaited.contains(&member.region));
        awaited.extend(plan.awaited_regions());
        warnings.extend(needs.warning(&plan.first.region, &awaited));
    }
    let mut in_region = state
        .members
        .iter()
        .filter(|it| it.region == plan.first.region);
    if !in_region.any(|it| state.quorums.concat().contains(&it.node)) {
        warnings.push(format!(
            "no voter with blobs survives, so the learner {} becomes a voter and the leader",
            plan.first.region
        ));
    }
    save(&warnings, &out.join(WARNINGS_FILE))?;
    save(&plan, &out.join(PLAN_FILE))?;
    output.keep();
    Ok(plan)
}

/// Advises against a plan that drops changes which a survivor has applied, if the halted survivors
/// would complete a quorum. `newest` is the index of the survivor whose state is recovered.
fn fix_instead(histories: &[History], survivors: &[Collected], newest: usize) -> Option<String> {
    let halt = histories[newest].halt.as_ref()?;
    let drops_changes = histories.iter().any(|it| it.applied >= halt.index);
    let is_majority = |quorum: &Vec<String>| {
        let surviving = survivors.iter().filter(|it| quorum.contains(&it.node));
        surviving.count() > quorum.len() / 2
    };
    let halted = survivors.iter().zip(histories);
    let halted = halted.filter(|(_, history)| history.halt.is_some());
    let halted = Vec::from_iter(halted.map(|(it, _)| it.region.as_str())).join(", ");
    (drops_changes && survivors[newest].quorums.iter().all(is_majority)).then(|| {
        format!(
            "no recovery is needed: starting {halted} with the fixed release, beside the other \
             survivors, restores the quorum and keeps the changes that this plan drops"
        )
    })
}

/// Returns the consequences of the plan in `dir` that [`Plan`] does not show.
pub(crate) fn plan_warnings(dir: &Path) -> Vec<String> {
    load(dir, WARNINGS_FILE, "a recovery plan").unwrap_or_default()
}

/// Returns the index of the survivor that halted last or else has the newest log, and the plan. Performs no I/O.
fn build_plan(
    histories: &[History],
    survivors: &[Collected],
    lost: &[String],
) -> Result<(usize, Plan), Error> {
    let halted_at = |survivor: usize| Some(histories.get(survivor)?.halt.as_ref()?.index);
    let Some(newest) =
        (0..survivors.len()).max_by_key(|index| (halted_at(*index), survivors[*index].last))
    else {
        return Err(refused(
            "no surviving node was specified",
            COLLECT_AGAIN_HINT,
        ));
    };
    let newest_state = &survivors[newest];
    let members = &newest_state.members;
    let member_of =
        |collected: &Collected| members.iter().find(|member| member.node == collected.node);
    let mut by_node = BTreeMap::new();
    for collected in survivors {
        if (&collected.cluster_id, &collected.lineage)
            != (&newest_state.cluster_id, &newest_state.lineage)
        {
            let reason = format!(
                "{} and {} belong to different clusters or lineages",
                newest_state.region, collected.region
            );
            return Err(refused(reason, COLLECT_AGAIN_HINT));
        }
        if by_node.insert(collected.node.as_str(), collected).is_some() {
            let reason = format!("{} was specified twice", collected.region);
            return Err(refused(reason, COLLECT_AGAIN_HINT));
        }
        if member_of(collected).is_none() {
            let reason = format!(
                "{} is no longer a member, according to {}",
                collected.region, newest_state.region
            );
            return Err(refused(reason, COLLECT_AGAIN_HINT));
        }
    }
    let lost = find_lost_members(newest_state, &by_node, lost)?;
    let is_majority = |quorum: &Vec<String>| {
        let surviving = survivors
            .iter()
            .enumerate()
            .filter(|(i, it)| quorum.contains(&it.node) && halted_at(*i).is_none());
        surviving.count() > quorum.len() / 2
    };
    // A membership change has two voter sets, and an election needs a majority of both. The
    // arbiter does not count, because it may refuse its vote to a survivor.
    if newest_state.quorums.iter().all(is_majority) {
        return Err(refused(
            "the surviving nodes still form a quorum",
            "start them, wait for them to elect a leader, then run `roadstead region replace REGION` for \
             each lost region; to drop one instead, run `roadstead region remove REGION --force`, or for an \
             awaited one `roadstead region cancel-add REGION`",
        ));
    }
    let survivor = |collected: &Collected| Survivor {
        node: collected.node.clone(),
        region: collected.region.clone(),
        peer: member_of(collected).map_or_else(String::new, |member| member.peer.clone()),
        last: collected.last,
        blobs: collected.blobs.blobs,
        bytes: collected.blobs.bytes,
    };
    // Roles come from the newest state, because a failover may have changed them.
    let active = || members.iter().filter(|member| member.keeps_blobs);
    let has_blobs =
        |collected: &Collected| active().any(|member| member.region == collected.region);
    let is_active = |collected: &Collected| active().any(|member| member.node == collected.node);
    let votes = |collected: &Collected| {
        active().any(|member| {
            member.region == collected.region
                && newest_state.quorums.concat().contains(&member.node)
        })
    };
    let mut ranked: Vec<&Collected> = survivors.iter().collect();
    ranked.sort_by_key(|collected| {
        (
            has_blobs(collected),
            votes(collected),
            is_active(collected),
            collected.last,
            collected.blobs.bytes,
        )
    });
    let Some(first) = ranked.pop().filter(|collected| has_blobs(collected)) else {
        return Err(refused(
            "no surviving node stores blobs, so no images can be recovered",
            "restore a backup with `roadstead backup restore`",
        ));
    };
    let vote_terms = survivors.iter().map(|collected| collected.vote_term);
    let plan = Plan {
        format: FORMAT_VERSION,
        cluster_id: newest_state.cluster_id.clone(),
        old_lineage: newest_state.lineage.clone(),
        new_lineage: String::new(),
        newest: newest_state.region.clone(),
        end: LogPosition {
            index: halted_at(newest)
                .map_or(newest_state.last.index, |index| index.saturating_sub(1)),
            ..newest_state.last
        },
        term: vote_terms.max().unwrap_or_default(),
        first: survivor(first),
        others: ranked.into_iter().rev().map(survivor).collect(),
        lost,
        arbiter: newest_state.arbiter,
        metadata: newest_state.metadata.clone(),
    };
    Ok((newest, plan))
}

/// Returns the members that did not survive, after checking them against the `lost` regions.
fn find_lost_members(
    newest_state: &Collected,
    survivors: &BTreeMap<&str, &Collected>,
    lost: &[String],
) -> Result<Vec<Member>, Error> {
    let members = &newest_state.members;
    for name in lost {
        if !members.iter().any(|member| member.region == *name) {
            let mut regions: Vec<&str> = members.iter().map(|m| m.region.as_str()).collect();
            regions.dedup();
            let reason = format!(
                "{name} is not a member; the members are {}; if the recovery has already run, start the node",
                regions.join(", ")
            );
            return Err(refused(reason, LIST_LOST_HINT));
        }
    }
    let mut lost_members = members.clone();
    lost_members.retain(|member| !survivors.contains_key(member.node.as_str()));
    for name in lost {
        if !lost_members.iter().any(|member| member.region == *name) {
            let reason = format!("{name} is listed in `--lost`, but it is a survivor");
            return Err(refused(reason, LIST_LOST_HINT));
        }
    }
    // An awaited region has no address, and an earlier command has already accounted for it.
    for Member { region, .. } in lost_members.iter().filter(|it| !it.peer.is_empty()) {
        let has_survivor = survivors.values().any(|node| node.region == *region);
        if !lost.contains(region) && !has_survivor {
            let reason =
                format!("{region} is a member but is neither a survivor nor listed in `--lost`");
            return Err(refused(reason, LIST_LOST_HINT));
        }
    }
    Ok(lost_members)
}

/// Merges inventories into one sorted file without duplicates. Merging in memory is acceptable,
/// because `recover apply` loads the entire result anyway.
fn merge_inventories(inventories: &[PathBuf], out: &Path) -> io::Result<()> {
    let mut lines = BTreeSet::new();
    for inventory in inventories {
        for line in BufReader::new(File::open(inventory)?).lines() {
            lines.insert(line?);
        }
    }
    let mut writer = BufWriter::new(File::create(out)?);
    for line in lines {
        writeln!(writer, "{line}")?;
    }
    writer.into_inner()?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::backup::Count;

    /// Returns the collected state of a region's node. The region `witness` stores no blobs.
    fn collected(region: &str, members: &[&str], (term, index): (u64, u64)) -> Collected {
        let member = |region: &&str| Member {
            node: format!("node of {region}"),
            region: (*region).to_owned(),
            peer: format!("{region}:5010"),
            keeps_blobs: *region != "witness",
        };
        Collected {
            format: FORMAT_VERSION,
            cluster_id: "c".to_owned(),
            lineage: "l".to_owned(),
            node: format!("node of {region}"),
            region: region.to_owned(),
            keeps_blobs: region != "witness",
            last: LogPosition { term, index },
            vote_term: term + 1,
            members: members.iter().map(member).collect(),
            quorums: vec![members.iter().map(|region| member(region).node).collect()],
            arbiter: None,
            metadata: Snapshot {
                file: format!("{region}.snap"),
                bytes: 1,
                sha256: String::new(),
            },
            blobs: Count::default(),
        }
    }

    /// Returns the error message with which the plan is rejected.
    fn rejection(survivors: &[Collected], lost: &[&str]) -> String {
        let lost: Vec<String> = lost.iter().map(|name| (*name).to_owned()).collect();
        build_plan(&[], survivors, &lost).unwrap_err().to_string()
    }

    #[test]
    fn recovers_newest_state_on_region_with_blobs() {
        let members = ["r1", "r2", "r3", "r4", "witness"];
        let survivors = [
            collected("r1", &members, (3, 90)),
            collected("witness", &members, (4, 80)),
        ];
        let lost = ["r2", "r3", "r4"].map(str::to_owned);
        let (newest, plan) = build_plan(&[], &survivors, &lost).unwrap();
        assert_eq!((newest, plan.newest.as_str()), (1, "witness"));
        assert_eq!(plan.metadata.file, "witness.snap");
        assert_eq!((plan.first.region.as_str(), plan.term), ("r1", 5));
        assert_eq!(plan.others[0].region, "witness");
        let lost: Vec<&str> = plan.lost.iter().map(|lost| lost.peer.as_str()).collect();
        assert_eq!(lost, ["r2:5010", "r3:5010", "r4:5010"]);
    }

    #[test]
    fn a_voter_starts_with_the_newer_state_of_a_learner() {
        let survivors = [("r1", 5), ("r4", 9)].map(|(region, index)| {
            let mut survivor = collected(region, &["r1", "r2", "r3", "r4"], (1, index));
            survivor.quorums[0].pop();
            survivor
        });
        let (_, plan) = build_plan(&[], &survivors, &["r2".into(), "r3".into()]).unwrap();
        assert_eq!([plan.first.region, plan.newest], ["r1", "r4"]);
    }

    #[test]
    fn rejects_invalid_survivor_sets() {
        let members = ["r1", "r2", "r3"];
        let [r1, r2] = ["r1", "r2"].map(|region| collected(region, &members, (1, 5)));
        let one = [r1.clone()];
        assert!(rejection(&one, &["r2"]).contains("r3 is a member"));
        assert!(rejection(&one, &["r2", "r3", "r9"]).contains("r9 is not a member"));
        assert!(rejection(&one, &["r1", "r2", "r3"]).contains("r1 is listed in `--lost`, but"));
        assert!(rejection(&[], &["r1"]).contains("no surviving node was specified"));
        let twice = [r1.clone(), r1.clone()];
        assert!(rejection(&twice, &["r2", "r3"]).contains("twice"));
        assert!(rejection(&[r1.clone(), r2.clone()], &["r3"]).contains("still form a quorum"));
        let other = Collected {
            lineage: "another".to_owned(),
            ..r2.clone()
        };
        assert!(rejection(&[r1.clone(), other], &["r3"]).contains("different clusters"));
        let removed = collected("r2", &["r1", "r3", "r4"], (1, 4));
        let up_to_date = collected("r1", &["r1", "r3", "r4"], (1, 5));
        assert!(rejection(&[up_to_date, removed], &["r3", "r4"]).contains("no longer a member"));
        let witness = [collected("witness", &["r1", "r2", "witness"], (1, 5))];
        assert!(rejection(&witness, &["r1", "r2"]).contains("stores blobs"));
    }

    /// Returns a node of a cluster in which r1 has an active node and the standbys `a` and `b`.
    fn with_standbys(node: &str, last: (u64, u64)) -> Collected {
        let mut survivor = collected("r1", &["r1", "r2", "r3"], last);
        for standby in ["a", "b"] {
            let member = Member {
                node: standby.to_owned(),
                region: "r1".to_owned(),
                peer: format!("{standby}:5010"),
                keeps_blobs: false,
            };
            survivor.members.insert(1, member);
        }
        // The node's own opinion of its role must not matter.
        (survivor.node, survivor.keeps_blobs) = (node.to_owned(), false);
        survivor
    }

    #[test]
    fn uncollected_nodes_of_a_surviving_region_are_lost() {
        let survivors = [
            with_standbys("a", (1, 9)),
            with_standbys("node of r1", (1, 5)),
        ];
        for lost in [&["r2", "r3"][..], &["r1", "r2", "r3"]] {
            let lost: Vec<String> = lost.iter().map(|name| (*name).to_owned()).collect();
            let (newest, plan) = build_plan(&[], &survivors, &lost).unwrap();
            assert_eq!((newest, plan.first.node.as_str()), (0, "node of r1"));
            let lost: Vec<&str> = plan.lost.iter().map(|lost| lost.peer.as_str()).collect();
            assert_eq!(lost, ["b:5010", "r2:5010", "r3:5010"]);
            assert!(plan.is_standby("a", "r1") && !plan.is_standby("node of r1", "r1"));
        }
    }

    #[test]
    fn the_newest_standby_starts_the_lineage_if_the_active_node_is_lost() {
        let survivors = [with_standbys("a", (1, 9)), with_standbys("b", (1, 5))];
        let (_, plan) = build_plan(&[], &survivors, &["r2", "r3"].map(str::to_owned)).unwrap();
        assert_eq!(plan.first.node, "a");
        assert!(plan.is_standby("b", "r1"));
    }

    #[test]
    fn one_standby_represents_a_further_region_whose_active_node_is_lost() {
        let mut r2 = with_standbys("node of r2", (1, 1));
        r2.region = "r2".to_owned();
        let survivors = [with_standbys("b", (1, 5)), with_standbys("a", (1, 9)), r2];
        let (_, plan) = build_plan(&[], &survivors, &["r3".to_owned()]).unwrap();
        assert_eq!(plan.first.region, "r2");
        assert!(!plan.is_standby("a", "r1") && plan.is_standby("b", "r1"));
    }

    #[test]
    fn plans_to_retire_the_arbiter_unless_both_voters_survive() {
        let survivors = ["r1", "r2"].map(|region| Collected {
            arbiter: Some(7),
            ..collected(region, &["r1", "r2"], (1, 5))
        });
        let (_, plan) = build_plan(&[], &survivors[..1], &["r2".to_owned()]).unwrap();
        assert_eq!(plan.arbiter, Some(7));
        assert!(rejection(&survivors, &[]).contains("still form a quorum"));
    }

    #[test]
    fn allows_recovery_without_joint_majority() {
        let mut r1 = collected("r1", &["r1", "r2", "r3"], (1, 5));
        r1.quorums.push(vec!["node of r1".to_owned()]);
        let lost = ["r2", "r3"].map(str::to_owned);
        assert!(build_plan(&[], &[r1], &lost).is_ok());
    }
}
