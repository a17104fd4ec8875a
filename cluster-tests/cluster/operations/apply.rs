//! `roadstead apply` and `roadstead dump`, run as an operator would run them.

use std::process::Output;
use std::time::Duration;

use regex::Regex;
use reqwest::Method;
use serde_json::Value;

use crate::harness::admin::{call, push_small_image, put_user};
use crate::harness::broken::broken_service;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, output_text};
use crate::harness::images::run;
use crate::harness::wait::eventually;

/// Valid for every kind of secret except a robot account's.
const SECRET: &str = "a-secret-that-is-never-printed";
const ROBOT_SECRET: &str = "rst_0123456789-that-is-never-printed-0123456789";

/// Declares every kind of object. `REMOTE` stands for the URL of a mock server.
const EVERYTHING: &str = r#"groups:
  devs: {grants: ["team/*:pull,push"]}
users:
  ann:
    password: {env: SECRET}
    groups: [devs]
    grants: ["prod/*:pull until 2040-01-01T00:00:00Z"]
robots:
  builder:
    secret: {env: ROBOT_SECRET}
    grants: ["team/*:pull"]
    expires: "2040-01-01T00:00:00Z"
policies:
  "*": {bin: 14d}
  team: {immutable: "v*", quota: 1GiB, copies: 1, unsigned: warn}
upstreams:
  hub: {registry: "REMOTE", user: acme, password: {env: SECRET}, keep: 30d, max_size: 2GB}
webhooks:
  ci: {url: "REMOTE/hook", prefix: team, secret: {env: SECRET}}
  chat: {url: "REMOTE/never-printed-token", prefix: team}
scanners:
  trivy: {url: "REMOTE", prefix: team, authorization: {env: SECRET}}
providers:
  corp: {issuer: "REMOTE", client_id: registry, client_secret: {env: SECRET}, groups: {IT: [devs]}}
  staff: {ldap: {urls: ["ldaps://127.0.0.1:1"], base: "dc=example"}}
replication:
  offsite: {direction: export, remote: "REMOTE", every: 1d, paused: true, user: me, password: {env: SECRET}}
"#;

/// Runs a command as `admin`, and checks that it prints no secret.
fn roadstead(cluster: &Cluster, args: &[&str], env: &[(&str, &str)]) -> Output {
    let (mut command, login) = (command(args), format!("admin:{ADMIN_PASSWORD}"));
    command
        .args(["--server", &cluster.servers(), "--user", &login])
        .envs([("SECRET", SECRET), ("ROBOT_SECRET", ROBOT_SECRET)])
        .envs(env.iter().copied());
    let output = run(&mut command);
    let text = output_text(&output);
    assert!(!text.contains("never-printed"), "{text}");
    output
}

/// Applies `yaml`, checks the exit code, and returns stdout after a success or else stderr.
#[track_caller]
fn apply(cluster: &Cluster, yaml: &str, flags: &[&str], env: &[(&str, &str)], code: i32) -> String {
    let file = cluster.dir().join("registry.yaml");
    std::fs::write(&file, yaml).unwrap();
    let mut args = vec!["apply", "-f", file.to_str().unwrap()];
    args.extend(flags);
    let output = roadstead(cluster, &args, env);
    assert_eq!(output.status.code(), Some(code), "{}", output_text(&output));
    let text = if code == 0 {
        output.stdout
    } else {
        output.stderr
    };
    String::from_utf8(text).unwrap()
}

fn dump(cluster: &Cluster) -> String {
    let output = roadstead(cluster, &["dump"], &[]);
    assert!(output.status.success(), "{}", output_text(&output));
    String::from_utf8(output.stdout).unwrap()
}

async fn can_log_in(cluster: &Cluster, name: &str, secret: &str) -> bool {
    let client = cluster.client(0).logged_in(name, secret);
    let (status, _) = call(&client, Method::GET, "/api/v1/whoami", &Value::Null).await;
    status == 200
}

#[tokio::test(flavor = "multi_thread")]
async fn dump_recreates_the_configuration_and_apply_converges() {
    let (first, second) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        Cluster::start_with_accounts(1, &[])
    );
    let remote = format!("http://{}", broken_service().await);
    let everything = EVERYTHING.replace("REMOTE", &remote);
    let initial = dump(&first);

    // An error anywhere in the file, a dry run, and a missing confirmation change nothing.
    for (good, bad, expected) in [
        ("[devs]\n", "[nobody]\n", "line 6: users.ann.groups"),
        ("copies: 1", "regions: mars", "line 15: policies.team"),
        ("\"v*\"", "yes", "line 15: policies.team.immutable"),
        ("registry: \"", "registry: \"a:never-printed@", "line 17"),
        ("ROBOT_SECRET", "SECRET", "line 10: robots.builder.secret"),
        ("ROBOT_SECRET", "NOT_SET", "line 10: robots.builder.secret"),
        ("ROBOT_SECRET", ROBOT_SECRET, "variable is missing"),
        ("\"v*\"", "\"True\"", "line 15: policies.team.immutable"),
        ("ci: {", "ci: {ca: ca.pem, ", "line 19: webhooks.ci.ca"),
        (
            "trivy: {url: \"http://",
            "trivy: {url: \"http://a:never-printed@",
            "adapter URL",
        ),
        ("users:\n", "users:\n  admin: {}\n", "last administrator"),
    ] {
        let text = apply(&first, &everything.replace(good, bad), &["--yes"], &[], 2);
        assert!(text.contains(expected), "{text}");
    }
    let plan = apply(&first, &everything, &["--dry-run"], &[], 0);
    assert!(plan.contains("create users.ann"), "{plan}");
    assert!(plan.contains("unsigned=warn has no effect"), "{plan}");
    apply(&first, &everything, &[], &[], 2);
    assert_eq!(dump(&first), initial);

    apply(&first, &everything, &["--yes"], &[], 0);
    assert!(can_log_in(&first, "ann", SECRET).await);
    assert!(can_log_in(&first, "builder", ROBOT_SECRET).await);
    let dumped = dump(&first);
    assert!(!dumped.contains("scanner-"), "{dumped}");
    assert!(!dumped.contains("ldap:staff"), "{dumped}");
    for yaml in [&everything, &dumped] {
        assert_eq!(apply(&first, yaml, &["--prune"], &[], 0), "no changes\n");
    }

    // The placeholders need values only in a cluster that lacks the secrets.
    apply(&second, &dumped, &["--yes"], &[], 2);
    let placeholder = Regex::new(r"ROADSTEAD_\w+").unwrap();
    let names = placeholder.find_iter(&dumped).map(|found| found.as_str());
    let chat_url = format!("{remote}/never-printed-token");
    let ci_url = format!("{remote}/hook");
    assert!(!dumped.contains(&ci_url), "{dumped}");
    let env: Vec<(&str, &str)> = names
        .map(|name| match name {
            "ROADSTEAD_USERS_ADMIN_PASSWORD" => (name, ADMIN_PASSWORD),
            "ROADSTEAD_ROBOTS_BUILDER_SECRET" => (name, ROBOT_SECRET),
            "ROADSTEAD_WEBHOOKS_CI_URL" => (name, ci_url.as_str()),
            "ROADSTEAD_WEBHOOKS_CHAT_URL" => (name, chat_url.as_str()),
            _ => (name, SECRET),
        })
        .collect();
    apply(&second, &dumped, &["--yes"], &env, 0);
    assert_eq!(dump(&second), dumped);
    assert_eq!(apply(&second, &dumped, &[], &env, 0), "no changes\n");

    // Changed secrets are applied, and a stored one does not follow a URL to another host.
    let (secret, robot_secret) = (format!("{SECRET}2"), format!("{ROBOT_SECRET}2"));
    let env = [("SECRET", &*secret), ("ROBOT_SECRET", &*robot_secret)];
    assert!(apply(&first, &everything, &["--yes"], &env, 0).contains("applied 7 change(s)"));
    assert!(can_log_in(&first, "ann", &secret).await);
    assert!(can_log_in(&first, "builder", &robot_secret).await);
    assert!(!can_log_in(&first, "builder", ROBOT_SECRET).await);
    eventually("the plan is audited", Duration::from_secs(60), || async {
        let audit = output_text(&roadstead(&first, &["audit"], &[]));
        audit.contains("7 secret(s) differ").then_some(())
    })
    .await;
    let other_path = everything.replace("/never-printed-token", "/never-printed-again");
    assert!(apply(&first, &other_path, &["--dry-run"], &env, 0).contains("update webhooks.chat"));
    let moved = "webhooks:\n  ci: {url: 'https://other.invalid'}\n";
    assert!(apply(&first, moved, &["--dry-run"], &[], 2).contains("another server"));

    // An overwriting export is neither widened nor resumed by accident.
    let rule = |keys: &str| {
        format!(
            "replication:\n  dr: {{direction: export, remote: '{remote}', overwrite: true{keys}}}\n"
        )
    };
    assert!(apply(&first, &rule(", only: ['']"), &["--yes"], &[], 2).contains("empty patterns"));
    apply(&first, &rule(", paused: true"), &["--yes"], &[], 0);
    assert_eq!(apply(&first, &rule(""), &[], &[], 0), "no changes\n");
    let plan = apply(&first, &rule(", paused: false"), &["--dry-run"], &[], 0);
    assert!(plan.contains("update replication.dr"), "{plan}");

    // The preview follows a rule into a prefix that stops overriding it.
    push_small_image(&first, "old/app").await;
    let overridden = "policies:\n  old/app: {keep: all}\n";
    apply(&first, overridden, &["--yes"], &[], 0);
    let inherited = "policies:\n  old: {keep: 'release-*'}\n";
    let preview = |flags: &[&str]| apply(&first, inherited, flags, &[], 0);
    assert!(!preview(&["--dry-run"]).contains("would delete"));
    assert!(preview(&["--dry-run", "--prune"]).contains("would delete old/app:v1"));

    // It also follows immutability, which a parent can set or remove.
    let protected = "policies:\n  old: {immutable: true}\n  old/app: {keep: 'release-*'}\n";
    assert!(!apply(&first, protected, &["--yes"], &[], 0).contains("would delete"));
    let unprotected = "policies:\n  old: {quota: 1GB}\n";
    let plan = apply(&first, unprotected, &["--dry-run"], &[], 0);
    assert!(plan.contains("would delete old/app:v1"), "{plan}");

    // An omitted retention key belongs to the team for as long as retention is delegated.
    let team = "policies:\n  old/app: {quota: 1GB}\n";
    let delegated = format!("{team}  old: {{delegate: retention}}\n");
    assert!(!apply(&first, &delegated, &["--yes"], &[], 0).contains("release-*"));
    assert_eq!(apply(&first, team, &[], &[], 0), "no changes\n");
    let withdrawn = delegated.replace("retention", "audit");
    assert!(apply(&first, &withdrawn, &["--dry-run"], &[], 0).contains("release-*"));

    // Pruning removes what `apply` created, including the scanner's account, and nothing else.
    apply(&second, "# empty\n", &["--prune", "--yes"], &[], 2);
    put_user(&second.client(0), "manual", SECRET, &[]).await;
    let manual = "users:\n  manual: {grants: ['a/*:pull']}\n";
    apply(&second, manual, &["--yes"], &[], 0);
    apply(&second, "users: {}", &["--prune", "--yes"], &[], 0);
    let rest = dump(&second);
    assert!(rest.starts_with(&initial), "{rest}");
    assert!(
        rest.contains("  manual:") && !rest.contains("  ann:"),
        "{rest}"
    );
}
