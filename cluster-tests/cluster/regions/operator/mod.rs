//! Runs sequences of operator procedures on real processes, under continuous pushes and with a
//! residency policy, and checks the guarantees after each one.
//!
//! The seed chooses the steps, their regions, their options and the moment of Ctrl-C.
//! `ROADSTEAD_ROUNDS` sets the number of random sequences.

mod checks;
mod disasters;
mod membership;
mod pushes;
mod site;
mod survivors;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::harness::{rounds, seed};
use site::Site;

#[derive(Clone, Copy, Debug)]
enum Step {
    Add,
    CancelAdd,
    Drain,
    Resume,
    Remove,
    ForcedRemove,
    /// A forced removal of a region that the policy names, and an addition.
    Replace,
    SetPolicy,
    Backup,
    /// The mistake of restoring one failed server while the others run.
    RestoreOne,
    /// A restore of the whole cluster, after which the old machines return.
    RestoreAll,
    /// A recovery from one survivor, after which the lost machines return.
    Recover,
    Undo,
    Promote,
    /// A recovery from two survivors, whose operator follows every hint before the second one is back.
    RecoverSurvivors,
}

use Step::*;

const STEPS: [Step; 15] = [
    Add,
    CancelAdd,
    Drain,
    Resume,
    Remove,
    ForcedRemove,
    Replace,
    SetPolicy,
    Backup,
    RestoreOne,
    RestoreAll,
    Recover,
    Undo,
    Promote,
    RecoverSurvivors,
];
const RANDOM_STEPS: usize = 5;

/// A step that does not apply, such as `Undo` without a recovery, changes nothing.
async fn run(seed: u64, steps: &[Step]) {
    println!("ROADSTEAD_SEED={seed}: {steps:?}");
    let mut site = Site::start(seed).await;
    for step in steps {
        println!("{step:?} with the members {:?}", site.member_names());
        match step {
            Add => site.add().await,
            CancelAdd => site.cancel_add().await,
            Drain => site.drain().await,
            Resume => site.resume().await,
            Remove => site.remove().await,
            ForcedRemove => site.remove_failed(false).await,
            Replace => {
                site.remove_failed(true).await;
                site.add().await;
            }
            SetPolicy => site.set_policy().await,
            Backup => site.back_up().await,
            RestoreOne => site.restore_one().await,
            RestoreAll => site.restore_all().await,
            Recover => site.recover().await,
            Undo => site.undo().await,
            Promote => site.promote().await,
            RecoverSurvivors => site.recover_survivors().await,
        }
        site.check_guarantees().await;
    }
    assert!(site.verified_pushes > 0, "no push was acknowledged");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn regions_are_replaced_and_removed_under_a_policy() {
    run(seed("operator"), &[Replace, CancelAdd, Remove]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovery_is_undone_after_the_lost_machines_return() {
    run(seed("operator"), &[Recover, Undo]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_recovery_forgets_neither_a_survivor_nor_its_role() {
    run(seed("operator"), &[Promote, RecoverSurvivors]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restores_never_create_a_second_writable_cluster() {
    run(seed("operator"), &[RestoreOne, RestoreAll]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn random_procedures_break_no_guarantee() {
    let first = seed("operator");
    for n in 0..rounds(1) as u64 {
        let seed = first.wrapping_add(n);
        let mut rng = StdRng::seed_from_u64(seed);
        let mut steps = Vec::new();
        while steps.len() < RANDOM_STEPS {
            let step = *STEPS.choose(&mut rng).unwrap();
            let has_recovered = steps.iter().any(|step| matches!(step, Recover));
            steps.extend((has_recovered || !matches!(step, Undo)).then_some(step));
        }
        run(seed, &steps).await;
    }
    println!(
        "operator: {} random sequences of {RANDOM_STEPS} steps broke no guarantee",
        rounds(1)
    );
}
