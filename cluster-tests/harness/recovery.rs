//! Runs the steps of `roadstead recover`.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::Duration;

use reqwest::Method;

use crate::harness::client::{Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, run_async};
use crate::harness::wait::eventually;

pub const REPOSITORY: &str = "team/app";

pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn recover(args: &[&str]) -> Output {
    run_async(&[&["recover", "-o", "json"], args].concat()).await
}

pub fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Runs `recover collect` on region `i`, and returns the path of its output.
pub async fn collect(cluster: &Cluster, i: usize, name: &str) -> PathBuf {
    let out = cluster.dir().join(name);
    let data_dir = cluster.data_dir(i);
    expect_success(&recover(&["collect", path_str(&out), "--data-dir", path_str(&data_dir)]).await);
    out
}

/// Runs `recover plan` on the collected files in `from`. Returns the plan's path and the output.
pub async fn plan(cluster: &Cluster, from: &[&Path], lost: &str, name: &str) -> (PathBuf, Output) {
    let out = cluster.dir().join(name);
    let mut args = vec!["plan", path_str(&out), "--lost", lost];
    for from in from {
        args.extend(["--from", path_str(from)]);
    }
    let output = recover(&args).await;
    (out, output)
}

pub async fn apply(cluster: &Cluster, plan: &Path, i: usize) -> Output {
    let data_dir = cluster.data_dir(i);
    let args = ["apply", path_str(plan), "--data-dir", path_str(&data_dir)];
    recover(&[&args[..], &["--i-accept-loss"]].concat()).await
}

pub async fn wait_until_writable(cluster: &Cluster, i: usize) {
    eventually(
        "the recovered region accepts pushes",
        RECOVERY_TIMEOUT,
        || async {
            let health = cluster.client(i).get("/healthz?for=pushes").await.ok()?;
            (health.status() == 200).then_some(())
        },
    )
    .await;
}

/// Runs `region cancel-add` for every region that the restored or recovered node `i` awaits, except
/// the survivors.
pub async fn give_up_lost_regions(cluster: &Cluster, i: usize) {
    let client = cluster.client(i);
    eventually("no lost region is awaited", RECOVERY_TIMEOUT, || async {
        let list = client.json("/api/v1/regions").await?;
        let names = |key: &str| list[key].as_array().cloned().unwrap_or_default();
        let mut lost = names("awaited");
        lost.retain(|region| !names("survivors").contains(region));
        for region in &lost {
            let path = format!("/api/v1/regions/{}/join-token", region.as_str()?);
            client.request(Method::DELETE, &path).send().await.ok()?;
        }
        lost.is_empty().then_some(())
    })
    .await;
}

/// Returns an image that is large enough for its replication to take a while.
pub fn image(n: u64) -> Image {
    Image::new(&format!("image {n}"), vec![random_bytes(n, 300_000)])
}

/// Returns the line for `image` in the loss report that `recover apply` writes.
pub fn report_line<'a>(report: &'a str, image: &Image) -> &'a str {
    let name = format!("{REPOSITORY}@{}", image.digest);
    let found = report.lines().find(|line| line.contains(&name));
    found.unwrap_or_else(|| panic!("{name} is not in\n{report}"))
}
