//! Login commands for each client, and an adapter that lets Helm treat charts as images.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::harness::containerd::Containerd;
use crate::harness::daemons::Docker;
use crate::harness::layouts::Layout;
use crate::harness::tools::{
    Crane, Engine, Oras, Regctl, Skopeo, Tool, command_with_timeout, go_command, go_version,
    regctl, try_run,
};

/// A registry client that can log in.
pub trait Client: Tool {
    /// Logs in with the client's own command, if any, storing credentials for the current user.
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String>;

    /// Returns whether login verifies the credentials with the registry. If it only stores them,
    /// invalid credentials fail at the first pull.
    fn asks_at_login(&self) -> bool {
        true
    }
}

fn run(command: &mut Command) -> Result<(), String> {
    try_run(command).map(drop)
}

impl Client for Docker {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        Docker::login(self, registry, name, secret)
    }
}

/// podman and skopeo have the same command.
fn containers_login(program: &str, registry: &str, name: &str, secret: &str) -> Result<(), String> {
    run(command_with_timeout(program).args([
        "login",
        "--tls-verify=false",
        "-u",
        name,
        "-p",
        secret,
        registry,
    ]))
}

impl Client for Engine {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        containers_login(self.0, registry, name, secret)
    }
}

impl Client for Skopeo {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        containers_login("skopeo", registry, name, secret)
    }
}

impl Client for Containerd {
    /// Does nothing, because `ctr` takes credentials with each command (`User::pair`).
    fn login(&self, _registry: &str, _name: &str, _secret: &str) -> Result<(), String> {
        Ok(())
    }

    fn asks_at_login(&self) -> bool {
        false
    }
}

impl Client for Crane {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        run(go_command("crane").args(["auth", "login", registry, "-u", name, "-p", secret]))
    }

    fn asks_at_login(&self) -> bool {
        false
    }
}

impl Client for Oras {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        run(go_command("oras").args(["login", "--plain-http", "-u", name, "-p", secret, registry]))
    }
}

impl Client for Regctl {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        let login = [
            "registry", "login", registry, "--user", name, "--pass", secret,
        ];
        run(regctl(registry).args(login))
    }
}

/// Helm as a client. An image is represented by a chart that contains its digest.
pub struct Helm {
    charts: TempDir,
}

impl Helm {
    pub fn new() -> Helm {
        Helm {
            charts: tempfile::tempdir().expect("temp dir"),
        }
    }

    /// Returns the chart's path and its `[parent, name, version]`. Each chart is packaged only
    /// once, because Helm embeds a timestamp.
    fn chart(&self, image: &Layout, reference: &str) -> (PathBuf, [String; 3]) {
        let (repository, version) = reference.rsplit_once(':').expect("a tag");
        let (parent, name) = repository.rsplit_once('/').expect("a repository");
        let hex = image.top.digest.rsplit(':').next().expect("a digest");
        let dir = self.charts.path().join(hex);
        let packed = dir.join(format!("{name}-{version}.tgz"));
        if !packed.exists() {
            let source = dir.join(name);
            std::fs::create_dir_all(&source).expect("create chart");
            let metadata = format!("apiVersion: v2\nname: {name}\nversion: {version}\n");
            std::fs::write(source.join("Chart.yaml"), metadata).expect("write chart");
            let values = format!("image: {}\n", image.top.digest);
            std::fs::write(source.join("values.yaml"), values).expect("write chart");
            try_run(
                go_command("helm")
                    .arg("package")
                    .arg(&source)
                    .arg("-d")
                    .arg(&dir),
            )
            .expect("package");
        }
        (packed, [parent, name, version].map(str::to_owned))
    }
}

impl Tool for Helm {
    fn name(&self) -> &'static str {
        "helm"
    }

    fn version(&self) -> String {
        go_version("helm")
    }

    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        let (chart, [parent, ..]) = self.chart(image, to);
        let target = format!("oci://{parent}");
        let mut push = go_command("helm");
        run(push.arg("push").arg(chart).args([&target, "--plain-http"]))
    }

    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        let (chart, [parent, name, version]) = self.chart(image, from);
        let pulled = tempfile::tempdir().expect("temp dir");
        let source = format!("oci://{parent}/{name}");
        run(go_command("helm")
            .args(["pull", &source, "--plain-http", "--version", &version, "-d"])
            .arg(pulled.path()))?;
        let file = pulled
            .path()
            .join(chart.file_name().expect("chart has a file name"));
        if std::fs::read(&file).ok() == Some(std::fs::read(chart).expect("read chart")) {
            Ok(())
        } else {
            Err(format!("other bytes in {}", file.display()))
        }
    }
}

impl Client for Helm {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        let login = [
            "registry",
            "login",
            "--plain-http",
            "-u",
            name,
            "-p",
            secret,
        ];
        run(go_command("helm").args(login).arg(registry))
    }
}
