//! Third-party object stores on loopback, each with one bucket named `images`.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ObjectStore, ObjectStoreExt};
use roadstead::blobs::relative_path;
use roadstead::model::oci::Digest;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::client::sha256;
use super::daemons::Daemon;
use super::ports::free_port;
use super::tools::{go_daemon, try_run};
use super::wait::eventually;

/// Azurite's well-known development account.
const AZURE_ACCOUNT: &str = "devstoreaccount1";
const AZURE_KEY: &str =
    "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw==";

/// A Google service account key that disables OAuth.
const NO_OAUTH_KEY: &str =
    r#"{"disable_oauth":true,"client_email":"","private_key":"","private_key_id":""}"#;

/// SeaweedFS checks the signatures of nodes. Like gofakes3, it also accepts unsigned requests from
/// tests.
const SEAWEEDFS_IDENTITIES: &str = r#"{"identities": [
    {"name": "test", "credentials": [{"accessKey": "test", "secretKey": "test"}], "actions": ["Admin"]},
    {"name": "anonymous", "actions": ["Admin"]}
]}"#;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    S3,
    /// The XML API of Google Cloud Storage has the same calls as S3, with different authentication.
    Google,
    Azure,
}

/// A running object store, which is killed when dropped.
pub struct TestObjectStore {
    kind: Kind,
    daemon: Daemon,
    /// The store's data directory, unless the caller owns it. Dropped after the daemon exits.
    data: Option<TempDir>,
    pub address: SocketAddr,
}

impl TestObjectStore {
    /// Starts gofakes3, or SeaweedFS if `ROADSTEAD_STORE=seaweedfs`.
    pub async fn s3() -> TestObjectStore {
        match std::env::var("ROADSTEAD_STORE").as_deref() {
            Err(_) | Ok("gofakes3") => TestObjectStore::gofakes3(Kind::S3).await,
            Ok("seaweedfs") => {
                let data = tempfile::tempdir().expect("temp dir");
                let mut objects = TestObjectStore::seaweedfs(data.path()).await;
                objects.data = Some(data);
                objects
            }
            Ok(other) => panic!("ROADSTEAD_STORE must be gofakes3 or seaweedfs, not {other:?}"),
        }
    }

    /// Starts gofakes3, which accepts a request whose signed headers a proxy has changed.
    pub async fn s3_without_signatures() -> TestObjectStore {
        TestObjectStore::gofakes3(Kind::S3).await
    }

    /// Starts gofakes3 for a `gs://` client. Google Cloud Storage emulators implement only the JSON
    /// API.
    pub async fn google() -> TestObjectStore {
        TestObjectStore::gofakes3(Kind::Google).await
    }

    async fn gofakes3(kind: Kind) -> TestObjectStore {
        let address = free_port(Ipv4Addr::LOCALHOST);
        let mut command = go_daemon("gofakes3");
        command.args(["-backend", "memory", "-initialbucket", "images"]);
        command.args(["-host", &address.to_string()]);
        TestObjectStore::start(kind, address, &mut command).await
    }

    /// Starts SeaweedFS with its data in `dir`.
    pub async fn seaweedfs(dir: &Path) -> TestObjectStore {
        let address = free_port(Ipv4Addr::LOCALHOST);
        let mut command = go_daemon("seaweedfs/bin/weed");
        command.args([
            "server",
            "-s3",
            "-ip=127.0.0.1",
            "-s3.port.iceberg=0",
            "-master.telemetry=false",
            "-volume.max=30",
        ]);
        command
            .arg(format!("-s3.port={}", address.port()))
            .arg("-dir")
            .arg(dir)
            .current_dir(dir);
        for port in [
            "master.port",
            "volume.port",
            "filer.port",
            "master.port.grpc",
            "volume.port.grpc",
            "filer.port.grpc",
            "s3.port.grpc",
        ] {
            command.arg(format!("-{port}={}", free_port(Ipv4Addr::LOCALHOST).port()));
        }
        let identities = dir.join("identities.json");
        std::fs::write(&identities, SEAWEEDFS_IDENTITIES).expect("write identities");
        command.arg("-s3.config").arg(identities);
        let objects = TestObjectStore::start(Kind::S3, address, &mut command).await;
        // SeaweedFS listens before it has a writable volume.
        for (name, body) in [("images", ""), ("images/ready", &"x".repeat(10_000))] {
            let put = || async {
                let mut put = Command::new("curl");
                put.args(["-fsS", "-m60", "--noproxy", "*", "-XPUT", "-d", body]);
                put.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-u", "test:test"]);
                put.arg("-H").arg(format!(
                    "x-amz-content-sha256: {}",
                    sha256(body.as_bytes()).hex()
                ));
                try_run(put.arg(format!("http://{address}/{name}"))).ok()
            };
            eventually("SeaweedFS accepts writes", Duration::from_secs(120), put).await;
        }
        // Writes stall while SeaweedFS creates the bucket's volumes, so wait for the last one.
        let last_volume = || async { dir.join("images_7.dat").metadata().ok() };
        eventually("all volumes exist", Duration::from_secs(120), last_volume).await;
        objects
    }

    /// Starts Azurite.
    pub async fn azure() -> TestObjectStore {
        let address = free_port(Ipv4Addr::LOCALHOST);
        let mut command = Command::new("azurite-blob");
        command.args(["--inMemoryPersistence", "--silent", "--skipApiVersionCheck"]);
        command.arg("--disableTelemetry");
        command.args(["--blobHost", &address.ip().to_string()]);
        command.args(["--blobPort", &address.port().to_string()]);
        let objects = TestObjectStore::start(Kind::Azure, address, &mut command).await;
        objects.create_container().await;
        objects
    }

    async fn start(kind: Kind, address: SocketAddr, command: &mut Command) -> TestObjectStore {
        let dir = tempfile::tempdir().expect("temp dir");
        let daemon = Daemon::start(dir, command);
        let log = daemon.path("log");
        let description = format!("the object store listens (log: {})", log.display());
        let connect = || async { TcpStream::connect(address).await.ok() };
        eventually(&description, Duration::from_secs(120), connect).await;
        TestObjectStore {
            kind,
            daemon,
            data: None,
            address,
        }
    }

    /// Creates the container `images`, with a request signed by Azure's Shared Key scheme.
    async fn create_container(&self) {
        let now = jiff::Timestamp::now()
            .strftime("%a, %d %b %Y %H:%M:%S GMT")
            .to_string();
        let headers = format!("x-ms-date:{now}\nx-ms-version:2021-08-06");
        let resource = format!("/{AZURE_ACCOUNT}/{AZURE_ACCOUNT}/images\nrestype:container");
        let string_to_sign = format!("PUT{}{headers}\n{resource}", "\n".repeat(12));
        let key = STANDARD.decode(AZURE_KEY).expect("base64");
        let signature = hmac::sign(
            &hmac::Key::new(hmac::HMAC_SHA256, &key),
            string_to_sign.as_bytes(),
        );
        let signature = STANDARD.encode(signature);
        let url = format!(
            "http://{}/{AZURE_ACCOUNT}/images?restype=container",
            self.address
        );
        let created = reqwest::Client::new()
            .put(url)
            .header("x-ms-date", now)
            .header("x-ms-version", "2021-08-06")
            .header(
                "authorization",
                format!("SharedKey {AZURE_ACCOUNT}:{signature}"),
            )
            .send()
            .await;
        assert_eq!(created.expect("a response").status(), 201);
    }

    /// Suspends the store, so that connections are accepted but get no response.
    pub fn pause(&self) {
        self.daemon.signal(Signal::STOP);
    }

    pub fn resume(&self) {
        self.daemon.signal(Signal::CONT);
    }

    /// Returns an S3 client for the bucket that bypasses any proxy.
    fn client(&self) -> AmazonS3 {
        AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", self.address))
            .with_allow_http(true)
            .with_bucket_name("images")
            .with_access_key_id("test")
            .with_secret_access_key("test")
            .build()
            .expect("build S3 client")
    }

    /// Lists the full keys of all objects under `prefix`, such as `r2` or `r2/sha256`. S3 only.
    pub async fn keys(&self, prefix: &str) -> BTreeSet<String> {
        let objects = self.client().list(Some(&prefix.into()));
        let keys = objects.map_ok(|object| object.location.to_string());
        keys.try_collect().await.expect("list objects")
    }

    /// Returns the content of an object, or None if it does not exist. S3 only.
    pub async fn get(&self, key: &str) -> Option<Bytes> {
        match self.client().get(&key.into()).await {
            Ok(object) => Some(object.bytes().await.expect("read object")),
            Err(object_store::Error::NotFound { .. }) => None,
            Err(error) => panic!("failed to get {key}: {error}"),
        }
    }

    /// Creates or replaces an object. S3 only.
    pub async fn put(&self, key: &str, content: Bytes) {
        let put = self.client().put(&key.into(), content.into()).await;
        put.expect("put object");
    }

    /// Deletes an object. S3 only.
    pub async fn delete(&self, key: &str) {
        let deleted = self.client().delete(&key.into()).await;
        deleted.expect("delete object");
    }

    /// Uploads the files in `dir` recursively under `prefix`.
    pub async fn upload(&self, dir: &Path, prefix: &str) {
        for entry in std::fs::read_dir(dir).expect("list") {
            let path = entry.expect("an entry").path();
            let name = path.file_name().expect("a name").to_string_lossy();
            let key = format!("{prefix}/{name}");
            if path.is_dir() {
                Box::pin(self.upload(&path, &key)).await;
                continue;
            }
            if self.kind == Kind::Azure {
                let azure = object_store::azure::MicrosoftAzureBuilder::new()
                    .with_endpoint(format!("http://{}/{AZURE_ACCOUNT}", self.address))
                    .with_allow_http(true)
                    .with_container_name("images")
                    .with_account(AZURE_ACCOUNT)
                    .with_access_key(AZURE_KEY);
                let (azure, content) = (azure.build().expect("a client"), std::fs::read(&path));
                let put = azure.put(&key.into(), content.expect("read").into()).await;
                put.expect("put object");
                continue;
            }
            let put = reqwest::Client::new()
                .put(format!("http://{}/images/{key}", self.address))
                .body(std::fs::read(&path).expect("read"));
            assert_eq!(put.send().await.expect("a response").status(), 200, "{key}");
        }
    }

    /// Returns the standard AWS environment variables for accessing this store. S3 only.
    pub fn credentials(&self) -> [(&'static str, String); 3] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ACCESS_KEY_ID", "test".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "test".to_owned()),
        ]
    }

    /// Returns the URL of `prefix`, and the provider's environment variables with which a command
    /// reaches it through `address`.
    pub fn source_through(
        &self,
        prefix: &str,
        address: SocketAddr,
    ) -> (String, Vec<(String, String)>) {
        let mut env = self.settings_through(prefix, address);
        let (url, endpoint) = (env.remove(0).1, env.remove(0).1);
        match self.kind {
            Kind::S3 => env.push(("AWS_ENDPOINT_URL".to_owned(), endpoint)),
            Kind::Azure => env.push(("AZURE_STORAGE_ENDPOINT".to_owned(), endpoint)),
            Kind::Google => {
                env[0].1 = NO_OAUTH_KEY.replace('{', &format!(r#"{{"gcs_base_url":"{endpoint}","#));
            }
        }
        (url, env)
    }

    /// Returns the environment variables that make `region` store its blobs here.
    pub fn settings(&self, region: &str) -> Vec<(String, String)> {
        self.settings_through(region, self.address)
    }

    /// Like `settings`, but connects through `address`, such as a proxy. The credentials are
    /// complete, so the node never queries a metadata service for them.
    pub fn settings_through(&self, region: &str, address: SocketAddr) -> Vec<(String, String)> {
        let (store, endpoint, name, secret) = match self.kind {
            Kind::S3 => (
                "s3",
                format!("http://{address}"),
                ("AWS_ACCESS_KEY_ID", "test"),
                ("AWS_SECRET_ACCESS_KEY", "test"),
            ),
            Kind::Google => (
                "gs",
                format!("http://{address}"),
                ("GOOGLE_SERVICE_ACCOUNT_KEY", NO_OAUTH_KEY),
                ("GOOGLE_BUCKET", "images"),
            ),
            Kind::Azure => (
                "az",
                format!("http://{address}/{AZURE_ACCOUNT}"),
                ("AZURE_STORAGE_ACCOUNT_NAME", AZURE_ACCOUNT),
                ("AZURE_STORAGE_ACCOUNT_KEY", AZURE_KEY),
            ),
        };
        [
            (
                "ROADSTEAD_BLOBS__STORE",
                format!("{store}://images/{region}"),
            ),
            ("ROADSTEAD_BLOBS__ENDPOINT", endpoint),
            (name.0, name.1.to_owned()),
            (secret.0, secret.1.to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .into()
    }
}

/// Returns the key of a blob's object under a region's prefix.
pub fn blob_key(prefix: &str, digest: &Digest) -> String {
    format!("{prefix}/{}", relative_path(digest).display())
}

impl Drop for TestObjectStore {
    fn drop(&mut self) {
        // On SIGTERM, Azurite waits two minutes for open connections. Its data is only in memory.
        self.daemon.signal(Signal::KILL);
    }
}
