//! Tests `roadstead image find` against a node with a scanner.

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, roadstead};
use crate::harness::scanner::{Adapter, SCAN_TIMEOUT};
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn find_lists_affected_platforms_and_unscanned_images() {
    let cluster = Cluster::start_with(1, &[]).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    let (good, bad) = (Image::small("good"), Image::small("bad"));
    let index = Image::index(&[("amd64", &good), ("arm64", &bad)]);
    let layer: &'static str = bad.blobs[1].0.to_string().leak();
    let finding =
        json!({"id": "CVE-2026-7", "package": "ssl", "version": "1.0", "severity": "High"});
    adapter.state().findings = vec![(layer, finding)];
    for (repository, reference, image) in [
        ("acme/app", good.digest.to_string(), &good),
        ("acme/app", bad.digest.to_string(), &bad),
        ("acme/app", "v1".to_owned(), &index),
        ("other/app", "v2".to_owned(), &bad),
    ] {
        let status = client.push(repository, &reference, image).await;
        assert_eq!(status.unwrap(), 201);
    }
    let scanner = json!({"url": adapter.url, "prefix": "acme"});
    expect_ok(call(&client, Method::PUT, "/api/v1/scanners/trivy", &scanner).await);
    eventually("both platforms are scanned", SCAN_TIMEOUT, || async {
        let page = client.json("/api/v1/search?cve=CVE-1&prefix=acme").await?;
        page["images"].as_array()?.is_empty().then_some(())
    })
    .await;

    let find = |args: &[&str]| roadstead(&cluster, &[&["image", "find"][..], args].concat());
    let text = output_text(&find(&["--cve", "cve-2026-7"]));
    for expected in [
        "v1 (index)",
        "affected: ssl 1.0",
        "unknown: not scanned",
        "1 affected, 1 unknown",
        "the oldest scan",
    ] {
        assert!(text.contains(expected), "{text}");
    }

    let pinned = format!("acme/app:v1@{}", index.digest);
    for (args, expected) in [
        (&[&pinned, "--cve", "CVE-2026-7"][..], "affected: ssl 1.0"),
        (&["CVE-2026-7"], "use `--cve`"),
        (&["--cve", "2026-7"], "only a complete ID"),
        (&["registry.example.com/acme/app"], "host name"),
        (&[&layer[7..18]], "start it with sha256:"),
        (&[&layer[..18]], "to search for a layer"),
        (&[&layer[7..19]], "v1 (index)"),
        (&[layer], "v1 (index)"),
        (
            &["--cve", "CVE-1", "--prefix", "acne"],
            "covered no container",
        ),
    ] {
        let text = output_text(&find(args));
        assert!(text.contains(expected), "{args:?}: {text}");
    }

    let sbom = good.referrer("sbom");
    let pushed = client.push("other/app", "sbom", &sbom).await;
    assert_eq!(pushed.unwrap(), 201);
    let found = expect_success(&find(&["app:sbom", "-o", "json"]));
    assert_eq!(found["images"][0]["subject"], good.digest.to_string());

    let deletion = json!({"name": "other/app:v2"});
    expect_ok(call(&client, Method::POST, "/api/v1/deletions", &deletion).await);
    let found = expect_success(&find(&["--layer", layer, "-o", "json"]));
    let images = found["images"].as_array().unwrap();
    assert_eq!(images.len(), 2, "{found}");
    assert_eq!(images[0]["indexes"][0]["tags"], json!(["v1"]));
    assert_eq!(images[1]["in_recycle_bin"], true);
    // Released versions accept and ignore this parameter.
    let bin = expect_ok(call(&client, Method::GET, "/api/v1/bin?search=x", &json!(null)).await);
    assert_eq!(bin["manifests"][0]["repository"], "other/app");
    for invalid in ["app*", ""] {
        assert_eq!(find(&[invalid]).status.code(), Some(2), "{invalid}");
    }
}
