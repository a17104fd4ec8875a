//! Background loops that panic: the node keeps serving, and the status and a metric name each loop.

use std::time::Duration;

use serde_json::Value;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);
const PANIC_LOOPS: &str = "ROADSTEAD_TEST__PANIC_LOOPS";

fn panicked(name: &str, state: &str) -> String {
    format!(r#"roadstead_loop_panicked{{name="{name}",state="{state}"}}"#)
}

/// Returns the entry of the status's list `field` that contains `text`.
fn entry<'a>(status: &'a Value, field: &str, text: &str) -> Option<&'a str> {
    let mut entries = status[field].as_array()?.iter().filter_map(Value::as_str);
    entries.find(|entry| entry.contains(text))
}

#[tokio::test(flavor = "multi_thread")]
async fn panicked_loops_are_named_while_the_node_serves() {
    let mut cluster = Cluster::start(2).await;
    cluster.allow_error("background loop panicked");
    cluster.allow_error("panicked at src/util/loops.rs");
    assert!(cluster.stop(1).success());
    // Every loop that restarts, and one that must stay stopped.
    let loops = "*,garbage-collection".to_owned();
    cluster.set_region_env(1, vec![(PANIC_LOOPS.to_owned(), loops)]);
    cluster.run(1);
    cluster.wait_ready(TIMEOUT).await;

    let stopped = "background loop garbage-collection stopped after a panic in region r2";
    let status = eventually("r1 names the loops of r2", TIMEOUT, || async {
        let status = cluster.status(0).await?;
        let is_only_reason = status["reasons"].as_array()?.len() == 1;
        (is_only_reason && entry(&status, "reasons", stopped).is_some()).then_some(status)
    })
    .await;
    assert_eq!(status["healthy"], false);
    let restarted = entry(&status, "warnings", "restarted after a panic in region r2").unwrap();
    for name in ["repair", "state-gauges", "service-gauges", "inventory"] {
        assert!(restarted.contains(name), "{name}: {restarted}");
        assert_eq!(cluster.metric(1, &panicked(name, "restarted")).await, 1.0);
    }
    assert!(!restarted.contains("garbage-collection"), "{restarted}");
    let stopped_metric = panicked("garbage-collection", "stopped");
    assert_eq!(cluster.metric(1, &stopped_metric).await, 1.0);
    assert_eq!(cluster.metric(0, &stopped_metric).await, 0.0);

    // The restarted loops work: both regions replicate, and the gauges are sampled.
    for (to, from) in [(0, 1), (1, 0)] {
        let (image, tag) = (Image::small(&format!("image {to}")), format!("v{to}"));
        let pushed = cluster.client(to).push("team/app", &tag, &image).await;
        assert_eq!(pushed.unwrap(), 201);
        let pulled = cluster.client(from).pull("team/app", &tag, &image).await;
        pulled.unwrap();
    }
    eventually("the gauges of r2 are sampled", TIMEOUT, || async {
        let is_up = cluster.metric(1, r#"roadstead_region_up{to="r1"}"#).await == 1.0;
        let is_serving = cluster
            .metric(1, r#"roadstead_serving{requests="pushes"}"#)
            .await
            == 1.0;
        (is_up && is_serving).then_some(())
    })
    .await;
    let collected = roadstead(&cluster, &["gc", "run"]);
    let text = output_text(&collected);
    assert!(
        !collected.status.success() && text.contains("stopped after a panic"),
        "{text}"
    );

    let plan = output_text(&roadstead(&cluster, &["gc", "plan"]));
    assert!(plan.contains("stopped after a panic"), "{plan}");
    let scrubbed = output_text(&roadstead(&cluster, &["scrub", "run"]));
    let warning = format!("warning: this command may not finish, because {stopped}");
    assert!(scrubbed.contains(&warning), "{scrubbed}");

    assert!(cluster.stop(1).success());
    cluster.set_region_env(1, Vec::new());
    cluster.run(1);
    cluster.wait_healthy(TIMEOUT).await;
    let status = cluster.status(0).await.unwrap();
    assert_eq!(entry(&status, "warnings", "after a panic"), None);
    assert_eq!(cluster.metric(1, &stopped_metric).await, 0.0);
}
