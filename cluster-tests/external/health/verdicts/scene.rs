//! A cluster with accounts, TLS and a volume for each region, in which any of the faults can happen.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use reqwest::Method;
use serde_json::{Value, json};

use super::faults::Fault;
use crate::harness::admin::{call, expect_ok, token};
use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::run_async;
use crate::harness::disks::Disk;
use crate::harness::flaky::Flaky;
use crate::harness::issuer::Issuer;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::proxy::Proxy;
use crate::harness::wait::eventually;

pub const TIMEOUT: Duration = Duration::from_secs(60);
/// The repository of the ordinary requests.
pub const REPOSITORY: &str = "team/app";
/// The tag whose push halts the log.
pub const HALTING_TAG: &str = "halt";
pub const VALIDITY: Duration = Duration::from_secs(90 * 86_400);
const VOLUME_MIB: u64 = 1024;

pub struct Scene {
    pub cluster: Cluster,
    pub roles: &'static [&'static str],
    /// Images that were pushed before any fault, and that no region has pulled yet.
    pub images: [Image; 2],
    /// The proxy in front of the bucket, if a region has one.
    pub bucket: Option<(Flaky, TestObjectStore)>,
    pub issuer: Issuer,
    /// The secrets of the robot accounts `valid` and `expiring`.
    pub secrets: [String; 2],
    /// The path below its node's data directory, once a directory is failing.
    pub failing_directory: Option<PathBuf>,
    /// The published address of each region whose port can be closed, and its proxy while it is open.
    ports: BTreeMap<usize, (String, Option<Proxy>)>,
    authority: CertifiedIssuer<'static, KeyPair>,
}

pub fn image(seed: u64) -> Image {
    Image::new(&seed.to_string(), vec![random_bytes(seed, 3 << 20)])
}

impl Scene {
    /// Starts a healthy cluster that is prepared for `faults`.
    pub async fn start(roles: &'static [&'static str], faults: &[Fault]) -> Scene {
        // A node forgets a failed push after a minute and a half, which must span several pushes.
        let counts_pushes = faults.iter().any(|it| it.fails_pushes_in().is_some());
        let minute_ms = if counts_pushes { "10000" } else { "2000" };
        let env = [
            ("ROADSTEAD_ADMIN_PASSWORD", ADMIN_PASSWORD),
            ("ROADSTEAD_TEST__STATUS_MINUTE", minute_ms),
        ];
        let mut cluster = Cluster::allocate(roles, &env).await;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        // The harness's clients trust this file. Each region replaces it with its own certificate.
        let root = cluster.dir().join("ca.pem");
        std::fs::write(&root, authority.pem()).unwrap();
        cluster.set_env("ROADSTEAD_REGISTRY__CERT", root.to_str().unwrap());
        cluster.set_env("SSL_CERT_FILE", root.to_str().unwrap());
        cluster.enforce_permissions();
        let mut scene = Scene {
            cluster,
            roles,
            images: [image(1), image(2)],
            bucket: None,
            issuer: Issuer::start().await,
            secrets: Default::default(),
            failing_directory: None,
            ports: BTreeMap::new(),
            authority,
        };
        for region in 0..roles.len() {
            scene.configure(region, faults).await;
        }
        scene.cluster.run_all().await;
        scene.populate().await;
        scene.wait_until_addresses_have_worked().await;
        scene
    }

    async fn configure(&mut self, region: usize, faults: &[Fault]) {
        let data_dir = self.cluster.data_dir(region);
        Disk::empty(data_dir.with_extension("img"), &data_dir, VOLUME_MIB);
        self.write_certificate(region, "127.0.0.1", VALIDITY);
        let file = |extension| data_dir.with_extension(extension).display().to_string();
        let mut env = vec![
            ("ROADSTEAD_REGISTRY__CERT".to_owned(), file("crt")),
            ("ROADSTEAD_REGISTRY__KEY".to_owned(), file("key")),
        ];
        let mut address = self.cluster.registry(region);
        if faults.contains(&Fault::ClosedPort(region)) {
            let proxy = Proxy::failing_over(&[address]).await;
            address = proxy.registry();
            self.ports.insert(region, (address.clone(), Some(proxy)));
        }
        let url = format!("https://{address}");
        env.push(("ROADSTEAD_REGISTRY__EXTERNAL_URLS".to_owned(), url));
        if faults.contains(&Fault::WrongCertificate(region, true)) {
            let proxies = "192.0.2.0/24".to_owned();
            env.push(("ROADSTEAD_REGISTRY__TRUSTED_PROXIES".to_owned(), proxies));
        }
        if faults.iter().any(|it| {
            matches!(
                it,
                Fault::FailingDirectory(..) | Fault::SeparateStaging(_) | Fault::FileSizeLimit(_)
            )
        }) {
            self.cluster.allow_error("os error");
        }
        if faults.contains(&Fault::FileSizeLimit(region)) {
            self.cluster.survive_file_size_limits();
        }
        if faults.contains(&Fault::FailingBucket(region)) {
            let store = TestObjectStore::s3().await;
            let proxy = Flaky::transparent(&store).await;
            env.extend(store.settings_through(self.cluster.name(region), proxy.address));
            self.bucket = Some((proxy, store));
        }
        if [None, Some(region)]
            .iter()
            .any(|it| faults.contains(&Fault::HaltedLog(*it)))
        {
            env.push((
                "ROADSTEAD_TEST__FAIL_APPLY_TAG".to_owned(),
                HALTING_TAG.to_owned(),
            ));
            self.cluster.allow_error("cannot be applied");
        }
        self.cluster.set_region_env(region, env);
    }

    /// Creates the accounts and the images, and waits until every blob has its replicas.
    async fn populate(&mut self) {
        let admin = self.cluster.socket_client(0);
        for (secret, name) in self.secrets.iter_mut().zip(["valid", "expiring"]) {
            *secret = token(&admin, name, &["*:pull,push"]).await;
        }
        let keys = Client::new("")
            .get(&format!("{}/keys", self.issuer.url))
            .await;
        let keys = keys.unwrap().text().await.unwrap();
        let trust = json!({"issuer": self.issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/*"}, "jwks": keys});
        let identity = json!({"kind": "ci", "grants": [{"grant": "*:pull"}], "ci": trust});
        expect_ok(call(&admin, Method::PUT, "/api/v1/accounts/pods", &identity).await);
        for (n, image) in self.images.iter().enumerate() {
            let pushed = self
                .client(0)
                .push(REPOSITORY, &format!("v{n}"), image)
                .await;
            assert_eq!(pushed.unwrap(), 201);
        }
        self.cluster.wait_healthy(TIMEOUT).await;
    }

    /// Waits until the regions have reached each other's addresses, which can fail only from then on.
    async fn wait_until_addresses_have_worked(&self) {
        let admin = self.cluster.socket_client(0);
        eventually("every address has worked", TIMEOUT, || async {
            let path = "/api/v1/connection-check";
            let checked = expect_ok(call(&admin, Method::POST, path, &Value::Null).await);
            let mut addresses = checked["addresses"].as_array()?.iter();
            addresses.all(|it| it["result"] == "passed").then_some(())
        })
        .await;
    }

    /// Closes the published port of `region`, as a firewall in front of a working node does.
    pub fn close_port(&mut self, region: usize) {
        self.ports.get_mut(&region).unwrap().1 = None;
    }

    /// Replaces the region's certificate with one for `host` that is valid for `validity` more.
    pub fn write_certificate(&self, region: usize, host: &str, validity: Duration) {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, self.cluster.name(region));
        params.not_before = (SystemTime::now() - Duration::from_secs(3600)).into();
        params.not_after = (SystemTime::now() + validity).into();
        let (key, path) = (KeyPair::generate().unwrap(), self.cluster.data_dir(region));
        let certificate = params.signed_by(&key, &self.authority).unwrap();
        std::fs::write(path.with_extension("key"), key.serialize_pem()).unwrap();
        std::fs::write(path.with_extension("crt"), certificate.pem()).unwrap();
    }

    /// Returns a client of a valid account. It has no open connection, which would outlive a certificate.
    pub fn client(&self, region: usize) -> Client {
        let client = match self.ports.get(&region) {
            Some((address, _)) => Client::over_tls(address, &self.cluster.dir().join("ca.pem")),
            None => self.cluster.client(region),
        };
        client.logged_in("valid", &self.secrets[0])
    }

    /// Returns the running regions that serve clients.
    pub fn registries(&self) -> Vec<usize> {
        let is_serving = |i: &usize| self.cluster.is_running(*i) && self.roles[*i] != "witness";
        (0..self.roles.len()).filter(is_serving).collect()
    }

    /// Requests the status through the admin socket, which needs neither a login nor a certificate.
    pub async fn status(&self, region: usize) -> Option<Value> {
        self.cluster
            .socket_client(region)
            .json("/api/v1/status")
            .await
    }

    /// Runs a command in r1, and returns whether it succeeded.
    pub async fn run(&self, line: &str) -> bool {
        let line = format!("{line} --data-dir {}", self.cluster.data_dir(0).display());
        run_async(&Vec::from_iter(line.split(' ')))
            .await
            .status
            .success()
    }
}
