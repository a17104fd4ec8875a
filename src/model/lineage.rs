//! Decides which of two histories of a cluster accepts pushes.
//!
//! A *lineage* is one unbroken history of the Raft log. A restore or a recovery starts a new one, and
//! `recover reinstate` returns to an earlier one.

use std::cmp::{Ordering, Reverse};

use serde::{Deserialize, Serialize};

/// Follows the random part of an ID that has an [`Origin`]. All other IDs are entirely random.
const ORIGIN_TAG: &str = "0dec1de";
const RANDOM_DIGITS: usize = 12;
const MAX_RECOVERIES: u64 = 0xfff;
/// The actor of the pause of garbage collection that a restore leaves.
pub const RESTORE_ACTOR: &str = "backup restore";
/// The actor of the pause of garbage collection that the migration of an older cluster leaves.
pub const MIGRATION_ACTOR: &str = "the upgrade";

/// How a lineage came about. It is part of the lineage's ID, which every release stores and sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The log index of the last restore, or 0.
    pub restored_at: u64,
    /// The number of recoveries since then.
    pub recoveries: u64,
}

impl Origin {
    pub fn of(lineage: &str) -> Origin {
        let digits = lineage
            .get(RANDOM_DIGITS..)
            .and_then(|rest| rest.strip_prefix(ORIGIN_TAG));
        let number = digits
            .and_then(|digits| u64::from_str_radix(digits, 16).ok())
            .unwrap_or(0);
        Origin {
            restored_at: number / (MAX_RECOVERIES + 1),
            recoveries: number & MAX_RECOVERIES,
        }
    }

    pub(crate) fn recovered(self) -> Origin {
        Origin {
            recoveries: MAX_RECOVERIES.min(self.recoveries + 1),
            ..self
        }
    }

    /// Generates the ID of a lineage with this origin.
    pub(crate) fn new_lineage(self) -> String {
        let random = hex::encode(rand::random::<[u8; RANDOM_DIGITS / 2]>());
        format!(
            "{random}{ORIGIN_TAG}{:010x}{:03x}",
            self.restored_at, self.recoveries
        )
    }
}

/// The last restore in a cluster's history, unless an earlier release made it. Stored as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreRecord {
    /// Equals [`Origin::restored_at`], unless the record is that of an earlier restore.
    pub index: u64,
    /// The time of the restore, which is after that of every generation in its backup location.
    pub at_ms: u64,
    /// The region and peer address of each member in the backup.
    pub members: Vec<(String, String)>,
}

/// How the last writer of a blob store is related to a cluster, from least to most closely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kinship {
    Foreign,
    /// It is a member, or was one before a restore, so its store may still be in use.
    Related,
    Removed,
}

/// The decisions that leave a lineage's ID unchanged, as far as one node knows them. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Decisions {
    /// Counts the reinstatements. The members of a lineage adopt each other's highest count.
    pub reinstated: u64,
    /// The node's boot number at its last reinstatement, which exposes a repeated command.
    pub reinstated_boot: u64,
    /// The node of a newer decision to which this lineage has yielded.
    pub yielded_to: Option<Standing>,
}

impl Decisions {
    /// Returns the count of a reinstatement that outranks every known decision.
    pub fn next(&self) -> u64 {
        let rival = self.yielded_to.as_ref().map_or(0, |rival| rival.reinstated);
        self.reinstated.max(rival).saturating_add(1)
    }

    pub fn raise(&mut self, reinstated: u64) {
        self.reinstated = self.reinstated.max(reinstated);
        self.yielded_to
            .take_if(|rival| rival.reinstated < reinstated);
    }
}

/// What a node tells a node of another lineage about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    pub node: u64,
    pub address: String,
    pub cluster_id: String,
    pub lineage: String,
    pub reinstated: u64,
    /// Whether the lineage has a quorum, and has not yielded to a newer decision.
    pub has_quorum: bool,
    /// Whether the lineage has a [`RestoreRecord`], or is an older restore that still awaits `gc resume`.
    pub is_new_restore: bool,
    pub members: usize,
    /// The time in the [`RestoreRecord`], or 0.
    pub restored_at_ms: u64,
}

impl Standing {
    /// Orders two lineages by the operator's recoveries and reinstatements. A restore loses track of
    /// those, so lineages of different restores are equal.
    pub fn by_decision(&self, other: &Standing) -> Ordering {
        let (own, theirs) = (Origin::of(&self.lineage), Origin::of(&other.lineage));
        if own.restored_at != theirs.restored_at || self.restored_at_ms != other.restored_at_ms {
            return Ordering::Equal;
        }
        (self.reinstated, own.recoveries).cmp(&(other.reinstated, theirs.recoveries))
    }

    /// Returns whether this lineage continues beside `other`. If neither outranks the other, both yield.
    pub fn outranks(&self, other: &Standing) -> bool {
        let seniority = |side: &Standing| {
            if self.restored_at_ms > 0 && other.restored_at_ms > 0 {
                return (0, Reverse(side.restored_at_ms));
            }
            // A node of release 0.5.0 must reach the same result.
            let growth = if side.is_new_restore {
                side.members
            } else {
                usize::MAX
            };
            (growth, Reverse(Origin::of(&side.lineage).restored_at))
        };
        self.by_decision(other)
            .then(seniority(self).cmp(&seniority(other)))
            .is_gt()
    }
}

#[test]
fn the_newest_decision_wins_and_a_restore_never_does() {
    let side = |restored_at, recoveries, reinstated, is_new_restore| {
        let origin = Origin {
            restored_at,
            recoveries,
        };
        let lineage = origin.new_lineage();
        assert_eq!((lineage.len(), Origin::of(&lineage)), (32, origin));
        Standing {
            lineage,
            reinstated,
            is_new_restore,
            ..Standing::default()
        }
    };
    let original = Standing {
        lineage: "f".repeat(32),
        ..Standing::default()
    };
    let ascending = [
        side(5, 0, 0, true),
        side(900, 3, 4, false),
        side(70, 0, 0, false),
        original,
        side(0, 1, 0, false),
        side(0, 2, 0, false),
        side(0, 0, 1, false),
        side(0, 1, 1, false),
    ];
    for (i, one) in ascending.iter().enumerate() {
        for (j, other) in ascending.iter().enumerate() {
            assert_eq!(one.outranks(other), i > j, "{one:?} {other:?}");
        }
    }
}

#[test]
fn a_later_restore_yields_whatever_its_backup_size_or_recoveries() {
    let side = |restored_at, recoveries, members, restored_at_ms| Standing {
        lineage: Origin {
            restored_at,
            recoveries,
        }
        .new_lineage(),
        is_new_restore: true,
        members,
        restored_at_ms,
        ..Standing::default()
    };
    let production = side(70, 0, 1, 1);
    for spare in [side(70, 0, 1, 2), side(5, 0, 3, 2), side(70, 1, 1, 2)] {
        assert!(production.outranks(&spare) && !spare.outranks(&production));
    }
    assert!(side(70, 1, 1, 1).outranks(&production));
}
