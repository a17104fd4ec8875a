//! The health of a bucket, and the classification of the errors that a mock S3 server on loopback
//! returns.

use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::{Method, StatusCode, Uri};
use tempfile::TempDir;
use tokio::time::{Instant, advance, sleep};

use crate::blobs::object_storage::bucket::Bucket;
use crate::blobs::object_storage::connect::s3_client_builder;
use crate::blobs::object_storage::connect_tests::address;
use crate::blobs::object_storage::health::{Health, Operation};
use crate::blobs::object_storage::store_error::StoreError;
use crate::model::oci::{Algorithm, Digest};
use crate::util::tasks::Tasks;

const SECOND: Duration = Duration::from_secs(1);

fn digest(n: u8) -> Digest {
    Digest::of(Algorithm::Sha256, &[n])
}

fn denied() -> io::Result<()> {
    Err(StoreError::new("AccessDenied", "403 Forbidden: AccessDenied").into())
}

/// Returns whether reads, writes and deletes are failing.
fn failing(health: &Health) -> [bool; 3] {
    let status = health.status();
    [status.read, status.write, status.delete].map(|operation| operation.unwrap().failing)
}

async fn probe(health: &Health, operation: Operation, result: io::Result<()>) {
    health.probe(operation, async { result }).await;
    advance(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn operation_fails_only_after_probes_confirm() {
    for operation in Operation::ALL {
        let health = Health::default();
        for _ in 0..5 {
            probe(&health, operation, denied()).await;
            probe(&health, operation, denied()).await;
            assert_eq!(failing(&health), [false; 3]);
            probe(&health, operation, Ok(())).await;
        }
        for _ in 0..4 {
            probe(&health, operation, denied()).await;
        }
        assert_eq!(
            failing(&health),
            Operation::ALL.map(|other| other == operation)
        );
        let is_writable = health.check_writable().is_ok();
        assert_eq!(is_writable, operation != Operation::Write);
        probe(&health, operation, Ok(())).await;
        assert_eq!(failing(&health), [false; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn bad_objects_are_reported_but_do_not_fail_the_bucket() {
    let health = Health::default();
    for n in 0..10 {
        health.record(Operation::Read, (&digest(n), 0), Instant::now(), &denied());
        health.record(Operation::Write, (&digest(0), 0), Instant::now(), &denied());
        health.record(
            Operation::Delete,
            (&digest(0), 0),
            Instant::now(),
            &denied(),
        );
        advance(SECOND).await;
    }
    assert_eq!(failing(&health), [false; 3]);
    assert!(health.check_breaker().is_ok());
    let read = health.status().read.unwrap();
    assert_eq!(
        (read.failures, &*read.last_error_code),
        (10, "AccessDenied")
    );
}

#[tokio::test(start_paused = true)]
async fn small_writes_do_not_hide_a_store_that_rejects_every_large_one() {
    let health = Health::default();
    let write = |n, bytes, result: io::Result<()>| {
        health.record(
            Operation::Write,
            (&digest(n), bytes),
            Instant::now(),
            &result,
        );
    };
    for push in 0..3 {
        write(push, 2 << 20, denied());
        write(100 + push, 500, Ok(()));
        advance(2 * SECOND).await;
    }
    assert_eq!(failing(&health), [false, true, false]);
    write(0, 2 << 20, Ok(()));
    assert_eq!(failing(&health), [false; 3]);
}

#[tokio::test(start_paused = true)]
async fn repeated_blob_write_failures_override_probe() {
    let health = Health::default();
    let fail = |n| health.record(Operation::Write, (&digest(n), 0), Instant::now(), &denied());
    (0..3).for_each(fail);
    assert_eq!(failing(&health), [false; 3], "one push in a brief outage");
    advance(5 * SECOND).await;
    fail(0);
    probe(&health, Operation::Write, Ok(())).await;
    assert_eq!(failing(&health), [false, true, false]);
    assert!(health.check_writable().is_ok(), "a blob may still succeed");
    advance(60 * SECOND).await;
    fail(0);
    assert_eq!(failing(&health), [false; 3]);
}

#[tokio::test(start_paused = true)]
async fn circuit_breaker_stays_open_until_probe_succeeds() {
    let health = Health::default();
    let started = Instant::now();
    advance(12 * SECOND).await;
    health.record(Operation::Read, (&digest(0), 0), started, &denied());
    for _ in 0..5 {
        let hang = async {
            sleep(12 * SECOND).await;
            assert!(health.check_breaker().is_err());
            denied()
        };
        health.probe(Operation::Read, hang).await;
        advance(2 * SECOND).await;
    }
    probe(&health, Operation::Read, Ok(())).await;
    assert!(health.check_breaker().is_ok());
}

#[tokio::test(start_paused = true)]
async fn redirects_stop_at_the_first_failure_and_resume_after_a_probe() {
    let health = Health::default();
    assert!(!health.allows_redirects(), "nothing is known yet");
    for operation in Operation::ALL {
        probe(&health, Operation::Read, Ok(())).await;
        assert!(health.allows_redirects());
        health.record(operation, (&digest(0), 0), Instant::now(), &denied());
        assert_eq!(health.allows_redirects(), operation == Operation::Delete);
    }
}

type Respond = Box<dyn Fn(&Method, &str) -> (u16, String) + Send>;

struct Mock {
    bucket: Bucket,
    respond: Arc<Mutex<Respond>>,
    _dir: TempDir,
}

impl Mock {
    async fn start() -> Mock {
        let respond: Respond = Box::new(|_, _| (200, String::new()));
        let respond = Arc::new(Mutex::new(respond));
        let shared = respond.clone();
        let router = axum::Router::new().fallback(move |method: Method, uri: Uri| {
            let (status, body) = (shared.lock().unwrap())(&method, uri.path());
            let headers = [
                ("etag", "\"1\""),
                ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT"),
            ];
            async move { (StatusCode::from_u16(status).unwrap(), headers, body) }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let tasks = Tasks::new();
        tasks.spawn(async { axum::serve(listener, router).await.unwrap() });
        let address = address(Some(endpoint.as_str()));
        let env = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        let env = env.map(|name| (name.to_owned(), "test".to_owned())).into();
        let objects = Arc::new(s3_client_builder(&address, &env).unwrap().build().unwrap());
        let dir = tempfile::tempdir().unwrap();
        let unfinished = dir.path().join("unfinished");
        let name = address.to_string();
        let bucket = Bucket::new(name, objects, "eu".into(), unfinished, &tasks);
        Mock {
            bucket: bucket.unwrap(),
            respond,
            _dir: dir,
        }
    }

    fn respond(&self, respond: impl Fn(&Method, &str) -> (u16, String) + Send + 'static) {
        *self.respond.lock().unwrap() = Box::new(respond);
    }

    fn always(&self, status: u16, body: &str) {
        let body = body.to_owned();
        self.respond(move |_, _| (status, body.clone()));
    }
}

fn xml(code: &str, message: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>")
}

#[tokio::test]
async fn only_store_404_means_missing_object() {
    let (mock, digest) = (Mock::start().await, digest(0));
    let bucket = &mock.bucket;
    mock.always(404, &xml("NoSuchKey", "No such key"));
    assert_eq!(bucket.size(&digest).await.unwrap(), None);
    let read = bucket.read(&digest, 0..1).await.unwrap_err();
    assert_eq!(read.kind(), io::ErrorKind::NotFound);
    let listing = bucket.list_shard(0).await.map(drop).unwrap_err();
    assert_eq!(listing.kind(), io::ErrorKind::HostUnreachable);

    for (body, expected) in [
        (&*xml("NoSuchBucket", "No such bucket"), "NoSuchBucket"),
        ("404 page not found\n", "404 page not found"),
        ("", "404 Not Found"),
    ] {
        let mock = Mock::start().await;
        mock.always(404, body);
        let errors = [
            mock.bucket.read(&digest, 0..1).await.unwrap_err(),
            mock.bucket.list_shard(0).await.map(drop).unwrap_err(),
            mock.bucket.size(&digest).await.unwrap_err(),
        ];
        for error in errors {
            assert_eq!(error.kind(), io::ErrorKind::HostUnreachable, "{error}");
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}

#[tokio::test]
async fn errors_show_the_code_and_message_but_no_credentials() {
    let signature_error = "<Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
        <AWSAccessKeyId>hidden</AWSAccessKeyId><CanonicalRequest>x-amz-security-token:hidden</CanonicalRequest></Error>";
    for (body, expected) in [
        (signature_error, "SignatureDoesNotMatch: Check your key."),
        (
            &*xml("InvalidAccessKeyId", "Key AKIA0000000000000000 is unknown"),
            "InvalidAccessKeyId: Key [redacted] is unknown",
        ),
        (
            "blocked https://store.test/x?sig=hidden and /x?X-Amz-Signature=hidden",
            "blocked [redacted] and [redacted] (127.0.0.1:",
        ),
        ("<html>hidden</html>", "403 Forbidden (127.0.0.1:"),
    ] {
        let mock = Mock::start().await;
        mock.always(403, body);
        mock.bucket.probe(Operation::Read).await;
        let error = mock.bucket.health.status().read.unwrap().last_error;
        assert!(error.contains(expected), "{error}");
        assert!(!error.contains("hidden"), "{error}");
    }
}

#[tokio::test]
async fn denied_deletes_are_reported_and_do_not_fail_the_write_probe() {
    let mock = Mock::start().await;
    let written = Arc::new(Mutex::new(Vec::<String>::new()));
    let paths = written.clone();
    // Like Google's store, this one also denies overwrites.
    mock.respond(move |method, path| {
        let mut paths = paths.lock().unwrap();
        match method.as_str() {
            "PUT" if paths.iter().any(|known| known == path) => (403, xml("AccessDenied", "No")),
            "PUT" => {
                paths.push(path.to_owned());
                (200, String::new())
            }
            "POST" => {
                let error = "<Key>eu/probe</Key><Code>AccessDenied</Code><Message>No</Message>";
                (
                    200,
                    format!("<DeleteResult><Error>{error}</Error></DeleteResult>"),
                )
            }
            _ => (200, "probe".to_owned()),
        }
    });
    for operation in [Operation::Write, Operation::Delete, Operation::Write] {
        mock.bucket.probe(operation).await;
    }
    let status = mock.bucket.health.status();
    assert_eq!(status.write.unwrap().failures, 0);
    assert_eq!(status.delete.unwrap().last_error_code, "AccessDenied");
    // Earlier releases read only `node` and the directories of digest algorithms.
    let written = written.lock().unwrap();
    assert_eq!(written.len(), 2);
    let is_probe = |path: &String| path.starts_with("/images/eu/probe");
    assert!(written.iter().all(is_probe));
}
