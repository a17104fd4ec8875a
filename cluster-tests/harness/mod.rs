//! Test harness for the cluster tests and benchmarks: real `roadstead` processes on loopback, real
//! registry clients, mocks of external services, and fault injection.

pub mod admin;
pub mod broken;
pub mod browser;
pub mod bucket_arbiter;
pub mod buildkit;
pub mod catch_up;
pub mod client;
pub mod cluster;
pub mod commands;
pub mod containerd;
pub mod daemons;
pub mod damage;
pub mod deltas;
pub mod dev;
pub mod directory_faults;
pub mod disks;
pub mod distribution;
pub mod faults;
pub mod files;
pub mod flaky;
pub mod fleet;
pub mod freeze;
pub mod gc_race;
pub mod harbor;
pub mod hosted;
pub mod images;
pub mod issuer;
pub mod keyless;
pub mod layouts;
pub mod ldap;
pub mod load;
pub mod migration;
pub mod mock_upstream;
pub mod object_stores;
pub mod oci_client;
pub mod ports;
pub mod provider;
pub mod proxy;
pub mod quay;
pub mod recovery;
pub mod released;
pub mod replicas;
pub mod scanner;
pub mod sign_in;
pub mod signer;
pub mod timing;
pub mod tools;
pub mod two_regions;
pub mod user;
pub mod wait;

use std::time::Duration;

/// Returns the iteration count of a repeated check: `ROADSTEAD_ROUNDS`, which `just long NAME`
/// sets, or else `default`.
pub fn rounds(default: usize) -> usize {
    std::env::var("ROADSTEAD_ROUNDS")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or(default)
}

/// Returns the size of a large layer in MiB: `ROADSTEAD_LAYER_MIB`, or else `default`.
pub fn layer_mib(default: usize) -> usize {
    let configured = std::env::var("ROADSTEAD_LAYER_MIB").ok();
    configured
        .and_then(|mib| mib.parse().ok())
        .unwrap_or(default)
}

/// Returns whether `just long` runs the tests, one at a time and with large counts.
pub fn is_long_run() -> bool {
    std::env::var_os("ROADSTEAD_ROUNDS").is_some()
}

/// Prints how long something took, and checks the limit in a long run. Other runs share the
/// machine among tests, so their durations measure its load.
#[track_caller]
pub fn report_duration(description: &str, took: Duration, limit: Duration) {
    println!("{description}: {took:.2?}");
    let is_late = is_long_run() && took >= limit;
    assert!(!is_late, "{description}: {took:?} exceeds {limit:?}");
}

/// Returns the `--for` option of a short drill that must pass. A push must end in the second half of
/// the fault, and takes several seconds when other tests share the machine.
pub fn short_drill() -> &'static str {
    if is_long_run() {
        "--for=6s"
    } else {
        "--for=20s"
    }
}

/// Returns and prints `ROADSTEAD_SEED`. The default is random in a long run, and otherwise fixed.
pub fn seed(test: &str) -> u64 {
    let seed = std::env::var("ROADSTEAD_SEED")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or_else(|| if is_long_run() { rand::random() } else { 1 });
    println!("{test}: ROADSTEAD_SEED={seed}");
    seed
}
