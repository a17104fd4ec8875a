//! Tests that vulnerability and signature policies block pulls in every region.

use axum::http::StatusCode;
use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{call, expect_ok, put_policy, token};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::images::run;
use crate::harness::scanner::{Adapter, SCAN_TIMEOUT, pull};
use crate::harness::wait::eventually;
use crate::upstreams::admission::{Signer, attach_large_sbom};

#[tokio::test(flavor = "multi_thread")]
async fn vulnerability_blocks_pull_in_every_region() {
    let cluster =
        Cluster::start_with_accounts(3, &[("ROADSTEAD_TEST__SCANNERS_EVERY", "500")]).await;
    let (admin, adapter) = (cluster.client(0), Adapter::start().await);
    let secret = token(&admin, "kube", &["acme/*:pull"]).await;
    let kube = |i: usize| cluster.client(i).logged_in("kube", &secret);
    let (good, bad) = (Image::small("good"), Image::small("bad"));
    let finding = json!({"id": "CVE-2026-7", "package": "ssl", "version": "1.0", "fix_version": "1.1", "severity": "Critical"});
    let digest: &'static str = bad.blobs[0].0.to_string().leak();
    adapter.state().findings = vec![(digest, finding)];
    put_policy(&admin, "acme", json!({"findings": "high"})).await;
    for (tag, image) in [("good", &good), ("bad", &bad)] {
        assert_eq!(
            admin.push("acme/app", tag, image).await.unwrap(),
            StatusCode::CREATED
        );
    }
    let (status, _, body) = pull(&kube(0), "acme/app", "good").await;
    assert!(
        status == StatusCode::FORBIDDEN && body.contains("has not been scanned yet"),
        "{body}"
    );
    // Scans continue during a freeze.
    put_policy(&admin, "acme", json!({"frozen": "true"})).await;
    let scanner =
        json!({"url": adapter.url, "registry": format!("http://{}", cluster.registry(1))});
    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/trivy", &scanner).await);
    for i in 0..3 {
        eventually("the clean image is pullable", SCAN_TIMEOUT, || async {
            (pull(&kube(i), "acme/app", "good").await.0 == StatusCode::OK).then_some(())
        })
        .await;
        let body = eventually(
            "the denial names the vulnerability",
            SCAN_TIMEOUT,
            || async {
                let (status, _, body) = pull(&kube(i), "acme/app", "bad").await;
                (status == StatusCode::FORBIDDEN && body.contains("CVE-2026-7")).then_some(body)
            },
        )
        .await;
        assert!(
            body.contains("critical") && body.contains("fixed in 1.1") && body.contains("DENIED"),
            "{body}"
        );
    }
    let mut findings = command(&["image", "findings", "acme/app:bad", "--data-dir"]);
    let findings = output_text(&run(findings.arg(cluster.data_dir(0))));
    assert!(
        findings.contains("1 critical") && findings.contains("pulls: "),
        "{findings}"
    );
    // The report and the SBOM are attached to the image as referrers.
    let referrers = eventually(
        "the report and the SBOM are attached",
        SCAN_TIMEOUT,
        || async {
            let path = format!("/v2/acme/app/referrers/{}", bad.digest);
            let listed = admin.json(&path).await?;
            listed["manifests"][1].is_object().then_some(listed)
        },
    )
    .await;
    let kinds = referrers["manifests"].as_array().unwrap().iter();
    let mut kinds: Vec<&str> = kinds
        .map(|one| one["artifactType"].as_str().unwrap())
        .collect();
    kinds.sort_unstable();
    assert_eq!(
        kinds,
        [
            "application/spdx+json",
            "application/vnd.security.vulnerability.report+json"
        ]
    );

    put_policy(&admin, "acme", json!({"findings": "warn:high"})).await;
    let (status, warning, _) = pull(&kube(0), "acme/app", "bad").await;
    assert!(
        status == StatusCode::OK && warning.contains("CVE-2026-7"),
        "{status} {warning}"
    );
    put_policy(
        &admin,
        "acme",
        json!({"findings": "high", "excepted": "CVE-2026-7:2199-01-01"}),
    )
    .await;
    assert_eq!(
        pull(&kube(0), "acme/app", "bad").await.0,
        StatusCode::OK,
        "the exception is in effect"
    );
    put_policy(&admin, "acme", json!({"excepted": "CVE-2026-7:2020-01-01"})).await;
    assert_eq!(
        pull(&kube(0), "acme/app", "bad").await.0,
        StatusCode::FORBIDDEN,
        "the exception has expired"
    );

    // A vulnerability database update triggers a rescan.
    let finding = json!({"id": "CVE-2026-8", "package": "zip", "version": "2", "severity": "High"});
    let digest: &'static str = good.blobs[0].0.to_string().leak();
    adapter.state().findings.push((digest, finding));
    adapter.state().updated = "today";
    eventually(
        "the previously clean image is denied",
        SCAN_TIMEOUT,
        || async {
            let (status, _, body) = pull(&kube(2), "acme/app", "good").await;
            (status == StatusCode::FORBIDDEN && body.contains("CVE-2026-8")).then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsigned_image_is_denied_until_signed() {
    let cluster = Cluster::start(2).await;
    let (client, other) = (cluster.client(0), cluster.client(1));
    let (signer, untrusted) = (Signer::new(), Signer::new());
    put_policy(
        &client,
        "team",
        json!({"signed-by": signer.key, "unsigned": "refuse"}),
    )
    .await;
    let (one, two) = (Image::small("one"), Image::small("two"));
    for (tag, image) in [("one", &one), ("two", &two)] {
        assert_eq!(
            client.push("team/app", tag, image).await.unwrap(),
            StatusCode::CREATED
        );
    }
    let (status, _, body) = pull(&other, "team/app", "one").await;
    assert!(
        status == StatusCode::FORBIDDEN && body.contains("is not signed"),
        "{body}"
    );
    untrusted.sign_by_tag(&client, &one).await;
    attach_large_sbom(&client, &two).await;
    signer
        .sign_by_bundle(&client, &two, "https://sigstore.dev/cosign/sign/v1")
        .await;
    eventually("the bundle signature is accepted", SCAN_TIMEOUT, || async {
        (pull(&other, "team/app", "two").await.0 == StatusCode::OK).then_some(())
    })
    .await;
    assert_eq!(
        pull(&other, "team/app", "one").await.0,
        StatusCode::FORBIDDEN,
        "the signing key is not trusted"
    );
    signer.sign_by_tag(&client, &one).await;
    eventually(
        "the tag-based signature is accepted",
        SCAN_TIMEOUT,
        || async { (pull(&other, "team/app", "one").await.0 == StatusCode::OK).then_some(()) },
    )
    .await;
}
