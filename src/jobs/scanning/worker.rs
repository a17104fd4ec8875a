//! Runs the scans of one vulnerability scanner. Workers share no capacity, so a slow scanner delays
//! no other.
//!
//! A worker finds images in two ways. *Arrivals* are the manifests that this node has just stored.
//! A *sweep* pages through all images under the scanner's prefix. Each source feeds its own *lane*
//! (priority class) of the queue.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::jobs::scanning::addresses::Choice;
use crate::jobs::scanning::client::{Adapter, ScannerInfo};
use crate::jobs::scanning::database::{is_newer, is_old, updated_at_ms};
use crate::jobs::scanning::queue::{Image, Lane, Queue, Task};
use crate::jobs::scanning::refresh::{Attempt, Refresh};
use crate::jobs::scanning::scan::{Context, Outcome, Scan, is_due};
use crate::jobs::scanning::sweep::{Criteria, Sweep};
use crate::model::proto::peer::v1::ScannerStatus;
use crate::util::backoff::Backoff;
use crate::util::tasks::blocking;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between two pages of a sweep.
const PAGE_INTERVAL: Duration = Duration::from_millis(1);
const FIRST_PROBE_DELAY: Duration = Duration::from_secs(2);
const MAX_PROBE_DELAY: Duration = Duration::from_secs(10);
/// The delay until a sweep collects the failed images that did not fit the queue.
const RESWEEP_DELAY: Duration = Duration::from_secs(3600);
/// The delay between two checks for a due database update, in probe intervals.
const PROBES_PER_REFRESH: u32 = 15;

/// The completion of a probe (a request for the scanner's metadata), a refresh or a scan.
enum Event {
    Probed(Result<ScannerInfo, String>),
    Refreshed(io::Result<Option<Attempt>>),
    Finished(Box<Scan>, Outcome),
}

/// Finds, queues and scans the images of one scanner.
pub struct Worker {
    context: Context,
    criteria: Criteria,
    adapter: Arc<Adapter>,
    queue: Queue,
    /// The sweeps for unscanned images and for outdated results, in that order.
    sweeps: [Sweep; 2],
    resweep_at: Option<Instant>,
    /// Sweeps skip blocked images, so they are repeated when this changes.
    last_unblock: u64,
    /// The position in the node's feed of newly stored manifests.
    arrivals_cursor: u64,
    in_flight: FuturesUnordered<BoxFuture<'static, Event>>,
    /// The scanner's metadata, or `None` until the first probe ends. A later failed probe does not
    /// clear it.
    info: Option<Result<Arc<ScannerInfo>, String>>,
    /// The time of the next probe, or `None` while a probe is in flight.
    probe_at: Option<Instant>,
    probe_failures: u32,
    /// The earliest time of the next refresh, or `None` while a refresh is in flight.
    refresh_at: Option<Instant>,
    refresh_failures: u32,
    /// The update time of the database that the latest refresh has tried to replace.
    refreshed_from_ms: Option<u64>,
    /// The update time of the database, if it is old although a refresh has been attempted.
    old_database_at_ms: Option<u64>,
    last_good_address: Option<Choice>,
    /// The last error message and its Unix time in milliseconds.
    last_error: (String, u64),
}

impl Worker {
    pub fn new(context: Context, criteria: Criteria) -> Worker {
        Worker {
            context,
            adapter: Arc::new(Adapter::new(&criteria.scanner)),
            criteria,
            queue: Queue::default(),
            sweeps: [Lane::Unscanned, Lane::Rescan].map(Sweep::new),
            resweep_at: None,
            last_unblock: 0,
            arrivals_cursor: 0,
            in_flight: FuturesUnordered::new(),
            info: None,
            probe_at: Some(Instant::now()),
            probe_failures: 0,
            refresh_at: Some(Instant::now()),
            refresh_failures: 0,
            refreshed_from_ms: None,
            old_database_at_ms: None,
            last_good_address: None,
            last_error: (String::new(), 0),
        }
    }

    /// Scans until the future is dropped. Publishes a status once the first probe has ended.
    pub async fn run(mut self, status: watch::Sender<Option<ScannerStatus>>) {
        self.sweeps[0].request();
        loop {
            let delay = match self.fill_queue().await {
                Ok(true) => PAGE_INTERVAL,
                Ok(false) => POLL_INTERVAL,
                Err(error) => {
                    self.record_error(format!("failed to find images to scan: {error}"));
                    MAX_PROBE_DELAY
                }
            };
            self.start_probe();
            self.start_scans();
            status.send_replace(self.status());
            let event = tokio::select! {
                Some(event) = self.in_flight.next() => event,
                () = tokio::time::sleep(delay) => continue,
            };
            match event {
                Event::Probed(info) => self.finish_probe(info),
                Event::Refreshed(attempt) => self.finish_refresh(attempt),
                Event::Finished(scan, outcome) => self.finish_scan(*scan, outcome),
            }
        }
    }

    /// Queues new images and one page of each sweep. Returns whether a sweep advanced.
    async fn fill_queue(&mut self) -> io::Result<bool> {
        let last_unblock = self.context.metadata.view().last_unblock()?;
        if std::mem::replace(&mut self.last_unblock, last_unblock) != last_unblock {
            self.resweep_at = Some(Instant::now());
        }
        if self
            .resweep_at
            .take_if(|at| *at <= Instant::now())
            .is_some()
        {
            self.sweeps.iter_mut().for_each(Sweep::request);
        }
        self.queue_arrivals().await?;
        let mut has_advanced = false;
        for sweep in &mut self.sweeps {
            if !sweep.is_active() || !self.queue.has_capacity(sweep.lane) {
                continue;
            }
            let (view, criteria) = (self.context.metadata.view(), self.criteria.clone());
            let mut next = sweep.clone();
            let advance = move || Ok((next.advance(&view, &criteria)?, next));
            let (images, next) = blocking(advance).await?;
            *sweep = next;
            for image in images {
                self.queue.push(Task::new(image, sweep.lane));
            }
            has_advanced = true;
        }
        Ok(has_advanced)
    }

    /// Queues newly stored images. Requests a sweep if any were missed or did not fit the queue.
    async fn queue_arrivals(&mut self) -> io::Result<()> {
        let mut cursor = self.arrivals_cursor;
        let (arrivals, mut has_gap) = self.context.metadata.recent_manifests().read(&mut cursor);
        if !arrivals.is_empty() {
            let (view, criteria) = (self.context.metadata.view(), self.criteria.clone());
            let select = move || {
                let mut due = Vec::new();
                for arrival in arrivals {
                    let (Ok(repository), Ok(digest)) =
                        (arrival.repository.parse(), arrival.digest.parse())
                    else {
                        continue;
                    };
                    let mut task = Task::new(Image { repository, digest }, Lane::New);
                    task.is_restored = arrival.is_restored;
                    if criteria.scanner.covers(&task.image.repository)
                        && is_due(&view, &criteria, &task)?
                    {
                        due.push(task);
                    }
                }
                Ok(due)
            };
            for task in blocking(select).await? {
                has_gap |= !self.queue.push(task);
            }
        }
        self.arrivals_cursor = cursor;
        if has_gap {
            self.sweeps[0].request();
        }
        Ok(())
    }

    fn start_probe(&mut self) {
        if self.probe_at.take_if(|at| *at <= Instant::now()).is_some() {
            let adapter = self.adapter.clone();
            let probe = async move { Event::Probed(adapter.info().await) };
            self.in_flight.push(Box::pin(probe));
        }
    }

    fn finish_probe(&mut self, info: Result<ScannerInfo, String>) {
        let now = Instant::now();
        let mut delay = self.context.metadata.tuning().scanner_probe_interval;
        match info {
            Ok(info) => {
                if std::mem::take(&mut self.probe_failures) > 0 {
                    self.queue.retry_all(now);
                    self.resweep_at = self.resweep_at.map(|_| now);
                }
                let info = Arc::new(info);
                self.check_database(&info);
                self.info = Some(Ok(info));
            }
            Err(error) => {
                self.probe_failures = self.probe_failures.saturating_add(1);
                let backoff = Backoff::new(FIRST_PROBE_DELAY, MAX_PROBE_DELAY);
                delay = delay.min(backoff.delay(self.probe_failures));
                if !matches!(self.info, Some(Ok(_))) {
                    self.info = Some(Err(error.clone()));
                }
                self.record_error(error);
            }
        }
        self.probe_at = Some(now + delay);
    }

    /// Starts the rescans if the scanner has a newer database, and a refresh if one may be due.
    fn check_database(&mut self, info: &Arc<ScannerInfo>) {
        let (version, now_ms) = (info.database_version(), self.context.metadata.wall_ms());
        let known = self.criteria.database.as_deref();
        let known_at_ms = known.and_then(|known| updated_at_ms(known, now_ms));
        let at_ms = updated_at_ms(&version, now_ms).or(known_at_ms);
        if known.is_none_or(|known| is_newer(&version, known, now_ms)) {
            self.criteria.database = Some(version);
            self.sweeps[1].request();
        }
        // A scanner that was merely idle gets the chance to update before it causes a warning.
        self.old_database_at_ms = self
            .refreshed_from_ms
            .map(|before_ms| at_ms.unwrap_or(before_ms))
            .filter(|at_ms| is_old(*at_ms, now_ms));
        if self
            .refresh_at
            .take_if(|at| *at <= Instant::now())
            .is_none()
        {
            return;
        }
        let address = self.context.addresses.borrow().choose(
            &self.criteria.scanner.settings,
            self.last_good_address.as_ref(),
            self.refresh_failures,
        );
        let refresh = Refresh {
            context: self.context.clone(),
            adapter: self.adapter.clone(),
            scanner: self.criteria.scanner.clone(),
            info: info.clone(),
            updated_at_ms: at_ms,
            registry: address.url,
        };
        let refresh = async move { Event::Refreshed(refresh.run().await) };
        self.in_flight.push(Box::pin(refresh));
    }

    fn finish_refresh(&mut self, attempt: io::Result<Option<Attempt>>) {
        let now = Instant::now();
        let probe_interval = self.context.metadata.tuning().scanner_probe_interval;
        self.refresh_at = Some(now + probe_interval * PROBES_PER_REFRESH);
        let error = match attempt {
            Ok(None) => {
                self.refreshed_from_ms = None;
                None
            }
            Ok(Some(attempt)) => {
                self.refreshed_from_ms = Some(attempt.updated_at_ms);
                // Only a probe shows whether the database has changed.
                self.probe_at = self.probe_at.map(|_| now);
                attempt.error
            }
            Err(error) => Some(error.to_string()),
        };
        let Some(error) = error else {
            self.refresh_failures = 0;
            return;
        };
        self.refresh_failures = self.refresh_failures.saturating_add(1);
        self.record_error(format!(
            "failed to refresh the vulnerability database: {error}"
        ));
    }

    fn start_scans(&mut self) {
        let Some(info) = &self.info else { return };
        let settings = &self.criteria.scanner.settings;
        let last_good = self.last_good_address.as_ref();
        let is_reachable = self.probe_failures == 0;
        while let Some(task) = self.queue.start_next(Instant::now(), is_reachable) {
            let address =
                self.context
                    .addresses
                    .borrow()
                    .choose(settings, last_good, task.failures);
            let scan = Scan {
                context: self.context.clone(),
                adapter: self.adapter.clone(),
                info: info.clone(),
                criteria: self.criteria.clone(),
                address,
                task,
            };
            self.in_flight.push(Box::pin(async move {
                let outcome = scan.run().await;
                Event::Finished(Box::new(scan), outcome)
            }));
        }
    }

    fn finish_scan(&mut self, scan: Scan, outcome: Outcome) {
        let (image, now) = (&scan.task.image, Instant::now());
        // The database changed during this scan, and the resulting sweep skips images that are
        // being scanned.
        if scan.criteria.database != self.criteria.database {
            self.queue.push(Task::new(image.clone(), Lane::Rescan));
        }
        let error = match outcome {
            Outcome::Skipped => return self.queue.skip(image),
            Outcome::Scanned { error } => {
                self.queue.succeed(image);
                self.last_good_address = Some(scan.address);
                error
            }
            Outcome::Failed(error) => {
                if !self.queue.fail(image, now) {
                    self.resweep_at.get_or_insert(now + RESWEEP_DELAY);
                }
                // The scanner itself may be down.
                self.probe_at = self.probe_at.map(|at| at.min(now + FIRST_PROBE_DELAY));
                Some(error)
            }
        };
        if let Some(error) = error {
            self.record_error(format!("{}@{}: {error}", image.repository, image.digest));
        }
    }

    fn record_error(&mut self, error: String) {
        if error != self.last_error.0 {
            let scanner = &self.criteria.scanner.name;
            tracing::warn!(scanner, error, "vulnerability scanning failed");
        }
        self.last_error = (error, self.context.metadata.wall_ms());
    }

    fn status(&self) -> Option<ScannerStatus> {
        let unqueued: usize = self.sweeps.iter().map(|sweep| sweep.remaining).sum();
        self.info.is_some().then(|| ScannerStatus {
            name: self.criteria.scanner.name.clone(),
            reachable: self.probe_failures == 0,
            failing: self.probe_failures > 0 || self.queue.is_failing(),
            queued: (self.queue.image_count() + unqueued) as u64,
            failed: self.queue.failed_count() as u64,
            last_error: self.last_error.0.clone(),
            last_error_at_ms: self.last_error.1,
            old_database_at_ms: self.old_database_at_ms.unwrap_or(0),
        })
    }
}
