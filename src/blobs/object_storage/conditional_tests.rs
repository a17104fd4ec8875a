//! The requests and errors of the arbiter's clients, against a scripted server on loopback.

use bytes::Bytes;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::blobs::object_storage::backend::{Access, Address};
use crate::blobs::object_storage::conditional::ConditionalBucket;
use crate::blobs::object_storage::connect::{Purpose, connect_for};
use crate::util::conditional_store::{ConditionalStore, MAX_OBJECT_BYTES, Version, WriteError};

const SCHEMES: [&str; 3] = ["s3", "az", "gs"];
const CREDENTIAL: &str = "dummycredential";
const ENVIRONMENT: [(&str, &str); 6] = [
    ("AWS_ACCESS_KEY_ID", CREDENTIAL),
    ("AWS_SECRET_ACCESS_KEY", "test"),
    // This setting is meant for the store of the blobs.
    ("AWS_CONDITIONAL_PUT", "disabled"),
    ("AZURE_STORAGE_ACCOUNT_NAME", "test"),
    ("AZURE_STORAGE_TOKEN", CREDENTIAL),
    (
        "GOOGLE_SERVICE_ACCOUNT_KEY",
        r#"{"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#,
    ),
];

async fn start(scheme: &str) -> (ConditionalBucket, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let address = Address {
        url: format!("{scheme}://third/cluster").parse().unwrap(),
        access: Access {
            endpoint: Some(endpoint.parse().unwrap()),
            ..Access::default()
        },
    };
    let env = ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let connected = connect_for(Purpose::Arbiter, &address, &env.into()).unwrap();
    (ConditionalBucket::new(&address, connected), listener)
}

/// Responds to one request, and returns its head in lowercase.
async fn respond(listener: &TcpListener, status: u16, body: &str) -> String {
    let mut stream = BufReader::new(listener.accept().await.unwrap().0);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
    }
    let head = head.to_lowercase();
    let length = head
        .lines()
        .find_map(|line| line.strip_prefix("content-length: "));
    let mut content = vec![0u8; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut content).await.unwrap();
    let response = format!(
        "HTTP/1.1 {status} Status\r\nconnection: close\r\netag: \"e1\"\r\nx-goog-generation: 7\r\n\
         last-modified: Fri, 01 Jan 2027 00:00:00 GMT\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    // The client may stop reading a large body.
    let _ = stream.write_all(response.as_bytes()).await;
    head
}

fn error_body(code: &str) -> String {
    format!("<Error><Code>{code}</Code><Message>see {CREDENTIAL}</Message></Error>")
}

#[tokio::test]
async fn every_write_has_the_condition_of_its_store() {
    for (scheme, create, update) in [
        ("s3", "if-none-match: *", "if-match: \"e1\""),
        ("az", "if-none-match: *", "if-match: \"e1\""),
        (
            "gs",
            "x-goog-if-generation-match: 0",
            "x-goog-if-generation-match: 7",
        ),
    ] {
        let (store, listener) = start(scheme).await;
        assert_eq!(store.location(), format!("{scheme}://third/cluster"));
        let (found, _) = tokio::join!(store.read("a"), respond(&listener, 200, "old"));
        let (content, version) = found.unwrap().unwrap();
        assert_eq!(content, "old");
        for (expected, header) in [(None, create), (Some(version), update)] {
            let write = store.write("a", Bytes::from_static(b"new"), expected);
            let (written, head) = tokio::join!(write, respond(&listener, 200, ""));
            written.unwrap();
            assert!(head.lines().any(|line| line == header), "{scheme}: {head}");
        }
        let unconditional = store.write("a", Bytes::new(), Some(Version::default()));
        assert!(matches!(unconditional.await, Err(WriteError::Failed(_))));
    }
}

#[tokio::test]
async fn only_a_failed_condition_is_a_conflict_and_no_write_is_repeated() {
    for scheme in SCHEMES {
        let (store, listener) = start(scheme).await;
        for (status, code, is_conflict) in [
            (412, "PreconditionFailed", true),
            (412, "ConditionNotMet", true),
            (409, "ConditionalRequestConflict", true),
            (409, "BlobAlreadyExists", true),
            (404, "NoSuchKey", true),
            (412, "LeaseIdMissing", false),
            (409, "BlobImmutableDueToPolicy", false),
            (404, "NoSuchBucket", false),
            (404, "ContainerNotFound", false),
            (403, "AccessDenied", false),
            (503, "SlowDown", false),
        ] {
            let version = Version {
                e_tag: Some("\"e1\"".to_owned()),
                generation: Some("7".to_owned()),
            };
            let write = store.write("a", Bytes::from_static(b"new"), Some(version));
            let body = error_body(code);
            // A repeated request would get no response, and fail with another error.
            let (written, _) = tokio::join!(write, respond(&listener, status, &body));
            match written.unwrap_err() {
                WriteError::Conflict => assert!(is_conflict, "{scheme}: {code}"),
                WriteError::Failed(error) => {
                    let text = error.to_string();
                    assert!(!is_conflict && text.contains(code), "{scheme}: {text}");
                    // The Google client has no credential here.
                    assert!(scheme == "gs" || !text.contains(CREDENTIAL), "{text}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_missing_bucket_and_a_large_object_are_errors() {
    for scheme in SCHEMES {
        let (store, listener) = start(scheme).await;
        for (status, body, is_missing) in [
            (404, error_body("NoSuchKey"), true),
            (404, error_body("BlobNotFound"), true),
            (404, error_body("NoSuchBucket"), false),
            (404, error_body("ContainerNotFound"), false),
            (404, String::new(), false),
            (200, "x".repeat(MAX_OBJECT_BYTES + 1), false),
        ] {
            let (found, _) = tokio::join!(store.read("a"), respond(&listener, status, &body));
            assert_eq!(
                found.ok(),
                is_missing.then_some(None),
                "{scheme}: {body:.60}"
            );
        }
    }
}

#[tokio::test]
async fn the_error_of_a_missing_bucket_says_to_create_it() {
    for scheme in SCHEMES {
        let (store, listener) = start(scheme).await;
        for (status, code, is_missing) in [
            (404, "NoSuchBucket", true),
            (404, "ContainerNotFound", true),
            (403, "AccessDenied", false),
        ] {
            let body = error_body(code);
            let (found, _) = tokio::join!(store.read("a"), respond(&listener, status, &body));
            let write = store.write("a", Bytes::from_static(b"new"), None);
            let (written, _) = tokio::join!(write, respond(&listener, status, &body));
            for text in [
                found.unwrap_err().to_string(),
                written.unwrap_err().to_string(),
            ] {
                assert_eq!(text.contains("create it"), is_missing, "{scheme}: {text}");
            }
        }
    }
}
