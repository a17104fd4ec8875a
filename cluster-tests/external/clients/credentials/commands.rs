//! Tests that other clients can use the credentials from `roadstead login` and `robot create
//! --docker-config`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::trial::{Fixture, block_on};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster, ROADSTEAD};
use crate::harness::layouts::Layout;
use crate::harness::tools::{Crane, Oras, Skopeo, Tool, command_with_timeout, go_command, try_run};
use crate::harness::user::User;

/// Starts three regions and pushes a private image.
async fn with_a_private_image() -> (Cluster, Fixture) {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let fixture = Fixture::make(&cluster);
    let admin = User::with_credentials(&cluster.registry(0), "admin", ADMIN_PASSWORD);
    admin
        .run_as(|| Skopeo.push(&fixture.app, &reference(&cluster, 0)))
        .expect("push");
    (cluster, fixture)
}

fn reference(cluster: &Cluster, i: usize) -> String {
    format!("{}/team/app:1.0.0", cluster.registry(i))
}

fn servers(cluster: &Cluster) -> String {
    let server = |i| format!("http://{}", cluster.registry(i));
    (0..cluster.len()).map(server).collect::<Vec<_>>().join(",")
}

fn roadstead(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = command_with_timeout(ROADSTEAD);
    command
        .args(arguments)
        .args(["--server", &servers(cluster)])
        .env_remove("ROADSTEAD_TOKEN");
    command
}

fn assert_pulls(tool: &dyn Tool, from: &str, image: &Layout) {
    let pulled = tool.pull(from, image);
    pulled.unwrap_or_else(|error| panic!("{}: {error}", tool.name()));
}

fn assert_config_private(user: &User) {
    let file = user.docker_config().join("config.json");
    let mode = std::fs::metadata(file)
        .expect("config.json exists")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600, "config.json may be read by others");
}

#[tokio::test(flavor = "multi_thread")]
async fn roadstead_login_works_for_other_clients() {
    let (cluster, fixture) = with_a_private_image().await;
    let user = User::new();
    user.write_config(
        &json!({"HttpHeaders": {"x-of-others": "stays"}, "auths": {"elsewhere": {}}}),
    );
    let wrong = user.run_as(|| {
        try_run(&mut roadstead(
            &cluster,
            &["login", "--user", "robot:wrong"],
        ))
    });
    assert!(wrong.is_err_and(|error| error.contains("incorrect username or password")));
    assert!(
        !user.config().contains(&cluster.registry(0)),
        "a failed login was stored"
    );
    for account in [&fixture.robot, &fixture.person] {
        let pair = format!("{}:{}", account.name, account.secret);
        user.run_as(|| {
            try_run(&mut roadstead(&cluster, &["login", "--user", &pair])).expect("login");
            assert_config_private(&user);
            for i in 0..3 {
                assert_pulls(&Skopeo, &reference(&cluster, i), &fixture.app);
                assert_pulls(&Crane, &reference(&cluster, i), &fixture.app);
                assert_pulls(&Oras, &reference(&cluster, i), &fixture.app);
            }
            // skopeo also finds the credentials without `REGISTRY_AUTH_FILE`.
            let inspect = ["inspect", "--tls-verify=false"];
            try_run(
                command_with_timeout("skopeo")
                    .env_remove("REGISTRY_AUTH_FILE")
                    .args(inspect)
                    .arg(format!("docker://{}", reference(&cluster, 1))),
            )
            .expect("inspect");
            let me = try_run(&mut roadstead(&cluster, &["whoami", "-o", "json"])).expect("whoami");
            let me: Value = serde_json::from_str(&me).expect("JSON");
            assert_eq!(me["name"], *account.name);
        });
    }
    let stored: Value = serde_json::from_str(&user.config()).expect("JSON");
    assert_eq!(stored["HttpHeaders"]["x-of-others"], "stays");
    assert!(stored["auths"]["elsewhere"].is_object());
    user.run_as(|| {
        try_run(&mut roadstead(&cluster, &["logout"])).expect("logout");
        let pulled = Crane.pull(&reference(&cluster, 0), &fixture.app);
        assert!(pulled.is_err(), "the pull succeeded after logout");
    });
    let stored: Value = serde_json::from_str(&user.config()).expect("JSON");
    assert_eq!(stored["auths"], json!({"elsewhere": {}}));
}

/// A Docker credential helper that stores one file per registry next to the script.
const HELPER: &str = r#"#!/bin/sh
dir=$(dirname "$0")/kept
mkdir -p "$dir"
input=$(cat)
case $1 in
store) printf %s "$input" >"$dir/$(printf %s "$input" | sed 's/.*"ServerURL": *"\([^"]*\)".*/\1/')" ;;
get) cat "$dir/$input" 2>/dev/null || { echo "credentials not found in native keychain"; exit 1; } ;;
erase) rm "$dir/$input" ;;
*) exit 1 ;;
esac
"#;

#[tokio::test(flavor = "multi_thread")]
async fn login_uses_credential_helper() {
    let (cluster, fixture) = with_a_private_image().await;
    let user = User::new();
    user.write_config(&json!({"credsStore": "fake"}));
    let helper = user.home().join("docker-credential-fake");
    std::fs::write(&helper, HELPER).expect("write helper");
    let mode = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(&helper, mode).expect("make it a program");
    let old = std::env::var("PATH").expect("a path");
    let path = format!("{}:{old}", user.home().display());
    let pair = format!("robot:{}", fixture.robot.secret);
    let stored = |i: usize| user.home().join("kept").join(cluster.registry(i));
    user.run_as(|| {
        let roadstead =
            |arguments: &[&str]| try_run(roadstead(&cluster, arguments).env("PATH", &path));
        roadstead(&["login", "--user", &pair]).expect("login");
        assert_eq!(user.config(), json!({"credsStore": "fake"}).to_string());
        for i in 0..3 {
            let stored = std::fs::read_to_string(stored(i)).expect("the helper has it");
            assert!(stored.contains(&fixture.robot.secret));
            try_run(
                go_command("crane")
                    .env("PATH", &path)
                    .args(["manifest", &reference(&cluster, i)]),
            )
            .expect("crane asks the helper");
            let fetch = ["manifest", "fetch", "--plain-http", &reference(&cluster, i)];
            try_run(go_command("oras").env("PATH", &path).args(fetch))
                .expect("oras asks the helper");
        }
        let me = roadstead(&["whoami"]).expect("whoami");
        assert!(me.contains("robot"), "{me}");
        roadstead(&["logout"]).expect("logout");
        assert!(
            (0..3).all(|i| !stored(i).exists()),
            "logout left credentials behind"
        );
        let crane = try_run(
            go_command("crane")
                .env("PATH", &path)
                .args(["manifest", &reference(&cluster, 0)]),
        );
        assert!(crane.is_err(), "the pull succeeded after logout");
    });
}

/// The output is suitable for a Kubernetes pull secret.
#[tokio::test(flavor = "multi_thread")]
async fn token_create_prints_docker_config() {
    let (cluster, fixture) = with_a_private_image().await;
    let admin = format!("admin:{ADMIN_PASSWORD}");
    let create = ["robot", "create", "printed", "--grant", "team/*:pull"];
    let create = [&create[..], &["--docker-config", "--user", &admin]].concat();
    let user = User::new();
    let printed = user
        .run_as(|| try_run(&mut roadstead(&cluster, &create)))
        .expect("create");
    let document: Value = serde_json::from_str(&printed).expect("a document and nothing else");
    assert_eq!(document["auths"].as_object().expect("auths").len(), 3);
    let file = user.home().join("printed.json");
    std::fs::write(&file, &printed).expect("write");
    for i in 0..3 {
        block_on(crate::harness::wait::eventually(
            "the region knows the new token",
            std::time::Duration::from_secs(10),
            || async { skopeo_inspect(&file, &reference(&cluster, i)).ok() },
        ));
    }
    let other = User::new();
    other.write_config(&document);
    other.run_as(|| {
        for i in 0..3 {
            assert_pulls(&Crane, &reference(&cluster, i), &fixture.app);
        }
        let pushed = Crane.push(&fixture.layout("more"), &reference(&cluster, 0));
        assert!(pushed.is_err(), "the token is pull-only");
    });
}

fn skopeo_inspect(file: &Path, name: &str) -> Result<String, String> {
    let inspect = ["inspect", "--tls-verify=false", "--authfile"];
    try_run(
        command_with_timeout("skopeo")
            .args(inspect)
            .arg(file)
            .arg(format!("docker://{name}")),
    )
}
