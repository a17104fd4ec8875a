//! The authentication scenarios that every client must pass.

use std::time::{Duration, Instant};

use reqwest::{Method, StatusCode};
use serde_json::json;

use super::trial::{
    Account, Trial, block_on, call, client_message, expect_denied, token, wait_until_accepted,
    wait_until_rejected,
};
use crate::harness::client::{Client, Image};
use crate::harness::user::User;

type CheckResult = Result<(), String>;
type Check = fn(&Trial<'_>) -> CheckResult;

pub struct Scenario {
    pub name: &'static str,
    pub cluster_state: ClusterState,
    pub check: Check,
}

/// The cluster state in which a scenario runs.
#[derive(PartialEq, Eq)]
pub enum ClusterState {
    Any,
    /// All regions are up. Required for pushes and account changes, which need a quorum.
    AllRegions,
    /// Only one of the three regions is up.
    Isolated,
}

const fn in_any_state(name: &'static str, check: Check) -> Scenario {
    let cluster_state = ClusterState::Any;
    Scenario {
        name,
        cluster_state,
        check,
    }
}

const fn with_all_regions(name: &'static str, check: Check) -> Scenario {
    let cluster_state = ClusterState::AllRegions;
    Scenario {
        name,
        cluster_state,
        check,
    }
}

const fn when_isolated(name: &'static str, check: Check) -> Scenario {
    let cluster_state = ClusterState::Isolated;
    Scenario {
        name,
        cluster_state,
        check,
    }
}

pub const SCENARIOS: [Scenario; 20] = [
    in_any_state("token: login and private pull", |trial| {
        login_and_pull(trial, &trial.fixture.robot)
    }),
    in_any_state("password: login and private pull", |trial| {
        login_and_pull(trial, &trial.fixture.person)
    }),
    in_any_state("login of another region", |trial| {
        let from = trial.registry(trial.initial_login_region);
        let user = trial
            .initial_login
            .with_registry_moved(&from, &trial.registry(trial.pull_region));
        trial.pull(&user, trial.pull_region, &trial.fixture.app, "team/app")
    }),
    with_all_regions("token: push here, pull elsewhere", |trial| {
        round_trip(trial, &trial.fixture.robot)
    }),
    with_all_regions("password: push here, pull elsewhere", |trial| {
        round_trip(trial, &trial.fixture.person)
    }),
    in_any_state("public pull without login", public_pull),
    in_any_state("public pull by one without rights there", |trial| {
        let user = trial.login(trial.pull_region, &trial.fixture.stranger)?;
        trial.pull(&user, trial.pull_region, &trial.fixture.app, "pub/app")
    }),
    with_all_regions("public pull, then login and push", public_pull_then_push),
    with_all_regions("push to what is public without login", |trial| {
        let image = trial.fixture.layout("vandal");
        expect_denied(trial.push(&User::new(), &image, "pub/app"))
    }),
    in_any_state("private pull without login", |trial| {
        check_hidden_from(trial, &User::new())
    }),
    in_any_state("private pull by one without rights there", |trial| {
        check_hidden_from(
            trial,
            &trial.login(trial.pull_region, &trial.fixture.stranger)?,
        )
    }),
    in_any_state("wrong password", wrong_password),
    in_any_state("expired token", |trial| {
        wait_until_rejected(trial.cluster, &trial.fixture.expired);
        trial.check_rejected(&trial.fixture.expired)
    }),
    in_any_state("revoked token", |trial| {
        trial.check_rejected(&trial.fixture.revoked)
    }),
    with_all_regions("token is revoked after login", revoked_after_login),
    with_all_regions("token is rotated", check_rotation),
    with_all_regions("token is rotated, the old one kept", rotated_with_grace),
    with_all_regions("too few rights to push", push_denied),
    when_isolated(
        "too few rights to push, and no quorum",
        push_denied_without_quorum,
    ),
    with_all_regions(
        "the right to make tags, and not to move them",
        only_new_tags,
    ),
];

fn login_and_pull(trial: &Trial<'_>, account: &Account) -> CheckResult {
    let user = trial.login(trial.pull_region, account)?;
    trial.pull(&user, trial.pull_region, &trial.fixture.app, "team/app")
}

fn round_trip(trial: &Trial<'_>, account: &Account) -> CheckResult {
    let repository = format!("team/of-{}", account.name);
    let image = trial.fixture.layout(&account.name);
    trial.push(
        &trial.login(trial.push_region, account)?,
        &image,
        &repository,
    )?;
    let user = trial.login(trial.pull_region, account)?;
    trial.pull(&user, trial.pull_region, &image, &repository)
}

fn public_pull(trial: &Trial<'_>) -> CheckResult {
    trial.pull(
        &User::new(),
        trial.pull_region,
        &trial.fixture.app,
        "pub/app",
    )
}

/// Checks that a client uses its login for a push after pulling anonymously from the same host.
fn public_pull_then_push(trial: &Trial<'_>) -> CheckResult {
    let image = trial.fixture.layout("public");
    trial.pull(
        &User::new(),
        trial.push_region,
        &trial.fixture.app,
        "pub/app",
    )?;
    let user = trial.login(trial.push_region, &trial.fixture.robot)?;
    trial.pull(&user, trial.push_region, &trial.fixture.app, "pub/app")?;
    trial.push(&user, &image, "pub/more")?;
    trial.push(&user, &image, "team/more")?;
    trial.pull(&User::new(), trial.pull_region, &image, "pub/more")
}

/// Checks that `user` gets the same error for a private repository as for a missing one.
fn check_hidden_from(trial: &Trial<'_>, user: &User) -> CheckResult {
    let pull_error = |repository: &str| {
        let pulled = trial.pull(user, trial.pull_region, &trial.fixture.app, repository);
        let pull_error = pulled.clone().err().unwrap_or_default();
        expect_denied(pulled)?;
        Ok::<_, String>(
            without_noise(&client_message(&pull_error)).replace(repository, "REPOSITORY"),
        )
    };
    let (existing, missing) = (pull_error("team/app")?, pull_error("team/none")?);
    if existing == missing {
        Ok(())
    } else {
        Err(format!("the errors differ:\n{existing}\nand\n{missing}"))
    }
}

/// What `ctr` logs if its progress display is polling at the moment when a pull fails.
const CANCELED_PROGRESS: &str =
    r#"level=error msg="active check failed" error="context canceled" "#;

/// Strips timestamps, temporary paths, and the messages of a progress display.
fn without_noise(text: &str) -> String {
    let text = text.find("time=").map_or(text, |at| &text[at..]);
    let is_noise = |word: &&str| word.starts_with("time=") || word.contains("/tmp/");
    text.split(' ')
        .filter(|word| !is_noise(word))
        .collect::<Vec<_>>()
        .join(" ")
        .replace(CANCELED_PROGRESS, "")
}

fn wrong_password(trial: &Trial<'_>) -> CheckResult {
    let names = [&*trial.fixture.robot.name, "ann", "nobody-of-this-name"];
    for name in names {
        trial.check_rejected(&Account {
            name: name.to_owned(),
            secret: "not-the-password".to_owned(),
        })?;
    }
    Ok(())
}

fn revoked_after_login(trial: &Trial<'_>) -> CheckResult {
    let account = token(trial.cluster, "short-lived", &["team/*:pull"], None);
    let user = trial.login(trial.push_region, &account)?;
    trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app")?;
    call(
        trial.cluster,
        Method::DELETE,
        "accounts/short-lived",
        &json!({}),
    );
    wait_until_rejected(trial.cluster, &account);
    expect_denied(trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app"))?;
    trial.check_rejected(&account)
}

/// Rotates the secret of `account`, and waits until every region accepts the new one.
fn rotate(trial: &Trial<'_>, account: &Account, body: &serde_json::Value) -> Account {
    let path = format!("accounts/{}/rotate", account.name);
    let response = call(trial.cluster, Method::POST, &path, body);
    let new = Account {
        name: account.name.clone(),
        secret: response["secret"].as_str().expect("a secret").to_owned(),
    };
    wait_until_accepted(trial.cluster, &new);
    new
}

fn check_rotation(trial: &Trial<'_>) -> CheckResult {
    let old = token(trial.cluster, "rotated", &["team/*:pull"], None);
    let user = trial.login(trial.push_region, &old)?;
    trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app")?;
    let new = rotate(trial, &old, &json!({}));
    expect_denied(trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app"))?;
    trial.check_rejected(&old)?;
    login_and_pull(trial, &new)
}

fn rotated_with_grace(trial: &Trial<'_>) -> CheckResult {
    let old = token(trial.cluster, "kept", &["team/*:pull"], None);
    let user = trial.login(trial.push_region, &old)?;
    let new = rotate(trial, &old, &json!({"keep_old_seconds": 600}));
    trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app")?;
    login_and_pull(trial, &old)?;
    login_and_pull(trial, &new)?;
    // The previous secret stops working when its grace period ends.
    let newest = rotate(trial, &new, &json!({"keep_old_seconds": 1}));
    wait_until_rejected(trial.cluster, &new);
    let late = User::with_credentials(&trial.registry(trial.push_region), &new.name, &new.secret);
    expect_denied(trial.pull(&late, trial.push_region, &trial.fixture.app, "team/app"))?;
    login_and_pull(trial, &newest)
}

fn push_denied(trial: &Trial<'_>) -> CheckResult {
    let user = trial.login(trial.push_region, &trial.fixture.reader)?;
    trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app")?;
    expect_denied(trial.push(&user, &trial.fixture.layout("more"), "team/app"))?;
    expect_denied(trial.push(&user, &trial.fixture.layout("more"), "team/not-there-yet"))
}

/// Checks that a region without a quorum denies an unauthorized push immediately.
///
/// Uses plain HTTP, because most clients first check whether the manifest exists. An isolated
/// region cannot confirm its absence, so that request would wait for a quorum.
fn push_denied_without_quorum(trial: &Trial<'_>) -> CheckResult {
    let reader = &trial.fixture.reader;
    let user = trial.login(trial.push_region, reader)?;
    trial.pull(&user, trial.push_region, &trial.fixture.app, "team/app")?;
    let client =
        Client::new(&trial.registry(trial.push_region)).logged_in(&reader.name, &reader.secret);
    let started = Instant::now();
    for path in ["team/app/blobs/uploads/", "team/none/blobs/uploads/"] {
        let request = client.request(Method::POST, &format!("/v2/{path}"));
        let status = block_on(request.send())
            .map_err(|error| error.to_string())?
            .status();
        if status != StatusCode::FORBIDDEN {
            return Err(format!("POST {path}: {status}"));
        }
    }
    let image = Image::small("few rights");
    let put = block_on(client.put_manifest("team/app", "1.0.0", image.manifest));
    let status = put.map_err(|error| error.to_string())?.status();
    if status != StatusCode::FORBIDDEN {
        return Err(format!("PUT of a manifest: {status}"));
    }
    match started.elapsed() {
        elapsed if elapsed > Duration::from_secs(10) => Err(format!("the denial took {elapsed:?}")),
        _ => Ok(()),
    }
}

fn only_new_tags(trial: &Trial<'_>) -> CheckResult {
    let (first, second) = (
        trial.fixture.layout("first"),
        trial.fixture.layout("second"),
    );
    let user = trial.login(trial.push_region, &trial.fixture.creator)?;
    trial.push(&user, &first, "team/made")?;
    expect_denied(trial.push(&user, &second, "team/made"))?;
    expect_denied(trial.push(&user, &second, "team/app"))?;
    trial.pull(&user, trial.push_region, &first, "team/made")?;
    trial.pull(
        &trial.login(trial.pull_region, &trial.fixture.creator)?,
        trial.pull_region,
        &first,
        "team/made",
    )
}
