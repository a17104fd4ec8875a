//! Registry API tests: one for each endpoint (`end_…`, numbered as in the distribution spec),
//! extension (`ext_…`) and error code (`code_…`).
//!
//! The helpers in this module also check the headers that every response must have.

mod blobs;
mod codes;
mod failures;
mod lists;
mod logins;
mod manifests;
mod openapi;
mod proxies;
mod push_pull;
mod resumable_uploads;
mod uploads;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder};
use roadstead::model::oci::{Digest, OCI_INDEX};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::damage::files_under;

/// A test cluster and a client for its first region.
struct Api {
    cluster: Arc<Cluster>,
    client: Client,
}

/// A buffered HTTP response with chainable assertions.
struct ApiResponse {
    /// The request's method and URL, for failure messages.
    request_line: String,
    status: u16,
    headers: HeaderMap,
    body: Bytes,
}

impl Api {
    async fn start() -> Api {
        Api::from_cluster(Cluster::start_direct(1, &[]).await)
    }

    /// Joins the node that other running tests use, or starts one. The test must keep to
    /// repositories of its own. The last test to finish stops the node and checks its log.
    async fn shared() -> Api {
        static NODE: Mutex<Weak<Cluster>> = Mutex::const_new(Weak::new());
        let mut node = NODE.lock().await;
        let cluster = match node.upgrade() {
            Some(cluster) => cluster,
            None => Arc::new(Cluster::start_direct(1, &[]).await),
        };
        *node = Arc::downgrade(&cluster);
        Api::from_cluster(cluster)
    }

    fn from_cluster(cluster: impl Into<Arc<Cluster>>) -> Api {
        let cluster = cluster.into();
        Api {
            client: cluster.client(0),
            cluster,
        }
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.client.request(method, path)
    }

    fn over_http_2(&self, method: Method, path: &str) -> RequestBuilder {
        let client = reqwest::Client::builder().no_proxy();
        let client = client.http2_prior_knowledge().build().unwrap();
        client.request(method, format!("http://{}{path}", self.cluster.registry(0)))
    }

    /// Sends the request and checks the headers common to all responses.
    fn send(&self, request: RequestBuilder) -> impl Future<Output = ApiResponse> + use<> {
        send_checked(request)
    }

    fn call(&self, method: Method, path: &str) -> impl Future<Output = ApiResponse> + use<> {
        send_checked(self.request(method, path))
    }

    fn get(&self, path: &str) -> impl Future<Output = ApiResponse> + use<> {
        self.call(Method::GET, path)
    }

    fn head(&self, path: &str) -> impl Future<Output = ApiResponse> + use<> {
        self.call(Method::HEAD, path)
    }

    fn delete(&self, path: &str) -> impl Future<Output = ApiResponse> + use<> {
        self.call(Method::DELETE, path)
    }

    fn post(&self, path: &str) -> impl Future<Output = ApiResponse> + use<> {
        self.call(Method::POST, path)
    }

    /// Starts an upload and returns its location.
    async fn start_upload(&self, repository: &str) -> String {
        let uploads = format!("/v2/{repository}/blobs/uploads/");
        self.post(&uploads)
            .await
            .assert_status(202)
            .header("location")
            .into()
    }

    async fn patch(&self, upload: &str, range: &str, bytes: &'static str) -> ApiResponse {
        let request = self.request(Method::PATCH, upload);
        let request = request.header("content-range", range);
        self.send(request.body(bytes)).await
    }

    async fn finish_upload(
        &self,
        upload: &str,
        digest: &Digest,
        bytes: impl Into<Bytes>,
    ) -> ApiResponse {
        let request = self.request(Method::PUT, &format!("{upload}?digest={digest}"));
        self.send(request.body(bytes.into())).await
    }

    fn put(
        &self,
        repository: &str,
        reference: &str,
        media_type: &str,
        bytes: Bytes,
    ) -> impl Future<Output = ApiResponse> + use<> {
        let path = format!("/v2/{repository}/manifests/{reference}");
        let request = self.request(Method::PUT, &path).body(bytes);
        self.send(request.header("content-type", media_type))
    }

    async fn push_blobs(&self, repository: &str, image: &Image) {
        for (digest, bytes) in &image.blobs {
            let pushed = self.client.push_blob(repository, digest, bytes.clone());
            assert_eq!(pushed.await.unwrap(), 201);
        }
    }

    async fn push(&self, repository: &str, tag: &str, image: &Image) {
        let pushed = self.client.push(repository, tag, image).await;
        assert_eq!(pushed.unwrap(), 201, "{repository}:{tag}");
    }

    /// Returns the tags of each repository and the blob files, for detecting side effects.
    async fn stored(&self) -> (BTreeMap<String, Value>, Vec<PathBuf>) {
        let mut repositories = BTreeMap::new();
        let catalog = self.get("/v2/_catalog").await.assert_status(200).json();
        for name in catalog["repositories"].as_array().unwrap() {
            let name = name.as_str().unwrap();
            let tags = self
                .get(&format!("/v2/{name}/tags/list"))
                .await
                .assert_status(200);
            repositories.insert(name.to_owned(), tags.json());
        }
        let mut blobs = Vec::new();
        for algorithm in ["sha256", "sha512"] {
            let dir = self.cluster.data_dir(0).join("blobs").join(algorithm);
            blobs.extend(files_under(&dir));
        }
        blobs.sort();
        (repositories, blobs)
    }
}

/// Sends the request and checks the headers common to all responses.
async fn send_checked(request: RequestBuilder) -> ApiResponse {
    let (http, request) = request.build_split();
    let request = request.unwrap();
    let request_line = format!("{} {}", request.method(), request.url());
    let is_head = request.method() == Method::HEAD;
    let response = http.execute(request).await.unwrap();
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    let body = response.bytes().await.unwrap();
    let response = ApiResponse {
        request_line,
        status,
        headers,
        body,
    };
    response.assert_header("docker-distribution-api-version", "registry/2.0");
    response.assert_header("roadstead-region", "r1");
    let (lineage, index) = response.header("roadstead-index").split_once(':').unwrap();
    assert!(lineage.len() == 32 && index.parse::<u64>().is_ok());
    assert_eq!(response.header("roadstead-request").len(), 16);
    response.assert_no_header("content-encoding");
    response.assert_no_header("transfer-encoding");
    match status {
        204 | 304 => response.assert_no_header("content-length"),
        _ if is_head => response.assert_header("content-length", response.header("content-length")),
        _ => response.assert_header("content-length", &response.body.len().to_string()),
    };
    assert!(
        !is_head || response.body.is_empty(),
        "{}",
        response.request_line
    );
    response
}

impl ApiResponse {
    fn assert_status(self, status: u16) -> ApiResponse {
        assert_eq!(
            self.status, status,
            "{}: {:?}",
            self.request_line, self.body
        );
        self
    }

    fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        let value = value.unwrap_or_else(|| panic!("{}: no {name}", self.request_line));
        value.to_str().unwrap()
    }

    fn assert_header(&self, name: &str, value: &str) -> &ApiResponse {
        assert_eq!(self.header(name), value, "{}: {name}", self.request_line);
        self
    }

    fn assert_no_header(&self, name: &str) -> &ApiResponse {
        let value = self.headers.get(name);
        assert_eq!(value, None, "{}: {name}", self.request_line);
        self
    }

    fn json(&self) -> Value {
        let context = || format!("{}: {:?}", self.request_line, self.body);
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", context()))
    }

    /// Asserts that the response is an OCI error whose entries all have `code` and a message.
    fn assert_error(self, status: u16, code: &str) -> ErrorResponse {
        let response = self.assert_status(status);
        response.assert_header("content-type", "application/json");
        let body = response.json();
        assert_eq!(body.as_object().unwrap().len(), 1, "{body}");
        let errors = body["errors"].as_array().unwrap();
        let mut details = Vec::new();
        for error in errors {
            assert_eq!(error["code"], code, "{}: {body}", response.request_line);
            assert!(!error["message"].as_str().unwrap().is_empty(), "{body}");
            details.extend(error.get("detail").cloned());
        }
        let message = errors[0]["message"].as_str().unwrap().to_owned();
        ErrorResponse {
            response,
            message,
            details,
        }
    }
}

/// An OCI error response, with its first message and all `detail` values.
struct ErrorResponse {
    response: ApiResponse,
    message: String,
    details: Vec<Value>,
}

impl ErrorResponse {
    fn assert_header(&self, name: &str, value: &str) -> &ErrorResponse {
        self.response.assert_header(name, value);
        self
    }

    fn assert_message(&self, part: &str) -> &ErrorResponse {
        let message = &self.message;
        assert!(message.contains(part), "{part:?} is not in {message:?}");
        self
    }
}

/// Builds an index that references `images`.
fn index_of(images: &[&Image]) -> Bytes {
    let entry = |image: &&Image| json!({"mediaType": crate::harness::client::IMAGE_MEDIA_TYPE, "digest": image.digest.to_string(), "size": image.manifest.len()});
    let manifests: Vec<Value> = images.iter().map(entry).collect();
    let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": manifests});
    Bytes::from(index.to_string())
}

/// Returns the image's manifest with the field `name` set to `value`.
fn manifest_with(image: &Image, name: &str, value: Value) -> Bytes {
    let mut manifest: Value = serde_json::from_slice(&image.manifest).unwrap();
    manifest[name] = value;
    Bytes::from(manifest.to_string())
}
