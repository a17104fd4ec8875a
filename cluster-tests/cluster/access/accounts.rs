//! An account's view of itself: its expiry after a rotation, its permissions, and login outages.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, grants_json, put_user};
use crate::harness::broken::broken_service;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{output_text, roadstead, run_async};
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn a_rotation_keeps_the_expiry_unless_it_sets_another() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = &cluster.client(0);
    let expiry = || async {
        let account = call(admin, Method::GET, "/api/v1/accounts/ci", &Value::Null).await;
        expect_ok(account)["expires_at_ms"].as_u64()
    };
    let rotate = |body: Value| async move {
        call(admin, Method::POST, "/api/v1/accounts/ci/rotate", &body)
            .await
            .0
    };
    let new = json!({"kind": "token", "grants": grants_json(&["acme/*:pull"]), "expires_in_seconds": 3600});
    expect_ok(call(admin, Method::PUT, "/api/v1/accounts/ci", &new).await);
    let original = expiry().await;
    assert_eq!(rotate(json!({})).await, 200);
    assert_eq!(
        rotate(json!({"no_expiry": true, "expires_in_seconds": 1})).await,
        400
    );
    assert!(original.is_some() && expiry().await == original);

    assert_eq!(rotate(json!({"expires_in_seconds": 1})).await, 200);
    eventually(
        "the expired account is refused",
        Duration::from_secs(60),
        || async { (rotate(json!({})).await == 409).then_some(()) },
    )
    .await;
    assert_eq!(rotate(json!({"no_expiry": true})).await, 200);
    assert_eq!(expiry().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn whoami_includes_the_permissions_of_groups() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    put_user(&admin, "ann", "a-password-of-hers", &["ann/*:pull"]).await;
    let group = json!({"grants": grants_json(&["acme/*:pull,push"])});
    expect_ok(call(&admin, Method::PUT, "/api/v1/groups/devs", &group).await);
    expect_ok(
        call(
            &admin,
            Method::PUT,
            "/api/v1/groups/devs/members/ann",
            &Value::Null,
        )
        .await,
    );
    let ann = admin.logged_in("ann", "a-password-of-hers");
    let me = expect_ok(call(&ann, Method::GET, "/api/v1/whoami", &Value::Null).await);
    let permissions = me["permissions"].as_array().unwrap().iter();
    let permissions: Value = permissions
        .map(|permission| json!([permission["pattern"], permission["rights"]]))
        .collect();
    assert_eq!(
        permissions,
        json!([["ann/*", ["pull"]], ["acme/*", ["pull", "push"]]])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_outage_is_not_blamed_on_the_cluster() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let url = format!("ldap://{}", broken_service().await);
    let provider = json!({"ldap": {"urls": [url], "base": "dc=example"}});
    expect_ok(call(&admin, Method::PUT, "/api/v1/providers/corp", &provider).await);
    let ann = admin.logged_in("ann", "a-password-of-hers");
    let (status, response) = call(&ann, Method::GET, "/api/v1/whoami", &Value::Null).await;
    assert_eq!(status, 503, "{response}");
    let next = response["error"]["next"].as_str().unwrap();
    assert!(
        !next.contains("cluster") && !next.contains("leader"),
        "{response}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn provider_changes_are_audited_and_not_blocked_by_a_deleted_group() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let (group, path) = ("/api/v1/groups/devs", "/api/v1/providers/corp");
    expect_ok(call(&admin, Method::PUT, group, &json!({})).await);
    let url = format!("ldap://{}", broken_service().await);
    let provider =
        json!({"ldap": {"urls": [url], "base": "dc=example"}, "groups": {"it": ["devs"]}});
    expect_ok(call(&admin, Method::PUT, path, &provider).await);
    expect_ok(call(&admin, Method::DELETE, group, &Value::Null).await);
    expect_ok(call(&admin, Method::PUT, path, &json!({"title": "Corp"})).await);
    assert_eq!(call(&admin, Method::PUT, path, &provider).await.0, 400);
    put_user(&admin, "ann", "a-password-of-hers", &[]).await;
    let link = "/api/v1/accounts/ann/provider";
    expect_ok(call(&admin, Method::DELETE, link, &Value::Null).await);

    let audit = expect_ok(call(&admin, Method::GET, "/api/v1/audit", &Value::Null).await);
    let detail = format!("servers {url}, group it=devs");
    assert!(audit.to_string().contains(&detail), "{audit}");
    assert!(audit.to_string().contains("unlinked"), "{audit}");

    let device = "/api/v1/sign-in/corp/device";
    let (status, response) = call(&admin, Method::POST, device, &Value::Null).await;
    assert_eq!(status, 403, "{response}");
    assert!(response.to_string().contains("is an LDAP directory"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_denied_restore_names_the_least_permission() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, password) = (cluster.client(0), "a-password-of-hers");
    put_user(&admin, "ann", password, &["acme/*:pull,delete"]).await;
    let (ann, body) = (
        admin.logged_in("ann", password),
        json!({"name": "acme/app:v1"}),
    );
    let (status, response) = call(&ann, Method::POST, "/api/v1/restore", &body).await;
    assert_eq!(status, 403, "{response}");
    assert!(response.to_string().contains("create or overwrite"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_socket_is_not_offered_as_a_redirect_uri() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let local = cluster.socket_client(0);
    let issuer = format!("https://{}", broken_service().await);
    let provider = json!({"issuer": issuer, "client_id": "registry"});
    expect_ok(call(&local, Method::PUT, "/api/v1/providers/corp", &provider).await);
    let test = "/api/v1/providers/corp/test";
    let tested = expect_ok(call(&local, Method::POST, test, &Value::Null).await);
    let expected = "https://REGISTRY/console/sign-in/corp/callback";
    assert_eq!(tested["callbacks"], json!([expected]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_placeholder_of_the_admin_socket_is_neither_printed_nor_stored() {
    let cluster = Cluster::start(1).await;
    let data_dir = cluster.data_dir(0).display().to_string();
    let service = format!("http://{}", broken_service().await);
    let published = cluster.registry(0);
    for (line, is_success, expected) in [
        ("selftest".to_owned(), true, "the node in"),
        (format!("upstream add hub {service}"), true, "hub"),
        (
            "upstream client containerd hub".to_owned(),
            false,
            "--server",
        ),
        (
            "upstream client podman hub --server r1.example".to_owned(),
            true,
            "r1.example/hub",
        ),
        (
            "drill run region-down --region r1".to_owned(),
            false,
            "`--server`",
        ),
        (format!("webhook add ci {service}"), true, "ci"),
        ("webhook list -o json".to_owned(), true, published.as_str()),
    ] {
        let args = Vec::from_iter(line.split(' ').chain(["--data-dir", data_dir.as_str()]));
        let output = run_async(&args).await;
        let text = output_text(&output);
        assert_eq!(output.status.success(), is_success, "{line}: {text}");
        assert!(
            text.contains(expected) && !text.contains("localhost"),
            "{line}: {text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn remove_and_rotate_change_only_their_own_kind_of_account() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, login) = (&cluster.client(0), format!("admin:{ADMIN_PASSWORD}"));
    let run = |noun, verb, name| roadstead(&cluster, &[noun, verb, name, "--user", &login]);
    let user = json!({"kind": "user", "password": ADMIN_PASSWORD});
    expect_ok(call(admin, Method::PUT, "/api/v1/accounts/ann", &user).await);
    for (noun, verb) in [
        ("robot", "remove"),
        ("access-key", "remove"),
        ("ci", "remove"),
    ] {
        let refused = run(noun, verb, "ann");
        assert!(!refused.status.success());
        assert!(output_text(&refused).contains("ann is a user"));
    }
    let key = json!({"kind": "key", "owner": "ann"});
    expect_ok(call(admin, Method::PUT, "/api/v1/accounts/laptop", &key).await);
    for noun in ["user", "robot", "ci"] {
        let refused = run(noun, "remove", "laptop");
        assert!(!refused.status.success());
        assert!(output_text(&refused).contains("`roadstead access-key remove`"));
    }
    assert!(output_text(&run("robot", "rotate", "laptop")).contains("laptop is an access key"));
    assert!(run("access-key", "rotate", "laptop").status.success());
    assert!(run("access-key", "remove", "laptop").status.success());
    assert!(run("user", "remove", "ann").status.success());
    let robot = json!({"kind": "token", "grants": grants_json(&["acme/*:pull"])});
    expect_ok(call(admin, Method::PUT, "/api/v1/accounts/robot", &robot).await);
    for noun in ["user", "access-key", "ci"] {
        assert!(output_text(&run(noun, "remove", "robot")).contains("robot is a robot account"));
    }
    assert!(!run("access-key", "rotate", "robot").status.success());
    assert!(run("robot", "rotate", "robot").status.success());
    assert!(run("robot", "remove", "robot").status.success());
    assert!(output_text(&run("robot", "remove", "robot")).contains("does not exist"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_earliest_account_does_not_displace_admin() {
    let mut cluster = Cluster::allocate(&["voter"], &[]).await;
    cluster.run(0);
    let socket = cluster.socket_client(0);
    let robot = json!({"kind": "token", "grants": [{"grant": "team/*:pull"}]});
    // The requests follow each other without a pause, so that one arrives as soon as there is a leader.
    let created = async {
        loop {
            let request = socket.request(Method::PUT, "/api/v1/accounts/early");
            let response = request.json(&robot).send().await;
            if response.is_ok_and(|it| it.status().is_success()) {
                break;
            }
        }
    };
    let timeout = std::time::Duration::from_secs(60);
    tokio::time::timeout(timeout, created).await.unwrap();
    assert!(socket.json("/api/v1/accounts/admin").await.unwrap()["name"] == "admin");
}
