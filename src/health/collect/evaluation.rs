//! Evaluates the status periodically, and passes the result to everything that cannot wait for an
//! evaluation: this node's report to its peers, the address checks and the metrics.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;

use crate::consensus::findings::Scan;
use crate::health::collect::gather::observe;
use crate::health::collect::metrics::Exporter;
use crate::health::collect::peer_reports::PeerReports;
use crate::health::collect::sources::Sources;
use crate::health::collect::watermarks::Watermarks;
use crate::health::collect::{address_checks, lifetimes};
use crate::health::inputs::StatusInputs;
use crate::health::verdict::Verdict;
use crate::model::conditions::codes;
use crate::util::loops::Loop;
use crate::util::tasks::blocking;

const INTERVAL: Duration = Duration::from_secs(5);
/// How often a new connection to each peer is tested. A failed test is repeated every `INTERVAL`.
const CONNECTION_TEST_MINUTES: u32 = 5;

/// Starts the loops that keep this node's conditions and their metrics current.
pub(crate) fn start(sources: &Sources) -> io::Result<()> {
    // First, because each evaluation forgets the history of the addresses that no longer exist.
    address_checks::start(sources)?;
    let owner = sources.clone();
    let create = move || Evaluation::new(owner.clone());
    Loop::restarting(&sources.tasks, "service-gauges").every_with(INTERVAL, create, |evaluation| {
        async { Ok(evaluation.refresh().await?) }.boxed()
    });
    let tests = Loop::restarting(&sources.tasks, "connection-tests");
    tests.every(INTERVAL, sources.clone(), |sources| {
        let max_age = sources.metadata.tuning().status_minute * CONNECTION_TEST_MINUTES;
        let tested = sources.peers.test_new_connections(max_age);
        tested.map(|_| Ok(())).boxed()
    });
    Ok(())
}

struct Evaluation {
    sources: Sources,
    peers: PeerReports,
    exporter: Exporter,
    watermarks: Watermarks,
    /// The last scan whose lifetimes were stored.
    saved: Option<Arc<Scan>>,
}

impl Evaluation {
    fn new(sources: Sources) -> Evaluation {
        Evaluation {
            exporter: Exporter::new(sources.metadata.clone()),
            watermarks: Watermarks::new(sources.metadata.clone()),
            sources,
            peers: PeerReports::default(),
            saved: None,
        }
    }

    async fn refresh(&mut self) -> io::Result<()> {
        let scan = self.sources.recent_scan().await?;
        self.watermarks.observe()?;
        let inputs = observe(&self.sources, Some(&scan), &mut self.peers, None).await?;
        self.watermarks.adopt(&inputs);
        let verdict = inputs.verdict();
        // A peer's digest does not show that it has reached an address for the first time.
        let mut conditions = verdict.conditions.iter();
        if !verdict.status.healthy || conditions.any(|it| codes::ADDRESS_UNREACHABLE.matches(it)) {
            self.peers.forget();
        }
        let address_checks = self.sources.peers.address_checks();
        address_checks.assign(inputs.address_assignment());
        if let Some(registry) = &self.sources.registry {
            let explained = inputs.explained_errors(&verdict.conditions);
            registry.server_errors().set_explained(explained);
        }
        self.exporter.export(&inputs, &verdict);
        self.publish(&inputs, &verdict);
        // Last, because a stalled disk blocks the write.
        self.save(scan).await;
        Ok(())
    }

    /// Stores the verdict and its digest in the findings, from where peers read them.
    fn publish(&self, inputs: &StatusInputs, verdict: &Verdict) {
        let service = inputs.service(&verdict.conditions, inputs.local_id);
        let digest = self.digest(inputs, verdict);
        let mut latest = self.sources.metadata.findings().latest();
        latest.verdict = Some(service);
        latest.blocks_pushes = !verdict.status.writable;
        latest.digest = digest;
    }

    /// Hashes the conditions that this node exports and the addresses that fail for it. Returns 0 if
    /// there are none.
    fn digest(&self, inputs: &StatusInputs, verdict: &Verdict) -> u64 {
        let conditions = Vec::from_iter(inputs.exported(&verdict.conditions));
        // The region that publishes an address learns of its failure from its peers' reports.
        let mut failing = self.sources.peers.address_checks().reached();
        failing.retain(|_, error| error.is_some());
        if conditions.is_empty() && failing.is_empty() {
            return 0;
        }
        let mut hasher = DefaultHasher::new();
        for condition in conditions {
            // Peers compute the counts in the messages about the whole cluster themselves.
            let message = condition.nodes.as_ref().map(|_| &condition.message);
            let facts = (
                &condition.code,
                condition.is_failure(),
                &condition.subject,
                message,
            );
            facts.hash(&mut hasher);
        }
        failing.hash(&mut hasher);
        hasher.finish()
    }

    /// Stores when the expiry dates of `scan` were first seen, once.
    async fn save(&mut self, scan: Arc<Scan>) {
        let is_saved = self
            .saved
            .replace(scan.clone())
            .is_some_and(|it| Arc::ptr_eq(&it, &scan));
        if is_saved || scan.unsaved_lifetimes.is_empty() {
            return;
        }
        let (local, changes) = (
            self.sources.metadata.local(),
            scan.unsaved_lifetimes.clone(),
        );
        if let Err(error) = blocking(move || lifetimes::save(&local, changes)).await {
            tracing::debug!(%error, "failed to store when expiry dates were first seen");
        }
    }
}
