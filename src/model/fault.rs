//! Fault injection: disables a safety rule to prove that the rule's test detects its absence.
//!
//! Each fault names a test that must pass normally and fail with the fault injected. Faults can be
//! injected only in unit tests; in all other builds the checks compile to `false`.

macro_rules! faults {
    ($($fault:ident: $test:literal,)*) => {
        /// A bug that can be injected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fault { $($fault),* }

        #[cfg(test)]
        const FAULT_TESTS: &[(Fault, &str)] = &[$((Fault::$fault, $test)),*];
    };
}

// Each entry pairs a fault with the test that must catch it.
faults! {
    // An imported image keeps the status of a cached one, and could be evicted.
    KeepsImportsCached: "state::machine::tests::provenance::a_push_or_an_import_promotes_a_cached_image",
    // An import or export moves a tag back although someone has moved it at the target.
    RevertsPromotions: "jobs::retention::lifecycle_tests::sequence::needed_images_stay_pullable_and_deleted_images_restorable",
    // A resumed export skips the manifests that are stored but missing from `index.json`.
    TrustsUnlistedManifests: "transfer::layout_tests::an_export_lists_the_manifests_that_an_interrupted_one_has_stored",
    // A cached image that lacks content is reported as complete.
    ReportsHollowImagesAsComplete: "jobs::retention::lifecycle_tests::sequence::needed_images_stay_pullable_and_deleted_images_restorable",
    // A region changes its release without a turn, because it is down for a moment.
    EvictionSkipsTurn: "agent::rollout_hook::model_tests::rollouts_stop_at_most_one_region_and_good_commits_complete",
    AcknowledgesBeforeSync: "db::wal::group_commit::tests::callback_runs_after_later_sync",
    // A receipt is a node's promise, valid until it expires or the node restarts, that it has
    // synced a blob and will keep it. The file is "pinned" against deletion meanwhile.
    AcknowledgesWithOneRegion: "state::machine::tests::manifests::push_needs_valid_receipts_from_enough_regions",
    CountsExpiredReceipts: "state::machine::tests::manifests::push_needs_valid_receipts_from_enough_regions",
    CountsReceiptsFromEarlierBoot: "state::machine::tests::manifests::push_needs_valid_receipts_from_enough_regions",
    // A retag, the push of a stored manifest, is committed while the peers' receipts are requested.
    RetagsWithoutReceipts: "state::machine::tests::retags::a_retag_needs_a_valid_receipt_for_every_blob",
    ConfirmsRetagsFromRecords: "state::machine::tests::retags::only_valid_receipts_of_recorded_holders_confirm_a_retag",
    CollectsPinnedBlobs: "registry::gc::decision::tests::deletes_only_files_without_reason_to_keep",
    IgnoresReceiptsAfterRestart: "registry::gc::passes::tests::pins_all_files_after_restart",
    // A node may drop its replica although too few others remain.
    ReleasesWithoutReplicaCheck: "state::machine::tests::residency::narrowing_regions_releases_outside_replicas",
    RemovesBelowAck: "state::machine::tests::all_copies::removal_keeps_the_replicas_that_a_policy_names",
    CountsSharedStoresSeparately: "state::machine::tests::shared_stores::push_needs_receipts_from_distinct_stores",
    EvictsReplicas: "registry::placement::eviction::tests::never_evicts_replicas_or_needed_copies",
    // An unreferenced blob keeps its list of holders, the nodes recorded as storing it.
    KeepsHoldersOfUnreferencedBlobs: "state::machine::tests::manifests::push_and_delete_update_all_records",
    IgnoresPreconditions: "state::machine::tests::manifests::evaluates_preconditions",
    SkipsRequestDeduplication: "state::machine::tests::requests::duplicate_request_returns_first_outcome",
    AcknowledgesBeforeVisible: "consensus::lease::grantor::tests::write_is_visible_once_all_members_applied",
    // A partial lease, unlike a full one, does not cover pushes without a tag or subject.
    SkipsFullLeases: "consensus::lease::grantor::tests::untagged_push_waits_only_for_full_leases",
    TrustsPartialLeases: "consensus::lease::holder::tests::partial_lease_does_not_extend_full_lease",
    CountsOldPreVotes: "consensus::lease::votes::tests::a9_the_bound_covers_every_support_of_a_voter",
    CommitsWithoutQuorum: "consensus::raft::early_commit_tests::follower_commits_offered_entry_only_with_quorum",
    IgnoresOfferedEntries: "consensus::raft::early_commit_tests::read_index_covers_offered_entries",
    CountsRejectedHeartbeats: "consensus::leader::read_round::tests::confirms_only_with_quorum_of_voters",
    // The arbiter is the third vote of two voters. A leader that holds it is "alone", and commits
    // without its follower. It releases the arbiter once the follower's replies show that it is back.
    ArbiterAcknowledgesUnsynced: "consensus::arbiter::acknowledgments::tests::acknowledges_only_synced_entries",
    ArbiterIgnoresVoteHold: "consensus::arbiter::voter_tests::a_candidate_waits_for_its_own_vote_hold",
    IgnoresArbiterHolder: "consensus::arbiter::voter_tests::a_candidate_loses_until_the_holder_releases_the_arbiter",
    IgnoresArbiterTerm: "consensus::arbiter::voter_tests::a_superseded_leader_neither_claims_nor_releases",
    OmitsArbiterCounter: "consensus::arbiter::record::tests::no_write_repeats_earlier_content",
    ReleasesArbiterWhileAlone: "consensus::arbiter::voter_tests::a_leader_stops_being_alone_before_it_releases",
    CountsLaggingReplies: "consensus::arbiter::voter_tests::a_release_needs_a_fresh_reply_with_the_whole_log",
    CountsOldReplies: "consensus::arbiter::acknowledgments::tests::only_a_fresh_reply_with_the_whole_log_confirms",
    AcceptsDigestMismatch: "blobs::tests::digest_mismatch_leaves_no_files",
    ServesDamagedBlocks: "blobs::tests::corrupt_block_is_never_served",
    // A local file counts as stored although its object is missing from the bucket.
    TrustsFilesWithoutObjects: "blobs::disk_cache::failure_tests::confirm_checks_and_repairs_bucket",
    EvictsTheOnlyCopy: "blobs::disk_cache::failure_tests::eviction_keeps_the_only_copy_and_restores_its_object",
    ReadsDamagedEntries: "db::wal::tests::detects_corruption_after_open",
    // A marker object records which node owns a bucket prefix, and only the owner may delete,
    // under a lease. These two faults ignore that another node renewed it, and the lease's end.
    ClaimsAdvancedMarkers: "blobs::prefix_owner::ownership_tests::clone_cannot_claim_after_original_renews",
    DeletesAfterTheLease: "blobs::prefix_owner::ownership_tests::delete_outliving_lease_is_abandoned_and_rechecked",
    // Retention rules such as "keep the newest N" rank the tags of a repository.
    RanksSignatures: "jobs::retention::safety_tests::signatures_are_not_ranked",
    RanksImportsByArrival: "jobs::retention::safety_tests::imports_are_ranked_by_their_original_time",
    RanksHashesAsVersions: "model::policy::keep_tests::hashes_and_dates_never_displace_a_release",
    CountsUnrecordedTimeAsIdle: "jobs::retention::safety_tests::time_before_pulls_were_recorded_is_not_idle",
    // Automatic deletions ignore the reports of the images that clusters use.
    ExpiresReportedImages: "jobs::retention::lifecycle_tests::sequence::needed_images_stay_pullable_and_deleted_images_restorable",
    UnprotectsDeniedImages: "jobs::retention::lifecycle_tests::sequence::needed_images_stay_pullable_and_deleted_images_restorable",
    PurgesReportedImages: "state::machine::tests::in_use::a_deleted_image_stays_in_the_bin_until_a_user_purges_it",
    DeletesPartsOfIndexes: "state::machine::tests::untagged::referenced_manifests_never_expire",
}

#[cfg(not(test))]
impl Fault {
    /// Returns `false`: faults are never injected outside unit tests.
    #[inline]
    pub const fn is_injected(self) -> bool {
        false
    }
}

/// The environment variable that names the fault to inject.
#[cfg(test)]
const FAULT_ENV: &str = "ROADSTEAD_FAULT";

#[cfg(test)]
impl Fault {
    /// Returns whether this fault is injected into the current process.
    pub fn is_injected(self) -> bool {
        use std::sync::LazyLock;
        static FAULT: LazyLock<Option<String>> = LazyLock::new(|| std::env::var(FAULT_ENV).ok());
        FAULT
            .as_ref()
            .is_some_and(|injected| *injected == format!("{self:?}"))
    }

    /// Runs `test` in its own process with this fault injected, and asserts that it fails.
    pub fn assert_caught_by(self, test: &str) {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", test])
            .env(FAULT_ENV, format!("{self:?}"));
        let output = command.output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(
            report.contains("FAILED. 0 passed; 1 failed"),
            "{self:?} is not caught by {test}: {report}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_fault_is_caught_by_its_test() {
        std::thread::scope(|scope| {
            for faults in FAULT_TESTS.chunks(FAULT_TESTS.len().div_ceil(4)) {
                scope.spawn(move || {
                    for (fault, test) in faults {
                        fault.assert_caught_by(test);
                    }
                });
            }
        });
    }
}
