//! Causes each kind of fault while another region is down, in maintenance, or an offline learner.
//! None of these may hide the fault, or make a verdict wrong.

use fastrand::Rng;

use super::faults::{Directory, Fault};
use super::{LAYOUTS, check_faults};
use crate::harness::directory_faults::DirectoryError;
use crate::harness::seed;

const BLOBS: Directory = Directory::Named("blobs");

/// Causes `fault` in r1 or r2, and `outage` in the voter r3 or the learner r4.
async fn check(fault: Fault, outage: Fault) {
    // Two other regions must agree before an address changes a verdict.
    let needs_observers = matches!(
        fault,
        Fault::ClosedPort(_) | Fault::WrongCertificate(_, true)
    );
    let has_learner = needs_observers || outage == Fault::Down(3);
    let roles = LAYOUTS[if has_learner { 5 } else { 2 }];
    let mut faults = vec![fault, outage];
    faults.sort();
    let seed = seed("second faults");
    check_faults(seed, roles, faults, Rng::with_seed(seed)).await;
}

/// Declares a module with three tests for each fault.
macro_rules! during_each_outage {
    ($($name:ident: $fault:expr,)*) => {$(
        mod $name {
            use super::*;

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "slow; `just long second-faults` runs it"]
            async fn while_a_region_is_down() {
                check($fault, Fault::Down(2)).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "slow; `just long second-faults` runs it"]
            async fn while_a_region_is_in_maintenance() {
                check($fault, Fault::Maintenance(2)).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "slow; `just long second-faults` runs it"]
            async fn while_a_learner_is_offline() {
                check($fault, Fault::Down(3)).await;
            }
        }
    )*};
}

during_each_outage! {
    maintenance: Fault::Maintenance(0),
    expired_account: Fault::ExpiredAccount,
    rotated_issuer_key: Fault::RotatedIssuerKey,
    one_halted_log: Fault::HaltedLog(Some(1)),
    all_logs_halted: Fault::HaltedLog(None),
    frozen_cluster: Fault::Freeze("*"),
    frozen_prefix: Fault::Freeze("other"),
    read_only_directory: Fault::FailingDirectory(0, DirectoryError::ReadOnly, BLOBS),
    failed_disk: Fault::FailingDirectory(0, DirectoryError::Io, BLOBS),
    denied_directory: Fault::FailingDirectory(0, DirectoryError::Denied, BLOBS),
    separate_staging: Fault::SeparateStaging(0),
    file_size_limit: Fault::FileSizeLimit(0),
    lost_large_packets: Fault::LostLargePackets(0),
    closed_port: Fault::ClosedPort(0),
    wrong_certificate: Fault::WrongCertificate(0, false),
    wrong_certificate_behind_a_proxy: Fault::WrongCertificate(0, true),
    expired_certificate: Fault::ExpiredCertificate(0),
    failing_bucket: Fault::FailingBucket(0),
    nearly_full_disk: Fault::NearlyFullDisk(0),
    full_disk: Fault::FullDisk(0),
    firewall: Fault::Firewall(0),
    broken_link: Fault::BrokenLink(0, 1),
    stopped_region: Fault::Down(1),
}
