//! Keyless signatures: the three formats, and the reason for each refusal.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::{Client, Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead, run_line};
use crate::harness::keyless::{artifact, fixture, push_signed, signer};
use crate::harness::scanner::pull;
use crate::harness::signer::Signer;

const PATH: &str = "/api/v1/signers/release";

/// Expects a refusal that contains `reason`, or success if it is empty.
async fn expect(client: &Client, repository: &str, reason: &str) {
    let (status, _, body) = pull(client, repository, "v1").await;
    assert!(
        status == if reason.is_empty() { 200 } else { 403 } && body.contains(reason),
        "{repository}: expected {reason:?}, got {status} {body}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn each_format_is_served_and_each_mismatch_has_its_reason() {
    let cluster = Cluster::start(1).await;
    let (admin, image) = (cluster.client(0), artifact("image"));
    let set = async |change: Value| expect_ok(call(&admin, Method::PUT, PATH, &change).await);
    put_policy(&admin, "team", json!({"unsigned": "refuse"})).await;
    for (format, root) in [
        ("provenance", "root without logs"),
        ("tag", "root"),
        ("bundle", "root"),
    ] {
        let (repository, mut valid) = (format!("team/{format}"), signer());
        (valid["trusted_root"], valid["provenance"]) = (fixture(root), json!(true));
        push_signed(&admin, &repository, &image, &artifact(format)).await;
        set(valid.clone()).await;
        for (change, reason) in [
            (
                json!({"identity": "https://github.com/acme/app"}),
                "the identity",
            ),
            (json!({"issuer": "https://ci.example.co"}), "the issuer"),
            (
                json!({"source_repository": "https://github.com/acme/ap"}),
                "the source repository",
            ),
            (
                json!({"trusted_root": fixture("other root")}),
                "unknown authority",
            ),
        ] {
            expect(&admin, &repository, "").await;
            assert!(
                set(change).await["effects"]
                    .to_string()
                    .contains(&format!("{repository}:v1"))
            );
            expect(&admin, &repository, reason).await;
            set(valid.clone()).await;
        }
        let other = format!("{repository}/other");
        push_signed(&admin, &other, &Image::small("other"), &artifact(format)).await;
        expect(&admin, &other, "another digest").await;
    }
    // This root has a log, so a timestamp is not enough.
    expect(&admin, "team/provenance", "transparency log").await;
    for (n, (field, value)) in [
        ("/dsseEnvelope/signatures/0/sig", json!("AAAA")),
        ("/dsseEnvelope/payloadType", json!("text/plain")),
        (
            "/verificationMaterial/tlogEntries/0/integratedTime",
            json!("9999999999"),
        ),
        (
            "/verificationMaterial/tlogEntries/0/inclusionProof/treeSize",
            json!("3"),
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let mut signature = artifact("bundle");
        let mut bundle: Value = serde_json::from_slice(&signature.blobs[1].1).unwrap();
        *bundle.pointer_mut(field).unwrap() = value;
        let bundle = bundle.to_string();
        signature.blobs[1] = (sha256(bundle.as_bytes()), bundle.into());
        push_signed(&admin, &format!("team/{n}"), &image, &signature).await;
        expect(&admin, &format!("team/{n}"), "is invalid").await;
    }

    let roots =
        ["root", "root without logs"].map(|name| fixture(name).as_str().unwrap().to_owned());
    set(json!({"trusted_root": format!("\u{feff}{}", roots.join("\r\n")), "provenance": false}))
        .await;
    expect(&admin, "team/provenance", "not a signature").await;
    for change in ["signer remove release", "signer add release --prefix other"] {
        let text = run_line(&cluster, change, false);
        assert!(text.contains("every pull from team"), "{text}");
    }
    run_line(&cluster, "signer add release --prefix other --yes", true);
    expect(&admin, "team/bundle", "no key or signer").await;
    run_line(&cluster, "signer add release --prefix team", true);

    expect_success(&roadstead(
        &cluster,
        &["signer", "add", "release", "--provenance", "-o", "json"],
    ));
    expect(&admin, "team/provenance", "").await;

    let key = Signer::new();
    admin.push("team/app", "v1", &image).await.unwrap();
    key.sign_by_tag(&admin, &image).await;
    expect(&admin, "team/app", "not signed").await;
    let (attested, tag) = (
        "team/attested",
        format!("sha256-{}.att", image.digest.hex()),
    );
    for (tag, image) in [("v1", &image), (&tag, &Image::small("attestation"))] {
        admin.push(attested, tag, image).await.unwrap();
    }
    expect(&admin, attested, "`.att` tag are not read").await;
    for prefix in ["team", "team/tag"] {
        put_policy(&admin, prefix, json!({"signed-by": key.key})).await;
    }
    expect(&admin, "team/app", "").await;
    expect(&admin, "team/bundle", "").await;
    expect(&admin, "team/tag", "not signed").await;
    expect_ok(call(&admin, Method::DELETE, PATH, &Value::Null).await);
    expect(&admin, "team/bundle", "not signed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_admits_only_signed_images_and_verifies_them_offline() {
    let (mut origin, mut cache) = tokio::join!(Cluster::start(1), Cluster::start(1));
    push_signed(
        &origin.client(0),
        "good",
        &artifact("image"),
        &artifact("bundle"),
    )
    .await;
    push_signed(
        &origin.client(0),
        "bad",
        &Image::small("bad"),
        &artifact("bundle"),
    )
    .await;
    let (admin, url) = (cache.client(0), format!("http://{}", origin.registry(0)));
    let file = json!({"configuration": {"upstreams": {"team": {"registry": url}}, "signers": {"release": signer()}}});
    expect_ok(call(&admin, Method::POST, "/api/v1/configuration", &file).await);
    expect(&admin, "team/bad", "another digest").await;
    expect(&admin, "team/good", "").await;
    put_policy(&admin, "team", json!({"unsigned": "refuse"})).await;
    origin.kill(0);
    cache.stop(0);
    cache.run(0);
    cache.wait_ready(std::time::Duration::from_secs(60)).await;
    expect(&admin, "team/good", "").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_signature_with_the_signers_identity_marks_its_root_as_outdated() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.client(0);
    let root = |name: &str| serde_json::from_str::<Value>(fixture(name).as_str().unwrap()).unwrap();
    put_policy(&admin, "team", json!({"unsigned": "refuse"})).await;
    for (case, rotated, identity, reason) in [
        (
            "a new CA, and the signature of another identity",
            "certificateAuthorities",
            "ann@example.com",
            "unknown authority",
        ),
        ("a new CA", "certificateAuthorities", "*", "outdated"),
        ("a new transparency log", "tlogs", "*", "outdated"),
        (
            "a new certificate transparency log",
            "ctlogs",
            "*",
            "outdated",
        ),
        (
            "a new timestamp authority, which the signature does not need",
            "timestampAuthorities",
            "*",
            "",
        ),
    ] {
        let (mut stored, mut spec) = (root("root"), signer());
        stored[rotated] = root("other root")[rotated].take();
        (spec["identity"], spec["trusted_root"]) = (json!(identity), json!({"file": "root.json"}));
        let file = cluster.dir().join("signers.yaml");
        std::fs::write(cluster.dir().join("root.json"), stored.to_string()).unwrap();
        std::fs::write(&file, json!({"signers": {"release": spec}}).to_string()).unwrap();
        expect_success(&roadstead(
            &cluster,
            &["apply", "--yes", "-o", "json", "-f", file.to_str().unwrap()],
        ));
        push_signed(&admin, "team/app", &artifact("image"), &artifact("bundle")).await;
        let warnings = cluster.status(0).await.unwrap()["warnings"].to_string();
        expect(&admin, "team/app", reason).await;
        assert_eq!(
            warnings.contains("signer release"),
            reason == "outdated",
            "{case}"
        );
    }
    assert!(
        admin.json("/api/v1/signers").await.unwrap()["newest_authority_ms"]["release"].is_u64()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_root_needs_no_urls_and_one_that_has_ended_gets_a_warning() {
    let cluster = Cluster::start(1).await;
    let admin = cluster.client(0);
    put_policy(&admin, "team", json!({"unsigned": "refuse"})).await;
    push_signed(&admin, "team/app", &artifact("image"), &artifact("bundle")).await;
    let has_warning = async |root: &Value| {
        let mut settings = signer();
        settings["trusted_root"] = json!(root.to_string());
        let response = expect_ok(call(&admin, Method::PUT, PATH, &settings).await);
        response.to_string().contains("authorities have ended")
    };
    let mut root: Value = serde_json::from_str(fixture("root").as_str().unwrap()).unwrap();
    for (list, field) in [
        ("certificateAuthorities", "uri"),
        ("timestampAuthorities", "uri"),
        ("tlogs", "baseUrl"),
        ("ctlogs", "baseUrl"),
    ] {
        root[list][0]
            .as_object_mut()
            .unwrap()
            .remove(field)
            .unwrap();
    }
    assert!(!has_warning(&root).await);
    expect(&admin, "team/app", "").await;

    let current = root["certificateAuthorities"][0].clone();
    let mut ended = current.clone();
    ended["validFor"] = json!({"start": "2020-06-01T00:00:00Z", "end": "2021-01-01T00:00:00Z"});
    root["certificateAuthorities"] = json!([current, ended]);
    assert!(!has_warning(&root).await);
    root["certificateAuthorities"] = json!([ended]);
    assert!(has_warning(&root).await);
}
