//! Tests that tag listings report what the pull policies and the deletion guard enforce.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::scanner::{Adapter, SCAN_TIMEOUT, pull};
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn badges_cover_the_platforms_of_an_index() {
    let cluster = Cluster::start(1).await;
    let (client, adapter) = (cluster.client(0), Adapter::start().await);
    let (good, bad) = (Image::small("good"), Image::small("bad"));
    let config: &'static str = bad.blobs[0].0.to_string().leak();
    let finding = json!({"id": "CVE-1", "package": "ssl", "version": "1", "severity": "Critical"});
    adapter.state().findings = vec![(config, finding)];
    let settings = json!({"url": adapter.url});
    expect_ok(call(&client, Method::PUT, "/api/v1/scanners/one", &settings).await);
    let index = Image::index(&[("amd64", &good), ("arm64", &bad)]);
    for (tag, image) in [("good", &good), ("bad", &bad), ("v1", &index)] {
        assert_eq!(client.push("team/app", tag, image).await.unwrap(), 201);
    }
    let policy = json!({"findings": "high", "immutable": "v*"});
    put_policy(&client, "team", policy).await;
    let hold = json!({"until_ms": 4_000_000_000_000_u64});
    expect_ok(call(&client, Method::PUT, "/api/v1/holds/team/app:v1", &hold).await);

    let fields = ["severity", "decision", "immutable", "held"];
    let summary = |row: &Value| json!([row["tag"], fields.map(|field| &row["badges"][field])]);
    let expected = [
        json!(["bad", ["critical", "deny", false, true]]),
        json!(["good", [null, "allow", false, true]]),
        json!(["v1", ["critical", "deny", true, true]]),
    ];
    let path = "/api/v1/repositories/team/app";
    eventually("the badges show both scans", SCAN_TIMEOUT, || async {
        let page = client.json(&format!("{path}?badges=true")).await?;
        let found: Vec<Value> = page["tags"].as_array()?.iter().map(summary).collect();
        (found == expected).then_some(())
    })
    .await;
    assert_eq!(pull(&client, "team/app", "bad").await.0, 403);

    let page = client.json(&format!("{path}?search=OO")).await.unwrap();
    assert_eq!(page["tags"].as_array().unwrap().len(), 1);
    assert!(page["tags"][0].get("badges").is_none());
    for query in ["sort=size", "sort=newest&last=v1", "badges=yes"] {
        let path = format!("{path}?{query}");
        let (status, _) = call(&client, Method::GET, &path, &Value::Null).await;
        assert_eq!(status, 400, "{query}");
    }
}
