//! The additional probes and checks of the `broken-link`, `slow-link` and `stalled-disk` scenarios.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::types::{DrillCheck, DrillPlan, Scenario, Status};
use crate::cli::connection::Client;
use crate::cli::drill::guarantees::{
    Checks, Outcome, all_succeeded, check, describe_slowest, not_delayed, observed_within, seconds,
    select, served_within,
};
use crate::cli::drill::image_probe::{Attempt, Operation, push_and_pull, reference};
use crate::cli::drill::probe::Server;
use crate::cli::output::Failure;
use crate::cli::selftest::Image;
use crate::cli::test_policy::Naming;
use crate::cli::{output, selftest};

const STATUS_PATH: &str = "/api/v1/status";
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

/// Returns one server in each of the drill's regions, except in a witness region.
fn find_targets(
    status: &Status,
    servers: &[Server],
    plan: &DrillPlan,
) -> Result<Vec<Server>, Failure> {
    let mut targets = Vec::new();
    for name in [&plan.region].into_iter().chain(&plan.peer_region) {
        let mut regions = status.regions.iter();
        if regions.any(|region| region.name == *name && !region.role.serves_registry()) {
            continue;
        }
        let server = servers.iter().find(|server| server.region == *name);
        targets.push(server.cloned().ok_or_else(|| {
            Failure::refused(
                format!("the drill must measure {name}, but no reachable registry in `--server` is in that region"),
                "add the registries of all regions with `--server URL,URL`; nothing was changed",
            )
        })?);
    }
    Ok(targets)
}

/// Checks that `servers` has every region in which the drill must measure.
pub async fn servers_check(
    client: &Client,
    servers: &[Server],
    plan: &DrillPlan,
) -> Result<DrillCheck, Failure> {
    let status: Status = client.get(STATUS_PATH).await?;
    let failure = find_targets(&status, servers, plan).err();
    Ok(DrillCheck {
        what: "`--server` includes the affected regions".to_owned(),
        ok: failure.is_none(),
        detail: failure.map_or_else(String::new, |failure| failure.body().error.message),
    })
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
    large_pushes: RefCell<Vec<DrillCheck>>,
    /// When the status first showed the fault.
    reported_at: Cell<Option<Instant>>,
    /// When the target region's health check for pushes first failed.
    unhealthy_at: Cell<Option<Instant>>,
}

impl PartialProbes {
    /// Prepares the probes. Fails if `servers` lacks a region in which the drill must measure.
    pub async fn prepare(
        client: &Client,
        servers: &[Server],
        plan: &DrillPlan,
        naming: Naming,
    ) -> Result<PartialProbes, Failure> {
        let status: Status = client.get(STATUS_PATH).await?;
        let targets = find_targets(&status, servers, plan)?;
        let large_images = plan.bytes_per_second.map_or_else(Vec::new, |rate| {
            // Up to three transfers share each direction, and both pushes must fit into the drill.
            let size = rate.saturating_mul((plan.seconds / 8).clamp(1, 10));
            let image = || Image::with_layer_size(size.min(MAX_LARGE_LAYER_BYTES) as usize);
            targets.iter().map(|_| [image(), image()]).collect()
        });
        Ok(PartialProbes {
            client: client.clone(),
            servers: servers.to_vec(),
            plan: plan.clone(),
            naming,
            targets,
            large_images,
            attempts: RefCell::default(),
            large_pushes: RefCell::default(),
            reported_at: Cell::default(),
            unhealthy_at: Cell::default(),
        })
    }

    /// Pushes new images to `origins`, and pulls each image in every region, until `stop` fires.
    pub async fn push_images(&self, origins: &[Server], drill_id: &str, stop: &CancellationToken) {
        let loops = origins.iter().map(|origin| async move {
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
        let Ok(status) = self.client.get::<Status>(STATUS_PATH).await else {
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
            selftest::expect_status(self.client.request(Method::GET, &url), expected)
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
    ) -> [DrillCheck; 2] {
        let push = async |entry: &Server, image: &Image| {
            let reference = reference(self.naming, drill_id, image);
            let push =
                selftest::push_through(&self.client, &entry.url, &near.url, &reference, image);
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
        let (from, to) = (&far.region, &near.region);
        let succeeded = all_succeeded(&[&direct_push], fault).map(took);
        [
            check(
                format!("a push from {from} to {to} is slow but succeeds"),
                slowed,
            ),
            check(format!("a large push to {to} succeeds"), succeeded),
        ]
    }

    /// Checks the guarantees for the period of the fault, and that the cluster has recovered since.
    /// `limit` is the longest that a broken link may interrupt pushes and pulls.
    pub async fn evaluate(
        &self,
        drill_id: &str,
        fault: &Range<Instant>,
        limit: Duration,
    ) -> Checks {
        let attempts = self.attempts.take();
        let mut checks = match self.plan.scenario {
            Scenario::BrokenLink => self.broken_link_checks(&attempts, fault, limit).into(),
            Scenario::SlowLink => self.slow_link_checks(&attempts, fault).into(),
            _ => self.stalled_disk_checks(&attempts, fault),
        };
        let recovered = self.verify_recovery(drill_id).await;
        checks.made.push(check(
            "every region serves pushes and pulls after the fault",
            recovered.map(describe_slowest),
        ));
        checks
    }

    fn regions(&self) -> BTreeSet<&str> {
        let servers = self.servers.iter();
        servers.map(|server| server.region.as_str()).collect()
    }

    fn broken_link_checks(
        &self,
        attempts: &[Attempt],
        fault: &Range<Instant>,
        limit: Duration,
    ) -> Vec<DrillCheck> {
        let reported = observed_within(self.reported_at.get(), fault, DETECTION_LIMIT);
        let mut checks = vec![check("the status reports the broken link", reported)];
        for region in self.regions() {
            for (operation, name) in [
                (Operation::Push, "pushes"),
                (Operation::Pull, "current pulls"),
            ] {
                checks.push(check(
                    format!("{region} serves {name} within {}", seconds(limit)),
                    served_within(&select(attempts, operation, region), fault, limit),
                ));
            }
        }
        checks
    }

    fn slow_link_checks(&self, attempts: &[Attempt], fault: &Range<Instant>) -> Vec<DrillCheck> {
        let mut checks = self.large_pushes.take();
        let attempts: Vec<&Attempt> = attempts.iter().collect();
        checks.push(check(
            "small pushes and pulls succeed in every region",
            all_succeeded(&attempts, fault).map(describe_slowest),
        ));
        checks
    }

    fn stalled_disk_checks(&self, attempts: &[Attempt], fault: &Range<Instant>) -> Checks {
        let (target, limit) = (self.plan.region.as_str(), seconds(DETECTION_LIMIT));
        let mut checks = Checks::from(vec![
            check(
                format!("the status reports the stalled disk within {limit}"),
                observed_within(self.reported_at.get(), fault, DETECTION_LIMIT),
            ),
            check(
                format!("/healthz?for=pushes fails in {target} within {limit}"),
                observed_within(self.unhealthy_at.get(), fault, DETECTION_LIMIT),
            ),
        ]);
        // Until the stall is detected, requests may wait for the disk.
        let reported_at = self.reported_at.get();
        let period = reported_at.map(|at| at + PROPAGATION_TIME..fault.end);
        let mut add = |description: String, outcome: Option<Outcome>| match outcome {
            Some(outcome) => checks.made.push(check(description, outcome)),
            None => checks.skip(description, "the stall was not detected during the fault"),
        };
        let pulls = select(attempts, Operation::Pull, target);
        add(
            format!("{target} serves pulls of new images"),
            period
                .as_ref()
                .map(|it| all_succeeded(&pulls, it).map(describe_slowest)),
        );
        for region in self.regions().into_iter().filter(|name| *name != target) {
            let pushes = select(attempts, Operation::Push, region);
            add(
                format!("pushes to {region} are not delayed"),
                period
                    .as_ref()
                    .map(|it| not_delayed(&pushes, fault.start, it)),
            );
        }
        checks
    }

    /// Pushes an image to each region and pulls it everywhere. Returns the longest duration.
    async fn verify_recovery(&self, drill_id: &str) -> Result<Duration, String> {
        let started = Instant::now();
        let is_healthy = || self.push_health_is(StatusCode::OK);
        let healthy_at = first_time(started + DETECTION_LIMIT, is_healthy).await;
        healthy_at.ok_or("/healthz?for=pushes still fails")?;
        let log = RefCell::default();
        let origins = self.servers.iter();
        join_all(origins.map(|origin| self.push_image(origin, drill_id, &log))).await;
        let attempts = log.take();
        let attempts: Vec<&Attempt> = attempts.iter().collect();
        all_succeeded(&attempts, &(started..Instant::now()))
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
