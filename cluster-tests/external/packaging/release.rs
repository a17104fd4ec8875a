//! Tests `image/release` with stand-ins for its binaries. `just long release` builds the real ones.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::harness::admin::put_policy;
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::tools::{command_with_timeout, go_bin, try_run};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A directory with a tagged checkout in `source/`, a key pair, and the binaries.
struct Release(tempfile::TempDir);

impl Release {
    fn new() -> Release {
        let release = Release(tempfile::tempdir().unwrap());
        let program = format!(
            "#include <unistd.h>\nint main(int _, char **args) {{ return execv({ROADSTEAD:?}, args); }}"
        );
        fs::write(release.path("main.c"), program).unwrap();
        let root = env!("CARGO_MANIFEST_DIR");
        let prepare = format!(
            "cc -static -o main main.c; cosign generate-key-pair; mkdir source; cd source
            git -C '{root}' ls-files -z --cached --others --exclude-standard -- . :!fuzz/corpus |
                tar -C '{root}' --null --ignore-failed-read -cT - | tar -x
            sed -i '0,/^## .*/s//## {VERSION}/' docs/CHANGELOG.md
            git init; git config user.name test; git config user.email test@example.com
            git add --all; git commit -m release; git tag v{VERSION}"
        );
        release.sh(&prepare).unwrap();
        let mut binary = fs::read(release.path("main")).unwrap();
        for (machine, elf_machine) in [("x86_64", 62), ("aarch64", 183)] {
            binary[18] = elf_machine;
            fs::copy(release.path("main"), release.path(machine)).unwrap();
            fs::write(release.path(machine), &binary).unwrap();
        }
        release
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn sh(&self, script: &str) -> Result<String, String> {
        let path = format!("{}:{}", go_bin().display(), std::env::var("PATH").unwrap());
        let mut command = command_with_timeout("bash");
        command.args(["-euo", "pipefail", "-c", script]);
        command.env("PATH", path).env("COSIGN_PASSWORD", "test");
        try_run(command.current_dir(self.0.path()))
    }

    fn publish(&self, prefix: &str) -> Result<String, String> {
        self.sh(&format!(
            "source/image/release {prefix} --plain-http --key cosign.key --of ."
        ))
    }

    /// Returns the first image that a published chart runs with the values `settings`.
    fn chart_image(&self, prefix: &str, chart: &str, settings: &str) -> String {
        let render = format!(
            "helm template r oci://{prefix}/charts/{chart} --version {VERSION} --plain-http \
             --kube-version 1.37 --set '{settings}'"
        );
        let text = self.sh(&render).unwrap();
        let mut lines = text.lines().map(str::trim);
        let image = lines.find_map(|line| line.strip_prefix("image: "));
        image.unwrap().trim_matches('"').to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_and_publishes_signed_image_sboms_and_charts_once() {
    let (cluster, release) = (Cluster::start(1).await, Release::new());
    let prefix = format!("{}/acme", cluster.registry(0));
    let admin = cluster.client(0);
    put_policy(&admin, "acme", json!({"immutable": "*"})).await;
    // The first attempt fails after it has pushed the image and one chart.
    let agent = "acme/charts/roadstead-agent";
    put_policy(&admin, agent, json!({"quota": "1KB"})).await;
    let error = release.publish(&prefix).unwrap_err();
    assert!(error.contains("The release is incomplete"), "{error}");
    put_policy(&admin, agent, json!({"quota": "1GB"})).await;
    release.publish(&prefix).unwrap();

    let sh = |script: String| release.sh(&script).unwrap();
    let json = |script| serde_json::from_str::<Value>(&sh(script)).unwrap();
    let key = "--key cosign.pub --insecure-ignore-tlog";
    let verify = |name: &str| sh(format!("cosign verify {key} --allow-http-registry {name}"));
    for name in ["roadstead", "charts/roadstead", "charts/roadstead-agent"] {
        verify(&format!("{prefix}/{name}:{VERSION}"));
    }
    sh(format!(
        "cp cosign.pub source/target/artifacts; cd source/target/artifacts; sha256sum -c SHA256SUMS
        cosign verify-blob {key} --bundle SHA256SUMS.sigstore.json SHA256SUMS"
    ));
    let image = format!("{prefix}/roadstead");
    let index = json(format!(
        "oras manifest fetch --plain-http {image}:{VERSION}"
    ));
    let manifests = index["manifests"].as_array().unwrap();
    let platforms = manifests.iter().map(|m| &m["platform"]["architecture"]);
    assert_eq!(platforms.collect::<Vec<_>>(), ["amd64", "arm64"]);
    for manifest in manifests {
        let platform = format!("{image}@{}", manifest["digest"].as_str().unwrap());
        verify(&platform);
        let options = "--plain-http --format json --artifact-type application/vnd.cyclonedx+json";
        let found = json(format!("oras discover {options} {platform}"));
        assert_eq!(found["referrers"].as_array().unwrap().len(), 1, "{found}");
        let sbom = found["referrers"][0]["reference"].as_str().unwrap();
        verify(sbom);
        sh(format!("oras pull --plain-http -o sboms {sbom}"));
    }
    assert_eq!(fs::read_dir(release.path("sboms")).unwrap().count(), 2);

    let digest = sh(format!("oras resolve --plain-http {image}:{VERSION}"));
    for (chart, required) in [
        (
            "roadstead",
            "cluster.region=r1,cluster.bootstrap=true,cluster.keyFileSecret=key,registry.tlsSecret=tls",
        ),
        (
            "roadstead-agent",
            "clusterName=c,hosts={a},servers={https://a}",
        ),
    ] {
        let with = |value| release.chart_image(&prefix, chart, &format!("{required}{value}"));
        assert_eq!(with(""), format!("{image}@{digest}"));
        assert_eq!(with(",image.tag=own"), format!("{image}:own"));
        assert_eq!(with(",image.repository=copy"), format!("copy:{VERSION}"));
    }

    let error = release.publish(&prefix).unwrap_err();
    assert!(error.contains("is already published"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_publish_nothing() {
    let (cluster, release) = (Cluster::start(1).await, Release::new());
    let refuses = |expected: &str| {
        let error = release.publish(&cluster.registry(0)).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    };
    release.sh("cp main.c aarch64").unwrap();
    refuses("aarch64 is not a program for aarch64");
    release.sh("touch source/new").unwrap();
    refuses("uncommitted changes");
    release.sh("rm source/new").unwrap();
    for (edit, expected) in [
        ("true", "HEAD does not have the tag"),
        (
            "sed -i 's/^## .*/& (unreleased)/' docs/CHANGELOG.md",
            "CHANGELOG.md is",
        ),
        (
            "sed -i 's/^version:.*/version: 9.0.0/' helm/roadstead/Chart.yaml",
            "roadstead/Chart.yaml is 9.0.0",
        ),
        (
            "sed -i '/^appVersion/d' helm/roadstead-agent/Chart.yaml",
            "agent/Chart.yaml is missing",
        ),
    ] {
        release
            .sh(&format!(
                "cd source; {edit}; git commit -a --allow-empty -m edit"
            ))
            .unwrap();
        refuses(expected);
    }
    let catalog = cluster.client(0).json("/v2/_catalog").await.unwrap();
    assert_eq!(catalog["repositories"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn chart_with_other_content_is_neither_replaced_nor_signed() {
    let (cluster, release) = (Cluster::start(1).await, Release::new());
    let host = cluster.registry(0);
    let push = format!(
        "helm package source/helm/roadstead
        helm push roadstead-{VERSION}.tgz oci://{host}/charts --plain-http"
    );
    release.sh(&push).unwrap();
    let error = release.publish(&host).unwrap_err();
    assert!(error.contains("exists with other content"), "{error}");
    let discover =
        format!("oras discover --plain-http --format json {host}/charts/roadstead:{VERSION}");
    assert!(!release.sh(&discover).unwrap().contains("sigstore"));
}
