//! The `scanning` job: keeps one worker running for each vulnerability scanner, and reports their
//! status.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::cluster::scheduler::{Job, JobError, Jobs};
use crate::consensus::Metadata;
use crate::jobs::scanning::addresses::Discovery;
use crate::jobs::scanning::scan::Context;
use crate::jobs::scanning::sweep::Criteria;
use crate::jobs::scanning::worker::Worker;
use crate::model::conditions::codes;
use crate::model::proto::peer::v1::ScannerStatus;
use crate::model::proto::state::v1::ScannerRecord;
use crate::model::scanner::Scanner;
use crate::model::timestamp;
use crate::registry::Registry;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Starts the `scanning` job. `registry` is `None` on a witness, which stores no blobs and never
/// runs it.
pub fn start(metadata: &Metadata, registry: Option<&Registry>, tasks: &Tasks) {
    if let Some(registry) = registry {
        let (registry, owner) = (registry.clone(), tasks.clone());
        Jobs::new(metadata, tasks).spawn(move || Scanning::new(registry.clone(), owner.clone()));
    }
}

struct Scanning {
    context: Context,
    tasks: Tasks,
    discovery: Discovery,
    workers: BTreeMap<String, RunningWorker>,
}

struct RunningWorker {
    settings: ScannerRecord,
    status: watch::Receiver<Option<ScannerStatus>>,
    _stop: DropGuard,
}

impl Scanning {
    fn new(registry: Registry, tasks: Tasks) -> Scanning {
        let discovery = Discovery::default();
        Scanning {
            context: Context {
                metadata: registry.metadata().clone(),
                registry,
                addresses: discovery.subscribe(),
            },
            tasks,
            discovery,
            workers: BTreeMap::new(),
        }
    }

    fn spawn(&self, scanner: Scanner) -> RunningWorker {
        let settings = scanner.settings.clone();
        let (sender, status) = watch::channel(None);
        let (worker, guard) = Loop::restarting(&self.tasks, "scan-worker").with_guard();
        let state = (self.context.clone(), Criteria::new(scanner), sender);
        worker.run(state, |(context, criteria, sender)| {
            Worker::new(context, criteria).run(sender)
        });
        RunningWorker {
            settings,
            status,
            _stop: guard,
        }
    }
}

/// Returns the warning about the scanners whose database is old, if there are any.
fn old_database_warning(statuses: &[ScannerStatus]) -> Option<String> {
    let old = statuses
        .iter()
        .filter(|status| status.old_database_at_ms > 0);
    let old = Vec::from_iter(old.map(|status| {
        let time = timestamp::format_seconds(status.old_database_at_ms).unwrap_or_default();
        format!(
            "the vulnerability database of scanner {} dates from {time}",
            status.name
        )
    }));
    (!old.is_empty()).then(|| {
        format!(
            "{}; scans miss newer vulnerabilities until the scanner can download an update",
            old.join(", and ")
        )
    })
}

impl Job for Scanning {
    const NAME: &'static str = "scanning";
    const NEEDS_REGISTRY: bool = true;

    fn interval(&self) -> Duration {
        POLL_INTERVAL
    }

    async fn run(&mut self) -> Result<(), JobError> {
        let metadata = self.context.metadata.clone();
        let scanners = metadata.view().scanners()?;
        if !scanners.is_empty() {
            self.discovery.refresh(&self.context.registry).await?;
        }
        // Changed settings restart the worker, which then checks every image under its prefix.
        let mut previous = std::mem::take(&mut self.workers);
        for scanner in scanners {
            let unchanged = previous
                .remove(&scanner.name)
                .filter(|worker| worker.settings == scanner.settings);
            let name = scanner.name.clone();
            let worker = unchanged.unwrap_or_else(|| self.spawn(scanner));
            self.workers.insert(name, worker);
        }
        let workers = self.workers.values();
        let statuses: Vec<_> = workers
            .filter_map(|worker| worker.status.borrow().clone())
            .collect();
        let failing = statuses.iter().filter(|status| status.failing);
        let errors: Vec<_> = failing
            .map(|status| format!("scanner {}: {}", status.name, status.last_error))
            .collect();
        let warning = old_database_warning(&statuses);
        metadata
            .findings()
            .set_notice(codes::SCANNER_DATABASE_OLD, warning);
        metadata.scanner_metrics().set(statuses);
        if errors.is_empty() {
            return Ok(());
        }
        Err(errors.join("; ").into())
    }
}

impl Drop for Scanning {
    fn drop(&mut self) {
        let metadata = &self.context.metadata;
        metadata.scanner_metrics().set(Vec::new());
        metadata
            .findings()
            .set_notice(codes::SCANNER_DATABASE_OLD, None);
    }
}
