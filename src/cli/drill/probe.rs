//! Measures what clients experience during a drill.
//!
//! Each address gets one pushing and one pulling client, which each make up to five attempts per
//! second. Every push has a new layer.
//!
//! A drill is a deliberate, temporary fault in a region, link or disk that tests how the cluster copes.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use reqwest::{Method, StatusCode, header};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::api::types::{DrillPlan, Scenario};
use crate::cli::drill::guarantees::seconds;
use crate::cli::drill::image_probe::{Attempt, Operation};
use crate::cli::drill::servers::Server;
use crate::cli::drill::streamed_push;
use crate::cli::test_policy::REPOSITORY;
use crate::client::test_image::{Image, MANIFEST_MEDIA_TYPE};
use crate::client::{Client, round_trip};
use crate::net::probe::{ProbeFailure, region_of};

const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A push or pull through a shared name is given up after this time, because it may have reached the
/// region that is down. A distant name gets twice as long as its baseline took.
const MIN_SHARED_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for checking whether a region has a manifest.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Small, so that the probes do not saturate the slowest link that a drill can simulate.
const LAYER_BYTES: usize = 1 << 10;

/// Returns whether `server` must keep serving `operation` during the fault.
pub fn is_expected(operation: Operation, server: &Server, plan: &DrillPlan) -> bool {
    is_spared(operation, server, plan) && (operation != Operation::Push || !plan.stops_pushes)
}

/// Returns whether the fault itself leaves `operation` working at `server`. A push may still fail
/// there for lack of the target region.
pub fn is_spared(operation: Operation, server: &Server, plan: &DrillPlan) -> bool {
    let is_stopped = server.region == plan.region
        && match plan.scenario {
            Scenario::RegionDown => true,
            Scenario::Partition | Scenario::StalledDisk => operation == Operation::Push,
            _ => false,
        };
    server.is_shared() || !is_stopped
}

/// The images that the probes pull in turn.
pub struct Images {
    /// The image that is pushed before the fault, and its tag or digest.
    pub first: Image,
    pub reference: String,
    /// The last image that any region acknowledged.
    pub latest: RefCell<Option<Rc<Image>>>,
}

/// The results of probing one address.
pub struct Measurements {
    pub server: Server,
    /// The attempts in the order of their ends, including those of the baseline.
    pub attempts: Vec<Attempt>,
    /// The digest of each push that was acknowledged after the baseline.
    pub acknowledged: Vec<String>,
}

impl Measurements {
    pub fn of(&self, operation: Operation) -> impl DoubleEndedIterator<Item = &Attempt> + Clone {
        let attempts = self.attempts.iter();
        attempts.filter(move |it| it.operation == operation)
    }
}

/// The clients of one address.
pub struct Probe {
    client: Client,
    pub server: Server,
    pub measurements: RefCell<Measurements>,
}

impl Probe {
    pub fn new(client: &Client, server: &Server) -> Probe {
        Probe {
            client: client.clone(),
            server: server.clone(),
            measurements: RefCell::new(Measurements {
                server: server.clone(),
                attempts: Vec::new(),
                acknowledged: Vec::new(),
            }),
        }
    }

    /// Pushes new images and pulls `images` until `stop` fires, as far as the address must serve them.
    pub async fn run(&self, plan: &DrillPlan, images: &Images, stop: &CancellationToken) {
        let server = &self.server;
        let limit = self.attempt_timeout();
        let pushing = async {
            // A partial failure has its own limits for the pulls of new images.
            let shares_images = !server.is_shared() && !plan.scenario.is_partial();
            while is_expected(Operation::Push, server, plan) {
                let image = Image::with_layer_size(LAYER_BYTES);
                let digest = image.manifest.digest.clone();
                if self.push(&digest, &image, limit).await.error.is_none() {
                    self.measurements.borrow_mut().acknowledged.push(digest);
                    if shares_images {
                        images.latest.replace(Some(Rc::new(image)));
                    }
                }
                if sleep_or_stop(stop).await {
                    return;
                }
            }
        };
        let pulling = async {
            // An isolated region knows no new image, and a policy may stop it from resolving a tag.
            let may_be_target = server.is_shared() || server.region == plan.region;
            let may_be_isolated =
                plan.stops_pushes || (plan.scenario == Scenario::Partition && may_be_target);
            let first = match may_be_isolated {
                true => &images.first.manifest.digest,
                false => &images.reference,
            };
            let mut wants_latest = false;
            while is_expected(Operation::Pull, server, plan) {
                let latest = images.latest.borrow().clone().filter(|_| wants_latest);
                match &latest {
                    Some(image) => self.pull(&image.manifest.digest, image, limit).await,
                    None => self.pull(first, &images.first, limit).await,
                };
                wants_latest = !wants_latest && !may_be_isolated;
                if sleep_or_stop(stop).await {
                    return;
                }
            }
        };
        tokio::join!(pushing, pulling);
    }

    fn attempt_timeout(&self) -> Duration {
        if !self.server.is_shared() {
            return Duration::MAX;
        }
        let measurements = self.measurements.borrow();
        let baseline = measurements.attempts.iter().map(Attempt::duration).max();
        MIN_SHARED_TIMEOUT.max(2 * baseline.unwrap_or_default())
    }

    pub async fn push(&self, reference: &str, image: &Image, limit: Duration) -> Attempt {
        let (client, url) = (&self.client, &self.server.url);
        let push = async {
            let response = if self.server.is_shared() {
                streamed_push::push(client, url, reference, image).await?
            } else {
                let upload = |blob| round_trip::push_blob(client, url, url, blob);
                let (layer, config) = tokio::join!(upload(&image.layer), upload(&image.config));
                layer.and(config)?;
                round_trip::push_manifest(client, url, reference, &image.manifest).await?
            };
            Ok(region_of(response.headers()).unwrap_or_default())
        };
        self.record(Operation::Push, limit, push).await
    }

    pub async fn pull(&self, reference: &str, image: &Image, limit: Duration) -> Attempt {
        let pull = round_trip::pull(&self.client, &self.server.url, reference, image);
        self.record(Operation::Pull, limit, pull).await
    }

    /// Times `work`, which returns the region that served it.
    async fn record(
        &self,
        operation: Operation,
        limit: Duration,
        work: impl Future<Output = Result<String, ProbeFailure>>,
    ) -> Attempt {
        let started = Instant::now();
        let result = match timeout(limit, work).await {
            Ok(result) => result.map_err(|failure| failure.to_string()),
            Err(_) => Err(format!("not done within {}", seconds(limit))),
        };
        let attempt = Attempt {
            operation,
            region: result.clone().unwrap_or_default(),
            origin: String::new(),
            started,
            ended: Instant::now(),
            error: result.err(),
        };
        let mut measurements = self.measurements.borrow_mut();
        measurements.attempts.push(attempt.clone());
        attempt
    }
}

/// Sleeps until the next attempt. Returns true if `stop` fired first.
async fn sleep_or_stop(stop: &CancellationToken) -> bool {
    tokio::select! {
        () = stop.cancelled() => true,
        () = tokio::time::sleep(PROBE_INTERVAL) => false,
    }
}

fn url(server: &str, reference: &str) -> String {
    format!("{server}/v2/{REPOSITORY}/manifests/{reference}")
}

/// Returns the digests that `server` does not have, or the reason that the check failed.
pub async fn missing<'a>(
    client: &Client,
    server: &Server,
    digests: &[&'a str],
) -> Result<Vec<&'a str>, String> {
    let mut missing = Vec::new();
    let (mut remaining, deadline) = (digests, Instant::now() + VERIFY_TIMEOUT);
    while let [digest, rest @ ..] = remaining {
        let head = client.request(Method::HEAD, &url(&server.url, digest));
        let head = head
            .header(header::ACCEPT, MANIFEST_MEDIA_TYPE)
            .timeout(VERIFY_TIMEOUT);
        let response = head
            .send()
            .await
            .map_err(|error| crate::client::error_chain(&error))?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND => missing.push(*digest),
            // A region that has just returned may not have reached the leader yet.
            StatusCode::SERVICE_UNAVAILABLE if Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await;
                continue;
            }
            other => return Err(other.to_string()),
        }
        remaining = rest;
    }
    Ok(missing)
}
