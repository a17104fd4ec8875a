//! Tests the systemd units and the account with which `docs/operate/failover-drills.md` schedules drills.

use std::fs::File;
use std::process::Command;
use std::time::Duration;

use crate::harness::cluster::{ADMIN_PASSWORD, Cluster, ROADSTEAD};
use crate::harness::commands::{expect_success, output_text, roadstead};
use crate::harness::images::run;
use crate::harness::short_drill;

const GUIDE: &str = include_str!("../../../docs/operate/failover-drills.md");
const PROGRAM: &str = "/usr/local/bin/roadstead";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the guide's text between the first `start` and the next `end`.
fn excerpt(start: &str, end: &str) -> &'static str {
    let (_, rest) = GUIDE.split_once(start).unwrap();
    rest.split_once(end).unwrap().0
}

#[test]
fn systemd_accepts_the_units_of_scheduled_drills() {
    let dir = tempfile::tempdir().unwrap();
    let mut verify = Command::new("systemd-analyze");
    verify.arg("verify");
    for name in ["roadstead-drill.service", "roadstead-drill.timer"] {
        let unit = excerpt(&format!("/{name}`:\n\n```ini\n"), "```");
        let path = dir.path().join(name);
        std::fs::write(&path, unit.replace(PROGRAM, ROADSTEAD)).unwrap();
        verify.arg(path);
    }
    let output = run(&mut verify);
    let text = output_text(&output);
    // An unknown setting is only a warning, which names its unit.
    let is_accepted = output.status.success() && !text.contains("roadstead-drill.");
    assert!(is_accepted, "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_of_the_drill_service_needs_only_the_remembered_login() {
    let cluster = Cluster::start_with_accounts(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    cluster.wait_healthy(TIMEOUT).await;
    let grant = excerpt("$ roadstead robot create drills --grant '", "'");
    let line = format!("robot create drills --grant {grant} -o json --user admin:{ADMIN_PASSWORD}");
    let robot = expect_success(&roadstead(&cluster, &Vec::from_iter(line.split(' '))));
    let home = tempfile::tempdir().unwrap();
    let secret = home.path().join("secret");
    std::fs::write(&secret, robot["secret"].as_str().unwrap()).unwrap();
    // systemd passes on nothing of the operator's environment.
    let as_service_user = |line: &str| {
        let mut command = Command::new(ROADSTEAD);
        command.args(line.split(' ')).current_dir("/");
        command.env_clear().env("HOME", home.path());
        command
    };

    let login = excerpt("-u roadstead-drill roadstead ", "\n");
    let login = login.replace("registry.example.com:5000", &cluster.registry(0));
    let mut login = as_service_user(&format!("{login} --password-stdin"));
    let output = run(login.stdin(File::open(secret).unwrap()));
    assert!(output.status.success(), "{}", output_text(&output));

    let start = excerpt(&format!("ExecStart={PROGRAM} "), "\n");
    let mut drill = as_service_user(&format!("{start} {} -o json", short_drill()));
    let task = tokio::task::spawn_blocking(move || run(&mut drill));
    let report = expect_success(&task.await.unwrap());
    assert_eq!(report["region"], "r1", "{report}");
    assert_eq!(report["account"], "drills", "{report}");
    assert!(report.get("unmeasured_regions").is_none(), "{report}");
    let drills = cluster.client(0).json("/api/v1/drills").await.unwrap();
    assert_eq!(drills["schedule"]["interval_seconds"], 7 * 24 * 3600);
}
