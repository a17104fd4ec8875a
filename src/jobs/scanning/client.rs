//! A client for Harbor's pluggable scanner API 1.x, which adapters for Trivy and other scanners
//! implement.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use reqwest::{RequestBuilder, Response, StatusCode, Url};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::watch;

use crate::jobs::scanning::database::parse_time;
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1::ScannerRecord;
use crate::model::scanner::{Scanner, truncate};
use crate::util::http_client;
use crate::util::remote_text::redact;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for one scan, without its wait in the adapter's queue.
const SCAN_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The most scans that can precede one in the adapter's queue: the concurrency of all lanes.
const MAX_SCANS_AHEAD: usize = 20;
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(4);
/// The longest `Refresh-After` that is honored.
const MAX_REFRESH_AFTER: Duration = Duration::from_secs(30);

// Media types of the adapter API.
const SCAN_REQUEST_TYPE: &str = "application/vnd.scanner.adapter.scan.request+json; version=1.0";
const SBOM_REQUEST_TYPE: &str = "application/vnd.scanner.adapter.scan.request+json; version=1.1";
const REPORT_TYPE: &str = "application/vnd.security.vulnerability.report; version=1.1";
const LEGACY_REPORT_TYPE: &str =
    "application/vnd.scanner.adapter.vuln.report.harbor+json; version=1.0";
const SBOM_REPORT_TYPE: &str = "application/vnd.security.sbom.report+json; version=1.0";
pub const SPDX: &str = "application/spdx+json";
const DATABASE_UPDATED_AT: &str = "harbor.scanner-adapter/vulnerability-database-updated-at";
const DATABASE_NEXT_UPDATE_AT: &str =
    "harbor.scanner-adapter/vulnerability-database-next-update-at";

/// The metadata that a scanner reports about itself.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ScannerInfo {
    scanner: Product,
    properties: BTreeMap<String, String>,
    capabilities: Vec<Capability>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Product {
    name: String,
    version: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Capability {
    #[serde(rename = "type")]
    kind: String,
    produces_mime_types: Vec<String>,
}

impl ScannerInfo {
    /// Returns the report type to request. Adapters compare the whole `Accept` header, so it can
    /// name only one.
    fn report_type(&self) -> &'static str {
        let capabilities = self.capabilities.iter();
        let types = capabilities.flat_map(|capability| &capability.produces_mime_types);
        let produces = |kind: &str| types.clone().any(|mime_type| mime_type == kind);
        if produces(LEGACY_REPORT_TYPE) && !produces(REPORT_TYPE) {
            LEGACY_REPORT_TYPE
        } else {
            REPORT_TYPE
        }
    }

    pub fn produces_sboms(&self) -> bool {
        self.capabilities
            .iter()
            .any(|capability| capability.kind == "sbom")
    }

    /// Returns the version of the scanner and its database. Images are rescanned for a newer one.
    pub fn database_version(&self) -> String {
        let updated = self.properties.get(DATABASE_UPDATED_AT);
        let updated = updated.map_or("", String::as_str);
        truncate(&format!("{} {updated}", self.scanner.version))
    }

    /// Returns when the database is due for an update, in Unix milliseconds.
    pub fn next_update_ms(&self) -> Option<u64> {
        parse_time(self.properties.get(DATABASE_NEXT_UPDATE_AT)?)
    }
}

/// The image to scan, and the registry URL that the scanner pulls it from.
pub struct Artifact<'a> {
    pub registry: &'a str,
    pub repository: &'a RepositoryName,
    pub digest: &'a Digest,
    pub media_type: &'a str,
}

#[derive(Deserialize)]
struct SbomReport {
    sbom: Box<serde_json::value::RawValue>,
}

#[derive(Deserialize)]
struct Accepted {
    id: String,
}

/// A client for one scanner's adapter. Errors are messages for operators.
pub struct Adapter {
    settings: ScannerRecord,
    /// The Base64-encoded user name and password with which the scanner pulls.
    credentials: String,
    /// The HTTP client, or an error if the CA certificate is invalid. Every request then fails with
    /// that error.
    http: Result<reqwest::Client, String>,
    /// Signals that the adapter has finished a scan.
    finished: watch::Sender<()>,
}

/// Connects to a scanner, and returns its name and version or the reason for the failure.
pub async fn test_connection(scanner: &Scanner) -> Result<String, String> {
    let product = Adapter::new(scanner).info().await?.scanner;
    Ok(format!("{} {}", product.name, product.version))
}

impl Adapter {
    pub fn new(scanner: &Scanner) -> Adapter {
        let password = match scanner.settings.secret.as_str() {
            // A registry without accounts needs only the user name, but scanners send no
            // credentials if the password is empty.
            "" => "unused",
            secret => secret,
        };
        Adapter {
            credentials: STANDARD.encode(format!("{}:{password}", scanner.account_name())),
            settings: scanner.settings.clone(),
            finished: watch::Sender::new(()),
            http: http_client::client(&scanner.settings.ca, REQUEST_TIMEOUT),
        }
    }

    pub async fn info(&self) -> Result<ScannerInfo, String> {
        let request = self.http.clone()?.get(self.url(&["metadata"])?);
        let response = self.send(request).await?;
        if !response.status().is_success() {
            let status = http_client::describe_status(&response);
            return Err(format!("the scanner returned HTTP {status}"));
        }
        let info = serde_json::from_slice(&read_body(response).await?);
        info.map_err(|error| {
            self.redact(&format!("the scanner returned invalid metadata: {error}"))
        })
    }

    /// Scans an image and returns the vulnerability report unchanged.
    pub async fn report(&self, info: &ScannerInfo, image: &Artifact<'_>) -> Result<Bytes, String> {
        let url = self
            .submit(SCAN_REQUEST_TYPE, self.request_body(image))
            .await?;
        self.poll(url, info.report_type()).await
    }

    /// Returns the image's SBOM in the SPDX format.
    pub async fn sbom(&self, image: &Artifact<'_>) -> Result<Bytes, String> {
        let mut body = self.request_body(image);
        body["enabled_capabilities"] = json!([{
            "type": "sbom", "produces_mime_types": [SBOM_REPORT_TYPE], "parameters": {"sbom_media_types": [SPDX]},
        }]);
        let mut url = self.submit(SBOM_REQUEST_TYPE, body).await?;
        url.query_pairs_mut().append_pair("sbom_media_type", SPDX);
        let report: SbomReport = serde_json::from_slice(&self.poll(url, SBOM_REPORT_TYPE).await?)
            .map_err(|error| {
            self.redact(&format!("the scanner returned an invalid SBOM: {error}"))
        })?;
        Ok(Bytes::copy_from_slice(report.sbom.get().as_bytes()))
    }

    fn request_body(&self, image: &Artifact) -> serde_json::Value {
        let authorization = format!("Basic {}", self.credentials);
        json!({
            "registry": {"url": image.registry, "authorization": authorization},
            "artifact": {
                "repository": image.repository.as_str(), "digest": image.digest.to_string(),
                "tag": "", "mime_type": image.media_type,
            },
        })
    }

    /// Starts a scan and returns the URL of its report.
    async fn submit(&self, content_type: &str, body: serde_json::Value) -> Result<Url, String> {
        let request = self.http.clone()?.post(self.url(&["scan"])?);
        let request = request.header("content-type", content_type);
        let response = self.send(request.body(body.to_string())).await?;
        if response.status() != StatusCode::ACCEPTED {
            let reason = self.describe(response).await;
            return Err(format!("the scanner rejected the request: {reason}"));
        }
        let accepted: Accepted =
            serde_json::from_slice(&read_body(response).await?).map_err(|error| {
                self.redact(&format!("the scanner returned an invalid scan ID: {error}"))
            })?;
        self.url(&["scan", &accepted.id, "report"])
    }

    /// Waits for a report. Until it is ready, the adapter redirects to the same URL.
    async fn poll(&self, url: Url, accept: &str) -> Result<Bytes, String> {
        let polling = async {
            let mut interval = MIN_POLL_INTERVAL;
            loop {
                let request = self.http.clone()?.get(url.clone());
                let response = self.send(request.header("accept", accept)).await?;
                if response.status() != StatusCode::FOUND {
                    self.finished.send_replace(());
                }
                match response.status() {
                    StatusCode::OK => return read_body(response).await,
                    StatusCode::FOUND => {}
                    _ => {
                        let reason = self.describe(response).await;
                        return Err(format!("the scan failed: {reason}"));
                    }
                }
                let seconds = response.headers().get("refresh-after");
                let seconds = seconds.and_then(|value| value.to_str().ok()?.parse().ok());
                let wait = seconds.map_or(interval, Duration::from_secs);
                tokio::time::sleep(wait.clamp(MIN_POLL_INTERVAL, MAX_REFRESH_AFTER)).await;
                interval = (interval * 2).min(MAX_POLL_INTERVAL);
            }
        };
        tokio::select! {
            report = polling => report,
            () = time_limit(self.finished.subscribe()) => Err("the scan timed out".to_owned()),
        }
    }

    /// Returns the status and the start of the body of an error response, on one line.
    async fn describe(&self, response: Response) -> String {
        let status = http_client::describe_status(&response);
        let body = read_body(response).await.unwrap_or_default();
        let text = self.redact(&String::from_utf8_lossy(&body));
        format!("{status} {text}").trim_end().to_owned()
    }

    /// Removes secrets that the scanner may echo, because anyone who can pull an image sees its
    /// scan failures.
    fn redact(&self, text: &str) -> String {
        redact(text, &[&self.settings.secret, &self.settings.authorization])
    }

    fn url(&self, segments: &[&str]) -> Result<Url, String> {
        let base = format!("{}/api/v1", self.settings.url.trim_end_matches('/'));
        let mut url = Url::parse(&base).map_err(|error| format!("invalid scanner URL: {error}"))?;
        // A scan ID may be any text, so it must be escaped.
        if let Ok(mut path) = url.path_segments_mut() {
            path.extend(segments);
        }
        Ok(url)
    }

    async fn send(&self, request: RequestBuilder) -> Result<Response, String> {
        let request = match self.settings.authorization.as_str() {
            "" => request,
            value => request.header("authorization", value),
        };
        let response = request.send().await.map_err(http_client::describe_error);
        response.map_err(|reason| format!("failed to reach the scanner: {reason}"))
    }
}

/// Completes when a scan has timed out. An adapter may run one scan at a time, and does not report
/// which ones are still queued. So the time starts again whenever it finishes another scan.
async fn time_limit(mut finished: watch::Receiver<()>) {
    for _ in 0..MAX_SCANS_AHEAD {
        let progress = tokio::time::timeout(SCAN_TIMEOUT, finished.changed());
        if progress.await.is_err() {
            return;
        }
    }
    tokio::time::sleep(SCAN_TIMEOUT).await;
}

async fn read_body(response: Response) -> Result<Bytes, String> {
    http_client::read_body(response, MAX_RESPONSE_BYTES)
        .await
        .map_err(http_client::describe_error)?
        .ok_or_else(|| "the scanner's response is too large".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redacts_secrets() {
        let adapter = Adapter {
            settings: ScannerRecord {
                authorization: "Bearer adapter-token".to_owned(),
                secret: "rst_secret".to_owned(),
                ..ScannerRecord::default()
            },
            credentials: "c2Nhbm5lcg==".to_owned(),
            http: Err(String::new()),
            finished: watch::Sender::new(()),
        };
        assert_eq!(
            adapter.redact("Basic c2Nhbm5lcg==, rst_secret and adapter-token failed"),
            "Basic [redacted], [redacted] and [redacted] failed"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_limit_excludes_the_adapters_queue_but_is_bounded() {
        let second = Duration::from_secs(1);
        for (others, scan_time) in [
            (0, Duration::ZERO),
            (MAX_SCANS_AHEAD, SCAN_TIMEOUT - second),
            (MAX_SCANS_AHEAD + 5, Duration::ZERO),
        ] {
            let finished = watch::Sender::new(());
            let mut limit = Box::pin(time_limit(finished.subscribe()));
            for _ in 0..others {
                assert!(tokio::time::timeout(scan_time, &mut limit).await.is_err());
                finished.send_replace(());
            }
            let early = tokio::time::timeout(SCAN_TIMEOUT - second, &mut limit);
            assert!(early.await.is_err(), "{others}");
            if others >= MAX_SCANS_AHEAD {
                finished.send_replace(());
            }
            let late = tokio::time::timeout(2 * second, &mut limit);
            assert!(late.await.is_ok(), "{others}");
        }
    }

    #[test]
    fn requests_newest_supported_report_type() {
        for (produces, requested) in [
            (vec![LEGACY_REPORT_TYPE, REPORT_TYPE], REPORT_TYPE),
            (vec![LEGACY_REPORT_TYPE], LEGACY_REPORT_TYPE),
            (vec![], REPORT_TYPE),
        ] {
            let info = json!({"capabilities": [{"produces_mime_types": produces}]});
            let info: ScannerInfo = serde_json::from_value(info).unwrap();
            assert_eq!(info.report_type(), requested);
        }
    }
}
