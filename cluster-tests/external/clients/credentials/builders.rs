//! Adapters for the clients that are slow to build or need their own toolchain: BuildKit, Jib,
//! cosign, nerdctl, and containerd as the kubelet uses it.
//!
//! The image builders create an image from the files of an OCI layout.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use super::clients::Client;
use crate::harness::buildkit::BuildKit;
use crate::harness::containerd::{Containerd, Kubernetes, Nerdctl};
use crate::harness::layouts::Layout;
use crate::harness::tools::{Crane, Tool, command_with_timeout, go_command, go_version, try_run};
use crate::harness::user;

fn temp() -> TempDir {
    tempfile::tempdir().expect("temp dir")
}

fn write(path: &Path, text: &str) {
    std::fs::write(path, text).expect("write");
}

impl Client for BuildKit {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        self.docker.login(registry, name, secret)
    }
}

/// The Jib Maven plugin, which takes credentials with each command.
pub struct Jib;

const JIB_VERSION: &str = "3.5.2";

fn jib(goal: &str, from: &str, files: &Path, options: &[String]) -> Result<(), String> {
    let project = temp();
    std::fs::create_dir_all(project.path().join("target/classes")).expect("create directory");
    let pom = format!(
        "<project><modelVersion>4.0.0</modelVersion>
           <groupId>test</groupId><artifactId>test</artifactId><version>1</version>
           <build><plugins><plugin>
             <groupId>com.google.cloud.tools</groupId><artifactId>jib-maven-plugin</artifactId><version>{JIB_VERSION}</version>
           </plugin></plugins></build>
         </project>"
    );
    write(&project.path().join("pom.xml"), &pom);
    let mut maven = command_with_timeout("mvn");
    maven
        .current_dir(project.path())
        .args(["--batch-mode", "--quiet"]);
    maven
        .arg(format!("jib:{goal}"))
        .arg(format!("-Djib.from.image={from}"));
    maven.arg(format!("-Djib.extraDirectories.paths={}", files.display()));
    maven.args([
        "-Djib.container.mainClass=Main",
        "-Djib.allowInsecureRegistries=true",
        "-DsendCredentialsOverHttp=true",
    ]);
    // Use empty caches, because Jib does not pull cached images again.
    for cache in ["baseImageCache", "applicationCache"] {
        let cache_dir = project.path().join(cache);
        maven.arg(format!("-Djib.{cache}={}", cache_dir.display()));
    }
    try_run(maven.args(options)).map(drop)
}

/// Returns the credential options for one `side`: `to` for pushes, or `from` for pulls.
fn jib_login(side: &str) -> Vec<String> {
    let pair = user::credentials().unwrap_or_default();
    let (name, secret) = pair.split_once(':').unwrap_or_default();
    vec![
        format!("-Djib.{side}.auth.username={name}"),
        format!("-Djib.{side}.auth.password={secret}"),
    ]
}

impl Tool for Jib {
    fn name(&self) -> &'static str {
        "jib"
    }

    fn version(&self) -> String {
        JIB_VERSION.to_owned()
    }

    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        let files = temp();
        image.images[0].unpack(image, files.path());
        let mut options = jib_login("to");
        options.push(format!("-Djib.to.image={to}"));
        jib("build", "scratch", files.path(), &options)
    }

    /// Pulls the image by using it as the base of a build into a tar file.
    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        let (out, empty_dir) = (temp(), temp());
        let archive = out.path().join("image.tar");
        let mut options = jib_login("from");
        options.push("-Djib.to.image=built".to_owned());
        options.push(format!("-Djib.outputPaths.tar={}", archive.display()));
        jib("buildTar", from, empty_dir.path(), &options)?;
        let unpack = |archive_path: &Path| {
            let mut tar = command_with_timeout("tar");
            try_run(tar.arg("-C").arg(out.path()).arg("-xf").arg(archive_path)).map(drop)
        };
        unpack(&archive)?;
        for entry in std::fs::read_dir(out.path()).expect("list") {
            let path = entry.expect("entry").path();
            if path.to_string_lossy().ends_with(".tar.gz") {
                unpack(&path)?;
            }
        }
        image.images[0].verify_files_in(out.path())
    }
}

impl Client for Jib {
    fn login(&self, _registry: &str, _name: &str, _secret: &str) -> Result<(), String> {
        Ok(())
    }

    fn asks_at_login(&self) -> bool {
        false
    }
}

/// cosign as a client: a push signs an image that crane uploaded, and a pull verifies it.
pub struct Cosign(TempDir);

impl Cosign {
    pub fn new() -> Cosign {
        let cosign = Cosign(temp());
        try_run(cosign.command().arg("generate-key-pair")).expect("make keys");
        cosign
    }

    fn command(&self) -> Command {
        let mut command = go_command("cosign");
        command
            .current_dir(self.0.path())
            .env("COSIGN_PASSWORD", "");
        command
    }

    /// Runs cosign on the image's digest. Callers disable the unreachable transparency log.
    fn run(&self, arguments: &[&str], image: &Layout, reference: &str) -> Result<(), String> {
        let repository = reference
            .rsplit_once(':')
            .map_or(reference, |(repository, _)| repository);
        let digest = format!("{repository}@{}", image.top.digest);
        let mut command = self.command();
        command.args(arguments).arg("--allow-http-registry");
        try_run(command.arg(digest)).map(drop)
    }
}

impl Tool for Cosign {
    fn name(&self) -> &'static str {
        "cosign"
    }

    fn version(&self) -> String {
        go_version("cosign")
    }

    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        Crane.push(image, to)?;
        let sign = [
            "sign",
            "--yes",
            "--key=cosign.key",
            "--tlog-upload=false",
            "--use-signing-config=false",
        ];
        self.run(&sign, image, to)
    }

    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        let verify = ["verify", "--key=cosign.pub", "--insecure-ignore-tlog"];
        self.run(&verify, image, from)
    }
}

impl Client for Cosign {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        try_run(go_command("cosign").args(["login", registry, "-u", name, "-p", secret])).map(drop)
    }

    fn asks_at_login(&self) -> bool {
        false
    }
}

impl Client for Nerdctl {
    fn login(&self, registry: &str, name: &str, secret: &str) -> Result<(), String> {
        let login = ["login", "-u", name, "-p", secret, registry];
        try_run(self.command("login").args(login)).map(drop)
    }
}

impl Client for Kubernetes {
    /// Does nothing, because the pull secret is passed with each pull.
    fn login(&self, _registry: &str, _name: &str, _secret: &str) -> Result<(), String> {
        Ok(())
    }

    fn asks_at_login(&self) -> bool {
        false
    }
}

pub async fn start_all() -> Vec<Box<dyn Client>> {
    vec![
        Box::new(BuildKit::start().await),
        Box::new(Jib),
        Box::new(Cosign::new()),
        Box::new(Nerdctl(Containerd::start().await)),
        Box::new(Kubernetes(Containerd::start().await)),
    ]
}
