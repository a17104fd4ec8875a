//! Webhook delivery: order, retries, rejections, `pullable` events, credentials and restores.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use reqwest::Method;
use roadstead::util::tasks::Tasks;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, roadstead, run_async};
use crate::harness::rounds;
use crate::harness::scanner::Adapter;
use crate::harness::wait::eventually;
use crate::upstreams::admission::Signer;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Allows for backoffs and elections on an overloaded machine.
const LONG_WAIT: Duration = Duration::from_secs(120);
/// The maximum backoff between two delivery attempts.
const MAX_BACKOFF: Duration = Duration::from_secs(300);

/// The configured behavior of a [`Receiver`] and the requests that it has received.
#[derive(Default)]
struct ReceiverState {
    /// The status and body to return instead of 200.
    failure: Option<(StatusCode, &'static str)>,
    /// Statuses of the next responses, which take precedence over `failure`.
    script: VecDeque<StatusCode>,
    /// The tags whose CloudEvents are rejected with HTTP 422.
    unsupported: Vec<&'static str>,
    /// The time of each rejected request.
    rejected_at: Vec<Instant>,
    bodies: Vec<Value>,
    headers: Vec<HeaderMap>,
}

/// A mock webhook endpoint.
#[derive(Clone)]
struct Receiver {
    url: String,
    state: Arc<Mutex<ReceiverState>>,
}

impl Receiver {
    async fn start() -> Receiver {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let receiver = Receiver {
            url: format!("http://{}/hook", listener.local_addr().unwrap()),
            state: Arc::default(),
        };
        let routes = Router::new()
            .route("/hook", post(handle_event))
            .with_state(receiver.clone());
        Tasks::new().spawn(async move {
            let _ = axum::serve(listener, routes).await;
        });
        receiver
    }

    fn state(&self) -> MutexGuard<'_, ReceiverState> {
        self.state.lock().unwrap()
    }

    fn respond_with(&self, statuses: &[u16]) {
        let statuses = statuses.iter().map(|status| StatusCode::from_u16(*status));
        self.state().script = statuses.map(Result::unwrap).collect();
    }

    async fn wait_for(&self, count: usize) {
        eventually("the events are delivered", LONG_WAIT, || async {
            (self.state().bodies.len() >= count).then_some(())
        })
        .await;
    }

    /// Returns each received CloudEvent as `kind repository:tag`.
    fn events(&self) -> Vec<String> {
        let state = self.state();
        let describe = |body: &Value| {
            let (kind, data) = (body["type"].as_str().unwrap(), &body["data"]);
            let kind = kind.rsplit('.').next().unwrap().to_owned();
            format!(
                "{kind} {}:{}",
                data["repository"].as_str().unwrap(),
                data["tag"].as_str().unwrap_or("-")
            )
        };
        state.bodies.iter().map(describe).collect()
    }
}

async fn handle_event(
    State(receiver): State<Receiver>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<(), (StatusCode, &'static str)> {
    let mut state = receiver.state();
    let tag = serde_json::from_slice::<Value>(&body).unwrap()["data"]["tag"].clone();
    let is_unsupported = state.unsupported.iter().any(|rejected| tag == *rejected);
    let scripted = state.script.pop_front();
    let scripted = scripted.or(is_unsupported.then_some(StatusCode::UNPROCESSABLE_ENTITY));
    let scripted = scripted.map(|status| (status, "unsupported\x1b event"));
    if let Some(refusal) = scripted.or(state.failure) {
        state.rejected_at.push(Instant::now());
        return Err(refusal);
    }
    if let Some(signed) = headers.get("x-signature") {
        let key = hmac::Key::new(hmac::HMAC_SHA256, b"hush");
        let signature =
            hex::decode(signed.to_str().unwrap().trim_start_matches("sha256=")).unwrap();
        hmac::verify(&key, &body, &signature).unwrap();
    }
    state.bodies.push(serde_json::from_slice(&body).unwrap());
    state.headers.push(headers);
    Ok(())
}

async fn add_webhook(client: &Client, name: &str, receiver: &Receiver, overrides: Value) {
    let mut body = json!({"url": receiver.url, "format": "cloudevents"});
    for (name, value) in overrides.as_object().unwrap() {
        body[name] = value.clone();
    }
    let put = client.request(Method::PUT, &format!("/api/v1/webhooks/{name}"));
    let response = put.json(&body).send().await.unwrap();
    assert_eq!(
        response.status(),
        StatusCode::OK,
        "{}",
        response.text().await.unwrap()
    );
}

async fn push(client: &Client, name: &str, tag: &str) {
    let image = Image::small(&format!("{name}:{tag}"));
    assert_eq!(
        client.push(name, tag, &image).await.unwrap(),
        StatusCode::CREATED
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_region_serves_a_tag_when_its_event_arrives() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let distant = (leader + 1) % 3;
    let (client, receiver) = (cluster.client(leader), Receiver::start().await);
    add_webhook(&client, "deploy", &receiver, json!({"events": ["push"]})).await;
    let round_trip = Duration::from_millis(400);
    cluster
        .links
        .set_distance(cluster.peer_ip(distant), round_trip);
    let deploy = async {
        receiver.wait_for(1).await;
        cluster.client(distant).manifest("app", "v1").await.unwrap()
    };
    let ((), pulled) = tokio::join!(push(&client, "app", "v1"), deploy);
    assert_eq!(pulled.status(), StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn receivers_get_subscribed_events_in_their_format() {
    let cluster = Cluster::start(2).await;
    let client = cluster.client(0);
    let (unfiltered, filtered) = (Receiver::start().await, Receiver::start().await);
    push(&client, "acme/app", "before").await;
    add_webhook(&client, "all", &unfiltered, json!({"secret": "hush"})).await;
    let set = json!({"format": "harbor", "prefix": "acme", "events": ["push", "delete"], "authorization": "as it is"});
    add_webhook(&client, "some", &filtered, set).await;
    push(&client, "acme/app", "v1").await;
    push(&client, "other", "v1").await;
    let delete = client
        .request(Method::DELETE, "/v2/acme/app/manifests/v1")
        .send()
        .await
        .unwrap();
    assert_eq!(delete.status(), StatusCode::ACCEPTED);
    let count_replicated = |events: &[String], image_name: &str| {
        events
            .iter()
            .filter(|events| *events == &format!("whole {image_name}"))
            .count()
    };
    let events = eventually("all events are delivered", TIMEOUT, || async {
        let events = unfiltered.events();
        (count_replicated(&events, "other:v1") == 2).then_some(events)
    })
    .await;
    let events: Vec<&String> = events
        .iter()
        .filter(|events| !events.starts_with("whole"))
        .collect();
    assert_eq!(
        events,
        [
            "pushed acme/app:v1",
            "pushed other:v1",
            "deleted acme/app:v1"
        ]
    );
    let state = eventually("the filtered events are delivered", TIMEOUT, || async {
        let state = filtered.state();
        (state.bodies.len() == 2).then(|| (state.bodies.clone(), state.headers.clone()))
    })
    .await;
    assert_eq!(state.1[0]["authorization"], "as it is");
    let types: Vec<&Value> = state.0.iter().map(|body| &body["type"]).collect();
    assert_eq!(types, ["PUSH_ARTIFACT", "DELETE_ARTIFACT"]);
    let image = &state.0[0]["event_data"]["resources"][0]["resource_url"];
    assert_eq!(*image, format!("{}/acme/app:v1", cluster.registry(0)));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_are_delivered_once_after_outage_and_failover() {
    let mut cluster = Cluster::start(3).await;
    let receiver = Receiver::start().await;
    let other = Receiver::start().await;
    receiver.state().failure = Some((StatusCode::BAD_GATEWAY, "back at <b>noon</b>"));
    let leader = cluster.leader().await;
    let client = cluster.client((leader + 1) % 3);
    add_webhook(&client, "ci", &receiver, json!({"events": ["push"]})).await;
    add_webhook(&client, "other", &other, json!({"events": ["push"]})).await;
    let pushes = rounds(30);
    let image = Image::small("one");
    assert_eq!(
        client.push("acme/app", "v0", &image).await.unwrap(),
        StatusCode::CREATED
    );
    for i in 1..pushes {
        let put = client
            .put_manifest("acme/app", &format!("v{i}"), image.manifest.clone())
            .await;
        assert_eq!(put.unwrap().status(), StatusCode::CREATED);
    }
    let expected: Vec<String> = (0..pushes)
        .map(|i| format!("pushed acme/app:v{i}"))
        .collect();
    eventually(
        "a failing receiver does not delay the others",
        TIMEOUT,
        || async { (other.events() == expected).then_some(()) },
    )
    .await;
    let list = eventually("the last error is listed", TIMEOUT, || async {
        let list = output_text(&roadstead(&cluster, &["webhook", "list"]));
        list.contains("back at <b>noon</b>").then_some(list)
    })
    .await;
    assert!(
        list.contains(&format!("pending events: up to {pushes})")),
        "{list}"
    );

    let minutes = std::env::var("ROADSTEAD_DOWN_MINUTES").map_or(0, |n| n.parse().unwrap());
    let down = Duration::from_secs(60 * minutes);
    let (tries, down) = eventually(
        "delivery is still retried",
        down + MAX_BACKOFF + TIMEOUT,
        || async {
            let rejected_at = &receiver.state().rejected_at;
            let so_far = *rejected_at.last()? - *rejected_at.first()?;
            (so_far >= down).then_some((rejected_at.len(), so_far))
        },
    )
    .await;

    let sender = cluster.leader().await;
    cluster.kill(sender);
    receiver.state().failure = None;
    // The next leader resumes delivery after the current backoff.
    eventually(
        "another region delivers all events",
        Duration::from_secs(90) + down.min(MAX_BACKOFF),
        || async { (receiver.events().len() >= pushes).then_some(()) },
    )
    .await;
    assert_eq!(receiver.events(), expected);

    let ids: Vec<String> = receiver
        .state()
        .bodies
        .iter()
        .map(|body| body["id"].as_str().unwrap().to_owned())
        .collect();
    let from = &ids[pushes - 2];
    expect_success(&roadstead(
        &cluster,
        &["webhook", "replay", "ci", "--from", from, "-o", "json"],
    ));
    eventually("the last two events are replayed", TIMEOUT, || async {
        (receiver.events().len() == pushes + 2).then_some(())
    })
    .await;
    assert_eq!(receiver.events()[pushes..], expected[pushes - 2..]);
    assert_eq!(other.events(), expected, "each event is delivered once");
    println!(
        "webhooks: down for {down:.0?} and tried {tries} times; then {pushes} events came, each once and in order"
    );
}

async fn get(client: &Client, path: &str) -> Value {
    let path = format!("/api/v1/webhooks{path}");
    expect_ok(call(client, Method::GET, &path, &Value::Null).await)
}

/// Runs `roadstead webhook` and returns whether it succeeded, and its output.
async fn webhook(cluster: &Cluster, args: &[&str]) -> (bool, String) {
    let output = run_async(&[&["webhook"], args, &["--server", &cluster.servers()]].concat()).await;
    (output.status.success(), output_text(&output))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_event_is_recorded_skipped_and_can_be_replayed() {
    let cluster = Cluster::start(1).await;
    let (client, receiver) = (cluster.client(0), Receiver::start().await);
    add_webhook(&client, "ci", &receiver, json!({"events": ["push"]})).await;
    receiver.respond_with(&[400, 413]);
    receiver.state().unsupported = vec!["v1", "v2"];
    for tag in ["v1", "v2"] {
        push(&client, "app", tag).await;
    }
    eventually("both events are rejected", LONG_WAIT, || async {
        (receiver.state().rejected_at.len() >= 4).then_some(())
    })
    .await;
    assert_eq!(get(&client, "/ci").await["rejected_events"], 0);
    push(&client, "app", "v3").await;
    eventually("the delivery is recorded", LONG_WAIT, || async {
        (get(&client, "/ci").await["next_event"] == 4).then_some(())
    })
    .await;
    assert_eq!(receiver.events(), ["pushed app:v3"]);
    receiver.state().unsupported.clear();
    let (_, list) = webhook(&cluster, &["list"]).await;
    assert!(list.contains("ci: rejected events: 2"), "{list}");
    let (_, list) = webhook(&cluster, &["rejected", "ci"]).await;
    assert!(list.contains("app:v1") && list.contains("422"), "{list}");
    assert!(list.contains("unsupported  event"), "{list}");

    receiver.respond_with(&[400]);
    let replay = ["replay", "ci", "--event", "1"];
    assert!(!webhook(&cluster, &replay).await.0);
    assert_eq!(get(&client, "/ci").await["rejected_events"], 2);
    assert!(webhook(&cluster, &replay).await.0);
    assert_eq!(receiver.events(), ["pushed app:v3", "pushed app:v1"]);
    let rejected = get(&client, "/ci/rejected").await;
    assert_eq!(rejected["events"][0]["tag"], "v2", "{rejected}");
    let (succeeded, output) = webhook(&cluster, &["replay", "ci", "--event", "9"]).await;
    assert!(!succeeded && output.contains("not stored"), "{output}");

    // A range replay also clears the rejection. Three failures with one rejection do not skip the event.
    receiver.respond_with(&[500, 500, 400]);
    assert!(webhook(&cluster, &["replay", "ci", "--from", "2"]).await.0);
    receiver.wait_for(4).await;
    assert_eq!(receiver.events()[2..], ["pushed app:v2", "pushed app:v3"]);
    assert_eq!(get(&client, "/ci").await["rejected_events"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_rejects_everything_for_a_while_loses_no_event() {
    let cluster = Cluster::start(1).await;
    let (client, receiver) = (cluster.client(0), Receiver::start().await);
    add_webhook(&client, "ci", &receiver, json!({"events": ["push"]})).await;
    receiver.state().failure = Some((StatusCode::BAD_REQUEST, "wrong token"));
    let tags = ["v1", "v2", "v3"];
    for tag in tags {
        push(&client, "app", tag).await;
    }
    eventually("every event is rejected", LONG_WAIT, || async {
        let is_recorded = get(&client, "/ci").await["trouble"]["tries"].as_u64()? >= 3;
        (is_recorded && receiver.state().rejected_at.len() >= 5).then_some(())
    })
    .await;
    let (_, list) = webhook(&cluster, &["list"]).await;
    assert!(
        list.contains("failing") && !list.contains("/hook"),
        "{list}"
    );
    // The first event always comes first after a backoff.
    eventually("the receiver is between two rounds", LONG_WAIT, || async {
        let mut state = receiver.state();
        let is_idle = state.rejected_at.last()?.elapsed() > Duration::from_secs(3);
        is_idle.then(|| state.failure = None)
    })
    .await;
    receiver.wait_for(3).await;
    assert_eq!(
        receiver.events(),
        tags.map(|tag| format!("pushed app:{tag}"))
    );
    assert_eq!(get(&client, "/ci").await["rejected_events"], 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_hints_fit_an_update_and_an_incomplete_replay() {
    let cluster = Cluster::start(1).await;
    let receiver = Receiver::start().await;
    let args = ["add", "ci", receiver.url.as_str()];
    let (succeeded, output) = webhook(&cluster, &args).await;
    assert!(succeeded && output.contains("webhook remove"), "{output}");
    // Removing the webhook does not undo an update, and would discard its pending and rejected events.
    let (succeeded, output) = webhook(&cluster, &args).await;
    assert!(succeeded && !output.contains("webhook remove"), "{output}");

    let (succeeded, output) = webhook(&cluster, &["replay", "ci"]).await;
    assert!(!succeeded, "{output}");
    assert!(
        output.contains("--from") && output.contains("--event"),
        "{output}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_test_event_is_signed_and_changes_no_delivery_state() {
    let cluster = Cluster::start(1).await;
    let (client, receiver) = (cluster.client(0), Receiver::start().await);
    let settings =
        json!({"format": "harbor", "events": ["push"], "secret": "hush", "authorization": "token"});
    add_webhook(&client, "ci", &receiver, settings).await;
    let before = get(&client, "").await;
    receiver.respond_with(&[400]);
    let (succeeded, output) = webhook(&cluster, &["test", "ci"]).await;
    assert!(!succeeded && output.contains("unsupported"), "{output}");
    let (succeeded, output) = webhook(&cluster, &["test", "ci"]).await;
    assert!(succeeded && output.contains("HTTP 200"), "{output}");
    assert_eq!(get(&client, "").await, before);
    let headers = receiver.state().headers[0].clone();
    assert_eq!(headers["roadstead-test"], "true");
    assert_eq!(headers["authorization"], "token");
    assert!(headers.contains_key("x-signature"));
    assert!(headers["user-agent"].as_bytes().starts_with(b"roadstead/"));

    put_policy(&client, "acme", json!({"visibility": "public"})).await;
    push(&client, "acme/team/app", "v1").await;
    receiver.wait_for(2).await;
    let state = receiver.state();
    assert!(!state.headers[1].contains_key("roadstead-test"));
    let repository = &state.bodies[1]["event_data"]["repository"];
    assert_eq!(repository["namespace"], "acme");
    assert_eq!(repository["repo_type"], "public");
    assert!(repository["date_created"].is_u64(), "{repository}");
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_stay_with_their_origin_and_url_paths_are_not_audited() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let (old, new) = (Receiver::start().await, Receiver::start().await);
    let moved = format!("{}/s3cret", old.url);
    for (path, secret) in [
        ("/api/v1/webhooks/ci", "secret"),
        ("/api/v1/webhooks/cd", "authorization"),
        ("/api/v1/scanners/trivy", "authorization"),
    ] {
        let put = async |body: Value| call(&client, Method::PUT, path, &body).await;
        expect_ok(put(json!({"url": old.url, secret: "hush"})).await);
        let same_origin = if path.contains("webhooks") {
            moved.clone()
        } else {
            format!("{}/adapter", old.url)
        };
        expect_ok(put(json!({"url": same_origin})).await);
        let (status, refusal) = put(json!({"url": new.url})).await;
        assert_eq!(status, StatusCode::BAD_REQUEST, "{path}: {refusal}");
        let stored = expect_ok(call(&client, Method::GET, path, &Value::Null).await);
        assert_eq!(stored["url"], same_origin);
        expect_ok(put(json!({"url": new.url, secret: ""})).await);
        expect_ok(put(json!({"url": old.url})).await);
    }
    let audit = eventually("the changes are audited", LONG_WAIT, || async {
        let audit = expect_ok(call(&client, Method::GET, "/api/v1/audit", &Value::Null).await);
        Some(audit.to_string()).filter(|audit| audit.contains("scanner-set"))
    })
    .await;
    assert!(
        audit.contains("webhook-set") && !audit.contains("s3cret"),
        "{audit}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_is_announced_once_when_the_policies_admit_it_even_after_a_failover() {
    let mut cluster = Cluster::start(3).await;
    let (receiver, default) = (Receiver::start().await, Receiver::start().await);
    let leader = cluster.leader().await;
    let (client, signer) = (cluster.client((leader + 1) % 3), Signer::new());
    let signed = json!({"signed-by": signer.key, "unsigned": "refuse"});
    put_policy(&client, "team", signed).await;
    add_webhook(&client, "cd", &receiver, json!({"events": ["pullable"]})).await;
    add_webhook(&client, "default", &default, json!({})).await;
    let [replaced, image, unsigned] = ["replaced", "image", "unsigned"].map(Image::small);
    for (tag, image) in [("v1", &replaced), ("v1", &image), ("v2", &unsigned)] {
        let status = client.push("team/app", tag, image).await.unwrap();
        assert_eq!(status, StatusCode::CREATED);
    }
    signer.sign_by_tag(&client, &replaced).await;
    push(&client, "open/app", "v1").await;
    receiver.wait_for(1).await;
    assert_eq!(receiver.events(), ["pullable open/app:v1"]);
    let delivered: u64 = receiver.state().bodies[0]["id"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();
    eventually("the delivery is recorded", LONG_WAIT, || async {
        (get(&client, "/cd").await["next_event"].as_u64()? > delivered).then_some(())
    })
    .await;

    cluster.kill(leader);
    eventually("pushes succeed again", LONG_WAIT, || async {
        let status = client.push("team/app", "v2", &unsigned).await.ok()?;
        (status == StatusCode::CREATED).then_some(())
    })
    .await;
    signer.sign_by_tag(&client, &image).await;
    receiver.wait_for(2).await;
    push(&client, "open/app", "v2").await;
    receiver.wait_for(3).await;
    let expected = ["open/app:v1", "team/app:v1", "open/app:v2"];
    assert_eq!(
        receiver.events(),
        expected.map(|tag| format!("pullable {tag}"))
    );
    let announced = receiver.state().bodies[1]["data"]["digest"].clone();
    assert_eq!(announced, image.digest.to_string());
    assert!(
        !default
            .events()
            .iter()
            .any(|event| event.starts_with("pullable"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_webhook_is_paused_skips_old_events_and_reuses_no_number() {
    let mut cluster = Cluster::start(1).await;
    let receiver = Receiver::start().await;
    receiver.state().failure = Some((StatusCode::BAD_GATEWAY, ""));
    add_webhook(
        &cluster.client(0),
        "ci",
        &receiver,
        json!({"events": ["push"]}),
    )
    .await;
    push(&cluster.client(0), "app", "pending").await;
    let backup = cluster.dir().join("backup").display().to_string();
    let created = run_async(&["backup", "create", &backup, "--server", &cluster.servers()]).await;
    assert!(created.status.success(), "{}", output_text(&created));
    push(&cluster.client(0), "app", "lost").await;
    let mut next_unused = get(&cluster.client(0), "").await["next_event"]
        .as_u64()
        .unwrap();
    for tag in ["first", "second"] {
        assert!(cluster.stop(0).success());
        *receiver.state() = ReceiverState::default();
        std::fs::remove_dir_all(cluster.data_dir(0)).unwrap();
        let data_dir = cluster.data_dir(0).display().to_string();
        let peer = cluster.advertised(0);
        let restore = ["backup", "restore", &backup, "--data-dir", &data_dir];
        let node_args = ["--region", "r1", "--peer-advertise", &peer];
        let restored = run_async(&[&restore[..], &node_args].concat()).await;
        assert!(restored.status.success(), "{}", output_text(&restored));
        cluster.run(0);
        cluster.wait_ready(LONG_WAIT).await;
        let resume = "roadstead webhook resume ci";
        assert!(output_text(&restored).contains(resume), "{restored:?}");
        push(&cluster.client(0), "app", tag).await;
        let status = cluster.status(0).await.unwrap().to_string();
        assert!(status.contains("paused_by_restore"), "{status}");
        // An update, such as an unattended `apply`, does not end the pause.
        let settings = json!({"events": ["push"], "prefix": "app"});
        add_webhook(&cluster.client(0), "ci", &receiver, settings).await;
        let list = get(&cluster.client(0), "").await;
        assert_eq!(list["webhooks"][0]["is_paused"], true, "{list}");
        assert!(receiver.events().is_empty());

        // The old cluster may have delivered the pending event, so only a replay sends it.
        let oldest = list["first_event"].to_string();
        let (command, expected) = match tag {
            "first" => (vec!["resume", "ci"], vec![tag]),
            _ => (
                vec!["replay", "ci", "--from", &oldest],
                vec!["pending", tag],
            ),
        };
        let args = [&["webhook", "-o", "json"], &command[..]].concat();
        expect_success(&roadstead(&cluster, &args));
        receiver.wait_for(expected.len()).await;
        let status = cluster.status(0).await.unwrap().to_string();
        assert!(!status.contains("paused_by_restore"), "{status}");
        let expected = Vec::from_iter(expected.iter().map(|tag| format!("pushed app:{tag}")));
        assert_eq!(receiver.events(), expected);
        for body in &receiver.state().bodies {
            let number: u64 = body["id"].as_str().unwrap().parse().unwrap();
            assert!((next_unused..1 << 53).contains(&number), "{number}");
            next_unused = number + 1;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_is_announced_only_when_every_platform_is_admitted() {
    let cluster = Cluster::start(1).await;
    let (client, receiver) = (cluster.client(0), Receiver::start().await);
    let adapter = Adapter::start().await;
    let [good, bad] = ["good", "bad"].map(Image::small);
    let finding =
        json!({"id": "CVE-2026-7", "package": "ssl", "version": "1", "severity": "Critical"});
    adapter.state().findings = vec![(bad.blobs[0].0.to_string().leak(), finding)];
    put_policy(&client, "app", json!({"findings": "high"})).await;
    add_webhook(&client, "cd", &receiver, json!({"events": ["pullable"]})).await;
    let mixed = Image::index(&[("amd64", &good), ("arm64", &bad)]);
    let clean = Image::index(&[("amd64", &good)]);
    for (reference, image) in [
        (good.digest.to_string(), &good),
        (bad.digest.to_string(), &bad),
        ("mixed".to_owned(), &mixed),
        ("clean".to_owned(), &clean),
    ] {
        let status = client.push("app", &reference, image).await.unwrap();
        assert_eq!(status, StatusCode::CREATED);
    }
    // A registry without accounts serves unscanned images, but must not announce them.
    push(&client, "other", "v1").await;
    receiver.wait_for(1).await;
    assert_eq!(receiver.events(), ["pullable other:v1"]);
    let scanner = json!({"url": adapter.url});
    expect_ok(call(&client, Method::PUT, "/api/v1/scanners/trivy", &scanner).await);
    receiver.wait_for(2).await;
    push(&client, "other", "v2").await;
    receiver.wait_for(3).await;
    assert_eq!(
        receiver.events()[1..],
        ["pullable app:clean", "pullable other:v2"]
    );
    put_policy(&client, "app", json!({"excepted": "CVE-2026-7:2199-01-01"})).await;
    receiver.wait_for(4).await;
    assert_eq!(receiver.events()[3], "pullable app:mixed");
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_image_is_not_reported_as_the_latest_push() {
    let cluster = Cluster::start(2).await;
    let (client, receiver) = (cluster.client(0), Receiver::start().await);
    put_policy(&client, "app", json!({"ack": 1, "copies": 1})).await;
    let settings = json!({"format": "harbor", "events": ["push", "whole"]});
    add_webhook(&client, "deploy", &receiver, settings).await;
    let witness = Receiver::start().await;
    add_webhook(&client, "all", &witness, json!({"events": ["whole"]})).await;
    let images = ["old", "new"].map(Image::small);
    for image in &images {
        assert_eq!(client.push("app", "latest", image).await.unwrap(), 201);
    }
    let [old, new] = images.each_ref().map(|image| image.digest.to_string());
    cluster.wait_healthy(LONG_WAIT).await;
    let pin = json!({"image": format!("app@{old}"), "regions": ["r2"]});
    expect_ok(call(&client, Method::POST, "/api/v1/pins", &pin).await);
    witness.wait_for(3).await;
    push(&client, "app", "last").await;
    let digests = eventually("the last push is delivered", LONG_WAIT, || async {
        let state = receiver.state();
        let resources = state
            .bodies
            .iter()
            .map(|body| &body["event_data"]["resources"][0]);
        let (latest, others): (Vec<_>, Vec<_>) = resources.partition(|it| it["tag"] == "latest");
        (!others.is_empty()).then(|| Vec::from_iter(latest.iter().map(|it| it["digest"].clone())))
    })
    .await;
    let mut since_new = digests
        .iter()
        .skip_while(|digest| **digest != new)
        .peekable();
    assert!(
        digests[0] == old && since_new.peek().is_some(),
        "{digests:?}"
    );
    assert!(since_new.all(|digest| *digest == new), "{digests:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_a_tagged_manifest_reports_the_manifest_and_the_tag() {
    let cluster = Cluster::start(1).await;
    let (client, receiver) = (cluster.client(0), Receiver::start().await);
    add_webhook(&client, "gone", &receiver, json!({"events": ["delete"]})).await;
    push(&client, "app", "v1").await;
    let path = format!("/v2/app/manifests/{}", Image::small("app:v1").digest);
    let deleted = client.request(Method::DELETE, &path).send().await.unwrap();
    assert_eq!(deleted.status(), 202);
    receiver.wait_for(2).await;
    assert_eq!(receiver.events(), ["deleted app:-", "deleted app:v1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_no_older_tag_follows_a_newer_one_after_an_outage_or_a_cold_pull() {
    let mut cluster = Cluster::start(3).await;
    let (client, witness) = (cluster.client(0), Receiver::start().await);
    let receivers = [Receiver::start().await, Receiver::start().await];
    for (format, receiver) in ["harbor", "distribution"].iter().zip(&receivers) {
        let (is_added, text) = webhook(
            &cluster,
            &["add", format, &receiver.url, "--format", format],
        )
        .await;
        assert!(is_added, "{text}");
    }
    add_webhook(&client, "all", &witness, json!({})).await;
    put_policy(&client, "lazy", json!({"ack": 1, "copies": 1})).await;
    put_policy(&client, "app", json!({"copies": 3})).await;
    cluster.kill(2);
    for (name, tag) in [("app", "1"), ("lazy", "2"), ("app", "3"), ("lazy", "4")] {
        push(&client, name, tag).await;
    }
    cluster.run(2);
    cluster.wait_healthy(LONG_WAIT).await;
    let cold = Image::small("lazy:2");
    cluster.client(2).pull("lazy", "2", &cold).await.unwrap();
    eventually("r3 reports the old image", MAX_BACKOFF, || async {
        let events = witness.events().into_iter();
        (events.filter(|event| event == "whole app:1").count() == 3).then_some(())
    })
    .await;
    push(&client, "app", "5").await;
    let pointers = ["/event_data/resources/0/tag", "/events/0/target/tag"];
    for (receiver, pointer) in receivers.iter().zip(pointers) {
        let tags = eventually("the last push is delivered", LONG_WAIT, || async {
            let state = receiver.state();
            let numbers = state.headers.iter().map(|it| &it["roadstead-event"]);
            let mut events = Vec::from_iter(numbers.zip(&state.bodies));
            events.dedup_by_key(|(number, _)| *number);
            let tags = events
                .iter()
                .map(|(_, body)| body.pointer(pointer)?.as_str());
            tags.collect::<Option<String>>()
                .filter(|it| it.contains('5'))
        })
        .await;
        assert_eq!(tags, "12345");
    }
}
