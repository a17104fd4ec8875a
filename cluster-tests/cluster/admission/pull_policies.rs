//! Tests which manifests the pull policies block, and which callers are exempt.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{
    call, expect_ok, fetch_bearer_token, grants_json, push_small_image, put_policy, put_user, token,
};
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, roadstead};
use crate::harness::images::run;
use crate::harness::scanner::{Adapter, pull};
use crate::harness::wait::eventually;
use crate::upstreams::{push_to_origin, start_with_upstream};

const TIMEOUT: Duration = Duration::from_secs(90);
/// A public key that signs nothing.
const KEY: &str = "MCowBQYDK2VwAyEAAeA4r/V01Ig5jqr9w1UK+T4i2ldFBvFH2sBNW6UeTY4=";
const COSIGN: &str = "cosign/v3.1.3 (linux; amd64) go-containerregistry/v0.21.7";
const HELM: &str = "Helm/4.2.3";
const PODMAN: &str = "containers/5.23.1 (github.com/containers/image)";
const V1: &str = "/v2/team/app/manifests/v1";
const PASSWORD: &str = "a long password";

fn both_policies() -> Value {
    json!({"signed-by": KEY, "unsigned": "refuse", "findings": "high"})
}

async fn status(client: &Client, method: Method, path: &str, user_agent: &str) -> u16 {
    let request = client
        .request(method, path)
        .header("user-agent", user_agent);
    request.send().await.unwrap().status().as_u16()
}

async fn create_access_key(owner: &Client, name: &str, grants: &[&str]) -> Client {
    let body = json!({"kind": "key", "grants": grants_json(grants)});
    let path = format!("/api/v1/accounts/{name}");
    let created = expect_ok(call(owner, Method::PUT, &path, &body).await);
    owner.logged_in(name, created["secret"].as_str().unwrap())
}

async fn create_robot(creator: &Client, name: &str, grant: &str) -> Client {
    creator.logged_in(name, &token(creator, name, &[grant]).await)
}

async fn rotate(client: &Client, name: &str) -> (u16, Value) {
    let path = format!("/api/v1/accounts/{name}/rotate");
    let (status, body) = call(client, Method::POST, &path, &json!({})).await;
    (status.as_u16(), body)
}

#[tokio::test(flavor = "multi_thread")]
async fn signing_clients_and_administrators_can_read_a_blocked_manifest() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let image = push_small_image(&cluster, "team/app").await;
    put_policy(&admin, "team", both_policies()).await;
    put_user(&admin, "ann", PASSWORD, &["team/*:pull,push"]).await;
    let ann = admin.logged_in("ann", PASSWORD);
    let ci = create_access_key(&ann, "ci", &[]).await;
    let deploy = create_access_key(&ann, "deploy", &["team/*:pull"]).await;
    let owner = create_robot(&admin, "owner", "team/*:admin").await;

    // An empty scope stands for Basic authentication.
    for (client, scope, method, agent, expected) in [
        (&ci, "pull", Method::GET, COSIGN, 200),
        (&ci, "", Method::GET, "notation/1.3.0", 200),
        (&ci, "", Method::HEAD, "oras/1.3.6", 200),
        (&ci, "", Method::HEAD, "crane/v0.22.1", 200),
        (&ci, "", Method::GET, "crane/v0.22.1", 403),
        (&ci, "pull,push", Method::HEAD, "buildkit/v0.20", 200),
        (&ci, "pull", Method::HEAD, "containerd/2.0", 403),
        (&ci, "", Method::GET, PODMAN, 403),
        (&ci, "", Method::GET, "roadstead-cli/0.1.0", 403),
        (&deploy, "pull,push", Method::GET, COSIGN, 403),
        (&deploy, "pull,push", Method::HEAD, "crane/v0.22.1", 403),
        (&ci, "pull", Method::HEAD, HELM, 200),
        (&ci, "pull,push", Method::GET, HELM, 200),
        (&ci, "pull", Method::GET, HELM, 403),
        (&deploy, "pull", Method::HEAD, HELM, 403),
        (&deploy, "pull,push", Method::GET, HELM, 403),
        (&owner, "*", Method::GET, "skopeo/1.9.3", 200),
        (&owner, "pull", Method::GET, "skopeo/1.9.3", 403),
        (&owner, "pull", Method::GET, PODMAN, 403),
        (&owner, "", Method::GET, "roadstead/0.1.0", 403),
    ] {
        let request = match scope {
            "" => client.request(method.clone(), V1),
            scope => {
                let token =
                    fetch_bearer_token(client, &format!("repository:team/app:{scope}")).await;
                client
                    .anonymous()
                    .request(method.clone(), V1)
                    .bearer_auth(token)
            }
        };
        let response = request.header("user-agent", agent).send().await.unwrap();
        assert_eq!(response.status(), expected, "{method} {agent} {scope}");
    }
    let etag = format!("\"{}\"", image.digest);
    let conditional = deploy
        .request(Method::GET, V1)
        .header("if-none-match", etag);
    assert_eq!(conditional.send().await.unwrap().status(), 403);
    let exemptions = || {
        let log = std::fs::read_to_string(cluster.data_dir(0).join("audit/audit.log")).unwrap();
        log.matches("pull-exempt").count()
    };
    assert_eq!(exemptions(), 8);
    push_small_image(&cluster, "free/app").await;
    let unblocked = status(&admin, Method::GET, "/v2/free/app/manifests/v1", COSIGN);
    assert_eq!((unblocked.await, exemptions()), (200, 8));

    let run_local = |args: &[&str]| {
        let output = run(command(args).arg("--data-dir").arg(cluster.data_dir(0)));
        assert!(output.status.success(), "{}", output_text(&output));
        output_text(&output)
    };
    let findings = run_local(&["image", "findings", "team/app:v1"]);
    assert!(findings.contains("pulls: denied"), "{findings}");
    let archive = cluster.dir().join("blocked.tar");
    run_local(&["export", archive.to_str().unwrap(), "--only", "team/app:v1"]);
    assert!(archive.exists());
    run_local(&["image", "delete", "team/app:v1", "--yes"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn user_chosen_name_grants_no_exemption() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    push_small_image(&cluster, "team/app").await;
    put_policy(&admin, "team", both_policies()).await;
    put_policy(&admin, "team", json!({"scanners": "export-*"})).await;
    put_user(&admin, "export-user", PASSWORD, &["team/*:pull"]).await;
    let person = admin.logged_in("export-user", PASSWORD);
    let lead = create_robot(&admin, "lead", "team/*:admin").await;
    let issued = create_robot(&admin, "export-nightly", "team/*:pull").await;
    let key = create_access_key(&person, "export-key", &[]).await;
    let self_issued = create_robot(&lead, "export-mine", "team/*:pull").await;
    for (client, expected) in [
        (&issued, 200),
        (&person, 200),
        (&key, 403),
        (&self_issued, 403),
    ] {
        assert_eq!(status(client, Method::GET, V1, PODMAN).await, expected);
    }

    assert_eq!(rotate(&lead, "export-nightly").await.0, 403);
    assert_eq!(rotate(&lead, "export-mine").await.0, 200);
    assert_eq!(rotate(&admin, "export-nightly").await.0, 200);
    let (path, body) = (
        "/api/v1/accounts/export-user/password",
        json!({"password": PASSWORD}),
    );
    assert_eq!(call(&person, Method::PUT, path, &body).await.0, 403);
    for (key, value) in [
        ("scanners", "lead"),
        ("unsigned", "allow"),
        ("signed-by", "anyone"),
        ("findings", "any"),
        ("excepted", "CVE-1:2199-01-01"),
    ] {
        let body = json!({key: value});
        let set = call(&lead, Method::PUT, "/api/v1/policies/team/app", &body).await;
        let path = format!("/api/v1/policies/team?key={key}");
        let unset = call(&lead, Method::DELETE, &path, &Value::Null).await;
        assert!(set.0 == 403 && unset.0 == 403, "{key}");
    }
    let preview = "/api/v1/policies/team?set=scanners%3Dexport-*";
    assert_eq!(call(&lead, Method::GET, preview, &Value::Null).await.0, 403);
    let body = json!({"scanners": "export-*,other"});
    let changed = expect_ok(call(&admin, Method::PUT, "/api/v1/policies/team", &body).await);
    let warnings = changed["warnings"].to_string();
    assert!(warnings.contains("export-key, export-mine"), "{warnings}");
}

/// Makes the adapter record the password of the latest scan request.
fn capture_secret(adapter: &Adapter) -> Arc<Mutex<Option<String>>> {
    let secret = Arc::<Mutex<Option<String>>>::default();
    let captured = secret.clone();
    adapter.state().scanner = Some(Box::new(move |request: &Value| {
        let header = request["registry"]["authorization"].as_str().unwrap();
        let pair = STANDARD
            .decode(header.trim_start_matches("Basic "))
            .unwrap();
        let pair = String::from_utf8(pair).unwrap();
        *captured.lock().unwrap() = Some(pair.split_once(':').unwrap().1.to_owned());
        (Vec::new(), json!({"spdxVersion": "SPDX-2.3"}))
    }));
    secret
}

/// Waits until the first scanner's result for an image has `field`, and returns the image's report.
async fn wait_for_scan(client: &Client, image: &str, field: &str) -> Value {
    eventually("the scan ends", TIMEOUT, || async {
        let report = client.json(&format!("/api/v1/findings/{image}")).await?;
        let image = &report["images"][0];
        (!image["scans"][0][field].is_null()).then(|| image.clone())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn findings_do_not_list_a_pending_scan_for_an_index() {
    let cluster = Cluster::start(1).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    let settings = json!({"url": adapter.url});
    expect_ok(call(&client, Method::PUT, "/api/v1/scanners/one", &settings).await);
    let image = push_small_image(&cluster, "team/app").await;
    let index = Image::index(&[("amd64", &image)]);
    assert_eq!(client.push("team/app", "all", &index).await.unwrap(), 201);
    wait_for_scan(&client, "team/app:v1", "scanned_at_ms").await;

    let output = output_text(&roadstead(&cluster, &["image", "findings", "team/app:all"]));
    assert!(output.contains("scanned by one at"), "{output}");
    assert!(output.contains("are never scanned"), "{output}");
    assert!(!output.contains("not scanned by"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_scanner_holds_its_exemption() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, adapter) = (cluster.client(0), Adapter::start().await);
    let secret = capture_secret(&adapter);
    let lead = create_robot(&admin, "lead", "team/*:admin").await;
    let unrelated = create_robot(&admin, "scanner-two", "team/*:pull").await;
    let settings = json!({"url": adapter.url, "prefix": "team"});
    let taken = call(&admin, Method::PUT, "/api/v1/scanners/two", &settings).await;
    assert_eq!(taken.0, 409);
    assert_eq!(unrelated.get("/v2/").await.unwrap().status(), 200);

    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/one", &settings).await);
    let account = "/api/v1/accounts/scanner-one";
    assert_eq!(rotate(&lead, "scanner-one").await.0, 403);
    assert_eq!(
        call(&lead, Method::DELETE, account, &Value::Null).await.0,
        403
    );
    let rotated = rotate(&admin, "scanner-one").await.1;
    let rotated = admin.logged_in("scanner-one", rotated["secret"].as_str().unwrap());
    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/one", &settings).await);
    assert_eq!(rotated.get("/v2/").await.unwrap().status(), 401);

    put_policy(&admin, "*", both_policies()).await;
    put_policy(&admin, "other", json!({"visibility": "public"})).await;
    push_small_image(&cluster, "team/app").await;
    push_small_image(&cluster, "other/app").await;
    wait_for_scan(&admin, "team/app:v1", "scanned_at_ms").await;
    let secret = secret.lock().unwrap().clone().unwrap();
    let scanner = admin.logged_in("scanner-one", &secret);
    assert_eq!(pull(&scanner, "team/app", "v1").await.0, 200);
    assert_eq!(pull(&scanner, "other/app", "v1").await.0, 403);
    let report = wait_for_scan(&scanner, "team/app:v1", "scanned_at_ms").await;
    assert_eq!(report["decision"], "deny", "{report}");

    // The adapter cannot pull from itself, so this scanner fails.
    let broken = json!({"url": adapter.url, "prefix": "other", "registry": adapter.url});
    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/broken", &broken).await);
    wait_for_scan(&admin, "other/app:v1", "failure").await;
    let (_, _, denial) = pull(&admin, "other/app", "v1").await;
    assert!(
        denial.contains("could not be scanned by broken"),
        "{denial}"
    );
    let mut findings = command(&["image", "findings", "other/app:v1", "--data-dir"]);
    let findings = output_text(&run(findings.arg(cluster.data_dir(0))));
    assert!(findings.contains("the last scan failed"), "{findings}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_accounts_an_unsigned_image_can_be_scanned_and_signed() {
    let cluster = Cluster::start(1).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    let warnings = |args: &[&str]| output_text(&roadstead(&cluster, &[&["policy"], args].concat()));
    let preview = warnings(&["set", "team", "findings=high", "--dry-run"]);
    assert!(preview.contains("no scanner covers"), "{preview}");
    push_small_image(&cluster, "team/app").await;
    let unconfirmed = warnings(&["set", "team/app", "unsigned=refuse"]);
    assert!(unconfirmed.contains("`--yes`"), "{unconfirmed}");
    assert_eq!(status(&client, Method::GET, V1, PODMAN).await, 200);
    let keyless = warnings(&["set", "team/app", "unsigned=refuse", "--yes"]);
    assert!(keyless.contains("refuses every pull"), "{keyless}");
    assert_eq!(status(&client, Method::GET, V1, PODMAN).await, 403);

    // Removing the last key is possible after a confirmation, and opens nothing.
    put_policy(
        &client,
        "team",
        json!({"signed-by": KEY, "unsigned": "refuse"}),
    )
    .await;
    let unconfirmed = warnings(&["unset", "team", "signed-by"]);
    assert!(
        unconfirmed.contains("from team, team/app,"),
        "{unconfirmed}"
    );
    assert!(unconfirmed.contains("`--yes`"), "{unconfirmed}");
    warnings(&["unset", "team", "signed-by", "--yes"]);
    let (code, _, body) = pull(&client, "team/app", "v1").await;
    assert!(code == 403 && body.contains("no key or signer"), "{body}");
    let report = output_text(&roadstead(&cluster, &["status"]));
    assert!(
        report.contains("every pull from team, team/app"),
        "{report}"
    );
    put_policy(&client, "team", both_policies()).await;

    let settings = json!({"url": adapter.url});
    expect_ok(call(&client, Method::PUT, "/api/v1/scanners/trivy", &settings).await);
    wait_for_scan(&client, "team/app:v1", "scanned_at_ms").await;
    let covered = warnings(&["set", "team", "findings=low"]);
    assert!(!covered.contains("warning"), "{covered}");
    for (agent, expected) in [(PODMAN, 403), ("skopeo/1.9.3", 403), (COSIGN, 200)] {
        assert_eq!(status(&client, Method::GET, V1, agent).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_real_attachments_pass_both_policies() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let reader = create_robot(&admin, "reader", "team/*:pull").await;
    let subject = push_small_image(&cluster, "team/app").await;
    let config = (
        "application/vnd.oci.image.config.v1+json",
        &br#"{"rootfs": {"type": "layers"}}"#[..],
    );
    let empty = ("application/vnd.oci.empty.v1+json", &b"{}"[..]);
    let helm = "application/vnd.cncf.helm.config.v1+json";
    let chart = "application/vnd.cncf.helm.chart.content.v1.tar+gzip";
    let cosign = "application/vnd.dev.cosign.simplesigning.v1+json";
    let (gzip, text) = (&b"\x1f\x8b\x08\0"[..], &b"text"[..]);
    let labeled = |config, layer| Image::with_media_types(config, layer, &subject);
    let cose = labeled(empty, ("application/cose", text));
    let fallback = Image::index(&[("", &cose)]);
    // The expected statuses are for `unsigned=refuse` and for `findings=high`.
    let cases = [
        (labeled(config, (cosign, text)), [200, 200]),
        (
            labeled(empty, ("application/vnd.cyclonedx+xml", text)),
            [200, 200],
        ),
        (cose, [200, 200]),
        (fallback, [200, 200]),
        (Image::index(&[("amd64", &subject)]), [403, 200]),
        (
            labeled((helm, &br#"{"name": "app"}"#[..]), (chart, gzip)),
            [403, 200],
        ),
        (labeled((helm, config.1), (chart, gzip)), [403, 403]),
        (labeled(config, (cosign, gzip)), [403, 403]),
        (
            labeled(
                config,
                ("application/vnd.oci.image.layer.v1.tar+json", gzip),
            ),
            [403, 403],
        ),
    ];
    let tag = |case: usize| format!("sha256-{case:064}.sig");
    for (case, (image, _)) in cases.iter().enumerate() {
        assert_eq!(
            admin.push("team/app", &tag(case), image).await.unwrap(),
            201
        );
    }
    let policies = [
        json!({"signed-by": KEY, "unsigned": "refuse"}),
        json!({"unsigned": "warn", "findings": "high"}),
    ];
    for (round, settings) in policies.into_iter().enumerate() {
        put_policy(&admin, "team", settings).await;
        for (case, (_, expected)) in cases.iter().enumerate() {
            let (status, _, body) = pull(&reader, "team/app", &tag(case)).await;
            assert_eq!(status, expected[round], "case {case}: {body}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_images_get_no_implicit_approval() {
    let (origin, _upstream, cluster) = start_with_upstream(1, &[]).await;
    let (client, cached) = (cluster.client(0), Image::small("cached"));
    let disguised = Image::with_media_types(
        ("application/vnd.oci.image.config.v1+json", b"{}"),
        ("application/vnd.in-toto+json", b"\x1f\x8b\x08\0"),
        &cached,
    );
    push_to_origin(&origin, "app", "cached", &cached).await;
    push_to_origin(&origin, "app", "disguised", &disguised).await;
    assert_eq!(pull(&client, "hub/app", "cached").await.0, 200);
    put_policy(&client, "hub", json!({"signed-by": KEY})).await;
    assert_eq!(pull(&client, "hub/app", "disguised").await.0, 403);
    put_policy(&client, "hub", json!({"unsigned": "refuse"})).await;
    assert_eq!(pull(&client, "hub/app", "cached").await.0, 403);
}

/// Returns a model in Docker's format with 163 shards, the last of which is `last`.
fn sharded_model(last: Bytes) -> Image {
    let shards = (0..162).map(|seed| random_bytes(seed, 2000)).chain([last]);
    let mut model = Image::with_config(&json!({"rootfs": {"type": "rootfs"}}), shards.collect());
    let manifest = String::from_utf8_lossy(&model.manifest)
        .replace(
            "oci.image.config.v1+json",
            "docker.ai.model.config.v0.1+json",
        )
        .replace("oci.image.layer.v1.tar", "docker.ai.safetensors");
    (model.digest, model.manifest) = (sha256(manifest.as_bytes()), manifest.into());
    model
}

#[tokio::test(flavor = "multi_thread")]
async fn region_classifies_a_sharded_model_without_its_layers() {
    let mut cluster = Cluster::start(3).await;
    let (client, remote) = (cluster.client(0), cluster.client(2));
    put_policy(
        &client,
        "eu",
        json!({"regions": "r1", "ack": 1, "findings": "high"}),
    )
    .await;
    let gzip = Bytes::from_static(b"\x1f\x8b\x08 and the rest of an archive");
    for (tag, last, status) in [
        ("model", random_bytes(200, 2000), 200),
        ("disguised", gzip, 403),
    ] {
        assert_eq!(
            client
                .push("eu/m", tag, &sharded_model(last))
                .await
                .unwrap(),
            201
        );
        assert_eq!(client.manifest("eu/m", tag).await.unwrap().status(), status);
    }
    // The results precede this write in the log.
    put_policy(&client, "other", json!({"ack": 1})).await;
    cluster.kill(0);
    for (tag, status) in [("model", 200), ("disguised", 403)] {
        eventually(tag, TIMEOUT, || async {
            (remote.manifest("eu/m", tag).await.ok()?.status() == status).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn builds_work_and_deployments_stay_blocked() {
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, pack) = (cluster.client(0), "go-containerregistry");
    put_policy(&admin, "team", both_policies()).await;
    let builder = create_robot(&admin, "builder", "team/*:pull,push").await;
    let other = create_robot(&admin, "other", "team/*:pull,push").await;
    let (old, new) = (Image::small("old"), Image::small("new"));
    for image in [&old, &new] {
        assert_eq!(builder.push("team/app", "v1", image).await.unwrap(), 201);
    }
    for (client, method, agent, expected) in [
        (&builder, Method::GET, "crane/v0.22.1", 200),
        (&builder, Method::GET, PODMAN, 403),
        (&builder, Method::HEAD, "docker/20.10.24 go/go1.19", 403),
        (&other, Method::HEAD, pack, 200),
        (&other, Method::GET, pack, 403),
    ] {
        assert_eq!(status(client, method, V1, agent).await, expected, "{agent}");
    }
    assert_eq!(other.push("team/app", "again", &new).await.unwrap(), 201);
    assert_eq!(status(&other, Method::GET, V1, pack).await, 200);
    cluster.stop(0);
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", "3700");
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
    let refused = builder
        .request(Method::GET, V1)
        .header("user-agent", pack)
        .send()
        .await
        .unwrap();
    assert!(
        refused
            .text()
            .await
            .unwrap()
            .contains("in the `scanners` policy")
    );
    put_policy(&admin, "team", json!({"scanners": "builder"})).await;
    assert_eq!(status(&builder, Method::GET, V1, pack).await, 200);

    let rollback = output_text(&run(command(&[
        "tag",
        "rollback",
        "team/app:v1",
        "--to",
        &old.digest.to_string(),
        "--data-dir",
    ])
    .arg(cluster.data_dir(0))));
    assert!(
        rollback.contains("pulls of team/app:v1 are blocked"),
        "{rollback}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn runnable_artifacts_are_blocked_unless_excepted() {
    let cluster = Cluster::start(1).await;
    let (admin, sif) = (cluster.client(0), [&[0; 32][..], b"SIF_MAGIC"].concat());
    put_policy(&admin, "team", json!({"findings": "high"})).await;
    let artifacts: [(&str, &str, &[u8]); 4] = [
        ("team/a", "application/wasm", b"packed"),
        ("team/b", "text/plain", b"\0asm\x01"),
        ("team/c", "text/plain", &sif),
        ("team/d", "text/plain", b"text"),
    ];
    for (name, kind, content) in artifacts {
        let image = Image::with_media_types(
            ("application/x.example", b"{}"),
            (kind, content),
            &Image::small("subject"),
        );
        assert_eq!(admin.push(name, "v1", &image).await.unwrap(), 201);
    }
    let expect = async |statuses: [u16; 4]| {
        for ((name, ..), status) in artifacts.iter().zip(statuses) {
            assert_eq!(
                admin.manifest(name, "v1").await.unwrap().status(),
                status,
                "{name}"
            );
        }
    };
    expect([403, 403, 403, 200]).await;
    put_policy(&admin, "team", json!({"excepted": "wasm:2199-01-01"})).await;
    expect([200, 200, 403, 200]).await;
}
