//! Every metric is documented, and every documented metric exists.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::files::read_repo_file;
use crate::harness::scanner::Adapter;
use crate::harness::wait::eventually;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Returns the metric names in `text`, without suffixes such as `_total` and `_bucket`.
fn metrics_in(text: &str) -> BTreeSet<String> {
    let is_name_char = |c: char| c.is_ascii_lowercase() || c == '_';
    let found = text.match_indices("roadstead_").map(|(start, _)| {
        let rest = &text[start..];
        let name = &rest[..rest.find(|c| !is_name_char(c)).unwrap_or(rest.len())];
        let suffixes = ["_total", "_bucket", "_sum", "_count"];
        let bare = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix));
        bare.unwrap_or(name).to_owned()
    });
    found.collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn exported_and_documented_metrics_match() {
    let env = [
        ("ROADSTEAD_OPS__USAGE_METRICS", "true"),
        ("ROADSTEAD_TEST__STATUS_MINUTE", "4000"),
    ];
    let cluster = Cluster::start_with_arbiter(&env).await;
    cluster.wait_healthy(TIMEOUT).await;
    let image = Image::small("measured");
    let pushed = cluster.client(0).push("measured/app", "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    // Per-upstream metrics appear only after one successful and one failed upstream request.
    let upstream = Cluster::start(1).await;
    let other = Image::small("of others");
    let pushed = upstream.client(0).push("other/app", "v1", &other).await;
    assert_eq!(pushed.unwrap(), 201);
    let address = format!("http://{}", upstream.registry(0));
    for (name, address) in [("near", address.as_str()), ("gone", "http://127.0.0.1:9")] {
        let added = roadstead(&cluster, &["upstream", "add", name, address]);
        assert!(added.status.success(), "{}", output_text(&added));
    }
    let adapter = Adapter::start().await;
    let added = roadstead(&cluster, &["scanner", "add", "mock", &adapter.url]);
    assert!(added.status.success(), "{}", output_text(&added));
    // A rule without a schedule has metrics, and never contacts its registry.
    let added = roadstead(&cluster, &["replication", "add", "in", "import", &address]);
    assert!(added.status.success(), "{}", output_text(&added));
    let client = cluster.client(0);
    client.pull("near/other/app", "v1", &other).await.unwrap();
    let unavailable = client.manifest("gone/app", "v1").await.unwrap();
    assert_eq!(unavailable.status(), 503);
    let page = read_repo_file("docs/reference/metrics.md");
    let in_use = [
        "docs/reference/metrics.md",
        "helm/roadstead/files/alerts.yaml",
        "helm/roadstead/files/dashboard.json",
    ];
    let mut referenced: BTreeSet<String> = in_use
        .iter()
        .flat_map(|name| metrics_in(&read_repo_file(name)))
        .collect();
    // These nodes serve plain HTTP. If they export this metric, it is reported as undocumented.
    assert!(referenced.remove("roadstead_registry_certificate_expires_timestamp_seconds"));
    assert!(referenced.remove("roadstead_halted_log_index"));
    // Per-region metrics appear only after the node has contacted a peer.
    let exported = eventually(
        &format!("a node has all of {referenced:?}"),
        TIMEOUT,
        || async {
            let scraped = reqwest::get(format!("http://{}/metrics", cluster.ops(0)))
                .await
                .ok()?;
            let text = scraped.text().await.ok()?;
            let lines = text.lines().filter_map(|line| line.strip_prefix("# TYPE "));
            let names = lines.filter_map(|line| line.split(' ').next());
            let exported: BTreeSet<String> = names.map(str::to_owned).collect();
            referenced.is_subset(&exported).then_some(exported)
        },
    )
    .await;
    // The page abbreviates related metrics: `roadstead_a_sent_total`, `_received_total`.
    let is_documented = |name: &String| {
        referenced.contains(name)
            || name
                .rsplit_once('_')
                .is_some_and(|(_, last)| page.contains(&format!("`_{last}")))
    };
    let undocumented: Vec<&String> = exported
        .iter()
        .filter(|name| !is_documented(name))
        .collect();
    assert!(
        undocumented.is_empty(),
        "docs/reference/metrics.md does not explain {undocumented:?}"
    );
}
