//! Differences between OpenID Connect providers: claim formats, client authentication and the
//! device flow.

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_user};
use crate::harness::browser::Browser;
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, run_async};
use crate::harness::images::run;
use crate::harness::provider::{BASIC, CLI_CLIENT, CLIENT_ID, POST, Provider, SECRET};
use crate::harness::sign_in::add_provider;

const REFUSED: &str = "/#/sign-in/refused";

/// Signs in with a browser. Returns the account name, or the console's error page.
async fn sign_in(cluster: &Cluster, provider: &Provider, claims: Value) -> String {
    provider.state().user_claims = claims;
    let (mut browser, client) = (Browser::new(), cluster.client(0));
    let page = browser.sign_in(&cluster.registry(0)).await;
    if page != "/" {
        return page;
    }
    let me = browser.call(&client, Method::GET, "/api/v1/whoami", &Value::Null);
    expect_ok(me.await)["name"].as_str().unwrap().to_owned()
}

async fn post(client: &Client, path: &str, body: &Value) -> (StatusCode, Value) {
    call(client, Method::POST, &format!("/api/v1/{path}"), body).await
}

/// Starts the device flow, and returns the request body for polling.
async fn device_code(client: &Client) -> Value {
    let code = expect_ok(post(client, "sign-in/corp/device", &Value::Null).await);
    json!({"device_code": code["device_code"]})
}

async fn poll(client: &Client, code: &Value) -> Value {
    expect_ok(post(client, "sign-in/corp/token", code).await)["state"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_verified_and_matching_claims_admit_and_name_a_user() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    let boss = "boss@example.com";
    put_user(&admin, boss, "a local password", &["*:admin"]).await;
    let settings = json!({"claims": {"email": "*@example.com"}, "name_claim": "email"});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    let path = format!("/api/v1/accounts/{boss}/provider");
    let link = json!({"provider": "corp", "subject": "2"});
    expect_ok(call(&admin, Method::PUT, &path, &link).await);
    for flag in [json!(false), json!("false")] {
        let claims = json!({"sub": "1", "email": boss, "email_verified": flag});
        assert_eq!(sign_in(&cluster, &provider, claims).await, REFUSED);
    }
    // Only the UserInfo endpoint reports that the address is unverified.
    let claims = json!({"sub": "1", "email": boss});
    provider.state().userinfo = json!({"sub": "1", "email": boss, "email_verified": false});
    assert_eq!(sign_in(&cluster, &provider, claims.clone()).await, REFUSED);
    add_provider(&admin, &provider.url, SECRET, json!({"claims": {}})).await;
    assert_eq!(sign_in(&cluster, &provider, claims).await, "1");
    provider.state().userinfo = Value::Null;
    let claims = json!({"sub": "2", "email": boss, "email_verified": "true"});
    assert_eq!(sign_in(&cluster, &provider, claims).await, boss);

    let settings = json!({"claims": {"groups": "Devs"}, "name_claim": "preferred_username"});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    for (groups, expected) in [
        (json!(["Ops"]), REFUSED),
        (json!(["Ops", "Devs"]), "ivan@example.com"),
        (json!("Devs"), "ivan@example.com"),
        (json!("Ops, Devs"), REFUSED),
        (json!("[\"Devs\"]"), REFUSED),
    ] {
        let claims = json!({"sub": "3", "preferred_username": "иван", "email": "ivan@example.com", "groups": groups});
        assert_eq!(sign_in(&cluster, &provider, claims).await, expected);
    }

    put_user(&admin, "ann", "a local password", &[]).await;
    let data_dir = cluster.data_dir(0).display().to_string();
    let link = [
        "user",
        "link",
        "ann",
        "corp",
        "--subject",
        "4",
        "--data-dir",
        &data_dir,
    ];
    let linked = run_async(&link).await;
    assert!(linked.status.success(), "{}", output_text(&linked));
    for (subject, name, expected) in [("5", "ann", "/#/sign-in/taken"), ("4", "amiller", "ann")] {
        let claims = json!({"sub": subject, "preferred_username": name, "groups": "Devs"});
        assert_eq!(sign_in(&cluster, &provider, claims).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_that_users_choose_grant_nothing() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    let send = async |method: Method, path: &str, body: Value| {
        expect_ok(call(&admin, method, &format!("/api/v1/{path}"), &body).await)
    };
    // A link without a subject outlives the directory for which it was made.
    put_user(&admin, "ann", "a local password", &["*:admin"]).await;
    let directory = json!({"ldap": {"urls": ["ldap://127.0.0.1:9"], "base": "dc=example"}});
    send(Method::PUT, "providers/corp", directory).await;
    send(
        Method::PUT,
        "accounts/ann/provider",
        json!({"provider": "corp"}),
    )
    .await;
    send(Method::DELETE, "providers/corp", Value::Null).await;
    send(Method::PUT, "groups/operators", json!({})).await;
    let settings = json!({"groups": {"Platform Team": ["operators"]}});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    let claims = json!({"sub": "1", "preferred_username": "ann"});
    assert_eq!(
        sign_in(&cluster, &provider, claims).await,
        "/#/sign-in/taken"
    );

    for (separator, is_operator) in [("", false), (";", false), (",", true)] {
        send(
            Method::PUT,
            "providers/corp",
            json!({"groups_separator": separator}),
        )
        .await;
        provider.state().user_claims = json!({"sub": "2", "groups": "Interns, Platform Team"});
        let mut browser = Browser::new();
        assert_eq!(browser.sign_in(&cluster.registry(0)).await, "/");
        let me = browser.call(&admin, Method::GET, "/api/v1/whoami", &Value::Null);
        let me = expect_ok(me.await).to_string();
        assert_eq!(me.contains("operators"), is_operator, "{separator:?}: {me}");
    }
    let dump = send(Method::GET, "configuration", Value::Null).await;
    assert_eq!(dump["providers"]["corp"]["groups_separator"], ",");
}

#[tokio::test(flavor = "multi_thread")]
async fn both_flows_adapt_to_the_client_registration() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    add_provider(&admin, &provider.url, SECRET, json!({})).await;
    let ann = json!({"sub": "1", "preferred_username": "ann"});
    provider.state().pending_polls = 0;
    for (listed, registered, attempts) in [
        (vec![], BASIC, vec![BASIC]),
        (vec![], POST, vec![BASIC, POST]),
        (vec![POST, BASIC], BASIC, vec![BASIC]),
        (vec![POST, BASIC], POST, vec![BASIC, POST]),
        (vec![POST], POST, vec![POST]),
    ] {
        provider.state().listed_methods = listed;
        provider.state().registered_method = registered;
        // The test refreshes the cached discovery document.
        expect_ok(post(&admin, "providers/corp/test", &Value::Null).await);
        provider.state().used_methods.clear();
        assert_eq!(sign_in(&cluster, &provider, ann.clone()).await, "ann");
        assert_eq!(provider.state().used_methods, attempts);
        for requires_pkce in [false, true] {
            provider.state().requires_pkce = requires_pkce;
            let code = device_code(&admin).await;
            assert_eq!(poll(&admin, &code).await, "signed_in");
        }
    }

    let code = device_code(&admin).await;
    for (status, error, state) in [
        (502, "", "slow_down"),
        (429, "", "slow_down"),
        (400, "slow_down", "slow_down"),
        (401, "authorization_pending", "pending"),
    ] {
        provider.state().next_poll_error = Some((status, error));
        assert_eq!(poll(&admin, &code).await, state, "{status} {error}");
    }
    provider.state().next_poll_error = Some((400, "access_denied"));
    let denied = post(&admin, "sign-in/corp/token", &code).await;
    assert_eq!(denied.0, StatusCode::FORBIDDEN);

    provider.state().requires_cli_client = true;
    let (status, refusal) = post(&admin, "sign-in/corp/device", &Value::Null).await;
    assert_eq!(status, StatusCode::FORBIDDEN);
    assert!(refusal.to_string().contains("--cli-client-id"), "{refusal}");
    let servers = cluster.servers();
    let data_dir = cluster.data_dir(0).display().to_string();
    let add = [
        "provider",
        "add",
        "corp",
        "--cli-client-id",
        CLI_CLIENT,
        "--data-dir",
        &data_dir,
    ];
    let added = run_async(&add).await;
    assert!(added.status.success(), "{}", output_text(&added));
    let config = tempfile::tempdir().unwrap();
    let mut login = command(&["login", "--provider", "corp", "--server", &servers]);
    let output = tokio::task::block_in_place(|| run(login.env("DOCKER_CONFIG", config.path())));
    assert!(
        output_text(&output).contains("as ann"),
        "{}",
        output_text(&output)
    );

    // Each flow accepts only the tokens of its own client.
    assert_eq!(sign_in(&cluster, &provider, ann.clone()).await, "ann");
    provider.state().edit_claims = |token| token["aud"] = json!(CLI_CLIENT);
    assert_eq!(sign_in(&cluster, &provider, ann).await, REFUSED);
    provider.state().edit_claims = |token| token["aud"] = json!(CLIENT_ID);
    let code = device_code(&admin).await;
    let denied = post(&admin, "sign-in/corp/token", &code).await;
    assert_eq!(denied.0, StatusCode::FORBIDDEN);
}
