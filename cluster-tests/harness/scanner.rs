//! A mock scanner that implements Harbor's adapter API.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use roadstead::util::tasks::Tasks;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::harness::client::Client;

pub const SCAN_TIMEOUT: Duration = Duration::from_secs(30);

/// The report media types. Trivy's adapter requires these exact strings.
pub const REPORT_MEDIA_TYPES: [&str; 2] = [
    "application/vnd.security.vulnerability.report; version=1.1",
    "application/vnd.security.sbom.report+json; version=1.0",
];

pub type Scan = Box<dyn Fn(&Value) -> (Vec<Value>, Value) + Send>;

/// The mock's configurable behavior, and its record of scans.
#[derive(Default)]
pub struct ScannerState {
    /// Each finding is reported for the images whose manifest contains the paired text.
    pub findings: Vec<(&'static str, Value)>,
    /// The update time of the vulnerability database.
    pub updated: &'static str,
    /// The time at which the database is due for an update.
    pub next_update: &'static str,
    /// The values of `updated` and `next_update` after the next scan. Like Trivy, the mock downloads a
    /// database only then.
    pub published: Option<(&'static str, &'static str)>,
    /// By scan ID: the report, and the number of polls that still find it pending.
    pub scans: HashMap<String, (Value, u32)>,
    /// The number of accepted scans.
    pub count: usize,
    /// A real scanner, used instead of `findings`. Returns the findings and the SBOM for a request.
    pub scanner: Option<Scan>,
    /// Scans of these manifest digests stay pending.
    pub hanging: Vec<String>,
    /// Makes metadata and scan requests fail.
    pub is_down: bool,
    pub fails_sboms: bool,
    /// The manifest digest of each accepted vulnerability scan.
    pub scanned: Vec<String>,
}

/// A running mock scanner. Like a real one, it pulls the manifest that it is asked to scan.
#[derive(Clone)]
pub struct Adapter {
    pub url: String,
    pub state: Arc<Mutex<ScannerState>>,
}

impl Adapter {
    pub async fn start() -> Adapter {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let adapter = Adapter {
            url: format!("http://{}", listener.local_addr().unwrap()),
            state: Arc::default(),
        };
        let routes = Router::new()
            .route("/api/v1/metadata", get(metadata))
            .route("/api/v1/scan", post(scan))
            .route("/api/v1/scan/{id}/report", get(report))
            .with_state(adapter.clone());
        Tasks::new().spawn(async move {
            let _ = axum::serve(listener, routes).await;
        });
        adapter
    }

    pub fn state(&self) -> MutexGuard<'_, ScannerState> {
        self.state.lock().unwrap()
    }
}

pub async fn metadata(State(adapter): State<Adapter>) -> Response {
    if adapter.state().is_down {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    let updated = adapter.state().updated;
    let next_update = adapter.state().next_update;
    Json(json!({
        "scanner": {"name": "Test", "vendor": "nobody", "version": "1"},
        "capabilities": [{"type": "vulnerability"}, {"type": "sbom"}],
        "properties": {
            "harbor.scanner-adapter/vulnerability-database-updated-at": updated,
            "harbor.scanner-adapter/vulnerability-database-next-update-at": next_update,
        },
    }))
    .into_response()
}

pub async fn scan(State(adapter): State<Adapter>, headers: HeaderMap, body: String) -> Response {
    let content_type = headers[header::CONTENT_TYPE].to_str().unwrap();
    assert!(
        content_type.starts_with("application/vnd.scanner.adapter.scan.request+json"),
        "{content_type}"
    );
    let request: Value = serde_json::from_str(&body).unwrap();
    let (registry, artifact) = (&request["registry"], &request["artifact"]);
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let is_sbom = request["enabled_capabilities"][0]["type"] == "sbom";
    let fails_sboms = adapter.state().fails_sboms;
    if adapter.state().is_down || is_sbom && fails_sboms {
        // JSON encoders do not escape this bidirectional control character.
        return (StatusCode::SERVICE_UNAVAILABLE, "out of order\u{202e}").into_response();
    }
    let url = format!(
        "{}/v2/{}/manifests/{}",
        text(&registry["url"]),
        text(&artifact["repository"]),
        text(&artifact["digest"])
    );
    let http = reqwest::Client::builder()
        .no_proxy()
        .tls_certs_only([])
        .build()
        .unwrap();
    let pulled = http
        .get(url)
        .header("authorization", text(&registry["authorization"]))
        .send()
        .await;
    let manifest = match async { pulled?.error_for_status()?.text().await }.await {
        Ok(manifest) => manifest,
        Err(error) => {
            return (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response();
        }
    };
    let mut state = adapter.state();
    state.count += 1;
    if let Some((updated, next_update)) = state.published.take() {
        state.updated = updated;
        state.next_update = next_update;
    }
    let vulnerabilities = state
        .findings
        .iter()
        .filter(|(digest, _)| manifest.contains(digest));
    let vulnerabilities: Vec<Value> = vulnerabilities
        .map(|(_, finding)| finding.clone())
        .collect();
    let (vulnerabilities, sbom) = match &state.scanner {
        Some(scan) => tokio::task::block_in_place(|| scan(&request)),
        None => (vulnerabilities, json!({"spdxVersion": "SPDX-2.3"})),
    };
    let id = format!("scan {}", state.count);
    let report = match request["enabled_capabilities"][0]["type"].as_str() {
        Some("sbom") => {
            json!({"media_type": "application/spdx+json", "sbom": sbom})
        }
        // Trivy's adapter omits `vulnerabilities` if there are none.
        _ if vulnerabilities.is_empty() => {
            json!({"generated_at": "2026-01-01T00:00:00Z", "artifact": artifact, "scanner": {"name": "Test"}})
        }
        _ => json!({"vulnerabilities": vulnerabilities}),
    };
    let digest = text(&artifact["digest"]);
    let polls = if state.hanging.contains(&digest) {
        u32::MAX
    } else {
        1
    };
    state.scanned.extend((!is_sbom).then_some(digest));
    state.scans.insert(id.clone(), (report, polls));
    (StatusCode::ACCEPTED, Json(json!({"id": id}))).into_response()
}

pub async fn report(
    State(adapter): State<Adapter>,
    Path(id): Path<String>,
    headers: HeaderMap,
) -> Response {
    let accept = headers[header::ACCEPT].to_str().unwrap();
    if !REPORT_MEDIA_TYPES.contains(&accept) {
        return StatusCode::UNSUPPORTED_MEDIA_TYPE.into_response();
    }
    let mut state = adapter.state();
    let (report, pending_polls) = state.scans.get_mut(&id).unwrap();
    if *pending_polls > 0 {
        *pending_polls -= 1;
        return (
            StatusCode::FOUND,
            [("refresh-after", "1"), ("location", "report")],
        )
            .into_response();
    }
    Json(report.clone()).into_response()
}

/// Fetches a manifest and returns the status, the `Warning` header and the body.
pub async fn pull(client: &Client, name: &str, tag: &str) -> (StatusCode, String, String) {
    let response = client.manifest(name, tag).await.unwrap();
    let warning = response
        .headers()
        .get("warning")
        .map(|text| text.to_str().unwrap().to_owned());
    (
        response.status(),
        warning.unwrap_or_default(),
        response.text().await.unwrap(),
    )
}
