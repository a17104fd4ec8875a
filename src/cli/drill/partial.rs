//! The additional probes and checks of the `broken-link`, `slow-link` and `stalled-disk` scenarios.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::endpoints::GetStatus;
use crate::api::types::{DrillPlan, Scenario, Status, StatusReport};
use crate::cli::drill::guarantees::{
    Checks, Outcome, all_succeeded, describe_slowest, not_delayed, observed_within, seconds,
    select, served_within,
};
use crate::cli::drill::image_probe::{Attempt, Operation, push_and_pull, reference};
use crate::cli::drill::preconditions::Planned;
use crate::cli::drill::probe::is_expected;
use crate::cli::drill::servers::Server;
use crate::cli::output;
use crate::cli::test_policy::Naming;
use crate::client::Client;
use crate::client::round_trip;
use crate::client::test_image::Image;
use crate::model::drill_checks::{CheckId, Kind};
use crate::net::probe::Step;

const IMAGE_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time within which a stalled disk or a broken link must be detected.
const DETECTION_LIMIT: Duration = Duration::from_secs(20);
/// The time that the other regions have to learn of a stall that a region has detected.
const PROPAGATION_TIME: Duration = Duration::from_secs(2);
/// The size of the layers that are pushed throughout a slow-link drill, which must not saturate it.
const SMALL_LAYER_BYTES: usize = 1 << 10;
const MAX_LARGE_LAYER_BYTES: u64 = 32 << 20;

/// Returns whether `status` shows the drill's link as broken, in either direction.
pub fn is_relayed(status: &Status, plan: &DrillPlan) -> bool {
    let is_end = |name: &String| *name == plan.region || Some(name) == plan.peer_region.as_ref();
    let mut links = status.broken_links.iter();
    links.any(|link| is_end(&link.from) && is_end(&link.to))
}

/// The probes of one drill, and their results.
pub struct PartialProbes {
    client: Client,
    servers: Vec<Server>,
    plan: DrillPlan,
    naming: Naming,
    /// One server in each of the drill's regions, except in a witness region.
    targets: Vec<Server>,
    /// Two images for each end of a slow link. Hashing them during the drill would delay the probes.
    large_images: Vec<[Image; 2]>,
    attempts: RefCell<Vec<Attempt>>,
    /// The results of the large pushes.
    large_pushes: RefCell<Vec<(CheckId, Outcome)>>,
    /// When the status first showed the fault.
    reported_at: Cell<Option<Instant>>,
    /// When the target region's health check for pushes first failed.
    unhealthy_at: Cell<Option<Instant>>,
}

impl PartialProbes {
    pub fn new(client: &Client, planned: &Planned, naming: Naming) -> PartialProbes {
        let (plan, targets) = (&planned.plan, planned.targets.clone());
        let large_images = plan.bytes_per_second.map_or_else(Vec::new, |rate| {
            // Up to three transfers share each direction, and both pushes must fit into the drill.
            let size = rate.saturating_mul((plan.seconds / 8).clamp(1, 10));
            let image = || Image::with_layer_size(size.min(MAX_LARGE_LAYER_BYTES) as usize);
            targets.iter().map(|_| [image(), image()]).collect()
        });
        PartialProbes {
            client: client.clone(),
            servers: planned.addresses.regional.clone(),
            plan: plan.clone(),
            naming,
            targets,
            large_images,
            attempts: RefCell::default(),
            large_pushes: RefCell::default(),
            reported_at: Cell::default(),
            unhealthy_at: Cell::default(),
        }
    }

    /// Returns the servers that must accept pushes during the fault.
    fn origins(&self) -> impl Iterator<Item = &Server> {
        let servers = self.servers.iter();
        servers.filter(|it| is_expected(Operation::Push, it, &self.plan))
    }

    /// Pushes new images, and pulls each image in every region, until `stop` fires.
    pub async fn push_images(&self, drill_id: &str, stop: &CancellationToken) {
        let loops = self.origins().map(|origin| async move {
            while !stop.is_cancelled() {
                self.push_image(origin, drill_id, &self.attempts).await;
                let _ = tokio::time::timeout(IMAGE_INTERVAL, stop.cancelled()).await;
            }
        });
        join_all(loops).await;
    }

    async fn push_image(&self, origin: &Server, drill_id: &str, log: &RefCell<Vec<Attempt>>) {
        let image = match self.plan.scenario {
            Scenario::SlowLink => Image::with_layer_size(SMALL_LAYER_BYTES),
            _ => Image::random(),
        };
        let reference = reference(self.naming, drill_id, &image);
        push_and_pull(&self.client, origin, &self.servers, &reference, &image, log).await;
    }

    /// Takes the measurements that start with the fault.
    pub async fn observe(&self, drill_id: &str, fault: Range<Instant>) {
        if self.plan.scenario == Scenario::SlowLink {
            let ends = self.targets.iter().zip(self.targets.iter().rev());
            let pushes = ends.zip(&self.large_images).map(|((near, far), images)| {
                self.push_large_images(drill_id, near, far, images, &fault)
            });
            let checks = join_all(pushes).await;
            self.large_pushes
                .replace(checks.into_iter().flatten().collect());
            return;
        }
        let reported = first_time(fault.end, || self.is_reported());
        let unhealthy = async {
            if self.plan.scenario != Scenario::StalledDisk {
                return None;
            }
            let expected = StatusCode::SERVICE_UNAVAILABLE;
            first_time(fault.end, || self.push_health_is(expected)).await
        };
        let (reported_at, unhealthy_at) = tokio::join!(reported, unhealthy);
        self.reported_at.set(reported_at);
        self.unhealthy_at.set(unhealthy_at);
    }

    async fn is_reported(&self) -> bool {
        let Ok(StatusReport { status, .. }) = self.client.send(GetStatus {}).await else {
            return false;
        };
        if self.plan.scenario == Scenario::BrokenLink {
            return is_relayed(&status, &self.plan);
        }
        let mut regions = status.regions.iter();
        regions.any(|region| region.name == self.plan.region && region.has_stalled_disk())
    }

    /// Returns whether the health check for pushes returns `expected` in the drill's regions.
    async fn push_health_is(&self, expected: StatusCode) -> bool {
        let requests = self.targets.iter().map(|server| {
            let url = format!("{}/healthz?for=pushes", server.url);
            round_trip::expect_status(Step::Push, self.client.request(Method::GET, &url), expected)
        });
        join_all(requests).await.iter().all(Result::is_ok)
    }

    /// Pushes two large images to `near`, one end of the slow link.
    ///
    /// Replication crosses the link only if the cluster chooses `far` for a replica. The first layer
    /// is therefore sent to `far`, which must forward it over the link.
    async fn push_large_images(
        &self,
        drill_id: &str,
        near: &Server,
        far: &Server,
        [forwarded, direct]: &[Image; 2],
        fault: &Range<Instant>,
    ) -> [(CheckId, Outcome); 2] {
        let push = async |entry: &Server, image: &Image| {
            let reference = reference(self.naming, drill_id, image);
            let push =
                round_trip::push_through(&self.client, &entry.url, &near.url, &reference, image);
            Attempt::measure(Operation::Push, near, near, push).await
        };
        let (forwarded_push, direct_push) = (push(far, forwarded).await, push(near, direct).await);
        let bytes = forwarded.layer.bytes.len() as u64;
        let took = |duration| format!("{} in {}", output::bytes(bytes), seconds(duration));
        // The link lets a short burst through, so only half of the nominal time is required.
        let rate = self.plan.bytes_per_second.unwrap_or(u64::MAX);
        let min_duration = Duration::from_millis(bytes * 500 / rate);
        let slowed = match all_succeeded(&[&forwarded_push], fault) {
            Ok(duration) if duration < min_duration => {
                Err(format!("{}, which is faster than the link", took(duration)))
            }
            result => result.map(took),
        };
        let succeeded = all_succeeded(&[&direct_push], fault).map(took);
        [
            (Kind::ForwardedPush.of(&near.subject), slowed),
            (Kind::LargePush.of(&near.subject), succeeded),
        ]
    }

    /// Checks the guarantees for the period of the fault. `limit` is the longest that a broken link may
    /// interrupt pushes and pulls.
    pub fn evaluate(&self, fault: &Range<Instant>, limit: Duration) -> Checks {
        let attempts = self.attempts.take();
        match self.plan.scenario {
            Scenario::BrokenLink => self.broken_link_checks(&attempts, fault, limit),
            Scenario::SlowLink => self.slow_link_checks(&attempts, fault),
            _ => self.stalled_disk_checks(&attempts, fault),
        }
    }

    /// Returns the measured regions that must serve `operation` during the fault.
    fn regions(&self, operation: Operation) -> BTreeSet<&str> {
        let servers = self.servers.iter();
        let expected = servers.filter(|it| is_expected(operation, it, &self.plan));
        expected.map(|server| server.region.as_str()).collect()
    }

    fn broken_link_checks(
        &self,
        attempts: &[Attempt],
        fault: &Range<Instant>,
        limit: Duration,
    ) -> Checks {
        let mut checks = Checks::default();
        let reported = observed_within(self.reported_at.get(), fault, DETECTION_LIMIT);
        checks.add(Kind::LinkReported.into(), reported);
        for region in self.regions(Operation::Pull) {
            for (operation, kind) in [
                (Operation::Push, Kind::Pushes),
                (Operation::Pull, Kind::CurrentPulls),
            ] {
                let served = served_within(&select(attempts, operation, region), fault, limit);
                checks.add_within(kind.in_region(region), limit, served);
            }
        }
        checks
    }

    fn slow_link_checks(&self, attempts: &[Attempt], fault: &Range<Instant>) -> Checks {
        let mut checks = Checks::default();
        for (id, outcome) in self.large_pushes.take() {
            checks.add(id, outcome);
        }
        let small = all_succeeded(&Vec::from_iter(attempts), fault);
        checks.add(Kind::SmallRequests.into(), small.map(describe_slowest));
        checks
    }

    fn stalled_disk_checks(&self, attempts: &[Attempt], fault: &Range<Instant>) -> Checks {
        let (target, mut checks) = (self.plan.region.as_str(), Checks::default());
        for (id, at) in [
            (Kind::StallReported.into(), self.reported_at.get()),
            (Kind::PushHealth.in_region(target), self.unhealthy_at.get()),
        ] {
            let observed = observed_within(at, fault, DETECTION_LIMIT);
            checks.add_within(id, DETECTION_LIMIT, observed);
        }
        // Until the stall is detected, requests may wait for the disk.
        let reported_at = self.reported_at.get();
        let period = reported_at.map(|at| at + PROPAGATION_TIME..fault.end);
        let mut add = |id: CheckId, outcome: Option<Outcome>| match outcome {
            Some(outcome) => checks.add(id, outcome),
            None => checks.skip(id, "the stall was not detected during the fault"),
        };
        let pulls = select(attempts, Operation::Pull, target);
        add(
            Kind::NewPulls.in_region(target),
            period
                .as_ref()
                .map(|it| all_succeeded(&pulls, it).map(describe_slowest)),
        );
        for region in self.regions(Operation::Push) {
            let pushes = select(attempts, Operation::Push, region);
            add(
                Kind::PushDelay.in_region(region),
                period
                    .as_ref()
                    .map(|it| not_delayed(&pushes, fault.start, it)),
            );
        }
        checks
    }

    /// Pushes an image to each region and pulls it everywhere.
    pub async fn verify_recovery(&self, drill_id: &str) -> Outcome {
        let started = Instant::now();
        let is_healthy = || self.push_health_is(StatusCode::OK);
        let healthy_at = first_time(started + DETECTION_LIMIT, is_healthy).await;
        healthy_at.ok_or("/healthz?for=pushes still fails")?;
        let log = RefCell::default();
        let origins = self.servers.iter();
        join_all(origins.map(|origin| self.push_image(origin, drill_id, &log))).await;
        let attempts = log.take();
        let attempts: Vec<&Attempt> = attempts.iter().collect();
        all_succeeded(&attempts, &(started..Instant::now())).map(describe_slowest)
    }
}

/// Polls `condition`, and returns when it first held, or `None` if it does not by `deadline`.
async fn first_time<F: Future<Output = bool>>(
    deadline: Instant,
    condition: impl Fn() -> F,
) -> Option<Instant> {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Instant::now()
    };
    tokio::time::timeout_at(deadline, polling).await.ok()
}
