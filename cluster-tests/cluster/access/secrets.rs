//! Secrets never appear in logs, metrics, error responses or files.

use std::path::Path;
use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, fetch_bearer_token, push_small_image, put_user};
use crate::harness::cluster::{Cluster, ROADSTEAD};

const CANARY: &str = "canary-7f3a9c51d2";

/// Appends to `found` the files under `dir` that contain any of `texts`.
fn find_files_containing(dir: &Path, texts: &[String], found: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            find_files_containing(&path, texts, found);
        } else if let Ok(bytes) = std::fs::read(&path) {
            for text in texts {
                if bytes
                    .windows(text.len())
                    .any(|window| window == text.as_bytes())
                {
                    found.push(format!("{} ({})", path.display(), &text[..8]));
                }
            }
        }
    }
}

/// Appends to `found` the paths under `dir` that have group or world permissions.
fn find_exposed_files(dir: &Path, found: &mut Vec<String>) {
    use std::os::unix::fs::PermissionsExt;
    for entry in std::fs::read_dir(dir).unwrap() {
        let entry = entry.unwrap();
        let mode = entry.metadata().unwrap().permissions().mode();
        if mode & 0o077 != 0 {
            found.push(format!("{} {mode:o}", entry.path().display()));
        }
        if entry.path().is_dir() {
            find_exposed_files(&entry.path(), found);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_do_not_leak() {
    let debug = [("ROADSTEAD_LOG__LEVEL", "trace")];
    let mut cluster = Cluster::start_with_accounts(1, &debug).await;
    let admin = cluster.client(0);
    let anonymous = admin.anonymous();
    push_small_image(&cluster, "acme/app").await;
    let password = format!("{CANARY}-password");
    put_user(&admin, "ann", &password, &["acme/*:pull,push"]).await;
    let ann = admin.logged_in("ann", &password);
    let created = json!({"kind": "token", "grants": [{"grant": "acme/*:pull"}]});
    let created = call(&admin, Method::PUT, "/api/v1/accounts/robot", &created).await;
    let secret = expect_ok(created)["secret"].as_str().unwrap().to_owned();
    let rotated = call(
        &admin,
        Method::POST,
        "/api/v1/accounts/robot/rotate",
        &json!({"keep_old_seconds": 60}),
    )
    .await;
    let rotated = expect_ok(rotated)["secret"].as_str().unwrap().to_owned();
    let access_token = fetch_bearer_token(&ann, "repository:acme/app:pull,push").await;
    let offline = ann.request(Method::GET, "/token?offline_token=true");
    let offline: Value = offline.send().await.unwrap().json().await.unwrap();
    let refresh = offline["refresh_token"].as_str().unwrap().to_owned();
    // Send valid and invalid credentials in every possible position, including wrong ones.
    let mut errors = Vec::new();
    let wrong = format!("{CANARY}-wrong");
    for request in [
        ann.request(Method::GET, "/v2/acme/app/tags/list"),
        admin
            .logged_in("robot", &secret)
            .request(Method::GET, "/v2/acme/app/tags/list"),
        anonymous
            .request(Method::GET, "/v2/acme/app/tags/list")
            .bearer_auth(&secret),
        anonymous
            .request(Method::GET, "/v2/acme/app/tags/list")
            .bearer_auth(&access_token),
        anonymous
            .request(Method::GET, "/v2/acme/app/tags/list")
            .bearer_auth(&wrong),
        admin.logged_in("ann", &wrong).request(Method::GET, "/v2/"),
        admin
            .logged_in("ann", &wrong)
            .request(Method::GET, "/api/v1/status"),
        ann.request(Method::DELETE, "/v2/acme/app/manifests/v1"),
        anonymous.request(Method::POST, "/token").form(&[
            ("grant_type", "refresh_token"),
            ("refresh_token", refresh.as_str()),
        ]),
        anonymous.request(Method::POST, "/token").form(&[
            ("grant_type", "password"),
            ("username", "ann"),
            ("password", wrong.as_str()),
        ]),
        anonymous.request(Method::POST, "/token").form(&[
            ("grant_type", "password"),
            ("username", "ann"),
            ("password", password.as_str()),
        ]),
        admin
            .request(Method::PUT, "/api/v1/accounts/ann/password")
            .json(&json!({"password": password, "passwort": 1})),
        admin
            .request(Method::PUT, "/api/v1/accounts/ann/password")
            .json(&json!({"password": CANARY[..6]})),
        admin
            .request(Method::PUT, "/api/v1/accounts/x")
            .json(&json!({"kind": CANARY.to_owned() + "-kind", "password": password})),
        anonymous.request(
            Method::GET,
            &format!("/v2/acme/app/tags/list?token={wrong}"),
        ),
    ] {
        let response = request.send().await.unwrap();
        if response.status().is_success() {
            continue;
        }
        errors.push(response.text().await.unwrap());
    }
    assert!(errors.len() > 6, "{errors:?}");
    let secrets = [
        &password,
        &secret,
        &rotated,
        &access_token,
        &refresh,
        &wrong,
    ]
    .map(String::clone);
    for response in &errors {
        let is_kind = response.contains(&format!("{CANARY}-kind"));
        assert!(is_kind || !response.contains(CANARY), "{response}");
    }
    let metrics = reqwest::get(format!("http://{}/metrics", cluster.ops(0)))
        .await
        .unwrap();
    let metrics = metrics.text().await.unwrap();
    let audit = call(&admin, Method::GET, "/api/v1/audit", &Value::Null)
        .await
        .1
        .to_string();
    let accounts = call(&admin, Method::GET, "/api/v1/accounts", &Value::Null)
        .await
        .1
        .to_string();
    for text in [metrics, audit, accounts] {
        for secret in &secrets {
            assert!(!text.contains(secret.as_str()), "{text}");
        }
        assert!(!text.contains("$argon2id$"), "{text}");
    }
    cluster.stop(0);
    let mut open = Vec::new();
    find_exposed_files(&cluster.data_dir(0), &mut open);
    assert_eq!(open, Vec::<String>::new());
    let mut found = Vec::new();
    find_files_containing(cluster.dir(), &secrets, &mut found);
    assert_eq!(found, Vec::<String>::new());
    let log = std::fs::read_to_string(cluster.log_file(0)).unwrap();
    assert!(
        log.contains("TRACE") || log.contains("DEBUG"),
        "verbose logging is enabled"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn admin_socket_needs_no_password_and_core_dumps_are_off() {
    use std::os::unix::fs::PermissionsExt;
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let socket = cluster.data_dir(0).join("admin.sock");
    let mode = std::fs::metadata(&socket).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let run = |args: &[&str]| {
        let mut command = Command::new(ROADSTEAD);
        command
            .args(args)
            .arg("--data-dir")
            .arg(cluster.data_dir(0));
        let output = command.output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            output.status.success(),
            "{args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        text
    };
    assert!(run(&["whoami"]).contains("local"));
    assert!(run(&["selftest"]).contains("every step passed"));
    let mut command = Command::new("sh");
    let line = format!(
        "echo a-new-first-password | {ROADSTEAD} user password admin --new-password-stdin --data-dir {}",
        cluster.data_dir(0).display()
    );
    assert!(command.args(["-c", &line]).status().unwrap().success());
    let admin = cluster.client(0).logged_in("admin", "a-new-first-password");
    assert_eq!(admin.get("/v2/").await.unwrap().status(), 200);
    assert!(run(&["audit"]).contains("user-password"));
    // A core dump would contain secrets.
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", cluster.pid(0))).unwrap();
    let core = limits
        .lines()
        .find(|line| line.starts_with("Max core file size"))
        .unwrap();
    let args: Vec<&str> = core.split_whitespace().collect();
    assert_eq!(args[4..6], ["0", "0"], "{core}");
}
