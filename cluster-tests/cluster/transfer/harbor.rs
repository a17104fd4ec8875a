//! Importing Harbor projects and accounts from a mock that follows Harbor's published API and its
//! secret hash format.

use serde_json::json;

use crate::harness::client::Image;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, json as said_json, output_text};
use crate::harness::harbor::start_harbor;
use crate::harness::images::run as run_command;

/// "a secret of the robot" with PBKDF2-HMAC-SHA256, 4096 rounds, 16 bytes.
const HASH: &str = "cfb55eb468efe100315d9ea71a498ffa";

#[tokio::test(flavor = "multi_thread")]
async fn harbor_robot_keeps_its_secret() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let address = format!("http://{}", start_harbor(json!([])).await);
    let secrets = tempfile::NamedTempFile::new().unwrap();
    let text = format!("name,hash,salt,version\nteam+ci,{HASH},salt of the robot,sha256\n");
    std::fs::write(secrets.path(), text).unwrap();
    let (server, user) = (cluster.servers(), format!("admin:{ADMIN_PASSWORD}"));
    let run = |flag: &'static str| {
        let file = secrets.path().display().to_string();
        let mut command = command(&["harbor", &address, "--registry-user", "admin"]);
        command.args(["--secrets", &file, "--server", &server, "--user", &user]);
        command.args(["-o", "json", flag]);
        command.env("ROADSTEAD_REGISTRY_PASSWORD", "Harbor12345");
        tokio::task::spawn_blocking(move || run_command(&mut command))
    };
    let plan = run("--dry-run").await.unwrap();
    assert_eq!(plan.status.code(), Some(0), "{}", output_text(&plan));
    let steps: Vec<_> = said_json(&plan)
        .as_array()
        .unwrap()
        .iter()
        .map(|step| step["what"].clone())
        .collect();
    assert_eq!(
        steps,
        [
            "policy library",
            "policy team",
            "policy team",
            "policy team",
            "user ann",
            "robot robot$team+ci"
        ]
    );
    let done = run("--yes").await.unwrap();
    assert_eq!(done.status.code(), Some(0), "{}", output_text(&done));

    let robot = cluster
        .client(0)
        .logged_in("robot$team+ci", "a secret of the robot");
    let image = Image::small("of the robot");
    assert_eq!(robot.push("team/app", "v1", &image).await.unwrap(), 201);
    let moved = robot
        .push("team/app", "v1", &Image::small("another"))
        .await
        .unwrap();
    assert_eq!(moved, 403, "v* is immutable, as it was");
    assert_eq!(robot.push("library/app", "v1", &image).await.unwrap(), 403);
    let wrong = cluster
        .client(0)
        .logged_in("robot$team+ci", "another secret");
    assert_eq!(wrong.push("team/app", "v2", &image).await.unwrap(), 401);

    let admin = cluster.client(0);
    crate::harness::admin::put_policy(&admin, "team", json!({"immutable": "release-*"})).await;
    let again = run("--yes").await.unwrap();
    assert_eq!(again.status.code(), Some(0), "{}", output_text(&again));
    let policy = admin.json("/api/v1/policies/team").await.unwrap();
    assert_eq!(policy["set"]["immutable"], "release-*");
}
