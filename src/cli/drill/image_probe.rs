//! Pushes new images and pulls them in every region, and records how long each attempt took.
//!
//! Unlike the probes in `probe.rs`, these require that a pull is not marked as stale.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::future::join_all;
use reqwest::{Method, StatusCode, header};
use tokio::time::Instant;

use crate::cli::drill::servers::Server;
use crate::cli::test_policy::{Naming, REPOSITORY};
use crate::client::test_image::{Image, MANIFEST_MEDIA_TYPE};
use crate::client::{Client, round_trip};
use crate::net::probe::{ProbeFailure, Step};

/// How long a pull waits for its region to stop marking responses as stale.
const FRESHNESS_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Push,
    Pull,
}

/// One push or pull of a new image.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub operation: Operation,
    /// The region that served the request. It can be empty if the request failed.
    pub region: String,
    /// The region to which the image was pushed, if the probe tells the origins apart.
    pub origin: String,
    pub started: Instant,
    pub ended: Instant,
    pub error: Option<String>,
}

impl Attempt {
    /// Runs and times `work`.
    pub async fn measure(
        operation: Operation,
        server: &Server,
        origin: &Server,
        work: impl Future<Output = Result<(), ProbeFailure>>,
    ) -> Attempt {
        let started = Instant::now();
        let error = work.await.err().map(|failure| failure.to_string());
        Attempt {
            operation,
            region: server.region.clone(),
            origin: origin.region.clone(),
            started,
            ended: Instant::now(),
            error,
        }
    }

    pub fn duration(&self) -> Duration {
        self.ended - self.started
    }
}

/// Returns a unique reference for `image`. The cleanup recognizes a tag by the drill's ID.
pub fn reference(naming: Naming, drill_id: &str, image: &Image) -> String {
    let digest = image.manifest.digest.trim_start_matches("sha256:");
    let tag = format!("{drill_id}-{digest:.16}");
    naming.reference(&tag, &image.manifest.digest).to_owned()
}

/// Pushes `image` to `origin`, then pulls it from all `servers`, and adds the attempts to `log`.
pub async fn push_and_pull(
    client: &Client,
    origin: &Server,
    servers: &[Server],
    reference: &str,
    image: &Image,
    log: &RefCell<Vec<Attempt>>,
) {
    let push = round_trip::push(client, &origin.url, reference, image);
    let push = Attempt::measure(Operation::Push, origin, origin, push).await;
    let is_pushed = push.error.is_none();
    log.borrow_mut().push(push);
    if is_pushed {
        let pulls = servers.iter().map(|server| {
            let pull = pull_current(client, &server.url, reference, image);
            Attempt::measure(Operation::Pull, server, origin, pull)
        });
        let pulls = join_all(pulls).await;
        log.borrow_mut().extend(pulls);
    }
}

/// Pulls `image` as soon as the region confirms that its tags are up to date.
async fn pull_current(
    client: &Client,
    server: &str,
    reference: &str,
    image: &Image,
) -> Result<(), ProbeFailure> {
    let url = format!("{server}/v2/{REPOSITORY}/manifests/{reference}");
    let deadline = Instant::now() + FRESHNESS_TIMEOUT;
    while Instant::now() < deadline {
        let get = client.request(Method::GET, &url);
        let get = get.header(header::ACCEPT, MANIFEST_MEDIA_TYPE);
        let response = round_trip::expect_status(Step::Manifest, get, StatusCode::OK).await?;
        if !response.headers().contains_key("roadstead-staleness-ms") {
            return round_trip::pull(client, server, reference, image)
                .await
                .map(drop);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let message = "the region marks its responses as stale";
    Err(ProbeFailure::new(Step::Manifest, message))
}
