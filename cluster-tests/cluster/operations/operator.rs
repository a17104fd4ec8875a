//! Tests operator tools: `status`, `verify`, `selftest`, `config`, the startup checks of `serve`,
//! and the health endpoints.

use std::process::{Command, Output};
use std::time::Duration;

use serde_json::Value;

use crate::harness::client::Image;
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images::run;

fn roadstead(args: &[&str]) -> Output {
    run(Command::new(ROADSTEAD)
        .args(args)
        .env_remove("ROADSTEAD_SERVER"))
}

fn stdout(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn status_reports_leader_replication_and_failure_tolerance() {
    let mut cluster = Cluster::start(3).await;
    let image = Image::small("status");
    assert_eq!(
        cluster
            .client(0)
            .push("status/app", "v1", &image)
            .await
            .unwrap(),
        201
    );
    let servers = (0..3)
        .map(|i| format!("http://{}", cluster.registry(i)))
        .collect::<Vec<_>>()
        .join(",");
    let healthy = roadstead(&[
        "status",
        "--server",
        &servers,
        "--wait-healthy",
        "--timeout",
        "60s",
    ]);
    assert_eq!(healthy.status.code(), Some(0), "{}", stderr(&healthy));
    assert!(
        stdout(&healthy).starts_with("HEALTHY"),
        "{}",
        stdout(&healthy)
    );
    let json = roadstead(&["status", "--server", &servers, "-o", "json"]);
    let status: Value = serde_json::from_str(&stdout(&json)).expect("JSON");
    assert_eq!(status["healthy"], true);
    assert_eq!(status["writable"], true);
    assert_eq!(status["failure_tolerance"], 1);
    assert_eq!(status["under_replicated_blobs"], 0);
    for key in [
        "cluster_id",
        "lineage",
        "reasons",
        "leader",
        "term",
        "state_hash",
    ] {
        assert!(!status[key].is_null(), "{key}: {status}");
    }
    let regions = status["regions"].as_array().expect("regions");
    assert_eq!(regions.len(), 3);
    for region in regions {
        for key in [
            "name",
            "role",
            "state",
            "applied_index",
            "lag",
            "blobs_held",
            "blobs_missing",
            "bytes_held",
            "sole_copies",
            "version",
            "nodes",
        ] {
            assert!(!region[key].is_null(), "{key}: {region}");
        }
        assert_eq!(
            region["blobs_held"], 2,
            "each of the three regions holds a replica: {region}"
        );
        assert_eq!(region["nodes"][0]["id"].as_str().expect("id").len(), 16);
    }
    // `status` reports a lost region but still exits with 0.
    let lost = cluster.leader().await;
    cluster.kill(lost);
    let name = cluster.name(lost).to_owned();
    crate::harness::wait::eventually("status sees the loss", Duration::from_secs(30), || async {
        let json = roadstead(&["status", "--server", &servers, "-o", "json"]);
        assert_eq!(json.status.code(), Some(0), "{}", stderr(&json));
        let status: Value = serde_json::from_str(&stdout(&json)).ok()?;
        let region = status["regions"]
            .as_array()?
            .iter()
            .find(|r| r["name"] == name.as_str())?
            .clone();
        let is_reported = status["healthy"] == false
            && status["failure_tolerance"] == 0
            && region["state"] == "unreachable"
            && status["leader"].is_string();
        is_reported.then_some(())
    })
    .await;
    let waiting = roadstead(&[
        "status",
        "--server",
        &servers,
        "--wait-healthy",
        "--timeout",
        "1s",
    ]);
    assert_eq!(waiting.status.code(), Some(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_server_exits_3_with_next_step() {
    let output = roadstead(&["status", "--server", "http://127.0.0.1:9", "-o", "json"]);
    assert_eq!(output.status.code(), Some(3));
    let error: Value = serde_json::from_str(&stderr(&output)).expect("JSON on stderr");
    for key in ["code", "message", "next"] {
        assert!(error["error"][key].is_string(), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_and_selftest_pass_on_a_healthy_cluster() {
    let cluster = Cluster::start(3).await;
    for i in 0..5 {
        let image = Image::small(&format!("verify {i}"));
        assert_eq!(
            cluster
                .client(i % 3)
                .push("verify/app", "v", &image)
                .await
                .unwrap(),
            201
        );
    }
    let server = format!("http://{}", cluster.registry(1));
    let verify = roadstead(&["verify", "--metadata", "--server", &server]);
    assert_eq!(
        verify.status.code(),
        Some(0),
        "{}{}",
        stdout(&verify),
        stderr(&verify)
    );
    let selftest = roadstead(&["selftest", "--server", &server]);
    assert_eq!(
        selftest.status.code(),
        Some(0),
        "{}{}",
        stdout(&selftest),
        stderr(&selftest)
    );
}

#[test]
fn serve_rejects_unsafe_options() {
    let dir = tempfile::tempdir().expect("temp dir");
    let path = dir.path().to_str().expect("utf-8");
    let base = ["serve", "--region", "r1", "--data-dir", path];
    let local = [
        "--registry-listen",
        "127.0.0.1:0",
        "--peer-listen",
        "127.0.0.1:0",
        "--ops-listen",
        "127.0.0.1:0",
    ];
    for (extra_args, text) in [
        (vec!["--no-auth"], "--bootstrap"),
        (
            vec![
                "--no-auth",
                "--join",
                "127.0.0.1:1",
                "--peer-listen",
                "0.0.0.0:0",
                "--peer-advertise",
                "127.0.0.1:1",
            ],
            "no certificate",
        ),
    ] {
        let mut args = base.to_vec();
        if !extra_args.iter().any(|text| text.ends_with("-listen")) {
            args.extend(local);
        }
        args.extend(&extra_args);
        let output = roadstead(&args);
        assert_eq!(
            output.status.code(),
            Some(2),
            "{args:?}: {}",
            stderr(&output)
        );
        assert!(
            stderr(&output).contains(text),
            "{args:?} should name {text}: {}",
            stderr(&output)
        );
    }
}

#[test]
fn config_check_reports_line_and_suggests_key() {
    let dir = tempfile::tempdir().expect("temp dir");
    let file = dir.path().join("roadstead.toml");
    let check = |text: &str| {
        std::fs::write(&file, text).expect("write config");
        roadstead(&["config", "check", file.to_str().expect("utf-8")])
    };
    let good = check(&format!(
        "[node]\ndata_dir = \"{}\"\nregion = \"eu-west\"\n[cluster]\nbootstrap = true\n",
        dir.path().join("data").display()
    ));
    assert_eq!(good.status.code(), Some(0), "{}", stderr(&good));
    let typo = check("[node]\nregion = \"eu-west\"\ndata_dri = \"/x\"\n");
    assert_eq!(typo.status.code(), Some(2));
    assert!(
        stderr(&typo).contains("data_dir") && stderr(&typo).contains('3'),
        "{}",
        stderr(&typo)
    );
    let value =
        check("[node]\nregion = \"EU West\"\ndata_dir = \"/x\"\n[cluster]\nbootstrap = true\n");
    assert_eq!(value.status.code(), Some(2));
    assert!(stderr(&value).contains("EU West"), "{}", stderr(&value));
    let neither = check(&format!(
        "[node]\nregion = \"a\"\ndata_dir = \"{}\"\n",
        dir.path().join("empty").display()
    ));
    // This is valid, because `region add` prints a command line that supplies the join option.
    assert_eq!(neither.status.code(), Some(0), "{}", stderr(&neither));
    assert!(
        stdout(&neither).contains("neither cluster.bootstrap nor cluster.join"),
        "{}",
        stdout(&neither)
    );
    std::fs::write(&file, "[registry]\nlisten = \":5000\"\n").expect("write config");
    let settings = run(Command::new(ROADSTEAD)
        .args(["config", "show", "-o", "json"])
        .arg(&file)
        .env("ROADSTEAD_CACHE__MAX_GIB", "10 GiB"));
    let settings: Vec<Value> = serde_json::from_slice(&settings.stdout).expect("JSON");
    let value_and_source = |key: &str| {
        let found = settings.iter().find(|setting| setting["key"] == key);
        let found = found.expect("a key");
        (found["value"].clone(), found["from"].clone())
    };
    let listen = (":5000".into(), format!("{}:2", file.display()).into());
    assert_eq!(value_and_source("registry.listen"), listen);
    assert_eq!(
        value_and_source("cache.max_gib"),
        ("10 GiB".into(), "ROADSTEAD_CACHE__MAX_GIB".into())
    );
    assert_eq!(
        value_and_source("log.level"),
        ("info".into(), "default".into())
    );
    assert_eq!(value_and_source("peer.ca"), (Value::Null, Value::Null));
    let missing_files = check(&format!(
        "[node]\nregion = \"a\"\ndata_dir = \"{}\"\n[cluster]\nbootstrap = true\n[registry]\ncert = \"/no/c\"\nkey = \"/no/k\"\n",
        dir.path().join("data").display()
    ));
    let report = stdout(&missing_files);
    assert!(
        report.contains("/no/c") && !report.contains(": valid\n"),
        "{report}"
    );
}

#[test]
fn prints_version_and_completions() {
    assert!(stdout(&roadstead(&["version"])).contains(env!("CARGO_PKG_VERSION")));
    for shell in ["bash", "zsh", "fish"] {
        assert!(
            stdout(&roadstead(&["completions", shell])).contains("roadstead"),
            "{shell}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ops_listener_reports_liveness_readiness_and_startup() {
    let mut cluster = Cluster::start(3).await;
    for i in 0..3 {
        for path in ["livez", "readyz", "startupz", "readyz?for=writes"] {
            let url = format!("http://{}/{path}", cluster.ops(i));
            assert_eq!(reqwest::get(&url).await.unwrap().status(), 200, "{url}");
        }
        for name in [
            "roadstead_held_requests",
            "roadstead_applied_index",
            "roadstead_leader_changes_total",
        ] {
            let text = reqwest::get(format!("http://{}/metrics", cluster.ops(i)))
                .await
                .unwrap()
                .text()
                .await
                .unwrap();
            assert!(text.contains(name), "{name} is not in {text}");
        }
    }
    // Without a quorum, the node is alive and ready for reads, but not for writes.
    cluster.kill(1);
    cluster.kill(2);
    let status = |path: &'static str| {
        let url = format!("http://{}/{path}", cluster.ops(0));
        async move { reqwest::get(url).await.unwrap().status().as_u16() }
    };
    crate::harness::wait::eventually("not ready for writes", Duration::from_secs(20), || async {
        (status("readyz?for=writes").await == 503).then_some(())
    })
    .await;
    assert_eq!(status("livez").await, 200);
    assert_eq!(status("readyz").await, 200);
    let healthz = cluster.client(0);
    assert_eq!(
        healthz.get("/healthz?for=pulls").await.unwrap().status(),
        200
    );
    assert_eq!(
        healthz.get("/healthz?for=pushes").await.unwrap().status(),
        503
    );
}
