//! Runs every kind of drill against load balancers that fail over all, some or none of the requests.

use std::time::Duration;

use serde_json::Value;

use super::{Balancer, TIMEOUT, TRUSTED};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{json, output_text, run_async};
use crate::harness::faults::Links;

/// Each drill of r1, and whether its fault stops the pushes and the pulls there.
const DRILLS: [(&str, bool, bool); 7] = [
    ("leader-move --for 15s", false, false),
    ("region-drain --for 20s", true, true),
    ("partition --for 30s", true, false),
    ("region-down --for 20s", true, true),
    ("broken-link --peer-region r3 --for 30s", false, false),
    (
        "slow-link --peer-region r3 --rate 256KiB --for 20s",
        false,
        false,
    ),
    ("stalled-disk --for 30s", true, false),
];

/// Leaves only r1 in one backend of the manual's configuration.
fn without_failover(config: String, backend: &str) -> String {
    // Otherwise, writes would fail over through the backend for pulls.
    let config = config.replace(" { nbsrv(pushes) gt 0 }", "");
    let mut is_inside = false;
    let lines = config.lines().filter(|line| {
        if let Some(name) = line.strip_prefix("backend ") {
            is_inside = name == backend;
        }
        !(is_inside && (line.contains("server r2") || line.contains("server r3")))
    });
    Vec::from_iter(lines).join("\n") + "\n"
}

/// Returns whether the checks of `url` passed. Each must have been tested.
fn passes(report: &Value, url: &str) -> bool {
    assert!(!report["not_tested"].to_string().contains(url), "{report}");
    let results = report["results"].as_array().unwrap().iter();
    let own = Vec::from_iter(results.filter(|it| it["subject"]["unlisted_url"] == url));
    assert!(own.len() >= 2, "{url}: {report}");
    own.iter().all(|it| it["ok"] == true)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_passes_exactly_if_it_fails_over_what_the_fault_stops() {
    let env = [TRUSTED[0], ("ROADSTEAD_DRILLS__ENABLED", "true")];
    let cluster = Cluster::start_with(3, &env).await;
    let balancers = [
        Balancer::haproxy(&cluster).await,
        Balancer::edited_haproxy(&cluster, |it| without_failover(it, "pulls")).await,
        Balancer::edited_haproxy(&cluster, |it| without_failover(it, "pushes")).await,
    ];
    let distance = Links::new();
    distance.set_round_trip(Duration::from_millis(150));
    let far = distance
        .proxy_to(cluster.registry(0).parse().unwrap())
        .await;
    let [works, only_pushes, only_pulls] = balancers.each_ref().map(|it| it.address);
    // Each name, and whether it fails over the pushes and the pulls.
    let names = [
        (works, true, true),
        (only_pushes, true, false),
        (only_pulls, false, true),
        (far, false, false),
    ]
    .map(|(address, pushes, pulls)| (format!("http://{address}"), pushes, pulls));
    let stopped = format!("http://{}", Balancer::haproxy(&cluster).await.address);
    let all = Vec::from_iter(names.iter().map(|(url, ..)| url.as_str())).join(",");
    for (drill, stops_pushes, stops_pulls) in DRILLS {
        cluster.wait_healthy(TIMEOUT).await;
        // The limit outlasts the fault, so that one name does not end it for the others.
        let run = async |names: &str| {
            let line = format!(
                "drill run {drill} --region r1 --confirm r1 --max-write-outage 2m -o json --server {names},{}",
                cluster.servers()
            );
            run_async(&Vec::from_iter(line.split(' '))).await
        };
        let refused = run(&stopped).await;
        let text = output_text(&refused);
        assert_eq!(refused.status.code(), Some(2), "{drill}: {text}");
        assert!(
            text.contains(&stopped) && text.contains("refused"),
            "{text}"
        );

        let output = run(&all).await;
        let report = json(&output);
        for (url, moves_pushes, moves_pulls) in &names {
            let expected = (*moves_pushes || !stops_pushes) && (*moves_pulls || !stops_pulls);
            assert_eq!(passes(&report, url), expected, "{drill}, {url}: {report}");
        }
        let problems = report["problems"].as_array().unwrap().iter();
        let mut problems = problems.map(|it| it.as_str().unwrap());
        assert!(
            problems.all(|it| names[1..].iter().any(|(url, ..)| it.contains(url))),
            "only a name fails {drill}: {report}"
        );
        assert_eq!(output.status.success(), !stops_pushes, "{drill}: {report}");
    }
}

/// A region that a drill has taken down responds with 503. nginx cannot then repeat a request whose
/// body it has started to stream, so real pushes fail without the guide's rules for uploads and manifests.
#[tokio::test(flavor = "multi_thread")]
async fn a_name_fails_if_it_cannot_move_streamed_requests() {
    let env = [TRUSTED[0], ("ROADSTEAD_DRILLS__ENABLED", "true")];
    let cluster = Cluster::start_with(3, &env).await;
    let without = |path| move |config: String| config.replace(path, "/matches-nothing/");
    let balancers = [
        Balancer::nginx(&cluster).await,
        Balancer::edited_nginx(&cluster, without("/blobs/uploads/")).await,
        Balancer::edited_nginx(&cluster, without("/manifests/")).await,
    ];
    let [works, loses_layers, loses_manifests] = balancers
        .each_ref()
        .map(|it| format!("http://{}", it.address));
    cluster.wait_healthy(TIMEOUT).await;
    // The limit outlasts the fault, so that one name does not end it for the others.
    let line = format!(
        "drill run region-down --for 20s --region r1 --confirm r1 --max-write-outage 2m -o json --server {works},{loses_layers},{loses_manifests},{}",
        cluster.servers()
    );
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    let report = json(&output);
    assert!(passes(&report, &works), "{report}");
    assert!(!passes(&report, &loses_layers), "{report}");
    assert!(!passes(&report, &loses_manifests), "{report}");
    assert!(!output.status.success(), "{report}");
}
