//! Tests scanning with a real Trivy behind the test adapter. Its database contains one fictitious
//! vulnerability.

use std::process::Command;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::admin::{call, expect_ok, put_policy, token};
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::images::run_checked;
use crate::harness::scanner::{Adapter, SCAN_TIMEOUT, pull};
use crate::harness::tools::go_command;
use crate::harness::wait::eventually;

pub struct Trivy(TempDir);

impl Trivy {
    fn new() -> Trivy {
        let cache = tempfile::tempdir().unwrap();
        let source = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/cluster-tests/external/admission/trivy/database"
        );
        run_checked(
            Command::new("go")
                .args(["-C", source, "run", "."])
                .arg(cache.path().join("db")),
        );
        Trivy(cache)
    }

    /// Handles a scan request. Returns the vulnerabilities in the adapter's format, and an SPDX
    /// SBOM.
    pub fn scan(&self, request: &Value) -> (Vec<Value>, Value) {
        let text = |pointer: &str| request.pointer(pointer).unwrap().as_str().unwrap();
        let login = STANDARD.decode(text("/registry/authorization").trim_start_matches("Basic "));
        let login = String::from_utf8(login.unwrap()).unwrap();
        let (user, password) = login.split_once(':').unwrap();
        let host = text("/registry/url").trim_start_matches("http://");
        let image = format!(
            "{host}/{}@{}",
            text("/artifact/repository"),
            text("/artifact/digest")
        );
        let run = |format: &str| -> Value {
            let mut trivy = go_command("trivy/bin/trivy");
            trivy.args([
                "image",
                &image,
                "--format",
                format,
                "--image-src=remote",
                "--insecure",
            ]);
            trivy.args([
                "--skip-db-update",
                "--skip-version-check",
                "--disable-telemetry",
                "--offline-scan",
            ]);
            trivy.envs([("TRIVY_USERNAME", user), ("TRIVY_PASSWORD", password)]);
            serde_json::from_str(&run_checked(trivy.arg("--cache-dir").arg(self.0.path()))).unwrap()
        };
        let report = run("json");
        let found = report["Results"][0]["Vulnerabilities"]
            .as_array()
            .into_iter()
            .flatten();
        let found = found.map(|entry| json!({
            "id": entry["VulnerabilityID"], "package": entry["PkgName"], "version": entry["InstalledVersion"],
            "fix_version": entry["FixedVersion"], "severity": entry["Severity"],
        }));
        (found.collect(), run("spdx-json"))
    }
}

/// Returns a minimal image that Trivy recognizes as Alpine with the given musl version.
fn with_musl(version: &str) -> Image {
    let mut layer = tar::Builder::new(Vec::new());
    let installed = format!("P:musl\nV:{version}\nA:x86_64\no:musl\n\n");
    for (name, text) in [
        ("etc/alpine-release", "3.20.0\n"),
        ("lib/apk/db/installed", &installed),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        layer
            .append_data(&mut header, name, text.as_bytes())
            .unwrap();
    }
    let layer = layer.into_inner().unwrap();
    let layers = json!({"type": "layers", "diff_ids": [sha256(&layer).to_string()]});
    Image::with_config(
        &json!({"os": "linux", "architecture": "amd64", "rootfs": layers}),
        vec![layer.into()],
    )
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Trivy: `just long trivy`"]
async fn trivy_findings_block_pulls() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, adapter) = (cluster.client(0), Adapter::start().await);
    let trivy = Trivy::new();
    adapter.state().scanner = Some(Box::new(move |request| trivy.scan(request)));
    let kube = admin.logged_in("kube", &token(&admin, "kube", &["acme/*:pull"]).await);
    put_policy(&admin, "acme", json!({"findings": "high"})).await;
    let scanner =
        json!({"url": adapter.url, "registry": format!("http://{}", cluster.registry(0))});
    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/trivy", &scanner).await);
    for (version, status, expected) in [("1.2.5-r0", 403, "TEST-0001"), ("1.2.5-r1", 200, "layers")]
    {
        let image = with_musl(version);
        assert_eq!(admin.push("acme/app", version, &image).await.unwrap(), 201);
        eventually("the scan result is enforced", 4 * SCAN_TIMEOUT, || async {
            let (actual, _, body) = pull(&kube, "acme/app", version).await;
            (actual == status && body.contains(expected)).then_some(())
        })
        .await;
        let read = async |kind: &str, reference: &str| {
            admin
                .json(&format!("/v2/acme/app/{kind}/{reference}"))
                .await
                .unwrap()
        };
        let sboms = format!("{}?artifactType=application/spdx+json", image.digest);
        let listed = eventually("the SBOM is attached", 4 * SCAN_TIMEOUT, || async {
            Some(read("referrers", &sboms).await).filter(|entry| entry["manifests"][0].is_object())
        })
        .await;
        let manifest = read(
            "manifests",
            listed["manifests"][0]["digest"].as_str().unwrap(),
        )
        .await;
        let sbom = read("blobs", manifest["layers"][0]["digest"].as_str().unwrap()).await;
        assert!(
            sbom.to_string().contains(&format!("musl@{version}")),
            "{sbom}"
        );
    }
}
