//! An ECR upstream obtains its own password. The registry and its API are loopback mocks, and the
//! key is a dummy.

use std::future::ready;

use aws_lc_rs::hmac;
use axum::Router;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderMap, StatusCode, Uri};
use serde_json::json;

use crate::harness::client::{Image, media_type, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, expect_success, output_text, roadstead};
use crate::harness::images::run;
use crate::harness::migration::serve;

const SECRET_KEY: &str = "dummy-secret";
const TOKEN: &str = "QVdTOmR1bW15";

/// Serves `GetAuthorizationToken`, verifying Signature Version 4 independently of the client.
async fn issue_token(headers: HeaderMap, body: Bytes) -> (StatusCode, String) {
    let header = |name: &str| headers[name].to_str().unwrap();
    let signed = "content-type;host;x-amz-content-sha256;x-amz-date;x-amz-target";
    let lines: Vec<String> = signed
        .split(';')
        .map(|name| format!("{name}:{}", header(name)))
        .collect();
    let request = format!(
        "POST\n/\n\n{}\n\n{signed}\n{}",
        lines.join("\n"),
        sha256(&body).hex()
    );
    let time = header("x-amz-date");
    let scope = format!("{}/eu-west-1/ecr/aws4_request", &time[..8]);
    let text = format!(
        "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
        sha256(request.as_bytes()).hex()
    );
    let sign = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes())
            .as_ref()
            .to_vec()
    };
    let key = scope
        .split('/')
        .fold(format!("AWS4{SECRET_KEY}").into_bytes(), sign);
    let signature = hex::encode(sign(key, &text));
    let expected = format!(
        "AWS4-HMAC-SHA256 Credential=DUMMY/{scope}, SignedHeaders={signed}, Signature={signature}"
    );
    if header("authorization") == expected {
        (
            StatusCode::OK,
            json!({"authorizationData": [{"authorizationToken": TOKEN}]}).to_string(),
        )
    } else {
        (
            StatusCode::BAD_REQUEST,
            json!({"__type": "InvalidSignatureException"}).to_string(),
        )
    }
}

fn respond(image: &Image, path: &str, headers: &HeaderMap) -> Response {
    assert_eq!(headers["authorization"], format!("Basic {TOKEN}"));
    let blob = image
        .blobs
        .iter()
        .find(|(digest, _)| path.ends_with(digest.hex()));
    match (path, blob) {
        (_, Some((_, bytes))) => bytes.clone().into_response(),
        ("/v2/", _) => StatusCode::OK.into_response(),
        ("/v2/app/manifests/v1", _) => (
            [("content-type", media_type(&image.manifest))],
            image.manifest.clone(),
        )
            .into_response(),
        ("/v2/typo/manifests/v1", _) => (
            StatusCode::UNAUTHORIZED,
            json!({"errors": [{"message": "no such project"}]}).to_string(),
        )
            .into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ecr_upstream_exchanges_its_access_key_for_a_password() {
    let (cluster, image) = (Cluster::start(1).await, Image::small("ecr"));
    let api = format!(
        "http://{}",
        serve(Router::new().fallback(issue_token)).await
    );
    let served = image.clone();
    let registry = Router::new().fallback(move |uri: Uri, headers: HeaderMap| {
        ready(respond(&served, uri.path(), &headers))
    });
    let registry = format!("http://{}", serve(registry).await);
    let set_key = |secret: &str| {
        let mut set = command(&["upstream", "set", "ecr", "--registry", &registry]);
        set.args([
            "--ecr=true",
            "--ecr-region=eu-west-1",
            "--ecr-endpoint",
            &api,
        ]);
        set.args([
            "--registry-user=DUMMY",
            "-o",
            "json",
            "--server",
            &cluster.servers(),
        ]);
        expect_success(&run(set.env("ROADSTEAD_REGISTRY_PASSWORD", secret)))
    };
    let list = || String::from_utf8(roadstead(&cluster, &["upstream", "list"]).stdout).unwrap();
    let client = cluster.client(0);

    set_key("wrong");
    assert_eq!(
        client.manifest("ecr/app", "v1").await.unwrap().status(),
        503
    );
    assert!(list().contains("InvalidSignatureException"), "{}", list());

    assert_eq!(set_key(SECRET_KEY)["ecr_endpoint"], api);
    let tested = roadstead(&cluster, &["upstream", "test", "ecr"]);
    assert!(tested.status.success(), "{}", output_text(&tested));
    client.pull("ecr/app", "v1", &image).await.unwrap();

    // A repository that the upstream hides is a denial, not an outage.
    let denied = client.manifest("ecr/typo", "v1").await.unwrap();
    assert_eq!(denied.status(), 403);
    assert!(denied.text().await.unwrap().contains("no such project"));
    assert!(list().trim_end().ends_with(" -"), "{}", list());
}
