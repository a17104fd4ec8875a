//! The cost of pull policies, network rules and encrypted secrets for tag reads.

use reqwest::Method;
use serde_json::json;

use crate::connection::Endpoint;
use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, push_small_image, put_policy, token,
};
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::keyless;
use crate::harness::scanner::{Adapter, SCAN_TIMEOUT, pull};
use crate::harness::signer::{SIGNATURE, Signer};
use crate::harness::wait::eventually;
use crate::load::wrk;
use crate::report::Row;
use crate::{Testbed, measure_interleaved, registry};

/// The first has both policies, and the second has none.
const REPOSITORIES: [&str; 2] = ["team/app", "free/app"];
const SEVERITIES: [&str; 4] = ["Critical", "Medium", "Medium", "Low"];
const FINDINGS: usize = 20;

/// Pushes a signed and scanned image whose critical findings are excepted, and returns a pull-only
/// bearer token for each repository.
async fn prepare(cluster: &Cluster, adapter: &Adapter) -> Vec<String> {
    let (admin, signer) = (cluster.client(0), Signer::new());
    let image = Image::small("policies");
    let layer: &'static str = image.blobs[1].0.to_string().leak();
    let mut excepted = Vec::new();
    for (n, severity) in SEVERITIES.into_iter().cycle().take(FINDINGS).enumerate() {
        let id = format!("CVE-2026-{}", 1000 + n);
        let finding = json!({"id": id, "package": "ssl", "version": "1.0", "severity": severity});
        adapter.state().findings.push((layer, finding));
        if severity == "Critical" {
            excepted.push(format!("{id}:2199-01-01"));
        }
    }
    let settings = json!({"signed-by": signer.key, "unsigned": "refuse", "findings": "high",
        "excepted": excepted.join(",")});
    put_policy(&admin, "team", settings).await;
    let scanner = json!({"url": adapter.url});
    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/mock", &scanner).await);
    for repository in REPOSITORIES {
        let status = admin.push(repository, "v1", &image).await;
        assert_eq!(status.expect("a response"), 201);
    }
    signer.sign_by_bundle(&admin, &image, SIGNATURE).await;
    let secret = token(&admin, "deploy", &["*:pull"]).await;
    let deploy = admin.logged_in("deploy", &secret);
    eventually("the image is scanned", SCAN_TIMEOUT, || async {
        (pull(&deploy, REPOSITORIES[0], "v1").await.0 == 200).then_some(())
    })
    .await;
    let mut tokens = Vec::new();
    for repository in REPOSITORIES {
        let token = fetch_bearer_token(&deploy, &format!("repository:{repository}:pull")).await;
        tokens.push(token);
    }
    tokens
}

pub fn tag_reads(bed: &Testbed) {
    let cluster = bed.run(Cluster::start_with_accounts_and_binary(
        bed.binary.clone(),
        1,
        &[],
    ));
    let adapter = bed.run(Adapter::start());
    let tokens = bed.run(prepare(&cluster, &adapter));
    let [with, without]: [f64; 2] = measure_interleaved(5, |_, variant| {
        let path = format!("/v2/{}/manifests/v1", REPOSITORIES[variant]);
        let endpoint = Endpoint {
            token: Some(tokens[variant].clone()),
            ..Endpoint::from(registry(&cluster, 0))
        };
        wrk(&endpoint, &path, &[])
    });
    let row = Row::new("Manifest reads by tag, with both pull policies", with, "/s");
    let row = row.baseline("no policies", without);
    bed.report(row);
}

pub fn protected_tag_reads(bed: &Testbed) {
    let key = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(&key, format!("{}=", "A".repeat(43))).expect("write the key");
    let env = [(
        "ROADSTEAD_SECRETS__KEY_FILE",
        key.path().to_str().expect("UTF-8"),
    )];
    // The client's network is the last of 20.
    let rule = String::from_iter((1..20).map(|n| format!("10.{n}.0.0/16,"))) + "127.0.0.0/8";
    let targets = [true, false].map(|is_protected| {
        bed.run(async {
            let env = if is_protected { &env[..] } else { &[] };
            let cluster = Cluster::start_with_accounts_and_binary(bed.binary.clone(), 1, env).await;
            let admin = cluster.client(0);
            push_small_image(&cluster, REPOSITORIES[0]).await;
            let secret = token(&admin, "deploy", &["*:pull"]).await;
            if is_protected {
                put_policy(&admin, "cache", json!({"anonymous-from": rule})).await;
                expect_ok(
                    call(
                        &admin,
                        Method::PUT,
                        "/api/v1/accounts/deploy/networks",
                        &json!({"from": [rule]}),
                    )
                    .await,
                );
            }
            let scope = format!("repository:{}:pull", REPOSITORIES[0]);
            let token = Some(fetch_bearer_token(&admin.logged_in("deploy", &secret), &scope).await);
            (
                Endpoint {
                    token,
                    ..Endpoint::from(registry(&cluster, 0))
                },
                cluster,
            )
        })
    });
    let path = format!("/v2/{}/manifests/v1", REPOSITORIES[0]);
    let [with, without]: [f64; 2] =
        measure_interleaved(9, |_, variant| wrk(&targets[variant].0, &path, &[]));
    let row = Row::new(
        "Manifest reads by tag, with encrypted secrets and network rules",
        with,
        "/s",
    );
    bed.report(row.baseline("neither", without));
}

/// Compares with the previous release if one is given, because no setting turns the pull records off.
pub fn tag_reads_with_blocks(bed: &Testbed) {
    let (label, baseline) = std::env::var_os("ROADSTEAD_BASELINE_BINARY")
        .map_or(("no blocks or signer", bed.binary.clone()), |path| {
            ("previous release", path.into())
        });
    let targets = [(true, bed.binary.clone()), (false, baseline)].map(|(has_blocks, binary)| bed.run(async {
let cluster = Cluster::start_with_accounts_and_binary(binary, 1, &[]).await;
let admin = cluster.client(0);
for repository in REPOSITORIES { keyless::push_signed(&admin, repository, &keyless::artifact("image"), &keyless::artifact("bundle")).await; }
for batch in (0..10_u32).filter(|_| has_blocks) {
let block = |n: u32| (sha256(&(batch * 1000 + n).to_be_bytes()).to_string(), json!({"reason": "benchmark"}));
let blocks = serde_json::Map::from_iter((0..1000).map(block));
let file = json!({"blocks": blocks, "signers": {"ci": keyless::signer()}, "policies": {"team": {"unsigned": "refuse"}}});
expect_ok(call(&admin, Method::POST, "/api/v1/configuration", &json!({"configuration": file})).await);
}
(admin.logged_in("deploy", &token(&admin, "deploy", &["*:pull"]).await), cluster)
}));
    for (repository, title) in REPOSITORIES.into_iter().zip([
        "Manifest reads by tag, with 10,000 blocks and a signer",
        "Manifest reads by tag, with 10,000 blocks",
    ]) {
        let [with, without]: [f64; 2] = measure_interleaved(31, |_, variant| {
            let (client, cluster) = &targets[variant];
            let token = Some(bed.run(fetch_bearer_token(
                client,
                &format!("repository:{repository}:pull"),
            )));
            wrk(
                &Endpoint {
                    token,
                    ..Endpoint::from(registry(cluster, 0))
                },
                &format!("/v2/{repository}/manifests/v1"),
                &["-d", "1s"],
            )
        });
        bed.report(Row::new(title, with, "/s").baseline(label, without));
    }
}
