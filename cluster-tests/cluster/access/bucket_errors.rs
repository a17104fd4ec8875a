//! A bucket that quotes the credentials of each request in its errors. None of them may reach a
//! command's output, a node's log or an API response.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use roadstead::util::tasks::Tasks;
use tokio::net::TcpListener;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);
/// Short and in lowercase, so that they look like ordinary words.
const CREDENTIALS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "keyid"),
    ("AWS_SECRET_ACCESS_KEY", "secretkey"),
    ("AWS_SESSION_TOKEN", "session-token-of-the-test"),
];

/// Where an error response quotes the request.
#[derive(Clone, Copy, Debug)]
enum Echo {
    /// In elements of its own, as S3 does.
    Elements,
    Message,
    /// In plain text, as a proxy might.
    Text,
    /// In a listing that cannot be parsed.
    Malformed,
    /// In an error document with the status 200.
    FalseSuccess,
}

/// Stores objects until `echo` is set, and then fails every request.
#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    echo: Option<Echo>,
}

type SharedBucket = Arc<Mutex<Bucket>>;

fn error(status: StatusCode, code: &str, rest: &str) -> Response {
    (status, format!("<Error><Code>{code}</Code>{rest}</Error>")).into_response()
}

async fn respond(
    State(bucket): State<SharedBucket>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut bucket = bucket.lock().unwrap();
    let header = |name| headers[name].to_str().unwrap();
    let (authorization, token) = (header("authorization"), header("x-amz-security-token"));
    let key_id = authorization.split(['=', '/']).nth(1).unwrap();
    let quote = format!("token {token} of key {key_id} in {authorization}");
    let denied = |rest: String| error(StatusCode::BAD_REQUEST, "ExpiredToken", &rest);
    match bucket.echo {
        Some(Echo::Elements) => return denied(format!("<Token-0>{quote}</Token-0>")),
        Some(Echo::Message) => return denied(format!("<Message>{quote}</Message>")),
        Some(Echo::Text) => {
            return (StatusCode::FORBIDDEN, format!("ExpiredToken {quote}")).into_response();
        }
        Some(Echo::Malformed) => {
            let listing = format!(
                "<ListBucketResult><Contents><Size>{quote}</Size></Contents></ListBucketResult>"
            );
            return listing.into_response();
        }
        Some(Echo::FalseSuccess) => {
            return error(
                StatusCode::OK,
                "ExpiredToken",
                &format!("<Message>{quote}</Message>"),
            );
        }
        None => {}
    }
    let version = [
        ("etag", "\"1\""),
        ("last-modified", "Fri, 01 Jan 2027 00:00:00 GMT"),
    ];
    match (method, bucket.objects.get(uri.path()).cloned()) {
        (Method::PUT, _) => {
            bucket.objects.insert(uri.path().to_owned(), body);
            version.into_response()
        }
        (Method::GET, _) if uri.query().is_some() => "<ListBucketResult/>".into_response(),
        (Method::GET | Method::HEAD, Some(object)) => (version, object).into_response(),
        (Method::POST, _) => "<DeleteResult/>".into_response(),
        _ => error(StatusCode::NOT_FOUND, "NoSuchKey", ""),
    }
}

async fn start_bucket() -> (SharedBucket, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let bucket = SharedBucket::default();
    let routes = Router::new().fallback(respond).with_state(bucket.clone());
    Tasks::new().spawn(async move { axum::serve(listener, routes).await.unwrap() });
    (bucket, endpoint)
}

#[track_caller]
fn assert_no_credential(source: &str, text: &str) {
    for (name, value) in CREDENTIALS {
        assert!(!text.contains(value), "{source} has {name}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_print_no_credential_from_a_bucket_error() {
    let ((bucket, endpoint), cluster) = (start_bucket().await, Cluster::start(1).await);
    let server = cluster.servers();
    let run = async |line: &str| {
        let mut command = command(&Vec::from_iter(line.split(' ')));
        command.envs(CREDENTIALS).env("AWS_ENDPOINT_URL", &endpoint);
        command.env("ROADSTEAD_SERVER", &server);
        let output = tokio::process::Command::from(command)
            .output()
            .await
            .unwrap();
        assert!(!output.status.success(), "{line}: {}", output_text(&output));
        output_text(&output)
    };
    for echo in [Echo::Elements, Echo::Message, Echo::Text] {
        bucket.lock().unwrap().echo = Some(echo);
        for line in ["import", "backup create", "backup list", "backup verify"] {
            let text = run(&format!("{line} s3://old/registry")).await;
            assert!(text.contains("ExpiredToken"), "{line}, {echo:?}: {text}");
            assert_no_credential(&format!("{line}, {echo:?}"), &text);
        }
    }
    for (echo, expected) in [
        (Echo::Malformed, "response is malformed"),
        (Echo::FalseSuccess, "ExpiredToken"),
    ] {
        bucket.lock().unwrap().echo = Some(echo);
        let text = run("import s3://old/registry").await;
        assert!(text.contains(expected), "{echo:?}: {text}");
        assert_no_credential(&format!("{echo:?}"), &text);
    }
    // An export refuses a bucket as its target, so it sends no credential.
    assert_no_credential("export", &run("export s3://old/registry").await);

    let reports = cluster
        .client(0)
        .json("/api/v1/transfers")
        .await
        .unwrap()
        .to_string();
    assert!(reports.contains("ExpiredToken"), "{reports}");
    assert_no_credential("the report of the import", &reports);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_reports_no_credential_from_a_bucket_error() {
    let (bucket, endpoint) = start_bucket().await;
    let store = [
        ("ROADSTEAD_BLOBS__STORE", "s3://images/r1"),
        ("ROADSTEAD_BLOBS__ENDPOINT", &endpoint),
        ("ROADSTEAD_LOG__LEVEL", "debug"),
    ];
    let cluster = Cluster::start_with(1, &[&store[..], &CREDENTIALS].concat()).await;
    let client = cluster.client(0);
    let pushed = client.push("team/app", "v1", &Image::small("stored")).await;
    assert_eq!(pushed.unwrap(), 201);

    bucket.lock().unwrap().echo = Some(Echo::Message);
    let image = Image::small("refused");
    let upload = format!("/v2/team/app/blobs/uploads/?digest={}", image.digest);
    let refused = client
        .request(Method::POST, &upload)
        .body(image.manifest.clone());
    let refused = refused.send().await.unwrap();
    assert_eq!(refused.status(), 503);
    assert_no_credential("the client's error", &refused.text().await.unwrap());
    let status = eventually("the status has the bucket's error", TIMEOUT, || async {
        let status = cluster.status(0).await?.to_string();
        status.contains("ExpiredToken").then_some(status)
    })
    .await;
    assert_no_credential("the status", &status);
    let metrics = reqwest::get(format!("http://{}/metrics", cluster.ops(0))).await;
    assert_no_credential("the metrics", &metrics.unwrap().text().await.unwrap());
    let log = eventually("the log has the bucket's error", TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(0)).unwrap();
        log.contains("ExpiredToken").then_some(log)
    })
    .await;
    assert_no_credential("the log", &log);
}
