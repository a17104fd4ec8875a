//! A log entry that fails or panics in the state machine of some or all nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::harness::admin::token;
use crate::harness::client::{Client, Image};
use crate::harness::commands::{output_text, run_async};
use crate::harness::fleet::{Fleet, TIMEOUT, TOKEN};
use crate::harness::wait::eventually;

/// Three regions, of which the last `faulty` cannot apply a push to the tag `bad`. Returns the secret of a revoked robot too.
async fn start(fault: &str, faulty: usize) -> (Fleet, String) {
    let mut fleet = Fleet::new(&[0, 1, 2], false);
    for env in &mut fleet.env[3 - faulty..] {
        env.push((format!("ROADSTEAD_TEST__{fault}_APPLY_TAG"), "bad".into()));
    }
    (0..3).for_each(|i| fleet.start(i));
    fleet.has_regions(0, 3).await;
    let revoked = token(&fleet.client(0), "gone", &["app:pull"]).await;
    fleet.run(0, "robot remove gone").await;
    fleet.run(0, "policy set app regions=r0,r1 copies=2").await;
    assert_eq!(push(&fleet, 0, "v1").await, 201);
    (fleet, revoked)
}

async fn push(fleet: &Fleet, i: usize, tag: &str) -> u16 {
    fleet
        .client(i)
        .push("app", tag, &Image::small(tag))
        .await
        .unwrap()
        .as_u16()
}

async fn is_in_service(client: &Client) -> bool {
    client
        .get("/healthz?for=pulls")
        .await
        .is_ok_and(|it| it.status() == 200)
}

/// Pulls like a load balancer's client until `is_done`, and returns the longest time without a success.
async fn pull_continuously(clients: [Client; 3], is_done: Arc<AtomicBool>) -> Duration {
    let (mut longest, mut pulled_at) = (Duration::ZERO, Instant::now());
    for client in clients
        .iter()
        .cycle()
        .take_while(|_| !is_done.load(Ordering::Relaxed))
    {
        let has_pulled = is_in_service(client).await
            && client.pull("app", "v1", &Image::small("v1")).await.is_ok();
        longest = longest.max(pulled_at.elapsed());
        if has_pulled {
            pulled_at = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    longest
}

async fn assert_stuck(fleet: &Fleet, i: usize, revoked: &str) {
    let client = fleet.client(i);
    eventually("writes fail with the reason", TIMEOUT, || async {
        let reason = client
            .get("/healthz?for=pushes")
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        (reason.contains("cannot be applied") && is_in_service(&client).await).then_some(())
    })
    .await;
    for line in ["status --check", "gc pause"] {
        let output = fleet.run_as(TOKEN, i, line).await;
        assert!(
            !output.status.success()
                && output_text(&output).contains("(PutManifest) cannot be applied"),
            "{}",
            output_text(&output)
        );
    }
    for probe in ["livez", "readyz"] {
        assert_eq!(
            reqwest::get(format!("http://{}/{probe}", fleet.ports[i].ops))
                .await
                .unwrap()
                .status(),
            200
        );
    }
    client.pull("app", "v1", &Image::small("v1")).await.unwrap();
    assert!(
        client
            .get("/v2/app/manifests/v1")
            .await
            .unwrap()
            .headers()
            .contains_key("roadstead-staleness-ms")
    );
    assert!(
        client
            .logged_in("gone", revoked)
            .pull("app", "v1", &Image::small("v1"))
            .await
            .is_err()
    );
    assert_eq!(push(fleet, i, "later").await, 503);
    let log = std::fs::read_to_string(fleet.nodes[&i].path("log")).unwrap();
    assert!(
        !log.contains("injected fault"),
        "the message could be secret"
    );
}

/// Halts the cluster under continuous pulls, and restarts each node.
async fn halt(fault: &str, faulty: usize) -> Fleet {
    let (mut fleet, revoked) = start(fault, faulty).await;
    let is_done = Arc::new(AtomicBool::new(false));
    let mut pulls = tokio::task::JoinSet::new();
    pulls.spawn(pull_continuously(
        [0, 1, 2].map(|i| fleet.client(i)),
        is_done.clone(),
    ));
    assert_eq!(push(&fleet, 2, "bad").await, 503);
    for i in 0..3 {
        assert_stuck(&fleet, i, &revoked).await;
    }
    for i in 0..3 {
        fleet.nodes.remove(&i);
        fleet.start(i);
        assert_stuck(&fleet, i, &revoked).await;
    }
    assert_eq!(
        fleet
            .client(2)
            .get("/v2/app/manifests/bad")
            .await
            .unwrap()
            .status(),
        503
    );
    is_done.store(true, Ordering::Relaxed);
    let longest = pulls.join_all().await[0];
    println!("the longest time without a pull was {longest:?}");
    assert!(longest < Duration::from_secs(5));
    fleet
}

async fn install_fix(fleet: &mut Fleet) {
    for i in 0..3 {
        if fleet.env[i].pop().is_some() {
            fleet.nodes.remove(&i);
            fleet.start(i);
        }
    }
    assert_healthy(fleet, &["v1", "bad", "v2"]).await;
}

async fn assert_healthy(fleet: &Fleet, tags: &[&str]) {
    for i in 0..3 {
        fleet.has_regions(i, 3).await;
    }
    assert_eq!(push(fleet, 0, "v2").await, 201);
    for tag in tags {
        fleet
            .client(2)
            .pull("app", tag, &Image::small(tag))
            .await
            .unwrap();
    }
}

/// Runs `recover`, with `@` for the directory of the fleet.
async fn offline(fleet: &Fleet, line: &str) -> String {
    let line = format!("recover {line}").replace('@', fleet.path("").to_str().unwrap());
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

/// Returns the old lineage.
async fn recover(fleet: &mut Fleet) -> String {
    fleet.nodes.clear();
    for i in 0..3 {
        offline(fleet, &format!("collect @s{i} --data-dir @r{i}")).await;
    }
    let plan = offline(fleet, "plan @plan --from @s0 --from @s1 --from @s2").await;
    assert!(
        plan.contains("push of app:bad") && !plan.contains("app:v1"),
        "{plan}"
    );
    for i in 0..3 {
        offline(
            fleet,
            &format!("apply @plan --i-accept-loss --data-dir @r{i}"),
        )
        .await;
    }
    (0..3).for_each(|i| fleet.start(i));
    assert_healthy(fleet, &["v1", "v2"]).await;
    assert_eq!(
        fleet
            .client(0)
            .get("/v2/app/manifests/bad")
            .await
            .unwrap()
            .status(),
        404
    );
    let plan: serde_json::Value =
        serde_json::from_slice(&std::fs::read(fleet.path("plan/plan.json")).unwrap()).unwrap();
    plan["old_lineage"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_error_everywhere_stops_no_pull_and_ends_with_a_fix() {
    install_fix(&mut halt("FAIL", 3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_panic_everywhere_stops_no_pull_and_cannot_recur_after_a_recovery() {
    let mut fleet = halt("PANIC", 3).await;
    let lineage = recover(&mut fleet).await;
    assert_eq!(push(&fleet, 1, "bad").await, 400);
    eventually("the status warns", TIMEOUT, || async {
        output_text(&fleet.run_as(TOKEN, 0, "status").await)
            .contains("would halt the log again")
            .then_some(())
    })
    .await;
    assert_healthy(&fleet, &["v2"]).await;
    fleet.nodes.clear();
    for i in 0..3 {
        offline(
            &fleet,
            &format!("reinstate {lineage} --i-accept-loss --data-dir @r{i}"),
        )
        .await;
    }
    install_fix(&mut fleet).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn both_ways_out_work_with_two_halted_nodes() {
    install_fix(&mut halt("PANIC", 2).await).await;
    recover(&mut halt("FAIL", 2).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_halts_alone_leaves_the_load_balancer() {
    let (mut fleet, _) = start("FAIL", 1).await;
    for tag in ["bad", "v2"] {
        assert_eq!(push(&fleet, 0, tag).await, 201);
        fleet.logs(2, "the other nodes continue").await;
        fleet.nodes.remove(&2);
        // Like busy nodes, the others miss the first survey of the second start.
        let signal = |fleet: &Fleet, signal| (0..2).for_each(|i| fleet.nodes[&i].signal(signal));
        if tag == "v2" {
            signal(&fleet, Signal::STOP);
        }
        fleet.start(2);
        fleet.logs(2, "serves its earlier state").await;
        let resume_at = Instant::now() + Duration::from_secs(3);
        eventually("the node stops again", TIMEOUT, || async {
            if Instant::now() > resume_at {
                signal(&fleet, Signal::CONT);
            }
            assert!(!is_in_service(&fleet.client(2)).await);
            std::fs::read_to_string(fleet.nodes[&2].path("log"))
                .ok()?
                .contains("the other nodes continue")
                .then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_that_drops_pushes_says_that_a_fixed_node_would_keep_them() {
    let (mut fleet, revoked) = start("FAIL", 3).await;
    assert_eq!(push(&fleet, 0, "bad").await, 503);
    assert_stuck(&fleet, 2, &revoked).await;
    fleet.nodes.clear();
    for i in 0..2 {
        fleet.env[i].pop();
        fleet.start(i);
    }
    eventually("the fixed nodes accept a push", TIMEOUT, || async {
        let pushed = fleet.client(0).push("app", "v2", &Image::small("v2")).await;
        (pushed.ok()? == 201).then_some(())
    })
    .await;
    fleet.nodes.clear();
    for i in [0, 2] {
        offline(&fleet, &format!("collect @s{i} --data-dir @r{i}")).await;
    }
    let plan = offline(&fleet, "plan @plan --from @s0 --from @s2 --lost r1").await;
    let advice =
        "starting r2 with the fixed release, beside the other survivors, restores the quorum";
    assert!(
        plan.contains("push of app:v2") && plan.contains(advice),
        "{plan}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_returning_node_gets_the_changes_from_before_the_halt() {
    let (mut fleet, _) = start("FAIL", 3).await;
    let revoked = token(&fleet.client(0), "gone", &["app:pull"]).await;
    fleet.nodes.remove(&2);
    fleet.run(0, "robot remove gone").await;
    assert_eq!(
        [push(&fleet, 0, "v2").await, push(&fleet, 0, "bad").await],
        [201, 503]
    );
    assert_stuck(&fleet, 1, &revoked).await;
    fleet.start(2);
    assert_stuck(&fleet, 2, &revoked).await;
    fleet
        .client(2)
        .pull("app", "v2", &Image::small("v2"))
        .await
        .unwrap();
    install_fix(&mut fleet).await;
}
