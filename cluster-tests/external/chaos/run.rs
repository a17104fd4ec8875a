//! The settings and steps that all layouts of a chaos run share.

use std::thread::JoinHandle;

use tokio::task::JoinSet;

use super::report::Report;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::deltas::ALWAYS_DELTA;

/// A run uses one cluster for this many faults, which keeps the histories short enough to check.
pub const FAULTS_PER_CLUSTER: usize = 100;

/// Garbage is collected after about a minute. Receipts and links still outlast a round.
pub const ENV: [(&str, &str); 5] = [
    ("ROADSTEAD_RAFT__PROFILE", "continental"),
    ("ROADSTEAD_TEST__GC_GRACE", "30"),
    ("ROADSTEAD_TEST__RECEIPT_TTL", "60"),
    ("ROADSTEAD_TEST__TICK", "1000"),
    ALWAYS_DELTA,
];

/// Runs a cluster in its own thread and runtime. Freezing and killing block the thread, which must
/// not delay the links of any cluster.
pub fn spawn_cluster<F>(run: impl FnOnce() -> F + Send + 'static) -> JoinHandle<()>
where
    F: Future<Output = ()>,
{
    std::thread::spawn(move || {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        runtime.block_on(run());
    })
}

/// Waits for all clusters, and returns how many have failed.
pub fn count_failures(threads: Vec<JoinHandle<()>>) -> usize {
    let results = threads.into_iter().map(JoinHandle::join);
    results.filter(Result::is_err).count()
}

pub async fn stop_clients(mut clients: JoinSet<()>) {
    clients.abort_all();
    while let Some(Err(ended)) = clients.join_next().await {
        assert!(ended.is_cancelled(), "a client panicked: {ended}");
    }
}

/// Checks that all nodes have the same metadata, and that none has logged an error.
pub fn check_nodes(cluster: &Cluster, report: &Report) {
    let verified = roadstead(cluster, &["verify", "--metadata"]);
    if !verified.status.success() {
        report.violation(format!(
            "metadata verification failed: {}",
            output_text(&verified)
        ));
    }
    for line in cluster.unexpected_errors() {
        report.violation(format!("unexpected error in the log of {line}"));
    }
}
