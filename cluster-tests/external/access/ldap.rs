//! Tests LDAP authentication against OpenLDAP, including cached logins during an outage.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, push_small_image};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::daemons::Docker;
use crate::harness::faults::Links;
use crate::harness::layouts::Layout;
use crate::harness::ldap::{
    LdapServer, PEOPLE_DN, READER_DN, READER_PASSWORD, ROOT_DN, ROOT_PASSWORD,
};
use crate::harness::tools::Tool;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(10);

async fn pull(client: &Client, name: &str, password: &str) -> StatusCode {
    let client = client.logged_in(name, password);
    client.manifest("acme/app", "v1").await.unwrap().status()
}

#[tokio::test(flavor = "multi_thread")]
async fn ldap_login_works_during_directory_outage() {
    let cluster = Cluster::start_with_accounts(3, &[]).await;
    let (admin, directory) = (cluster.client(0), LdapServer::start().await);
    push_small_image(&cluster, "acme/app").await;
    let group = json!({"grants": [{"grant": "acme/*:pull"}]});
    expect_ok(call(&admin, Method::PUT, "/api/v1/groups/devs", &group).await);
    // The first server is down, and Ann belongs to the mapped group through a nested group.
    let set = json!({"groups": {"developers": ["devs"]}, "ca": directory.ca(), "ldap": {
        "urls": ["ldaps://127.0.0.1:9", directory.tls_url()], "bind_dn": ROOT_DN, "bind_password": ROOT_PASSWORD,
        "base": PEOPLE_DN, "group_base": "dc=acme",
    }});
    expect_ok(call(&admin, Method::PUT, "/api/v1/providers/corp", &set).await);
    let tested = call(
        &admin,
        Method::POST,
        "/api/v1/providers/corp/test",
        &Value::Null,
    )
    .await;
    let tested = expect_ok(tested);
    assert_eq!(tested["why"], Value::Null);
    assert_eq!(
        tested["callbacks"],
        json!([]),
        "LDAP has no browser callbacks"
    );
    for name in ["ann", "ANN"] {
        assert_eq!(pull(&admin, name, "hers*").await, StatusCode::OK, "{name}");
    }
    assert_eq!(
        pull(&admin, "bob", "his").await,
        StatusCode::FORBIDDEN,
        "in no group"
    );
    for (name, password) in [
        ("ann", "his"),
        ("ann", "*"),
        ("a*", "hers*"),
        ("ann)(uid=*", "hers*"),
        ("cy", "hers*"),
        ("ann", ""),
    ] {
        assert_eq!(
            pull(&admin, name, password).await,
            StatusCode::UNAUTHORIZED,
            "{name} {password}"
        );
    }

    directory.pause();
    for i in 0..3 {
        eventually("the region accepts the cached login", TIMEOUT, || async {
            (pull(&cluster.client(i), "ann", "hers*").await == StatusCode::OK).then_some(())
        })
        .await;
    }
    assert_eq!(pull(&admin, "Ann", "hers*").await, StatusCode::OK);
    let uncached = pull(&cluster.client(1), "cy", "hers").await;
    assert_eq!(
        uncached,
        StatusCode::SERVICE_UNAVAILABLE,
        "an uncached login cannot be verified"
    );
    let is_reported = async |expected: bool| {
        eventually("the status follows the directory", TIMEOUT * 2, || async {
            let status = cluster.status(1).await?.to_string();
            (status.contains("provider_unreachable") == expected).then_some(())
        })
        .await;
    };
    is_reported(true).await;
    directory.resume();
    is_reported(false).await;

    let dn = format!("cn=Ann (IT)\\, Miller,{PEOPLE_DN}");
    directory.set_password(&dn, "another").await;
    assert_eq!(pull(&admin, "ann", "another").await, StatusCode::OK);
    for i in 0..3 {
        eventually("the old password is rejected", TIMEOUT, || async {
            (pull(&cluster.client(i), "ann", "hers*").await == StatusCode::UNAUTHORIZED)
                .then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ldap_requires_verified_tls() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, directory) = (cluster.client(0), LdapServer::start().await);
    let provider = |url: &str, start_tls: bool| {
        json!({"ca": directory.ca(), "ldap": {
            "urls": [url], "start_tls": start_tls, "base": PEOPLE_DN, "bind_dn": ROOT_DN, "bind_password": ROOT_PASSWORD,
        }})
    };
    let set = async |body: Value| {
        call(&admin, Method::PUT, "/api/v1/providers/corp", &body)
            .await
            .0
    };
    assert_eq!(
        set(provider("ldap://ldap.acme.example", false)).await,
        StatusCode::BAD_REQUEST
    );
    assert_eq!(
        set(provider(&directory.plain(), true)).await,
        StatusCode::OK
    );
    let test = async || {
        let tested = call(
            &admin,
            Method::POST,
            "/api/v1/providers/corp/test",
            &Value::Null,
        )
        .await;
        expect_ok(tested)["why"].clone()
    };
    assert_eq!(test().await, Value::Null, "by STARTTLS");
    // A server whose certificate comes from another CA is rejected.
    let mut other = provider(&directory.plain(), true);
    other["ca"] = json!(LdapServer::start().await.ca());
    assert_eq!(set(other).await, StatusCode::OK);
    assert!(test().await.is_string());
}

/// Returns the LDIF of a staff member whose password is `secret`.
fn staff(uid: &str, attributes: &str) -> String {
    format!(
        "dn: uid={uid},{PEOPLE_DN}\nobjectClass: inetOrgPerson\nobjectClass: extensibleObject\n\
         uid: {uid}\ncn: {uid}\nsn: {uid}\nuserPassword: secret\nemployeeType: Staff\n{attributes}\n"
    )
}

/// Returns the LDIF of a group. `cn` must be escaped as in a DN.
fn group(cn: &str, parent: &str, members: &[&str], attributes: &str) -> String {
    let members = members
        .iter()
        .map(|uid| format!("member: uid={uid},{PEOPLE_DN}\n"));
    format!(
        "dn: cn={cn},{parent}\nobjectClass: groupOfNames\nobjectClass: extensibleObject\ncn: {}\n{}{attributes}\n",
        cn.replace('\\', ""),
        members.collect::<Vec<_>>().concat()
    )
}

/// Changes the provider, and creates the registry groups that `settings` maps.
async fn configure(admin: &Client, settings: Value) {
    for registry_groups in settings["groups"]
        .as_object()
        .into_iter()
        .flat_map(|groups| groups.values())
    {
        let path = format!("/api/v1/groups/{}", registry_groups[0].as_str().unwrap());
        call(admin, Method::PUT, &path, &json!({})).await;
    }
    expect_ok(call(admin, Method::PUT, "/api/v1/providers/corp", &settings).await);
}

fn servers(urls: &[String]) -> Value {
    json!({"urls": urls, "bind_dn": ROOT_DN, "bind_password": ROOT_PASSWORD, "base": "dc=acme"})
}

async fn who_am_i(client: &Client, name: &str, secret: &str) -> (StatusCode, Value) {
    let client = client.logged_in(name, secret);
    call(&client, Method::GET, "/api/v1/whoami", &Value::Null).await
}

#[tokio::test(flavor = "multi_thread")]
async fn ldap_names_groups_and_claims_are_matched_exactly() {
    let (groups_ou, clubs) = ("ou=groups,dc=acme", PEOPLE_DN);
    let ldif = [
        // The SIDs are S-1-5-21-1104 and S-1-5-21-513.
        staff(
            "cy",
            "objectSid:: AQIAAAAAAAUVAAAAUAQAAA==\nprimaryGroupID: 513\n",
        ),
        group(
            "Domain Users",
            groups_ou,
            &["nobody"],
            "objectSid:: AQIAAAAAAAUVAAAAAQIAAA==\n",
        ),
        staff("o'brien", ""),
        staff("o-brien", ""),
        staff("иван", ""),
        group("admins", groups_ou, &["cy"], ""),
        group("Admins", clubs, &["o-brien"], ""),
        group(r"cn=admins\,ou=groups\,dc=acme", clubs, &["o-brien"], ""),
        group("/backend", clubs, &["o-brien"], ""),
        group(r"Ops\, EU", groups_ou, &["иван"], ""),
    ];
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, directory) = (
        cluster.client(0),
        LdapServer::start_with(&ldif.concat()).await,
    );
    let mut groups = json!({
        "admins": ["ambiguous"], "CN=Admins, OU=Groups, DC=acme": ["admins"], "domain users": ["primary"], "backend": ["backend"],
    });
    let ldap = servers(&[directory.plain()]);
    configure(
        &admin,
        json!({"ldap": ldap, "groups": groups, "claims": {"employeeType": "staff"}}),
    )
    .await;
    let tested = call(
        &admin,
        Method::POST,
        "/api/v1/providers/corp/test",
        &Value::Null,
    );
    assert_eq!(
        expect_ok(tested.await)["ambiguous_groups"],
        json!(["admins"])
    );
    for (login, name, groups) in [
        ("cy", "cy", json!(["admins", "primary"])),
        ("o'brien", "o-brien-65b87174", json!([])),
        ("o-brien", "o-brien", json!([])),
        ("иван", "user-74f46a58", json!([])),
    ] {
        let me = expect_ok(who_am_i(&admin, login, "secret").await);
        assert_eq!((&me["name"], &me["groups"]), (&json!(name), &groups));
    }
    let guest = who_am_i(&admin, "bob", "his").await;
    assert_eq!(guest.0, StatusCode::UNAUTHORIZED);

    // Neither a new mapping nor a cached login with an adapted name needs the directory.
    drop(directory);
    groups[r"CN=ops\, eu,OU=groups,DC=acme"] = json!(["ops"]);
    configure(&admin, json!({"groups": groups})).await;
    let me = expect_ok(who_am_i(&admin, "Иван", "secret").await);
    assert_eq!(me["groups"], json!(["ops"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_ignores_the_bind_is_skipped_and_can_be_removed() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, directory) = (cluster.client(0), LdapServer::start().await);
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent_url = format!("ldap://{}", silent.local_addr().unwrap());
    configure(
        &admin,
        json!({"ldap": servers(&[silent_url, directory.plain()])}),
    )
    .await;
    expect_ok(who_am_i(&admin, "ann", "hers*").await);
    configure(&admin, json!({"ldap": {"urls": [directory.plain()]}})).await;
    expect_ok(who_am_i(&admin, "bob", "his").await);
}

/// Logs in as `docker login` does, and returns the refresh token.
async fn refresh_token(client: &Client, name: &str, password: &str) -> String {
    let client = client.logged_in(name, password);
    let issued = client.json("/token?offline_token=true").await.unwrap();
    issued["refresh_token"].as_str().unwrap().to_owned()
}

/// Exchanges a refresh token for an access token.
async fn renew(client: &Client, token: &str) -> StatusCode {
    let request = client.anonymous().request(Method::POST, "/token");
    let form = [("grant_type", "refresh_token"), ("refresh_token", token)];
    request.form(&form).send().await.unwrap().status()
}

async fn restart_hours_later(cluster: &mut Cluster, hours: u64) {
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", &(hours * 3600).to_string());
    cluster.kill(0);
    cluster.run(0);
    cluster.wait_ready(6 * TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refresh_tokens_and_sessions_end_with_the_password_or_the_directory_entry() {
    let names = [
        "stays", "changes", "resets", "disabled", "filtered", "demoted", "deleted",
    ];
    let dn = |uid: &str| format!("uid={uid},{PEOPLE_DN}");
    let ldif = names.map(|name| staff(name, "")).concat()
        + &group("ops", PEOPLE_DN, &["stays", "demoted"], "");
    let mut cluster = Cluster::start_with_accounts(1, &[]).await;
    let (admin, directory) = (cluster.client(0), LdapServer::start_with(&ldif).await);
    let mut ldap = servers(&[directory.plain()]);
    ldap["filter"] = json!("(&(uid={})(employeeType=staff))");
    configure(&admin, json!({"ldap": ldap, "groups": {"ops": ["ops"]}})).await;
    let mut tokens = std::collections::HashMap::new();
    for name in names {
        tokens.insert(name, refresh_token(&admin, name, "secret").await);
    }
    let mut keys = std::collections::HashMap::new();
    for name in names {
        let (user, path) = (admin.logged_in(name, "secret"), "/api/v1/accounts/laptop");
        let key = json!({"kind": "key", "owner": name});
        keys.insert(
            name,
            expect_ok(call(&user, Method::PUT, &format!("{path}-{name}"), &key).await),
        );
    }
    let key_status = async |owner: &str| {
        let [name, secret] = ["name", "secret"].map(|field| keys[owner][field].as_str().unwrap());
        let response = admin.logged_in(name, secret).get("/v2/").await.unwrap();
        assert_eq!(who_am_i(&admin, name, secret).await.0, response.status());
        response.status()
    };
    let mut sessions = Vec::new();
    for name in ["changes", "disabled"] {
        let request = admin
            .logged_in(name, "secret")
            .request(Method::POST, "/api/v1/session");
        let response = request.send().await.unwrap();
        let cookie = response.headers()["set-cookie"].to_str().unwrap();
        sessions.push(cookie.split(';').next().unwrap().to_owned());
    }
    let session_status = async |cookie: &str| {
        let request = admin.anonymous().request(Method::GET, "/api/v1/whoami");
        let request = request
            .header("roadstead-console", "1")
            .header("cookie", cookie);
        request.send().await.unwrap().status()
    };
    assert_eq!(session_status(&sessions[0]).await, StatusCode::OK);

    directory.set_password(&dn("changes"), "another").await;
    let new_token = refresh_token(&admin, "changes", "another").await;
    assert_eq!(
        renew(&admin, &tokens["changes"]).await,
        StatusCode::UNAUTHORIZED
    );
    assert_eq!(session_status(&sessions[0]).await, StatusCode::UNAUTHORIZED);

    let now_s = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs();
    let file_time = (now_s + 1800 + 11_644_473_600) * 10_000_000;
    directory
        .set(&dn("resets"), "pwdLastSet", &file_time.to_string())
        .await;
    directory
        .set(&dn("disabled"), "userAccountControl", "514")
        .await;
    directory
        .set(&dn("filtered"), "employeeType", "former")
        .await;
    directory
        .set(&format!("cn=ops,{PEOPLE_DN}"), "member", &dn("stays"))
        .await;
    directory.delete(&dn("deleted")).await;
    restart_hours_later(&mut cluster, 2).await;
    for name in names {
        // A key does not depend on its owner's password.
        let has_key = ["stays", "changes", "resets"].contains(&name);
        assert_eq!(
            key_status(name).await,
            if has_key { 200 } else { 401 },
            "{name}"
        );
        let expected = if name == "stays" { 200 } else { 401 };
        assert_eq!(renew(&admin, &tokens[name]).await, expected, "{name}");
        assert_eq!(
            who_am_i(&admin, "", &tokens[name]).await.0,
            expected,
            "{name}"
        );
    }
    assert_eq!(session_status(&sessions[1]).await, StatusCode::UNAUTHORIZED);
    // Confirming an unchanged password keeps its tokens valid.
    expect_ok(who_am_i(&admin, "stays", "secret").await);
    assert_eq!(renew(&admin, &tokens["stays"]).await, StatusCode::OK);

    // A login records the remaining groups.
    expect_ok(who_am_i(&admin, "demoted", "secret").await);
    assert_eq!(key_status("demoted").await, StatusCode::OK);

    // An outage neither ends a token nor revives one.
    drop(directory);
    assert_eq!(key_status("resets").await, StatusCode::OK);
    assert_eq!(key_status("deleted").await, StatusCode::UNAUTHORIZED);
    assert_eq!(renew(&admin, &new_token).await, StatusCode::OK);
    assert_eq!(
        renew(&admin, &tokens["disabled"]).await,
        StatusCode::UNAUTHORIZED
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn ldap_sign_ins_are_audited_and_do_not_wait_for_a_lost_quorum() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let directory = LdapServer::start_with(&staff("cy", "")).await;
    let admin = cluster.client(0);
    configure(&admin, json!({"ldap": servers(&[directory.plain()])})).await;
    expect_ok(who_am_i(&admin, "cy", "secret").await);
    let audit = expect_ok(call(&admin, Method::GET, "/api/v1/audit", &Value::Null).await);
    let mut events = audit["events"].as_array().unwrap().iter();
    assert!(
        events.any(|event| event["action"] == "sign-in" && event["who"] == "cy"),
        "{audit}"
    );

    cluster.kill(1);
    cluster.kill(2);
    // The new password cannot be recorded, so every login tries to write it.
    let dn = format!("uid=cy,{PEOPLE_DN}");
    directory.set_password(&dn, "another").await;
    let cy = admin.logged_in("cy", "another");
    eventually("a token within Docker's timeout", 12 * TIMEOUT, || async {
        let request = cy.request(Method::GET, "/token").timeout(TIMEOUT);
        let response = request.send().await.ok()?;
        response.status().is_success().then_some(())
    })
    .await;
}

/// Returns the LDIF of the user `uid` and of its groups `uid-LEVEL-NUMBER`. `sizes` has the number
/// of groups on each level. The user is in all groups of level 0.
fn nested_groups(uid: &str, sizes: &[usize]) -> String {
    let (groups_ou, mut ldif) = ("ou=groups,dc=acme", staff(uid, ""));
    for (level, size) in sizes.iter().enumerate() {
        for n in 0..*size {
            let member = match level.checked_sub(1) {
                None => format!("uid={uid},{PEOPLE_DN}"),
                Some(below) => {
                    let child = (n + 1) * sizes[below] / size;
                    format!("cn={uid}-{below}-{},{groups_ou}", child.saturating_sub(1))
                }
            };
            let cn = format!("{uid}-{level}-{n}");
            ldif += &group(&cn, groups_ou, &[], &format!("member: {member}\n"));
        }
    }
    ldif
}

#[tokio::test(flavor = "multi_thread")]
async fn docker_logs_in_with_a_thousand_groups_in_a_distant_directory() {
    let ldif = nested_groups("flat", &[1000]) + &nested_groups("nested", &[600, 300, 100]);
    let (mut cluster, directory, docker) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        LdapServer::start_with(&ldif),
        Docker::start()
    );
    let (admin, links) = (cluster.client(0), Links::new());
    links.set_round_trip(Duration::from_millis(150));
    let address = directory.plain().replace("ldap://", "").parse().unwrap();
    let ldap = servers(&[format!("ldap://{}", links.proxy_to(address).await)]);
    let grants = json!({"grants": [{"grant": "acme/*:pull,push"}]});
    expect_ok(call(&admin, Method::PUT, "/api/v1/groups/devs", &grants).await);
    let groups = json!({"flat-0-999": ["devs"], "nested-2-99": ["devs"]});
    configure(&admin, json!({"ldap": ldap, "groups": groups})).await;
    for (hours, user) in [(2, "flat"), (4, "nested")] {
        let image = Layout::new(cluster.dir(), user, &["amd64"], &[3000]);
        let name = format!("{}/acme/{user}:v1", cluster.registry(0));
        docker.login(&cluster.registry(0), user, "secret").unwrap();
        docker.push(&image, &name).unwrap();
        restart_hours_later(&mut cluster, hours).await;
        docker.pull(&name, &image).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_level_with_more_groups_than_the_servers_size_limit_is_complete() {
    let ldif = nested_groups("cy", &[4, 800]);
    let (cluster, directory) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        LdapServer::start_with(&ldif)
    );
    let (admin, mut ldap) = (cluster.client(0), servers(&[directory.plain()]));
    (ldap["bind_dn"], ldap["bind_password"]) = (json!(READER_DN), json!(READER_PASSWORD));
    let groups = json!({"cy-1-0": ["first"], "cy-1-799": ["last"]});
    configure(&admin, json!({"ldap": ldap, "groups": groups})).await;
    let me = expect_ok(who_am_i(&admin, "cy", "secret").await);
    assert_eq!(me["groups"], json!(["first", "last"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn more_direct_groups_than_the_servers_size_limit_are_found_or_logged() {
    // No filter on the name can tell the groups of `di` apart.
    let same_name = (0..501).map(|n| {
        let unit = format!("ou=unit-{n},dc=acme");
        format!("dn: {unit}\nobjectClass: organizationalUnit\nou: unit-{n}\n\n")
            + &group("team", &unit, &["di"], "")
    });
    let ldif = nested_groups("cy", &[900, 1]) + &staff("di", "") + &String::from_iter(same_name);
    let (cluster, directory) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        LdapServer::start_with(&ldif)
    );
    let (admin, mut ldap) = (cluster.client(0), servers(&[directory.plain()]));
    (ldap["bind_dn"], ldap["bind_password"]) = (json!(READER_DN), json!(READER_PASSWORD));
    let groups = json!({"cy-0-0": ["first"], "cy-0-899": ["last"], "cy-1-0": ["nested"]});
    configure(&admin, json!({"ldap": ldap, "groups": groups})).await;
    let me = expect_ok(who_am_i(&admin, "cy", "secret").await);
    assert_eq!(me["groups"], json!(["first", "last", "nested"]));

    expect_ok(who_am_i(&admin, "di", "secret").await);
    eventually("the truncation is logged", TIMEOUT, || async {
        let log = std::fs::read_to_string(cluster.log_file(0)).ok()?;
        log.contains("failed to read all groups").then_some(())
    })
    .await;
}
