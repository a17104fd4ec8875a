//! `roadstead dev` with skopeo: the printed tour works, and data survives a restart.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::client::Client;
use crate::harness::cluster::ROADSTEAD;
use crate::harness::dev::{Dev, dev_command, free_base_port};
use crate::harness::images::{self, run_checked};
use crate::harness::wait::eventually;

fn process_exists(pid: &Value) -> bool {
    Path::new(&format!("/proc/{pid}")).exists()
}

fn host(url: &Value) -> String {
    url.as_str()
        .expect("a URL")
        .trim_start_matches("http://")
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_cluster_recovers_killed_region() {
    let dir = tempfile::tempdir().expect("temp dir");
    let base = free_base_port();
    let mut dev = Dev::start(dir.path(), base, 3);
    let regions = dev.ready["regions"].as_array().expect("regions").clone();
    assert_eq!(regions.len(), 3);
    for (i, region) in regions.iter().enumerate() {
        assert_eq!(region["name"], format!("r{}", i + 1));
        assert_eq!(
            host(&region["registry"]),
            format!("127.0.0.1:{}", base + i as u16)
        );
        assert_eq!(
            host(&region["ops"]),
            format!("127.0.0.1:{}", base + 20 + i as u16)
        );
        assert!(region["pid"].is_u64() && region["command"].is_array());
    }
    let registry = |i: usize| host(&regions[i]["registry"]);
    let pushed = images::skopeo_push(images::busybox(), &registry(0), "team/app:v1");
    assert!(
        pushed.status.success(),
        "{}",
        String::from_utf8_lossy(&pushed.stderr)
    );

    let killed = dev_command(dir.path(), &["kill", "r1"]);
    assert!(
        killed.status.success(),
        "{}",
        String::from_utf8_lossy(&killed.stderr)
    );
    let down = dev.event("region-down");
    assert_eq!(down["name"], "r1");
    assert_eq!(down["pid"], regions[0]["pid"]);
    for i in [1, 2] {
        let (pulled, output) = images::skopeo_pull(&registry(i), "team/app:v1");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        assert!(images::same_image(images::busybox(), pulled.path()));
    }
    let status = dev_command(dir.path(), &["status"]);
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.contains("r1") && status.contains("down"), "{status}");

    let other = Client::new(&registry(1));
    let elected =
        || async { (other.json("/api/v1/status").await?["writable"] == true).then_some(()) };
    eventually("another region leads", Duration::from_secs(30), elected).await;
    assert!(dev_command(dir.path(), &["start", "r1"]).status.success());
    assert_eq!(dev.event("region-up")["name"], "r1");
    // A region that has just started must not report that pushes are unavailable.
    let server = format!("http://{}", registry(0));
    let status = images::run(Command::new(ROADSTEAD).args(["status", "--server", &server]));
    let status = String::from_utf8_lossy(&status.stdout).into_owned();
    assert!(status.contains("pushes yes"), "{status}");
    eventually(
        "r1 serves the image again",
        Duration::from_secs(30),
        || async {
            let (_dir, output) = images::skopeo_pull(&registry(0), "team/app:v1");
            output.status.success().then_some(())
        },
    )
    .await;

    // A region that exits unexpectedly is reported too.
    let pid = regions[1]["pid"].as_i64().expect("a pid");
    let pid = rustix::process::Pid::from_raw(i32::try_from(pid).expect("a pid")).expect("not zero");
    rustix::process::kill_process(pid, Signal::KILL).expect("kill r2, which this test started");
    assert_eq!(dev.event("region-down")["name"], "r2");

    assert_eq!(dev.interrupt().code(), Some(0));
    assert!(
        regions.iter().all(|region| !process_exists(&region["pid"])),
        "children are left"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_keeps_data_and_stops_children() {
    let dir = tempfile::tempdir().expect("temp dir");
    let base = free_base_port();
    let dev = Dev::start(dir.path(), base, 1);
    let regions = dev.ready["regions"].clone();
    let registry = host(&regions[0]["registry"]);
    assert!(
        images::skopeo_push(images::busybox(), &registry, "kept:v1")
            .status
            .success()
    );
    dev.kill();
    eventually("the child has ended", Duration::from_secs(10), || async {
        (!process_exists(&regions[0]["pid"])).then_some(())
    })
    .await;
    let dev = Dev::start(dir.path(), base, 1);
    let (pulled, output) = images::skopeo_pull(&registry, "kept:v1");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(images::same_image(images::busybox(), pulled.path()));
    assert_eq!(dev.interrupt().code(), Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_commands_work() {
    run_printed_commands(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_commands_work_with_auth() {
    let lines = run_printed_commands(&["--auth"]).await;
    assert!(lines[0].contains(" login "), "{lines:?}");
}

/// Kills the `roadstead dev` process on drop, which also stops its regions.
struct DevProcess(std::process::Child);

impl Drop for DevProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn run_printed_commands(options: &[&str]) -> Vec<String> {
    let dir = tempfile::tempdir().expect("temp dir");
    let base = free_base_port();
    let log = dir.path().join("stdout");
    let dev = Command::new(ROADSTEAD)
        .args(["dev", "--base-port", &base.to_string(), "--data-dir"])
        .arg(dir.path().join("data"))
        .args(options)
        .stdin(std::process::Stdio::null())
        .stdout(std::fs::File::create(&log).expect("create log"))
        .spawn();
    let mut dev = DevProcess(dev.expect("start dev"));
    let lines = eventually(
        "dev has printed what to try",
        Duration::from_secs(60),
        || async {
            let text = std::fs::read_to_string(&log).ok()?;
            let lines: Vec<String> = text
                .lines()
                .filter_map(|line| Some(line.trim().strip_prefix("$ ")?.to_owned()))
                .collect();
            text.contains("Ctrl-C").then_some(lines)
        },
    )
    .await;
    assert!(lines.len() >= 4, "{lines:?}");
    for line in &lines {
        run_checked(
            Command::new("sh")
                .args(["-c", line])
                .env("DOCKER_CONFIG", dir.path().join("docker"))
                .current_dir(dir.path()),
        );
    }
    // Neither startup nor the printed commands may log a denial in the audit log.
    for region in ["r1", "r2", "r3"] {
        let log = dir.path().join("data").join(region).join("audit/audit.log");
        let log = std::fs::read_to_string(log).expect("read the audit log");
        assert!(!log.contains("denied"), "{log}");
    }
    let pid = rustix::process::Pid::from_raw(i32::try_from(dev.0.id()).expect("a pid"))
        .expect("not zero");
    rustix::process::kill_process(pid, Signal::TERM).expect("signal own child");
    assert_eq!(dev.0.wait().expect("reap own child").code(), Some(0));
    lines
}
