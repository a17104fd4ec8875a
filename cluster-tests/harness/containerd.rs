//! containerd and its clients: `ctr`, nerdctl, and the CRI calls that the kubelet makes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::daemons::{Daemon, UNREACHABLE_PROXY};
use super::images::run_checked;
use super::layouts::Layout;
use super::tools::{
    Tool, command_with_timeout, debian_version, go_bin, go_command, go_version, try_run,
};
use super::user;

/// The name of an imported image.
const IMPORTED_IMAGE: &str = "docker.io/local/image:t";

/// containerd, through its `ctr`. Namespaces do not share content, so a pull into a new one
/// fetches everything.
pub struct Containerd {
    daemon: Daemon,
    /// The directory of `containerd` and `ctr`. If it is empty, they come from `PATH`.
    programs: PathBuf,
    namespaces: AtomicUsize,
    /// A directory with a `hosts.toml` for each registry.
    hosts: Option<PathBuf>,
}

impl Containerd {
    pub async fn start() -> Containerd {
        Containerd::start_from(PathBuf::new()).await
    }

    /// Starts the release that `.ci/install containerd_2` builds.
    pub async fn start_latest() -> Containerd {
        Containerd::start_from(go_bin().join("containerd2")).await
    }

    async fn start_from(programs: PathBuf) -> Containerd {
        let dir = tempfile::tempdir().expect("temp dir");
        let root = dir.path().display();
        let config = format!(
            "version = 2\nroot = \"{root}/root\"\nstate = \"{root}/state\"\n\
             [grpc]\naddress = \"{root}/sock\"\n[ttrpc]\naddress = \"{root}/sock.ttrpc\"\n\
             [plugins.\"io.containerd.nri.v1.nri\"]\ndisable = true\n\
             [plugins.\"io.containerd.metadata.v1.bolt\"]\ncontent_sharing_policy = \"isolated\"\n\
             [plugins.\"io.containerd.grpc.v1.cri\".containerd]\nsnapshotter = \"native\"\n\
             [plugins.\"io.containerd.grpc.v1.cri\".cni]\nconf_dir = \"{root}/cni\"\n"
        );
        let file = dir.path().join("config.toml");
        std::fs::write(&file, config).expect("write config");
        let mut command = Command::new(programs.join("containerd"));
        let daemon = Daemon::start(dir, command.arg("--config").arg(file));
        let containerd = Containerd {
            daemon,
            programs,
            namespaces: AtomicUsize::new(0),
            hosts: None,
        };
        let probe = || {
            let mut command = containerd.ctr("first");
            command.arg("version");
            command
        };
        containerd.daemon.wait_ready(probe).await;
        containerd
    }

    /// Pulls, unpacks and verifies an image. Returns the time that the pull and the unpacking took.
    pub fn timed_pull(&self, from: &str, image: &Layout) -> Result<std::time::Duration, String> {
        let namespace = self.namespace();
        let mut pull = self.ctr(&namespace);
        pull.args(["images", "pull", "--all-platforms"]);
        match &self.hosts {
            Some(hosts) => {
                // Prevents a fallback to the public registry when the mirror misses.
                pull.env("HTTPS_PROXY", UNREACHABLE_PROXY);
                pull.arg("--hosts-dir").arg(hosts);
            }
            None => drop(pull.arg("--plain-http")),
        }
        pull.args(credential_args());
        let started = std::time::Instant::now();
        try_run(pull.arg(from))?;
        let elapsed = started.elapsed();
        let verified = self.verify_content(image);
        self.clear_namespace(&namespace);
        verified.map(|()| elapsed)
    }

    /// Fetches and verifies an image by the `hosts.toml` files in `hosts`, without unpacking it.
    pub fn fetch(&self, hosts: &Path, from: &str, image: &Layout) -> Result<(), String> {
        let mut fetch = self.ctr(&self.namespace());
        fetch.args(["content", "fetch", "--all-platforms", "--hosts-dir"]);
        try_run(fetch.arg(hosts).arg(from))?;
        self.verify_content(image)
    }

    /// Pulls through the mirrors that are configured in the `hosts` directory.
    pub fn with_mirrors(self, hosts: &Path) -> Containerd {
        Containerd {
            hosts: Some(hosts.to_owned()),
            ..self
        }
    }

    fn ctr(&self, namespace: &str) -> Command {
        let mut command = command_with_timeout(self.programs.join("ctr"));
        command
            .arg("--address")
            .arg(self.daemon.path("sock"))
            .args(["--namespace", namespace]);
        command
    }

    fn namespace(&self) -> String {
        format!("n{}", self.namespaces.fetch_add(1, Ordering::Relaxed))
    }

    /// Imports `image` into a new namespace and returns the namespace.
    fn import(&self, image: &Layout) -> Result<String, String> {
        let namespace = self.namespace();
        let archive = tempfile::NamedTempFile::new().expect("temp file");
        let tar = Command::new("tar")
            .arg("-C")
            .arg(&image.dir)
            .arg("-cf")
            .arg(archive.path())
            .arg(".")
            .status();
        assert!(tar.expect("run tar").success());
        let import = ["images", "import", "--no-unpack", "--all-platforms"];
        try_run(
            self.ctr(&namespace)
                .args(import)
                .args(["--base-name", "docker.io/local/image"])
                .arg(archive.path()),
        )?;
        Ok(namespace)
    }

    /// Checks that the content store has every blob of `image`, byte for byte.
    fn verify_content(&self, image: &Layout) -> Result<(), String> {
        let content = "root/io.containerd.content.v1.content";
        image.verify_blobs_in(&self.daemon.path(content))
    }

    /// Removes the images of a namespace, and the content that only they reference.
    fn clear_namespace(&self, namespace: &str) {
        let images = run_checked(self.ctr(namespace).args(["images", "ls", "--quiet"]));
        let images = images.lines();
        run_checked(
            self.ctr(namespace)
                .args(["images", "rm", "--sync"])
                .args(images),
        );
    }
}

/// Returns the credential arguments, which `ctr` needs with each command.
fn credential_args() -> Vec<String> {
    let credentials = user::credentials();
    credentials.map_or_else(Vec::new, |credentials| {
        vec!["--user".to_owned(), credentials]
    })
}

impl Tool for Containerd {
    fn name(&self) -> &'static str {
        "containerd"
    }

    fn version(&self) -> String {
        debian_version("containerd")
    }

    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        let namespace = self.import(image)?;
        let mut push = self.ctr(&namespace);
        push.args(["images", "push", "--plain-http"])
            .args(credential_args());
        let pushed = try_run(push.args([to, IMPORTED_IMAGE]));
        self.clear_namespace(&namespace);
        pushed.map(drop)
    }

    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        self.timed_pull(from, image).map(drop)
    }
}

/// nerdctl on top of a containerd daemon. It reads the credentials of `docker login`.
pub struct Nerdctl(pub Containerd);

impl Nerdctl {
    pub fn command(&self, namespace: &str) -> Command {
        let mut command = go_command("nerdctl");
        command
            .arg("--address")
            .arg(self.0.daemon.path("sock"))
            .arg("--data-root")
            .arg(self.0.daemon.path("nerdctl"))
            .args(["--namespace", namespace, "--insecure-registry"]);
        command
    }
}

impl Tool for Nerdctl {
    fn name(&self) -> &'static str {
        "nerdctl"
    }

    fn version(&self) -> String {
        go_version("nerdctl")
    }

    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        let namespace = self.0.import(image)?;
        try_run(self.command(&namespace).args(["tag", IMPORTED_IMAGE, to]))?;
        let pushed = try_run(self.command(&namespace).args(["push", "--quiet", to]));
        self.0.clear_namespace(&namespace);
        pushed.map(drop)
    }

    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        let namespace = self.0.namespace();
        let pull = ["pull", "--quiet", "--unpack=false", "--all-platforms", from];
        try_run(self.command(&namespace).args(pull))?;
        let verified = self.0.verify_content(image);
        self.0.clear_namespace(&namespace);
        verified
    }
}

/// Pulls through the CRI like the kubelet, passing credentials as if from an image pull secret.
pub struct Kubernetes(pub Containerd);

impl Tool for Kubernetes {
    fn name(&self) -> &'static str {
        "kubernetes"
    }

    fn version(&self) -> String {
        go_version("crictl")
    }

    /// Kubernetes nodes do not push, so this pushes with `ctr`.
    fn push(&self, image: &Layout, to: &str) -> Result<(), String> {
        self.0.push(image, to)
    }

    fn pull(&self, from: &str, image: &Layout) -> Result<(), String> {
        let crictl = || {
            let mut command = go_command("crictl");
            let socket = format!("unix://{}", self.0.daemon.path("sock").display());
            command.args(["--runtime-endpoint", &socket, "--image-endpoint", &socket]);
            command
        };
        let mut pull = crictl();
        pull.arg("pull");
        if let Some(credentials) = user::credentials() {
            pull.args(["--creds", &credentials]);
        }
        try_run(pull.arg(from))?;
        let verified = self.0.verify_content(image);
        try_run(crictl().args(["rmi", from]))?;
        verified
    }
}
