//! Test cases: invalid registry requests and their expected errors.

use bytes::Bytes;
use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::client::{Client, IMAGE_MEDIA_TYPE, Image, sha256};

/// An invalid request and its expected response.
pub struct BadRequest {
    pub description: &'static str,
    pub method: Method,
    pub path: String,
    pub headers: Vec<(&'static str, String)>,
    pub body: Bytes,
    /// The acceptable statuses.
    pub status: &'static [u16],
    /// The expected OCI error code, or empty to accept any.
    pub code: &'static str,
}

fn bad_request(
    description: &'static str,
    method: Method,
    path: impl Into<String>,
    status: &'static [u16],
    code: &'static str,
) -> BadRequest {
    BadRequest {
        description,
        method,
        path: path.into(),
        headers: Vec::new(),
        body: Bytes::new(),
        status,
        code,
    }
}

impl BadRequest {
    fn header(mut self, name: &'static str, value: impl Into<String>) -> BadRequest {
        self.headers.push((name, value.into()));
        self
    }

    fn body(mut self, body: impl Into<Bytes>) -> BadRequest {
        self.body = body.into();
        self
    }
}

pub fn names() -> Vec<BadRequest> {
    let long = "a".repeat(300);
    [
        ("upper case", "/v2/Bad/tags/list".to_owned()),
        ("leading dash", "/v2/-bad/tags/list".to_owned()),
        ("trailing dot", "/v2/bad./tags/list".to_owned()),
        ("double dot", "/v2/a..b/tags/list".to_owned()),
        ("three underscores", "/v2/a___b/tags/list".to_owned()),
        ("empty component", "/v2/a//b/tags/list".to_owned()),
        ("percent-encoded slash", "/v2/a%2fb/tags/list".to_owned()),
        ("percent-encoded dots", "/v2/%2e%2e/tags/list".to_owned()),
        ("too long", format!("/v2/{long}/tags/list")),
        ("not ASCII", "/v2/caf%C3%A9/tags/list".to_owned()),
        ("a NUL", "/v2/a%00b/tags/list".to_owned()),
        ("a colon", "/v2/a:b/tags/list".to_owned()),
    ]
    .into_iter()
    .map(|(description, path)| {
        bad_request(description, Method::GET, path, &[400, 404], "NAME_INVALID")
    })
    .collect()
}

pub fn digests() -> Vec<BadRequest> {
    let hex = "a".repeat(64);
    [
        ("short", "sha256:abc".to_owned()),
        ("upper case", format!("sha256:{}", "A".repeat(64))),
        ("long", format!("sha256:{hex}a")),
        ("not hex", format!("sha256:{}", "g".repeat(64))),
        (
            "unknown algorithm",
            "md5:d41d8cd98f00b204e9800998ecf8427e".to_owned(),
        ),
        ("no algorithm", format!(":{hex}")),
        ("no hex", "sha256:".to_owned()),
        ("sha512 with a sha256's length", format!("sha512:{hex}")),
        ("upper-case algorithm", format!("SHA256:{hex}")),
        ("two colons", format!("sha256:sha256:{hex}")),
    ]
    .into_iter()
    .map(|(description, digest)| {
        bad_request(
            description,
            Method::GET,
            format!("/v2/bad/app/blobs/{digest}"),
            &[400, 404],
            "DIGEST_INVALID",
        )
    })
    .collect()
}

pub fn manifests() -> Vec<BadRequest> {
    let put = |description, body: Bytes, status, code| {
        bad_request(
            description,
            Method::PUT,
            "/v2/bad/app/manifests/v1",
            status,
            code,
        )
        .header("content-type", IMAGE_MEDIA_TYPE)
        .body(body)
    };
    let descriptor = |size: Value| json!({"mediaType": "application/octet-stream", "digest": sha256(b"x").to_string(), "size": size});
    let image = |config: Value, layers: Value| {
        Bytes::from(
            json!({"schemaVersion": 2, "mediaType": IMAGE_MEDIA_TYPE, "config": config, "layers": layers})
                .to_string(),
        )
    };
    let deep = format!("{}{}", "[".repeat(500), "]".repeat(500));
    let mut cases = vec![
        put("empty", Bytes::new(), &[400], "MANIFEST_INVALID"),
        put("not JSON", "{".into(), &[400], "MANIFEST_INVALID"),
        put("not UTF-8", vec![0xff, 0xfe].into(), &[400], "MANIFEST_INVALID"),
        put("an array", "[]".into(), &[400], "MANIFEST_INVALID"),
        put("a string", "\"x\"".into(), &[400], "MANIFEST_INVALID"),
        put("deeply nested", deep.into(), &[400], "MANIFEST_INVALID"),
        put("no config", json!({"schemaVersion": 2, "layers": []}).to_string().into(), &[400], "MANIFEST_INVALID"),
        put("layers not a list", image(descriptor(1.into()), "x".into()), &[400], "MANIFEST_INVALID"),
        put("a negative size", image(descriptor((-1).into()), json!([])), &[400], "MANIFEST_INVALID"),
        put("a huge size", image(descriptor(json!(1e300)), json!([])), &[400], "MANIFEST_INVALID"),
        put("a size that is text", image(descriptor("1".into()), json!([])), &[400], "MANIFEST_INVALID"),
        put("a bad digest inside", image(json!({"mediaType": "a/b", "digest": "sha256:zz", "size": 1}), json!([])), &[400], "MANIFEST_INVALID"),
        put("image and index at once", json!({"schemaVersion": 2, "config": descriptor(1.into()), "layers": [], "manifests": []}).to_string().into(), &[400], "MANIFEST_INVALID"),
        put("media types that disagree", json!({"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": []}).to_string().into(), &[400], "MANIFEST_INVALID"),
        put("schema 1", json!({"schemaVersion": 1, "name": "a", "fsLayers": []}).to_string().into(), &[400], "MANIFEST_INVALID"),
        put("blobs that are unknown here", image(descriptor(1.into()), json!([])), &[400], "MANIFEST_BLOB_UNKNOWN"),
        put("too large", vec![b' '; (4 << 20) + 1].into(), &[413], "SIZE_INVALID"),
    ];
    let small = Image::small("never stored");
    let other = sha256(b"another");
    cases.extend([
        bad_request(
            "a digest that is not the manifest's",
            Method::PUT,
            format!("/v2/bad/app/manifests/{other}"),
            &[400],
            "DIGEST_INVALID",
        )
        .header("content-type", IMAGE_MEDIA_TYPE)
        .body(small.manifest.clone()),
        bad_request(
            "a bad digest as reference",
            Method::PUT,
            "/v2/bad/app/manifests/sha256:zz",
            &[400],
            "DIGEST_INVALID",
        )
        .header("content-type", IMAGE_MEDIA_TYPE)
        .body(small.manifest.clone()),
        bad_request(
            "a bad tag",
            Method::PUT,
            "/v2/bad/app/manifests/.dot",
            &[400, 404],
            "TAG_INVALID",
        )
        .header("content-type", IMAGE_MEDIA_TYPE)
        .body(small.manifest.clone()),
        bad_request(
            "a tag that is too long",
            Method::PUT,
            format!("/v2/bad/app/manifests/{}", "t".repeat(129)),
            &[400, 404],
            "TAG_INVALID",
        )
        .header("content-type", IMAGE_MEDIA_TYPE)
        .body(small.manifest.clone()),
        bad_request(
            "an unknown media type",
            Method::PUT,
            "/v2/bad/app/manifests/v1",
            &[400],
            "MANIFEST_INVALID",
        )
        .header("content-type", "text/plain")
        .body(small.manifest),
    ]);
    cases
}

pub fn misses_and_methods() -> Vec<BadRequest> {
    let digest = sha256(b"not there");
    vec![
        bad_request(
            "an unknown blob",
            Method::GET,
            format!("/v2/bad/app/blobs/{digest}"),
            &[404],
            "BLOB_UNKNOWN",
        ),
        bad_request(
            "delete of an unknown blob",
            Method::DELETE,
            format!("/v2/bad/app/blobs/{digest}"),
            &[404],
            "BLOB_UNKNOWN",
        ),
        bad_request(
            "an unknown tag",
            Method::GET,
            "/v2/bad/app/manifests/none",
            &[404],
            "MANIFEST_UNKNOWN",
        ),
        bad_request(
            "an unknown manifest",
            Method::GET,
            format!("/v2/bad/app/manifests/{digest}"),
            &[404],
            "MANIFEST_UNKNOWN",
        ),
        bad_request(
            "delete of an unknown tag",
            Method::DELETE,
            "/v2/bad/app/manifests/none",
            &[404],
            "MANIFEST_UNKNOWN",
        ),
        bad_request(
            "tags of an unknown repository",
            Method::GET,
            "/v2/bad/none/tags/list",
            &[404],
            "NAME_UNKNOWN",
        ),
        bad_request(
            "a negative page",
            Method::GET,
            "/v2/bad/app/tags/list?n=-1",
            &[400, 404],
            "PAGINATION_NUMBER_INVALID",
        ),
        bad_request(
            "a page that is no number",
            Method::GET,
            "/v2/bad/app/tags/list?n=ten",
            &[400, 404],
            "PAGINATION_NUMBER_INVALID",
        ),
        bad_request(
            "a wrong method on a blob",
            Method::PUT,
            format!("/v2/bad/app/blobs/{digest}"),
            &[405],
            "UNSUPPORTED",
        ),
        bad_request(
            "a wrong method on tags",
            Method::POST,
            "/v2/bad/app/tags/list",
            &[405],
            "UNSUPPORTED",
        ),
        bad_request(
            "the health of something else",
            Method::GET,
            "/healthz?for=lunch",
            &[400],
            "UNSUPPORTED",
        ),
        bad_request(
            "an unknown path",
            Method::GET,
            "/v2/bad/app/nothing/here",
            &[404],
            "",
        ),
        bad_request(
            "an upload that never was",
            Method::GET,
            "/v2/bad/app/blobs/uploads/none",
            &[404],
            "BLOB_UPLOAD_UNKNOWN",
        ),
        bad_request(
            "bytes for an upload that never was",
            Method::PATCH,
            "/v2/bad/app/blobs/uploads/none",
            &[404],
            "BLOB_UPLOAD_UNKNOWN",
        )
        .body("x"),
        bad_request(
            "the end of an upload that never was",
            Method::PUT,
            format!("/v2/bad/app/blobs/uploads/none?digest={digest}"),
            &[404],
            "BLOB_UPLOAD_UNKNOWN",
        ),
        bad_request(
            "cancel of an upload that never was",
            Method::DELETE,
            "/v2/bad/app/blobs/uploads/none",
            &[404],
            "BLOB_UPLOAD_UNKNOWN",
        ),
        bad_request(
            "a monolithic upload with another digest",
            Method::POST,
            format!("/v2/bad/app/blobs/uploads/?digest={digest}"),
            &[400],
            "DIGEST_INVALID",
        )
        .body("x"),
        bad_request(
            "a monolithic upload with no digest's grammar",
            Method::POST,
            "/v2/bad/app/blobs/uploads/?digest=zz",
            &[400],
            "DIGEST_INVALID",
        )
        .body("x"),
        bad_request(
            "an unknown digest algorithm",
            Method::POST,
            "/v2/bad/app/blobs/uploads/?digest-algorithm=md5",
            &[400],
            "DIGEST_INVALID",
        ),
    ]
}

/// Starts an upload and returns its location.
pub async fn start_upload(client: &Client) -> String {
    let response = client
        .request(Method::POST, "/v2/bad/app/blobs/uploads/")
        .send()
        .await
        .unwrap();
    assert_eq!(response.status(), 202);
    response.headers()["location"].to_str().unwrap().to_owned()
}

/// Returns invalid requests for open upload sessions, most of which hold 5 bytes.
pub async fn uploads(client: &Client) -> Vec<BadRequest> {
    let mut cases = Vec::new();
    let session = |path: String| async {
        let sent = client
            .request(Method::PATCH, &path)
            .body("12345")
            .send()
            .await
            .unwrap();
        assert_eq!(sent.status(), 202);
        path
    };
    for (description, range, status, code) in [
        (
            "a chunk that leaves a hole",
            "7-8",
            &[416][..],
            "RANGE_INVALID",
        ),
        ("a chunk that comes again", "0-1", &[416], "RANGE_INVALID"),
        ("a chunk range that is no range", "x-y", &[400, 416], ""),
        ("a chunk range backwards", "9-5", &[400, 416], ""),
        (
            "a chunk of another length than it says",
            "5-9",
            &[400],
            "SIZE_INVALID",
        ),
    ] {
        let path = session(start_upload(client).await).await;
        cases.push(
            bad_request(description, Method::PATCH, path, status, code)
                .header("content-range", range)
                .body("ab"),
        );
    }
    let path = session(start_upload(client).await).await;
    cases.push(bad_request(
        "no digest at the end",
        Method::PUT,
        path,
        &[400],
        "DIGEST_INVALID",
    ));
    let path = session(start_upload(client).await).await;
    cases.push(bad_request(
        "another digest at the end",
        Method::PUT,
        format!("{path}?digest={}", sha256(b"x")),
        &[400],
        "DIGEST_INVALID",
    ));
    let path = session(start_upload(client).await).await;
    cases.push(
        bad_request(
            "a hole before the end",
            Method::PUT,
            format!("{path}?digest={}", sha256(b"x")),
            &[416],
            "RANGE_INVALID",
        )
        .header("content-range", "9-9")
        .body("x"),
    );
    let path = start_upload(client)
        .await
        .replace("/v2/bad/app/", "/v2/bad/other/");
    cases.push(
        bad_request(
            "a session of another repository",
            Method::PATCH,
            path,
            &[404],
            "BLOB_UPLOAD_UNKNOWN",
        )
        .body("x"),
    );
    cases
}
