//! Single sign-on with OIDC. After one sign-in, a user works in every region without the provider.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image, put_user};
use crate::harness::browser::{Browser, redirect_location};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, run_async};
use crate::harness::images::run;
use crate::harness::provider::{Provider, ProviderState, SECRET};
use crate::harness::sign_in::{add_provider, pull};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(10);

const SECONDS_PER_DAY: u64 = 24 * 3600;

#[tokio::test(flavor = "multi_thread")]
async fn sign_in_works_in_all_regions_during_provider_outage() {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    push_small_image(&cluster, "acme/app").await;
    // The group has its permissions before any member signs in.
    let group = json!({"grants": [{"grant": "acme/*:pull"}]});
    expect_ok(call(&admin, Method::PUT, "/api/v1/groups/devs", &group).await);
    add_provider(
        &admin,
        &provider.url,
        SECRET,
        json!({"groups": {"IT": ["devs"]}}),
    )
    .await;
    provider.state().user_claims =
        json!({"sub": "7", "preferred_username": "ann", "groups": ["IT", "devs"]});
    let mut browser = Browser::new();
    assert_eq!(browser.sign_in(&cluster.registry(0)).await, "/");
    let me = expect_ok(
        browser
            .call(&admin, Method::GET, "/api/v1/whoami", &Value::Null)
            .await,
    );
    assert_eq!(
        (&me["name"], &me["groups"]),
        (&json!("ann"), &json!(["devs"]))
    );
    let key = expect_ok(
        browser
            .call(
                &admin,
                Method::PUT,
                "/api/v1/accounts/ann-laptop",
                &json!({"kind": "key"}),
            )
            .await,
    );
    let secret = key["secret"].as_str().unwrap();

    provider.state().is_down = true;
    for i in 0..3 {
        let client = cluster.client(i);
        eventually("the region accepts the key", TIMEOUT, || async {
            (pull(&client, "ann-laptop", secret).await == StatusCode::OK).then_some(())
        })
        .await;
        let me = browser
            .call(&client, Method::GET, "/api/v1/whoami", &Value::Null)
            .await;
        assert_eq!(me.0, StatusCode::OK, "the region accepts the session");
    }
    let late = Browser::new()
        .get(&format!(
            "http://{}/console/sign-in/corp",
            cluster.registry(1)
        ))
        .await;
    assert_eq!(redirect_location(&late), "/#/sign-in/unreachable");
    provider.state().is_down = false;

    // Removal from a provider group takes effect at the next sign-in.
    provider.state().user_claims["groups"] = json!([]);
    assert_eq!(browser.sign_in(&cluster.registry(2)).await, "/");
    eventually("the pull is denied", TIMEOUT, || async {
        (pull(&admin, "ann-laptop", secret).await == StatusCode::FORBIDDEN).then_some(())
    })
    .await;

    expect_ok(
        call(
            &admin,
            Method::DELETE,
            "/api/v1/providers/corp",
            &Value::Null,
        )
        .await,
    );
    for i in 0..3 {
        eventually(
            "the removed provider's user is rejected",
            TIMEOUT,
            || async {
                let status = pull(&cluster.client(i), "ann-laptop", secret).await;
                (status == StatusCode::UNAUTHORIZED).then_some(())
            },
        )
        .await;
    }
    add_provider(
        &admin,
        &provider.url,
        SECRET,
        json!({"groups": {"IT": ["devs"]}, "groups_separator": ","}),
    )
    .await;
    provider.state().user_claims["groups"] = json!("IT, other");
    assert_eq!(browser.sign_in(&cluster.registry(0)).await, "/");
    assert_eq!(
        pull(&admin, "ann-laptop", secret).await,
        StatusCode::OK,
        "the same key works again"
    );
}

/// Restarts all regions with their clocks just over `day` days ahead.
async fn restart_on_day(cluster: &mut Cluster, day: u64) {
    let ahead = day * SECONDS_PER_DAY + 60;
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", &ahead.to_string());
    (0..cluster.len()).for_each(|i| cluster.kill(i));
    (0..cluster.len()).for_each(|i| cluster.run(i));
    cluster.wait_ready(6 * TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn access_expires_without_renewed_sign_in() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    push_small_image(&cluster, "acme/app").await;
    let group = json!({"grants": [{"grant": "acme/*:pull,push"}]});
    expect_ok(call(&admin, Method::PUT, "/api/v1/groups/devs", &group).await);
    let settings = json!({"groups": {"IT": ["devs"]}, "stay_seconds": 2 * SECONDS_PER_DAY});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    provider.state().user_claims =
        json!({"sub": "7", "preferred_username": "ann", "groups": ["IT"]});
    let mut browser = Browser::new();
    assert_eq!(browser.sign_in(&cluster.registry(0)).await, "/");
    let (path, key) = ("/api/v1/accounts/ann-laptop", json!({"kind": "key"}));
    let key = expect_ok(browser.call(&admin, Method::PUT, path, &key).await);
    let secret = key["secret"].as_str().unwrap();

    // The user never signs in again.
    provider.state().is_down = true;
    for (day, expected) in [(1, [200, 201, 200]), (2, [401; 3])] {
        restart_on_day(&mut cluster, day).await;
        for i in 0..3 {
            let client = cluster.client(i);
            let (user_client, image) =
                (client.logged_in("ann-laptop", secret), Image::small("hers"));
            let statuses = [
                pull(&client, "ann-laptop", secret).await,
                user_client.push("acme/app", "hers", &image).await.unwrap(),
                browser
                    .call(&client, Method::GET, "/api/v1/whoami", &Value::Null)
                    .await
                    .0,
            ];
            assert_eq!(statuses, expected, "day {day}, region {i}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_and_audits_forged_sign_ins() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider, registry) = (
        cluster.client(0),
        Provider::start().await,
        cluster.registry(0),
    );
    expect_ok(
        call(
            &admin,
            Method::PUT,
            "/api/v1/groups/devs",
            &json!({"grants": [{"grant": "*:admin"}]}),
        )
        .await,
    );
    let settings = json!({"groups": {"IT": ["devs"]}, "claims": {"hd": "acme.example"}});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    let person = json!({"sub": "1", "preferred_username": "eve", "hd": "acme.example"});
    provider.state().user_claims = person.clone();

    type Change = fn(&mut ProviderState);
    let forged: [(&str, Change); 9] = [
        ("of another issuer", |state| {
            state.edit_claims = |token| token["iss"] = json!("https://evil.example")
        }),
        ("for another client", |state| {
            state.edit_claims = |token| token["aud"] = json!("other")
        }),
        ("handed on by another client", |state| {
            state.edit_claims = |token| token["azp"] = json!("other")
        }),
        ("expired", |state| {
            state.edit_claims = |token| token["exp"] = json!(1)
        }),
        ("with another nonce", |state| {
            state.edit_claims = |token| token["nonce"] = json!("x")
        }),
        ("without a claim that is asked for", |state| {
            state.edit_claims = |token| token["hd"] = json!("gmail.com")
        }),
        ("of nobody", |state| {
            state.edit_claims = |token| drop(token.as_object_mut().unwrap().remove("sub"))
        }),
        ("not signed", |state| state.forged_algorithm = Some("none")),
        ("signed with what everybody knows", |state| {
            state.forged_algorithm = Some("HS256")
        }),
    ];
    for (case, change) in forged {
        change(&mut provider.state());
        let mut browser = Browser::new();
        assert_eq!(
            browser.sign_in(&registry).await,
            "/#/sign-in/refused",
            "{case}"
        );
        let session = browser
            .cookies
            .iter()
            .any(|(name, _)| name == "roadstead-session");
        assert!(!session, "{case}");
        let mut state = provider.state();
        state.edit_claims = |_| {};
        state.forged_algorithm = None;
    }

    // Misuse of the callback: another browser, a changed state, a replay and a spoofed host.
    let mut browser = Browser::new();
    let callback = browser.callback_url(&registry).await;
    assert_eq!(
        redirect_location(&Browser::new().get(&callback).await),
        "/#/sign-in/stray"
    );
    let changed = callback.replace("state=", "state=x");
    assert_eq!(
        redirect_location(&browser.get(&changed).await),
        "/#/sign-in/stray"
    );
    let callback = browser.callback_url(&registry).await;
    let saved_cookies = browser.cookies.clone();
    assert_eq!(redirect_location(&browser.get(&callback).await), "/");
    browser.cookies = saved_cookies;
    assert_eq!(
        redirect_location(&browser.get(&callback).await),
        "/#/sign-in/refused",
        "an authorization code is single-use"
    );
    provider.state().redirect_uri = format!("http://{registry}/console/sign-in/corp/callback");
    let spoofed = browser
        .http
        .get(format!("http://{registry}/console/sign-in/corp"));
    let spoofed = spoofed.header("host", "evil.example").send().await.unwrap();
    let refused = browser.get(&redirect_location(&spoofed)).await;
    assert_eq!(
        refused.status(),
        StatusCode::BAD_REQUEST,
        "must not redirect to another host"
    );

    // An unmapped provider group does not match a local group, and existing names stay reserved.
    provider.state().user_claims = json!({"sub": "2", "preferred_username": "mallory", "hd": "acme.example", "groups": ["devs"]});
    let mut mallory = Browser::new();
    assert_eq!(mallory.sign_in(&registry).await, "/");
    let me = expect_ok(
        mallory
            .call(&admin, Method::GET, "/api/v1/whoami", &Value::Null)
            .await,
    );
    assert_eq!(
        (&me["groups"], &me["administers"]),
        (&json!([]), &json!([]))
    );
    provider.state().user_claims =
        json!({"sub": "3", "preferred_username": "admin", "hd": "acme.example"});
    assert_eq!(Browser::new().sign_in(&registry).await, "/#/sign-in/taken");

    let audit = expect_ok(call(&admin, Method::GET, "/api/v1/audit", &Value::Null).await);
    let events = audit["events"].as_array().unwrap().iter();
    let events: Vec<&Value> = events
        .filter(|event| event["action"] == "sign-in")
        .collect();
    let count = |outcome: &str| {
        events
            .iter()
            .filter(|event| event["outcome"] == outcome)
            .count()
    };
    assert_eq!((count("done"), count("denied")), (2, 13), "{events:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn linked_account_keeps_its_password() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider, registry) = (
        cluster.client(0),
        Provider::start().await,
        cluster.registry(0),
    );
    push_small_image(&cluster, "acme/app").await;
    put_user(&admin, "ann", "her own password", &["acme/*:pull"]).await;
    add_provider(&admin, &provider.url, SECRET, json!({})).await;
    assert_eq!(Browser::new().sign_in(&registry).await, "/#/sign-in/taken");
    let link = |options: &[&str]| {
        let mut link = command(&["user", "link", "ann", "corp", "--data-dir"]);
        run(link.arg(cluster.data_dir(0)).args(options))
    };
    let refused = link(&[]);
    let text = output_text(&refused);
    assert!(
        !refused.status.success() && text.contains("--subject"),
        "{text}"
    );
    assert_eq!(Browser::new().sign_in(&registry).await, "/#/sign-in/taken");
    let linked = link(&["--subject", "1"]);
    assert!(linked.status.success(), "{}", output_text(&linked));
    let mut browser = Browser::new();
    assert_eq!(browser.sign_in(&registry).await, "/");
    let me = expect_ok(
        browser
            .call(&admin, Method::GET, "/api/v1/whoami", &Value::Null)
            .await,
    );
    assert_eq!(me["grants"][0]["pattern"], "acme/*");
    assert_eq!(
        pull(&admin, "ann", "her own password").await,
        StatusCode::OK
    );
    // Another subject with the same user name does not get the account.
    provider.state().user_claims["sub"] = json!("another");
    assert_eq!(Browser::new().sign_in(&registry).await, "/#/sign-in/taken");
}

#[tokio::test(flavor = "multi_thread")]
async fn device_login_is_saved_in_docker_config() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    expect_ok(
        call(
            &admin,
            Method::PUT,
            "/api/v1/groups/devs",
            &json!({"grants": [{"grant": "acme/*:pull"}]}),
        )
        .await,
    );
    let settings =
        json!({"groups": {"4f3c": ["devs"]}, "groups_url": format!("{}/groups", provider.url)});
    add_provider(&admin, &provider.url, SECRET, settings).await;
    // The token omits the user name, and omits the groups because there are too many.
    provider.state().user_claims = json!({"sub": "1", "_claim_names": {"groups": "src1"}});
    provider.state().groups = json!(["4f3c", "other"]);
    provider.state().userinfo = json!({"sub": "1", "preferred_username": "ann"});
    let (servers, dir) = (cluster.servers(), tempfile::tempdir().unwrap());
    let run_cli = |args: &[&str]| {
        let mut command = command(args);
        run(command
            .args(["--server", &servers])
            .env("DOCKER_CONFIG", dir.path()))
    };
    let output = tokio::task::block_in_place(|| run_cli(&["login", "--provider", "corp"]));
    let output = output_text(&output);
    assert!(
        output.contains("ABCD-EFGH") && output.contains("as ann"),
        "{output}"
    );
    let me = output_text(&run_cli(&["whoami"]));
    assert!(me.contains("ann") && me.contains("devs"), "{me}");
    let config = std::fs::read_to_string(dir.path().join("config.json")).unwrap();
    assert!(config.contains("identitytoken"), "{config}");
    let wrong = run_async(&["login", "--provider", "other", "--server", &servers]).await;
    assert!(
        output_text(&wrong).contains("identity provider \"other\" not found"),
        "{}",
        output_text(&wrong)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sign_in_from_outside_the_networks_has_no_effect() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, provider) = (cluster.client(0), Provider::start().await);
    add_provider(&admin, &provider.url, SECRET, json!({})).await;
    provider.state().user_claims = json!({"sub": "7", "preferred_username": "ann"});
    let mut browser = Browser::new();
    for (name, from, is_allowed, has_account) in [
        ("provider:corp", "10.0.0.0/8", false, false),
        ("provider:corp", "127.0.0.0/8", true, true),
        ("ann", "10.0.0.0/8", false, true),
        ("ann", "any", true, true),
        ("provider:corp", "10.0.0.0/8", false, true),
    ] {
        expect_ok(
            call(
                &admin,
                Method::PUT,
                &format!("/api/v1/accounts/{name}/networks"),
                &json!({"from": [from]}),
            )
            .await,
        );
        assert_eq!(
            browser.sign_in(&cluster.registry(0)).await == "/",
            is_allowed
        );
        assert_eq!(
            browser
                .call(&admin, Method::GET, "/api/v1/whoami", &Value::Null)
                .await
                .0
                == 200,
            is_allowed
        );
        assert_eq!(
            admin.get("/api/v1/accounts/ann").await.unwrap().status() == 200,
            has_account
        );
    }
}
