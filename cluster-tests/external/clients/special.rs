//! Tests clients that handle more than images: artifacts with referrers, Helm charts, unpacked
//! images and signatures.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::table::{Column, Row};
use super::{MIB, large_layer_size, retry_once};
use crate::harness::client::random_bytes;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text as told, roadstead};
use crate::harness::layouts::Layout;
use crate::harness::proxy::Proxy;
use crate::harness::tools::{
    Skopeo, Tool, command_with_timeout, debian_version, go_command, go_version, try_run,
};

fn temp() -> tempfile::TempDir {
    tempfile::tempdir().expect("temp dir")
}

fn same_file(a: &Path, b: &Path) -> Result<(), String> {
    let read = |path: &Path| std::fs::read(path).map_err(|e| format!("{}: {e}", path.display()));
    if read(a)? == read(b)? {
        Ok(())
    } else {
        Err(format!("other bytes in {}", b.display()))
    }
}

/// Pushes an artifact, attaches a referrer in another region, and lists it in every region.
pub fn artifacts(cluster: &Cluster) -> Result<String, String> {
    let dir = temp();
    std::fs::write(dir.path().join("report.txt"), "all is well").expect("write");
    std::fs::write(dir.path().join("signature.txt"), "signed").expect("write");
    let oras = |arguments: &[&str]| {
        try_run(
            go_command("oras")
                .current_dir(dir.path())
                .args(arguments)
                .arg("--plain-http"),
        )
    };
    let reference = |i: usize| format!("{}/oras/artifact:v1", cluster.registry(i));
    let kind = "application/vnd.example.report";
    oras(&[
        "push",
        &reference(0),
        "--artifact-type",
        kind,
        "report.txt:text/plain",
    ])?;
    oras(&["pull", &reference(1), "--output", "pulled"])?;
    same_file(
        &dir.path().join("report.txt"),
        &dir.path().join("pulled/report.txt"),
    )?;
    let kind = "application/vnd.example.signature";
    oras(&[
        "attach",
        &reference(1),
        "--artifact-type",
        kind,
        "signature.txt:text/plain",
    ])?;
    for i in 0..cluster.len() {
        let found = oras(&["discover", &reference(i), "--format", "json"])?;
        let found: Value = serde_json::from_str(&found).map_err(|e| format!("discover: {e}"))?;
        let referrers = found["referrers"].as_array().map_or(0, Vec::len);
        if referrers != 1 || found["referrers"][0]["artifactType"] != kind {
            return Err(format!("region {i} lists other referrers: {found}"));
        }
    }
    Ok("artifact, attach, discover".into())
}

/// Packages a chart of about `size` bytes and returns its path. The label makes it unique. The
/// content is split, because Helm limits each file in a chart to 5 MiB.
pub(super) fn chart(dir: &Path, label: &str, size: usize) -> PathBuf {
    let source = dir.join(label).join("chart");
    std::fs::create_dir_all(source.join("files")).expect("create chart");
    let metadata = format!("apiVersion: v2\nname: chart\nversion: 1.0.0+{label}\n");
    std::fs::write(source.join("Chart.yaml"), metadata).expect("write");
    let mut remaining = size;
    while remaining > 0 {
        let n = remaining.min(4 * MIB);
        let file = source.join(format!("files/{remaining}"));
        std::fs::write(file, random_bytes((remaining + label.len()) as u64, n)).expect("write");
        remaining -= n;
    }
    let packed = dir.join(label);
    try_run(
        go_command("helm")
            .arg("package")
            .arg(&source)
            .arg("-d")
            .arg(&packed),
    )
    .expect("helm package");
    packed.join(format!("chart-1.0.0+{label}.tgz"))
}

pub(super) fn push_chart(chart: &Path, registry: &str) -> Result<(), String> {
    let target = format!("oci://{registry}/helm");
    try_run(
        go_command("helm")
            .arg("push")
            .arg(chart)
            .args([&target, "--plain-http"]),
    )
    .map(drop)
}

pub(super) fn pull_chart(registry: &str, chart: &Path) -> Result<(), String> {
    let pulled = temp();
    let name = chart
        .file_name()
        .and_then(|name| name.to_str())
        .expect("utf-8");
    let version = &name["chart-".len()..name.len() - ".tgz".len()];
    try_run(
        go_command("helm")
            .args([
                "pull",
                &format!("oci://{registry}/helm/chart"),
                "--plain-http",
            ])
            .args(["--version", version, "-d"])
            .arg(pulled.path()),
    )?;
    same_file(chart, &pulled.path().join(name))
}

#[tokio::test(flavor = "multi_thread")]
async fn helm_works() {
    let cluster = Cluster::start(3).await;
    let dir = temp();
    let mut row = Row::new("helm", &go_version("helm"));
    let ok = |result: Result<(), String>| result.map(|()| "ok".to_owned());
    let round_trip = |chart: &Path, to: usize, from: usize| {
        push_chart(chart, &cluster.registry(to))?;
        pull_chart(&cluster.registry(from), chart)
    };
    let small = chart(dir.path(), "small", 1000);
    row.record(Column::Image, ok(round_trip(&small, 0, 1)));
    row.record(Column::Again, ok(round_trip(&small, 0, 2)));
    // The same name and version with other content.
    let other = temp();
    let other = chart(other.path(), "small", 2000);
    row.record(Column::Move, ok(round_trip(&other, 2, 1)));
    // Helm 4.2 rejects a 32 MiB chart before sending it: "invalid descriptor size".
    let size = large_layer_size(false).min(31 * MIB);
    let big = chart(dir.path(), "large", size);
    row.record(Column::Large, ok(round_trip(&big, 1, 0)));

    let half = 8 * MIB as u64;
    let proxy = Proxy::cutting(&cluster.registry(1), half).await;
    let cut = chart(dir.path(), "cut-push", 16 * MIB);
    let pushed = retry_once(|| push_chart(&cut, &proxy.registry()));
    let pulled = pull_chart(&cluster.registry(2), &cut);
    row.record(Column::CutPush, pushed.and_then(|how| pulled.map(|()| how)));
    assert!(proxy.has_cut(), "the push was not interrupted");
    let proxy = Proxy::cutting(&cluster.registry(1), half).await;
    let cut = chart(dir.path(), "cut-pull", 16 * MIB);
    let pulled = push_chart(&cut, &cluster.registry(0))
        .and_then(|()| retry_once(|| pull_chart(&proxy.registry(), &cut)));
    row.record(Column::CutPull, pulled);
    assert!(proxy.has_cut(), "the pull was not interrupted");
    row.finish();
}

/// umoci has no network support, so skopeo transfers the images that it builds and unpacks.
#[tokio::test(flavor = "multi_thread")]
async fn umoci_works() {
    let cluster = Cluster::start(3).await;
    let dir = temp();
    let mut row = Row::new("umoci", &debian_version("umoci"));
    let layout_dir = dir.path().join("made");
    let tagged = format!("{}:t", layout_dir.display());
    let umoci = |arguments: &[&str]| try_run(command_with_timeout("umoci").args(arguments));
    let make = |bundle: &str, size: usize| {
        umoci(&["unpack", "--image", &tagged, bundle])?;
        std::fs::write(Path::new(bundle).join("rootfs/file"), random_bytes(3, size))
            .expect("write");
        umoci(&["repack", "--image", &tagged, bundle])
    };
    let transfer = |to: usize, from: usize, pulled: &Path| {
        let reference = |i: usize| format!("docker://{}/umoci/app:v1", cluster.registry(i));
        let copy = || {
            let mut command = command_with_timeout("skopeo");
            command.args(["copy", "--preserve-digests"]);
            command.args(["--src-tls-verify=false", "--dest-tls-verify=false"]);
            command
        };
        try_run(copy().arg(format!("oci:{tagged}")).arg(reference(to)))?;
        try_run(
            copy()
                .arg(reference(from))
                .arg(format!("oci:{}:t", pulled.display())),
        )
    };
    let round_trip = |size: usize, to: usize, from: usize| {
        let work = temp();
        let path = |name: &str| work.path().join(name).display().to_string();
        make(&path("bundle"), size)?;
        transfer(to, from, &work.path().join("pulled"))?;
        let image = format!("{}:t", path("pulled"));
        umoci(&["unpack", "--image", &image, &path("unpacked")])?;
        let file = |bundle: &str| work.path().join(bundle).join("rootfs/file");
        same_file(&file("bundle"), &file("unpacked"))?;
        Ok("ok, carried by skopeo".to_owned())
    };
    umoci(&["init", "--layout", layout_dir.to_str().expect("utf-8")]).expect("umoci init");
    umoci(&["new", "--image", &tagged]).expect("umoci new");
    row.record(Column::Image, round_trip(1000, 0, 1));
    row.record(Column::Move, round_trip(2000, 1, 2));
    row.record(Column::Large, round_trip(large_layer_size(false), 2, 0));
    row.finish();
}

/// Checks that a second cluster with a `signed-by` policy pulls only the signed image from its
/// upstream.
async fn check_upstream_signature_policy(upstream: &Cluster, keys: &Path, signed: &Layout) {
    let other = Layout::new(keys, "other", &["amd64"], &[1001]);
    let upstream_host = upstream.registry(0);
    Skopeo
        .push(&other, &format!("{upstream_host}/cosign/app:other"))
        .expect("push");
    let downstream = Cluster::start(1).await;
    let key = format!("signed-by=@{}", keys.join("cosign.pub").display());
    for args in [
        ["upstream", "add", "hub", &format!("http://{upstream_host}")],
        ["policy", "set", "hub", &key],
    ] {
        let done = roadstead(&downstream, &args);
        assert!(done.status.success(), "{}", told(&done));
    }
    let cached_repository = format!("{}/hub/cosign/app", downstream.registry(0));
    Skopeo
        .pull(&format!("{cached_repository}:v1"), signed)
        .expect("pull");
    let refused = Skopeo
        .pull(&format!("{cached_repository}:other"), &other)
        .unwrap_err();
    assert!(refused.contains("signed-by"), "{refused}");
}

#[ignore = "cosign takes minutes to build: just long clients"]
#[tokio::test(flavor = "multi_thread")]
async fn cosign_works() {
    let cluster = Cluster::start(3).await;
    let dir = temp();
    let mut row = Row::new("cosign", &go_version("cosign"));
    let image = Layout::new(dir.path(), "signed", &["amd64"], &[1000]);
    let reference = |i: usize| format!("{}/cosign/app", cluster.registry(i));
    Skopeo
        .push(&image, &format!("{}:v1", reference(0)))
        .expect("push");
    let cosign = |arguments: &[&str]| {
        try_run(
            go_command("cosign")
                .current_dir(dir.path())
                .env("COSIGN_PASSWORD", "")
                .args(arguments),
        )
    };
    cosign(&["generate-key-pair"]).expect("make keys");
    let by_digest = |i: usize| format!("{}@{}", reference(i), image.top.digest);
    // The public transparency log is unreachable from the test environment.
    let sign = ["sign", "--yes", "--key=cosign.key", "--allow-http-registry"];
    let offline = ["--tlog-upload=false", "--use-signing-config=false"];
    let signed = cosign(&[&sign[..], &offline, &[&by_digest(0)]].concat());
    let verify = ["verify", "--key=cosign.pub", "--allow-http-registry"];
    let offline = ["--insecure-ignore-tlog"];
    let verified = signed.and_then(|_| {
        cosign(&[&verify[..], &offline, &[&by_digest(1)]].concat())?;
        cosign(&[&verify[..], &offline, &[&by_digest(2)]].concat())
    });
    row.record(Column::Also, verified.map(|_| "sign, verify".into()));
    check_upstream_signature_policy(&cluster, dir.path(), &image).await;
    row.finish();
}
