//! A risky change has the same effects and safeguards from the API, the CLI and `apply`. The console
//! calls the same routes as the CLI.

use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy, put_user, token};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{command, output_text, roadstead};
use crate::harness::scanner::Adapter;
use crate::harness::wait::eventually;

const PLAN: &str = "/api/v1/configuration/plan";
const TIMEOUT: Duration = Duration::from_secs(60);
const UNUSED_URL: &str = "http://127.0.0.1:1";

/// Runs a command as `admin`, and returns whether it succeeded, and its output.
fn cli(cluster: &Cluster, line: &str) -> (bool, String) {
    let login = format!("admin:{ADMIN_PASSWORD}");
    let args: Vec<&str> = line.split(' ').chain(["--user", &login]).collect();
    let output = roadstead(cluster, &args);
    (output.status.success(), output_text(&output))
}

async fn push(client: &Client, repository: &str, tag: &str) {
    let image = Image::small(&format!("{repository}:{tag}"));
    assert_eq!(client.push(repository, tag, &image).await.unwrap(), 201);
}

async fn apply(admin: &Client, path: &str, configuration: &Value, prune: bool) -> Value {
    let body = json!({"configuration": configuration, "prune": prune});
    expect_ok(call(admin, Method::POST, path, &body).await)
}

async fn declare(admin: &Client, configuration: &Value) -> Value {
    apply(admin, "/api/v1/configuration", configuration, false).await
}

fn strings(list: &Value) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items
        .map(|item| {
            item.as_str()
                .or(item["reference"].as_str())
                .unwrap()
                .to_owned()
        })
        .collect()
}

/// One change, as each entry point expresses it.
struct Change {
    before: Value,
    after: Value,
    request: (Method, &'static str, Value),
    command: &'static str,
    /// A part of a warning.
    warning: &'static str,
    deleted: &'static [&'static str],
}

fn policy_change(
    before: Value,
    after: Value,
    command: &'static str,
    warning: &'static str,
    deleted: &'static [&'static str],
) -> Change {
    let request = match command.strip_prefix("policy unset team ") {
        Some(_) => (Method::DELETE, "policies/team?key=immutable", Value::Null),
        None => {
            let (key, value) = command.rsplit(' ').next().unwrap().split_once('=').unwrap();
            (Method::PUT, "policies/team", json!({key: value}))
        }
    };
    let (before, after) = (
        json!({"policies": {"team": before}}),
        json!({"policies": {"team": after}}),
    );
    Change {
        before,
        after,
        request,
        command,
        warning,
        deleted,
    }
}

fn changes() -> Vec<Change> {
    let upstream =
        |size: &str| json!({"upstreams": {"hub": {"registry": UNUSED_URL, "max_size": size}}});
    vec![
        policy_change(
            json!({"keep": "main", "immutable": "v*", "bin": "none"}),
            json!({"keep": "main", "bin": "none"}),
            "policy unset team immutable",
            "cannot be undeleted",
            &["team/app:v1"],
        ),
        policy_change(
            json!({"keep": "main,v*"}),
            json!({"keep": "m*:highest=1"}),
            "policy set team keep=m*:highest=1",
            "finds no version in team/app",
            &["team/app:v1"],
        ),
        policy_change(
            json!({"immutable": "v*"}),
            json!({"immutable": "rc*"}),
            "policy set team immutable=rc*",
            "matches no existing tag",
            &[],
        ),
        policy_change(
            json!({"visibility": "private"}),
            json!({"visibility": "public"}),
            "policy set team visibility=public",
            "anyone can pull these private repositories after the change: team/app",
            &[],
        ),
        policy_change(
            json!({"bin": "7d"}),
            json!({"bin": "7d", "findings": "high"}),
            "policy set team findings=high",
            "blocks pulls of team/app:main, team/app:v1",
            &[],
        ),
        policy_change(
            json!({"findings": "high"}),
            json!({"findings": "warn:high"}),
            "policy set team findings=warn:high",
            "unblocks pulls of team/app:main, team/app:v1",
            &[],
        ),
        policy_change(
            json!({"immutable": "true"}),
            json!({"immutable": "v*"}),
            "policy set team immutable=v*",
            "no longer immutable, and can be moved or deleted: team/app:main",
            &[],
        ),
        policy_change(
            json!({"scanners": "none"}),
            json!({"scanners": "exporter"}),
            "policy set team scanners=exporter",
            "exempt from the pull policies of team: exporter",
            &[],
        ),
        Change {
            before: upstream("2GB"),
            after: upstream("1GB"),
            request: (
                Method::PUT,
                "upstreams/hub",
                json!({"max_bytes": 1_000_000_000}),
            ),
            command: "upstream set hub --max-size 1GB",
            warning: "evicts cached images",
            deleted: &[],
        },
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn every_entry_point_reports_the_same_effects() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.socket_client(0);
    push(&admin, "team/app", "main").await;
    push(&admin, "team/app", "v1").await;
    token(&admin, "exporter", &["team/*:pull"]).await;
    for change in changes() {
        let name = change.command;
        declare(&admin, &change.before).await;
        let planned = &apply(&admin, PLAN, &change.after, false).await["changes"][0];
        let warnings = strings(&planned["warnings"]);
        assert!(
            warnings.join("\n").contains(change.warning),
            "{name}: {planned}"
        );
        assert_eq!(strings(&planned["deletions"]), change.deleted, "{name}");

        let (method, path, body) = change.request;
        let response = expect_ok(call(&admin, method, &format!("/api/v1/{path}"), &body).await);
        assert_eq!(
            [
                strings(&response["warnings"]),
                strings(&response["effects"])
            ]
            .concat(),
            warnings,
            "{name}"
        );
        assert_eq!(
            response["deletions"]["tags"].as_u64().unwrap_or(0),
            change.deleted.len() as u64,
            "{name}"
        );

        declare(&admin, &change.before).await;
        if !change.deleted.is_empty() {
            let (_, preview) = cli(&cluster, &format!("{name} --dry-run"));
            assert!(
                change.deleted.iter().all(|tag| preview.contains(tag)),
                "{name}: {preview}"
            );
        }
        let (has_succeeded, text) = cli(&cluster, name);
        assert!(
            has_succeeded && warnings.iter().all(|warning| text.contains(warning)),
            "{name}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_entry_point_refuses_the_same_mistakes() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.socket_client(0);
    let rule = json!({"direction": "export", "remote": UNUSED_URL, "except": ["Secret/"]});
    let webhook = json!({"url": UNUSED_URL, "ca": "/etc/ca.pem"});
    for (section, path, settings, reason) in [
        (
            "policies",
            "policies",
            json!({"immutable": "all"}),
            "write true or false",
        ),
        (
            "policies",
            "policies",
            json!({"immutable": "yes"}),
            "write true or false",
        ),
        ("webhooks", "webhooks", webhook, "PEM"),
        ("replication", "replication-rules", rule, "can never match"),
    ] {
        let planned = apply(&admin, PLAN, &json!({section: {"x": settings}}), false).await;
        assert!(
            planned["problems"].to_string().contains(reason),
            "{planned}"
        );
        let (status, body) =
            call(&admin, Method::PUT, &format!("/api/v1/{path}/x"), &settings).await;
        assert!(status == 400 && body.to_string().contains(reason), "{body}");
    }
    let planned = apply(&admin, PLAN, &json!({"users": {"admin": {}}}), false).await;
    assert!(
        planned["problems"]
            .to_string()
            .contains("last administrator")
    );
    for line in ["user ungrant admin *", "user remove admin"] {
        let (has_succeeded, text) = cli(&cluster, line);
        assert!(
            !has_succeeded && text.contains("last administrator"),
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_keeps_what_teams_set_and_adopts_none_of_their_credentials() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.socket_client(0);
    let mut file = json!({
        "policies": {"shop/*": {"visibility": "public"}, "shop/internal": {"quota": "1GB"}},
        "upstreams": {"hub": {"registry": UNUSED_URL, "pins": [{"image": "library/a:v1"}]}},
        "ci": {"builds": {"issuer": "https://ci.example", "audience": "a", "claims": {"sub": "x"}, "grants": ["shop/*:pull"]}},
    });
    declare(&admin, &file).await;
    let secret = token(&admin, "lead", &["shop/*:admin"]).await;
    let lead = cluster.client(0).logged_in("lead", &secret);
    put_policy(&lead, "shop/internal", json!({"visibility": "private"})).await;
    token(&lead, "deploy", &["shop/*:pull"]).await;
    file["upstreams"]["hub"] = json!({"registry": UNUSED_URL});
    assert_eq!(declare(&admin, &file).await["changes"], json!([]));
    let dump = admin.json("/api/v1/configuration?ci=true").await.unwrap();
    assert!(dump["ci"]["builds"].is_object());
    assert_eq!(declare(&admin, &dump).await["changes"], json!([]));
    assert!(admin.json("/api/v1/configuration").await.unwrap()["ci"].is_null());

    file["policies"] = json!({"shop": {"visibility": "public"}});
    apply(&admin, "/api/v1/configuration", &file, true).await;
    let policy = admin.json("/api/v1/policies/shop/internal").await.unwrap();
    assert_eq!(policy["set"], json!({"visibility": "private"}));

    let widened = json!({"robots": {"deploy": {"grants": ["*:pull"]}}});
    let planned = apply(&admin, PLAN, &widened, false).await;
    assert!(
        planned["problems"]
            .to_string()
            .contains("prefix administrator"),
        "{planned}"
    );
    let (has_succeeded, text) = cli(&cluster, "robot grant deploy *:pull");
    assert!(!has_succeeded && text.contains("--consent"), "{text}");
    assert!(cli(&cluster, "robot grant deploy base/*:pull --consent").0);
    assert!(cli(&cluster, "robot rotate deploy").0);
    assert!(cli(&cluster, "robot grant deploy *:pull").0);
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_reads_utf16_and_rejects_an_empty_file() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = format!("apply -f {} --yes", file.path().display());
    let (is_applied, output) = cli(&cluster, &line);
    assert!(!is_applied && output.contains("is empty"), "{output}");
    let text = "\u{feff}policies:\r\n  team: {keep: main}\r\n";
    let bytes = Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes));
    std::fs::write(file.path(), bytes).unwrap();
    let (is_applied, output) = cli(&cluster, &line);
    assert!(is_applied, "{output}");
    let policy = cluster.client(0).json("/api/v1/policies/team").await;
    assert!(policy.unwrap()["set"]["keep"].to_string().contains("main"));
}

#[tokio::test(flavor = "multi_thread")]
async fn stdin_in_utf16_gives_whole_lines() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let login = format!("admin:{ADMIN_PASSWORD}");
    let file = tempfile::NamedTempFile::new().unwrap();
    for (name, order) in [
        ("little", u16::to_le_bytes as fn(u16) -> [u8; 2]),
        ("big", u16::to_be_bytes),
    ] {
        let run = |line: &str, input: &str| {
            let marked = format!("\u{feff}{input}");
            let bytes = Vec::from_iter(marked.encode_utf16().flat_map(order));
            std::fs::write(file.path(), bytes).unwrap();
            let output = command(&Vec::from_iter(line.split(' ')))
                .args(["--server", &cluster.servers()])
                .stdin(file.reopen().unwrap())
                .output()
                .unwrap();
            assert!(output.status.success(), "{line}: {}", output_text(&output));
        };
        // In UTF-16, one byte of 上 is that of a line feed.
        let password = "first-half-1234567上second-half";
        run(
            &format!("user add {name} --new-password-stdin --user {login}"),
            password,
        );
        let whoami = roadstead(
            &cluster,
            &["whoami", "--user", &format!("{name}:{password}")],
        );
        assert!(whoami.status.success(), "{}", output_text(&whoami));
        run(
            &format!(
                "webhook add {name} {UNUSED_URL} --secret-stdin --authorization-stdin --user {login}"
            ),
            "a-long-enough-signing-secret\r\nBearer token\r\n",
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_team_cannot_use_up_the_policies() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, private) = (cluster.socket_client(0), json!({"visibility": "private"}));
    let policies = Value::from_iter((0..300).map(|n| (format!("shop/{n}"), private.clone())));
    declare(&admin, &json!({"policies": policies})).await;
    put_user(
        &admin,
        "lead",
        ADMIN_PASSWORD,
        &["shop/*:admin", "bank/*:admin"],
    )
    .await;
    let lead = cluster.client(0).logged_in("lead", ADMIN_PASSWORD);
    let (status, _) = call(&lead, Method::PUT, "/api/v1/policies/shop/more", &private).await;
    assert_eq!(status, 409);
    for (client, prefix) in [(&lead, "shop/1"), (&lead, "bank"), (&admin, "shop/more")] {
        put_policy(client, prefix, private.clone()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_immutability_cover_the_whole_image() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, platform) = (cluster.socket_client(0), Image::small("platform"));
    for (reference, image) in [
        (platform.digest.to_string(), &platform),
        ("v1".to_owned(), &Image::index(&[("amd64", &platform)])),
    ] {
        assert_eq!(
            admin.push("staging/web", &reference, image).await.unwrap(),
            201
        );
    }
    put_policy(
        &admin,
        "prod",
        json!({"findings": "high", "keep": "stable", "immutable": "!*-dev|v1"}),
    )
    .await;
    let (_, text) = cli(&cluster, "image copy staging/web:v1 prod/web");
    assert!(
        text.contains("pulls of the copy are blocked")
            && text.contains("no retention rule keeps prod/web:v1"),
        "{text}"
    );
    let (_, text) = cli(&cluster, "image copy staging/web:v1 prod");
    assert!(text.contains("to copy into prod/web"), "{text}");
    for (tag, status) in [("a-dev", 201), ("1f3c", 403)] {
        push(&admin, "prod/app", tag).await;
        assert_eq!(
            admin.push("prod/app", tag, &platform).await.unwrap(),
            status
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn write_whose_response_is_lost_is_not_repeated() {
    let cluster = Cluster::start(1).await;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let servers = format!(
        "http://{},{}",
        listener.local_addr().unwrap(),
        cluster.servers()
    );
    let closer = std::thread::spawn(move || {
        std::io::Read::read(&mut listener.accept().unwrap().0, &mut [0; 4096]).unwrap()
    });
    let output =
        crate::harness::commands::run_async(&["group", "add", "devs", "--server", &servers]).await;
    assert!(closer.join().unwrap() > 0);
    assert!(
        output_text(&output).contains("the outcome is unknown"),
        "{output:?}"
    );
    assert_eq!(
        cluster.client(0).json("/api/v1/groups").await.unwrap()["groups"],
        json!([])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn unsetting_immutable_restarts_the_retention_delay() {
    const DELAY: Duration = Duration::from_secs(3);
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "3000")]).await;
    let client = cluster.client(0);
    push(&client, "team/app", "v1").await;
    push(&client, "team/app", "old").await;
    push(&client, "team/app", "main").await;
    put_policy(&client, "team", json!({"keep": "main", "immutable": "v*"})).await;
    let is_deleted = async |tag: &str| {
        (client.manifest("team/app", tag).await.ok()?.status() == 404).then_some(())
    };
    eventually("the rule is in effect", TIMEOUT, || is_deleted("old")).await;
    let started = Instant::now();
    expect_ok(
        call(
            &client,
            Method::DELETE,
            "/api/v1/policies/team?key=immutable",
            &Value::Null,
        )
        .await,
    );
    eventually("the release is deleted", TIMEOUT, || is_deleted("v1")).await;
    assert!(started.elapsed() >= DELAY);
}

#[tokio::test(flavor = "multi_thread")]
async fn releasing_a_hold_restarts_the_retention_delay() {
    const DELAY: Duration = Duration::from_secs(3);
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "3000")]).await;
    let (client, hold) = (cluster.client(0), "/api/v1/holds/team/app:held");
    push(&client, "team/app", "held").await;
    push(&client, "team/app", "old").await;
    push(&client, "team/app", "main").await;
    let until = json!({"until_ms": 4_000_000_000_000_u64});
    expect_ok(call(&client, Method::PUT, hold, &until).await);
    put_policy(&client, "team", json!({"keep": "main"})).await;
    let is_deleted = async |tag: &str| {
        (client.manifest("team/app", tag).await.ok()?.status() == 404).then_some(())
    };
    eventually("the rule is in effect", TIMEOUT, || is_deleted("old")).await;
    let started = Instant::now();
    expect_ok(call(&client, Method::DELETE, hold, &Value::Null).await);
    eventually("the image is deleted", TIMEOUT, || is_deleted("held")).await;
    assert!(started.elapsed() >= DELAY);
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_report_is_promoted_but_not_exported_and_removing_its_scanner_warns() {
    let (cluster, partner, adapter) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        Cluster::start(1),
        Adapter::start()
    );
    let (admin, image) = (cluster.client(0), Image::small("scanned"));
    let mut file = json!({"policies": {"prod": {"findings": "high"}}, "scanners": {"trivy": {"url": adapter.url}}});
    declare(&admin, &file).await;
    assert_eq!(admin.push("prod/app", "v1", &image).await.unwrap(), 201);
    let referrers = async |client: &Client| {
        let list = client
            .json(&format!("/v2/prod/app/referrers/{}", image.digest))
            .await?;
        Some(list["manifests"].as_array()?.len())
    };
    eventually("the image has its report", TIMEOUT, || async {
        let is_pullable = admin.manifest("prod/app", "v1").await.ok()?.status() == 200;
        (is_pullable && referrers(&admin).await? > 0).then_some(())
    })
    .await;
    assert!(cli(&cluster, "image copy prod/app:v1 next/app").0);
    let path = format!("/v2/next/app/referrers/{}", image.digest);
    let promoted = admin.json(&path).await.unwrap().to_string();
    assert!(promoted.contains("vulnerability.report"), "{promoted}");
    let rule = json!({"direction": "export", "remote": partner.servers(), "every_seconds": 3600});
    expect_ok(call(&admin, Method::PUT, "/api/v1/replication-rules/out", &rule).await);
    let there = partner.client(0);
    eventually("the image is exported", TIMEOUT, || async {
        there.pull("prod/app", "v1", &image).await.ok()
    })
    .await;
    let exported = there
        .json(&format!("/v2/prod/app/referrers/{}", image.digest))
        .await
        .unwrap();
    assert!(
        !exported.to_string().contains("vulnerability.report"),
        "{exported}"
    );

    file["scanners"] = json!({});
    let planned = apply(&admin, PLAN, &file, true).await;
    let expected = json!(["the change blocks pulls of prod/app:v1"]);
    assert_eq!(planned["changes"][0]["warnings"], expected);
    let removed = expect_ok(
        call(
            &admin,
            Method::DELETE,
            "/api/v1/scanners/trivy",
            &Value::Null,
        )
        .await,
    );
    assert_eq!(removed["effects"], expected);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rule_whose_remote_never_responds_gives_up_its_slot() {
    let (cluster, silent) = (
        Cluster::start(1).await,
        std::net::TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let remote = format!("http://{}", silent.local_addr().unwrap());
    let (client, path) = (cluster.client(0), "/api/v1/replication-rules/in");
    expect_ok(
        call(
            &client,
            Method::PUT,
            path,
            &json!({"direction": "import", "remote": remote, "every_seconds": 3600}),
        )
        .await,
    );
    // All retries would take four minutes.
    eventually("the run has failed", TIMEOUT * 2, || async {
        (client.json(path).await?["status"]["has_failed"] == true).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_says_what_it_replaces_and_when_it_ends() {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let year = format!(
        "at {}-",
        (jiff::Timestamp::now() + Duration::from_hours(400 * 24)).strftime("%Y")
    );
    push(&cluster.client(0), "shop/app", "v1").await;
    for (line, expected) in [
        ("hold set shop/app:v1 --until 2099-12-31", "is on hold"),
        (
            "hold set shop/app:v1 --until 2098-12-31",
            "shortens the hold, which lasted until 2100-01-01",
        ),
        (
            "policy set shop scanners=trivvy",
            "no account has that name",
        ),
        (
            "policy set shop excepted=CVE-2020-1:2020-01-01",
            "has already ended",
        ),
        ("group add ops", "created"),
        ("group leave ops admin", "was not a member"),
        ("group join ops admin", "Added"),
        ("group leave ops admin", "Removed"),
        (
            "robot create ci --grant shop/*:pull,push --expires 400d",
            year.as_str(),
        ),
        (
            "robot grant ci shop/*:pull",
            "removes the permission push on shop/*; to keep it, grant 'shop/*:pull,push'",
        ),
        (
            "robot grant ci shop/*:pull,delete",
            "It replaces shop/*:pull.\n",
        ),
        ("robot grant ci other:pull", "Granted other:pull to ci.\n"),
        ("robot rotate ci --keep-old 400d", &year),
        ("robot limit ci --from 10.0.0.0/8", "only from"),
        (
            "robot limit ci --from 192.0.2.0/24",
            "replaces the limit to 10.0.0.0/8",
        ),
        ("group add devs --grant shop:admin", "created"),
        ("group grant devs shop:pull", "removes the permission admin"),
        ("group join devs admin", "Added"),
        ("user grant admin shop:pull", "Granted shop:pull to admin"),
        (
            "user ungrant admin shop",
            "still has the grants of the group(s) devs",
        ),
        ("webhook add w http://127.0.0.1:1 --prefix a", "undo"),
        (
            "webhook add w http://127.0.0.1:1 --prefix b",
            "prefix was a",
        ),
        (
            "upstream add hub http://127.0.0.1:1 --allow hub/library/*",
            "did you mean 'library/*'",
        ),
        (
            "upstream set hub --allow x/*",
            r#"allow was ["hub/library/*"]"#,
        ),
        (
            "policy set shop ack=3 copies=3",
            "failure tolerance of pushes to shop from 1 to 0",
        ),
        ("policy set shop ack=2", "ack=2 (was 3)\nundo"),
        (
            "policy set eu regions=r1,r2",
            "failure tolerance of pushes to eu from 1 to 0",
        ),
    ] {
        let (is_success, text) = cli(&cluster, line);
        assert!(is_success && text.contains(expected), "{line}: {text}");
    }
}
