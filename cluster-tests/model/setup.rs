//! The parameters of a search: cluster size, durations, action budgets and injected faults.
//!
//! The state space must be finite. Time is relative (`normal.rs`), so ticks need no limit.
//! Everything else that could grow without end has a budget or a bound.

/// An unlimited budget. It is never decremented, so it adds no states.
pub const UNLIMITED: u8 = u8::MAX;

/// An action with a budget. Actions without a budget never happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    Uploads,
    /// A node fetches a cached copy from a peer, without issuing a receipt.
    Fetches,
    Evictions,
    /// A node deletes a file before its grace period and links end: `gc run --now`, or disk pressure.
    EarlySweeps,
    /// A node proposes to turn its cached copy into a replica.
    Holds,
    /// A node proposes to release its replica.
    Releases,
    /// A node installs a snapshot instead of applying entries one by one.
    Snapshots,
    Crashes,
    /// A file is destroyed, either with its disk or on a running node.
    Destroyed,
    /// A running node loses its file. This also uses the `Destroyed` budget.
    FileLosses,
    /// A deleted file reappears after a crash.
    DiskReverts,
    /// A node loses applied entries in a crash.
    EntryLosses,
    /// The leader marks a node as gone.
    Gone,
    Drains,
    /// A client pushes an existing manifest again. A setup allows this at most once.
    Retags,
    /// A HEAD request succeeds.
    Heads,
    Mounts,
}

const ACTION_COUNT: usize = Action::Mounts as usize + 1;

/// How many more times each action may happen.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Budgets([u8; ACTION_COUNT]);

impl Budgets {
    pub const fn none() -> Budgets {
        Budgets([0; ACTION_COUNT])
    }

    pub fn of(budgets_by_action: &[(Action, u8)]) -> Budgets {
        let mut budgets = Budgets::none();
        for &(action, times) in budgets_by_action {
            budgets.0[action as usize] = times;
        }
        budgets
    }

    pub fn remaining(&self, action: Action) -> u8 {
        self.0[action as usize]
    }

    pub fn allows(&self, action: Action) -> bool {
        self.remaining(action) > 0
    }

    pub fn spend(&mut self, action: Action) {
        let remaining = &mut self.0[action as usize];
        if *remaining != UNLIMITED {
            *remaining -= 1;
        }
    }
}

/// A disabled rule, which the search should detect through the harm that it causes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// A cached copy is evicted although a receipt pins it (A1).
    EvictionIgnoresPins,
    /// Eviction counts every recorded holder, live or not (A1).
    EvictionTrustsRecords,
    /// Eviction counts live holders without querying them (A1).
    EvictionSkipsQuery,
    /// A lagging node evicts based on its stale state (A1).
    LaggingNodeEvicts,
    /// Holder records remain after the blob becomes unreferenced (A2).
    HoldersOutliveReferences,
    /// `Hold` is accepted without a valid receipt, even for an unreferenced blob (A2).
    HoldIsUnchecked,
    /// `Lost` reports are ignored (A3).
    LostIsRefused,
    /// A node does not check its files after installing a snapshot (A3).
    SnapshotIsNotCompared,
    /// Receipts from a draining node count (A4).
    DrainingCounts,
    /// The proposer checks a removal against its own state, and apply does not check it (A4).
    RemoveIsDecidedBefore,
    /// A removal counts holders that are gone or have not completed an inventory (A4).
    RemoveCountsDeadHolders,
    /// A removal checks only the blobs that the leaving node holds (A4).
    RemoveChecksOnlyOwnBlobs,
    /// A draining node confirms blobs by link, and removal does not wait for those promises (A4).
    DrainingNodeConfirms,
    /// Boots are not announced, and receipts from any boot count (A5).
    NoBoots,
    /// Files are not pinned at startup (G6).
    NoPinAtBoot,
    /// Each node evaluates a `Release` by which peers it can reach (A6).
    LivenessIsLocal,
    /// A surplus replica can be released immediately after `Gone` or `Back` (A6).
    NoReleaseDelay,
    /// A node confirms any blob whose file it has (A8).
    FileAloneConfirms,
    /// A node confirms a linked blob without having the file (A8).
    LinkAloneConfirms,
    /// A lagging node confirms blobs (A8).
    LaggingNodeConfirms,
    /// Links age while a node catches up on old ticks (A8).
    LinksAgeWhileBehind,
    /// A retag is applied on the strength of the holder records alone (A36).
    RetagNeedsNoReceipt,
    /// A retag is acknowledged without the receipts of the peers (A36).
    RetagSkipsConfirmation,
    /// Receipts never expire (G3).
    ReceiptsNeverExpire,
    /// Garbage collection ignores pins (G4).
    SweepIgnoresPins,
}

#[derive(Clone, Debug)]
pub struct Setup {
    pub name: &'static str,
    pub nodes: usize,
    pub ack: u8,
    pub copies: u8,
    /// The number of manifests to push, one after another. All reference the same blob.
    pub manifests: u8,
    /// The lifetime of a receipt. All durations are in ticks of log time.
    pub receipt_ttl: i8,
    pub grace: i8,
    /// How long a client may rely on a confirmation that the blob exists.
    pub promise_ttl: i8,
    pub link_ttl: i8,
    /// How long after the last `Gone` or `Back` a surplus replica may be released.
    pub release_delay: i8,
    pub budgets: Budgets,
    /// Whether the initial state has a manifest with `ack` holders, instead of being empty.
    pub begins_pushed: bool,
    /// Whether links are modeled. They confirm blobs to clients and block garbage collection.
    pub links: bool,
    /// Whether deleting a manifest leaves a link in its repository.
    pub links_after_delete: bool,
    /// The maximum number of committed entries that the slowest node has not applied.
    pub unapplied: usize,
    /// The maximum number of pending proposals.
    pub proposals: usize,
    pub without: &'static [Fault],
    /// Convergence is checked in one of this many states, or never if 0.
    pub convergence_interval: usize,
    /// The search stops after this many states.
    pub max_states: usize,
}

impl Setup {
    /// Returns the smallest setup that can race on a blob: two nodes, one replica and two pushes.
    pub fn two_nodes(name: &'static str, budgets_by_action: &[(Action, u8)]) -> Setup {
        Setup {
            name,
            nodes: 2,
            ack: 1,
            copies: 1,
            manifests: 2,
            receipt_ttl: 1,
            grace: 2,
            promise_ttl: 1,
            link_ttl: 4,
            release_delay: 1,
            budgets: Budgets::of(budgets_by_action),
            begins_pushed: false,
            links: false,
            links_after_delete: false,
            unapplied: 3,
            proposals: 2,
            without: &[],
            convergence_interval: 4,
            max_states: usize::MAX,
        }
    }

    pub fn three_nodes(name: &'static str, budgets_by_action: &[(Action, u8)]) -> Setup {
        Setup {
            nodes: 3,
            ack: 2,
            copies: 2,
            ..Setup::two_nodes(name, budgets_by_action)
        }
    }

    /// Sets the limits on unapplied entries and pending proposals.
    pub fn with_bounds(self, unapplied: usize, proposals: usize) -> Setup {
        Setup {
            unapplied,
            proposals,
            ..self
        }
    }

    pub fn with_replication(self, ack: u8, copies: u8) -> Setup {
        Setup {
            ack,
            copies,
            ..self
        }
    }

    pub fn with_manifests(self, manifests: u8) -> Setup {
        Setup { manifests, ..self }
    }

    pub fn with_initial_push(self) -> Setup {
        Setup {
            begins_pushed: true,
            ..self
        }
    }

    pub fn with_links(self) -> Setup {
        Setup {
            links: true,
            ..self
        }
    }

    pub fn with_links_after_delete(self) -> Setup {
        Setup {
            links: true,
            links_after_delete: true,
            ..self
        }
    }

    pub fn without(self, without: &'static [Fault]) -> Setup {
        Setup { without, ..self }
    }

    pub fn has_fault(&self, fault: Fault) -> bool {
        self.without.contains(&fault)
    }

    /// Returns how many ticks a node may lag and still confirm a blob, such that the blob outlives
    /// the promise (A8).
    pub fn max_lag(&self) -> i8 {
        self.grace - self.promise_ttl
    }
}
