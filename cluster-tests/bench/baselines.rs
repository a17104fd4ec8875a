//! The servers that Roadstead is compared with: Debian's nginx and docker-registry, and the newer
//! registries that `cluster-tests/bench/install` installs. All listen on loopback, and use default
//! settings with logs off.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::tools;
use crate::identity::{Identity, REALM, SERVICE};
use crate::pause;

pub const NGINX: &str = "nginx (no auth)";
pub const DISTRIBUTION_2: &str = "distribution 2.8";
pub const DISTRIBUTION_3: &str = "distribution 3";
pub const OLAREG: &str = "olareg (no auth)";
pub const ZOT: &str = "zot";

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of a distribution or zot server.
#[derive(Clone, Copy)]
pub enum Mode<'a> {
    /// No TLS and no authentication.
    Plain,
    /// TLS and token authentication.
    Secure(&'a Identity),
    /// An on-demand mirror of the registry at this address.
    MirrorOf(SocketAddr),
}

/// A running baseline server, which is stopped when dropped.
pub struct Baseline {
    pub name: &'static str,
    pub address: SocketAddr,
    pub dir: TempDir,
    child: Child,
}

impl Baseline {
    fn start(
        name: &'static str,
        (dir, address): (TempDir, SocketAddr),
        command: &mut Command,
    ) -> Baseline {
        let log_path = dir.path().join("stderr");
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log_path).expect("create a log file"))
            .spawn()
            .expect("installed by .ci/install or cluster-tests/bench/install");
        let mut baseline = Baseline {
            name,
            address,
            dir,
            child,
        };
        let deadline = Instant::now() + START_TIMEOUT;
        while TcpStream::connect(address).is_err() {
            let is_running = matches!(baseline.child.try_wait(), Ok(None));
            assert!(
                is_running && Instant::now() < deadline,
                "{command:?} failed to start: {}",
                std::fs::read_to_string(&log_path).unwrap_or_default()
            );
            pause(Duration::from_millis(20));
        }
        baseline
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Starts nginx, which serves `content` at the URL path `path` over TLS.
    pub fn nginx(identity: &Identity, path: &str, content: &[u8]) -> Baseline {
        let (dir, address) = allocate_dir_and_port();
        std::fs::write(dir.path().join("content"), content).expect("write the content");
        let (root, cert, key) = (
            dir.path().display(),
            &identity.cert_file,
            &identity.key_file,
        );
        let config = format!(
            "daemon off; user root; worker_processes auto; pid {root}/pid; error_log /dev/null;
             events {{ worker_connections 4096; }}
             http {{ sendfile on; tcp_nopush on; access_log off; keepalive_requests 1000000;
               client_body_temp_path {root}/body; proxy_temp_path {root}/proxy;
               fastcgi_temp_path {root}/fastcgi; uwsgi_temp_path {root}/uwsgi; scgi_temp_path {root}/scgi;
               ssl_protocols TLSv1.3; ssl_certificate {cert}; ssl_certificate_key {key};
               server {{ listen {address} ssl; location = {path} {{ alias {root}/content; }} }} }}"
        );
        let file = write(dir.path(), "nginx.conf", &config);
        let mut program = Command::new("nginx");
        Baseline::start(
            NGINX,
            (dir, address),
            program.args(["-p", "/", "-c", &file]),
        )
    }

    /// Starts CNCF Distribution on the file system. `name` selects the version.
    pub fn distribution(name: &'static str, mode: Mode) -> Baseline {
        Baseline::distribution_with(name, mode, None)
    }

    /// Starts Distribution on an S3 bucket. Like Roadstead, it proxies blobs without redirects.
    pub fn on_bucket(objects: SocketAddr) -> Baseline {
        let storage = json!({
            "redirect": {"disable": true},
            "s3": {
                "regionendpoint": format!("http://{objects}"), "region": "us-east-1", "bucket": "images",
                "accesskey": "test", "secretkey": "test", "forcepathstyle": true, "secure": false,
            },
        });
        Baseline::distribution_with(DISTRIBUTION_3, Mode::Plain, Some(storage))
    }

    fn distribution_with(name: &'static str, mode: Mode, storage: Option<Value>) -> Baseline {
        let (dir, address) = allocate_dir_and_port();
        let file_system = json!({"filesystem": {"rootdirectory": dir.path().join("data")}});
        let mut config = json!({
            "version": "0.1",
            "log": {"level": "error", "accesslog": {"disabled": true}},
            "storage": storage.unwrap_or(file_system),
            "http": {"addr": address.to_string()},
        });
        config["storage"]["cache"] = json!({"blobdescriptor": "inmemory"});
        match mode {
            Mode::Plain => {}
            Mode::Secure(identity) => {
                let cert = &identity.cert_file;
                config["http"]["tls"] = json!({"certificate": cert, "key": identity.key_file});
                config["auth"]["token"] = json!({
                    "realm": REALM, "service": SERVICE, "issuer": SERVICE, "rootcertbundle": cert,
                });
            }
            Mode::MirrorOf(source) => {
                config["proxy"] = json!({"remoteurl": format!("http://{source}")});
            }
        }
        // JSON is valid YAML.
        let file = write(dir.path(), "config.yml", &format!("{config:#}"));
        let mut program = match name {
            DISTRIBUTION_2 => Command::new("docker-registry"),
            _ => tools::go_command("registry"),
        };
        // Otherwise version 3 tries to connect to a trace collector.
        program.env("OTEL_TRACES_EXPORTER", "none");
        Baseline::start(name, (dir, address), program.args(["serve", &file]))
    }

    pub fn zot(mode: Mode) -> Baseline {
        let (dir, address) = allocate_dir_and_port();
        let mut config = json!({
            "distSpecVersion": "1.1.1",
            "storage": {"rootDirectory": dir.path().join("data")},
            "http": {"address": address.ip().to_string(), "port": address.port().to_string()},
            "log": {"level": "error"},
        });
        match mode {
            Mode::Plain => {}
            Mode::Secure(identity) => {
                let cert = &identity.cert_file;
                config["http"]["tls"] = json!({"cert": cert, "key": identity.key_file});
                config["http"]["auth"]["bearer"] =
                    json!({"realm": REALM, "service": SERVICE, "cert": cert});
            }
            Mode::MirrorOf(source) => {
                let registry = json!({
                    "urls": [format!("http://{source}")],
                    "onDemand": true,
                    "tlsVerify": false,
                    "content": [{"prefix": "**"}],
                });
                config["extensions"]["sync"] = json!({"enable": true, "registries": [registry]});
            }
        }
        let file = write(dir.path(), "config.json", &config.to_string());
        let mut program = tools::go_command("zot");
        Baseline::start(ZOT, (dir, address), program.args(["serve", &file]))
    }

    /// Starts olareg. It is a small registry that never syncs and cannot verify a JWT.
    pub fn olareg(mode: Mode) -> Baseline {
        let (dir, address) = allocate_dir_and_port();
        let mut program = tools::go_command("olareg");
        program.args(["serve", "--verbosity", "error"]);
        if let Mode::Secure(identity) = mode {
            program.args(["--tls-cert", &identity.cert_file]);
            program.args(["--tls-key", &identity.key_file]);
        }
        program.args(["--addr", &address.ip().to_string()]);
        program.args(["--port", &address.port().to_string(), "--dir"]);
        program.arg(dir.path());
        Baseline::start(OLAREG, (dir, address), &mut program)
    }
}

fn allocate_dir_and_port() -> (TempDir, SocketAddr) {
    let address = crate::harness::ports::free_port(Ipv4Addr::LOCALHOST);
    (tempfile::tempdir().expect("temp dir"), address)
}

fn write(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).expect("write a configuration file");
    path.to_str().expect("utf-8").to_owned()
}

impl Drop for Baseline {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // nginx stops its workers on SIGTERM, but SIGKILL would orphan them.
            let pid = rustix::process::Pid::from_child(&self.child);
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            let _ = self.child.wait();
        }
    }
}
