//! Reads the images that production runs, before and during the fault of a drill.
//!
//! The reads carry [`DRILL_HEADER`], so that they leave nothing but a pull record. They have their own
//! connections and a low concurrency, and never prolong or end the fault, so that the drill's timing
//! checks do not depend on them.

use std::cell::RefCell;
use std::collections::HashSet;
use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use reqwest::{Method, StatusCode, header};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use crate::api::endpoints::ListDrillImages;
use crate::api::types::{DrillImage, DrillImages, DrillPlan, ImageChecks, Scenario};
use crate::cli::connection::Connection;
use crate::cli::drill::guarantees::{Checks, seconds};
use crate::cli::drill::image_probe::Operation;
use crate::cli::drill::probe::is_expected;
use crate::cli::drill::real_image_results::{AddressReads, REAL_IMAGES_CHECK, Read, judge};
use crate::cli::drill::servers::Server;
use crate::client::{Client, Failure, error_chain};
use crate::model::drill_checks::{DRILL_HEADER, DRILL_READ_BYTES};

/// The images that are read concurrently at one address.
const CONCURRENT_IMAGES: usize = 8;
/// How long the reads before the fault may take in all.
const BASELINE_TIMEOUT: Duration = Duration::from_secs(120);
/// Short enough that a request that hangs fails within a short fault, and long enough for a node to give
/// up one source of a blob and read the next.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
/// A container runtime repeats a failed request too.
const MAX_ATTEMPTS: u32 = 2;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The real images of one drill, and the results of reading them.
pub struct RealImages {
    /// `None` if a node might treat the reads as pulls.
    selection: Option<DrillImages>,
    readers: Vec<Reader>,
}

impl RealImages {
    /// Selects the images through `control`, and reads them at those `servers` that must serve pulls
    /// during the fault. `client` has the credentials for all servers.
    pub async fn read_before_fault(
        connection: &Connection,
        client: &Client,
        control: &Client,
        plan: &DrillPlan,
        servers: impl Iterator<Item = &Server>,
    ) -> Result<RealImages, Failure> {
        let selection = control.find(ListDrillImages {}).await?;
        let selection = selection.filter(|selection| selection.is_supported);
        let images = selection.as_ref().map_or(&[][..], |found| &found.images);
        // A bucket usually has a public certificate. Only new connections follow a failover.
        let pooled = connection.runtime_http()?;
        let unpooled = connection.unpooled_runtime_http()?;
        let servers = servers.filter(|server| is_expected(Operation::Pull, server, plan));
        let readers = Vec::from_iter(servers.map(|server| {
            let http = if server.is_shared() {
                &unpooled
            } else {
                &pooled
            };
            Reader::new(client.clone().with_http(http.clone()), server, images.len())
        }));
        let now = Instant::now();
        let reads = readers
            .iter()
            .map(|reader| reader.read_all(images.iter().enumerate(), &reader.before, now));
        let _ = timeout(BASELINE_TIMEOUT, join_all(reads)).await;
        Ok(RealImages { selection, readers })
    }

    /// Reads the images again while `fault` lasts. `max_outage` is the time that a failover may take.
    pub async fn read_during(&self, plan: &DrillPlan, fault: Range<Instant>, max_outage: Duration) {
        let Some(selection) = &self.selection else {
            return;
        };
        let duration = fault.end - fault.start;
        // An earlier read may be served before the fault has taken effect.
        sleep_until(fault.start + max_outage.min(duration / 2)).await;
        let reads = self.readers.iter().map(|reader| {
            let may_fail_over = reader.server.is_shared() || plan.scenario == Scenario::BrokenLink;
            let grace = match may_fail_over {
                true => max_outage.min(duration),
                false => Duration::ZERO,
            };
            let images = selection.images.iter().enumerate();
            let intact = images.filter(|(index, _)| reader.before.borrow()[*index] == Read::Served);
            reader.read_all(intact, &reader.during, fault.start + grace)
        });
        let _ = timeout_at(fault.end, join_all(reads)).await;
    }

    /// Adds the checks of the images, and returns their part of the report.
    pub fn evaluate(&self, checks: &mut Checks) -> Option<ImageChecks> {
        let Some(selection) = &self.selection else {
            let reason = "a node of the previous release would count the reads as pulls; upgrade \
                          every node, and run `roadstead upgrade finalize`";
            checks.skip(REAL_IMAGES_CHECK, reason);
            return None;
        };
        let reads = Vec::from_iter(self.readers.iter().map(|reader| AddressReads {
            subject: reader.server.subject.clone(),
            before: reader.before.borrow().clone(),
            during: reader.during.borrow().clone(),
        }));
        Some(judge(checks, selection, &reads))
    }
}

/// The client of one address, with a result for each image.
struct Reader {
    client: Client,
    server: Server,
    before: RefCell<Vec<Read>>,
    during: RefCell<Vec<Read>>,
}

impl Reader {
    fn new(client: Client, server: &Server, image_count: usize) -> Reader {
        Reader {
            client,
            server: server.clone(),
            before: RefCell::new(vec![Read::Unfinished; image_count]),
            during: RefCell::new(vec![Read::Unfinished; image_count]),
        }
    }

    /// Reads `images`, and stores each result under the image's index as soon as it is known. An
    /// attempt that starts before `grace_end` may fail.
    async fn read_all(
        &self,
        images: impl Iterator<Item = (usize, &DrillImage)>,
        results: &RefCell<Vec<Read>>,
        grace_end: Instant,
    ) {
        let served = &RefCell::default();
        let reads = images.map(|(index, image)| async move {
            let mut failures = 0;
            loop {
                let started = Instant::now();
                let Err(error) = self.read_image(image, served).await else {
                    results.borrow_mut()[index] = Read::Served;
                    return;
                };
                if started >= grace_end {
                    let result = &mut results.borrow_mut()[index];
                    // A rejected retry must not hide that the first attempt failed.
                    if *result == Read::Unfinished || error != Read::Rejected {
                        *result = error;
                    }
                    failures += 1;
                }
                if failures == MAX_ATTEMPTS {
                    return;
                }
                sleep(RETRY_INTERVAL).await;
            }
        });
        let reads = stream::iter(Vec::from_iter(reads));
        reads.buffer_unordered(CONCURRENT_IMAGES).count().await;
    }

    /// Reads the parts of `image` whose URLs are not in `served` yet, and adds them to it. The error is
    /// the result of the first part that is not served.
    async fn read_image(
        &self,
        image: &DrillImage,
        served: &RefCell<HashSet<String>>,
    ) -> Result<(), Read> {
        let base = format!("{}/v2/{}", self.server.url, image.repository);
        let manifests = [&image.reference].into_iter().chain(&image.manifests);
        let manifests = manifests.map(|reference| (format!("{base}/manifests/{reference}"), false));
        let blobs = image.blobs.iter();
        let blobs = blobs.map(|digest| (format!("{base}/blobs/{digest}"), true));
        for (url, is_blob) in Vec::from_iter(manifests.chain(blobs)) {
            if !served.borrow().contains(&url) {
                let read = timeout(REQUEST_TIMEOUT, self.get(&url, is_blob)).await;
                read.map_err(|_| {
                    Read::Failed(format!("no response within {}", seconds(REQUEST_TIMEOUT)))
                })??;
                served.borrow_mut().insert(url);
            }
        }
        Ok(())
    }

    /// Reads a manifest, or the start of a blob.
    async fn get(&self, url: &str, is_blob: bool) -> Result<(), Read> {
        // The URL of a redirect to a bucket has a signature, which must not end up in the report.
        let describe = |error: reqwest::Error| Read::Failed(error_chain(&error.without_url()));
        let mut request = self.client.request(Method::GET, url);
        request = request.header(DRILL_HEADER, "true");
        if is_blob {
            request = request.header(header::RANGE, format!("bytes=0-{}", DRILL_READ_BYTES - 1));
        }
        let mut response = request.send().await.map_err(describe)?;
        match response.status() {
            // A proxy that drops the range may send the whole layer.
            StatusCode::OK if is_blob => response.chunk().await.map(drop).map_err(describe),
            StatusCode::OK | StatusCode::PARTIAL_CONTENT => {
                response.bytes().await.map(drop).map_err(describe)
            }
            status if response.url().as_str() != url => {
                Err(Read::Failed(format!("{status} after a redirect")))
            }
            StatusCode::UNAUTHORIZED | StatusCode::TOO_MANY_REQUESTS => Err(Read::Rejected),
            status => {
                let body: serde_json::Value = response.json().await.unwrap_or_default();
                let error = match body["errors"][0]["message"].as_str() {
                    Some(message) => format!("{}: {message}", status.as_u16()),
                    None => status.to_string(),
                };
                Err(match status {
                    StatusCode::FORBIDDEN | StatusCode::NOT_FOUND => Read::Declined(error),
                    _ => Read::Failed(error),
                })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::Credential;

    /// Reads one image at `listener`, whose failures count after `grace`.
    async fn read_at(listener: &TcpListener, grace: Duration) -> Read {
        let url = format!("http://{}", listener.local_addr().unwrap());
        let http = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let client = Client::new(
            http.build().unwrap(),
            vec![url.clone()],
            vec![Credential::None],
        );
        let reader = Reader::new(client, &Server::of_region(&url, "r1"), 1);
        let images = [DrillImage {
            repository: "app".to_owned(),
            reference: "v1".to_owned(),
            digest: String::new(),
            manifests: Vec::new(),
            blobs: Vec::new(),
            lacks_platforms: false,
        }];
        let grace_end = Instant::now() + grace;
        reader
            .read_all(images.iter().enumerate(), &reader.during, grace_end)
            .await;
        reader.during.take().remove(0)
    }

    /// Responds to one request with each of `statuses`.
    async fn respond(listener: &TcpListener, statuses: &[u16]) {
        for status in statuses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut lines = BufReader::new(&mut stream).lines();
            while !lines.next_line().await.unwrap().unwrap().is_empty() {}
            let response =
                format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_that_hangs_fails_unless_it_started_during_a_failover() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (grace, attempts) in [(Duration::ZERO, 2), (Duration::from_secs(1), 3)] {
            let started = Instant::now();
            let expected = Read::Failed("no response within 8.0 s".to_owned());
            assert_eq!(read_at(&silent, grace).await, expected);
            let elapsed = started.elapsed();
            assert_eq!(elapsed.as_secs() / REQUEST_TIMEOUT.as_secs(), attempts);
        }
    }

    #[tokio::test]
    async fn a_rejected_login_or_rate_is_no_result_of_the_image() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (statuses, expected) in [
            ([401, 429], Read::Rejected),
            ([429, 200], Read::Served),
            ([429, 403], Read::Declined("403 Forbidden".to_owned())),
            ([404, 429], Read::Declined("404 Not Found".to_owned())),
            (
                [503, 503],
                Read::Failed("503 Service Unavailable".to_owned()),
            ),
        ] {
            let read = read_at(&listener, Duration::ZERO);
            let (result, ()) = tokio::join!(read, respond(&listener, &statuses));
            assert_eq!(result, expected, "{statuses:?}");
        }
    }
}
