//! Progress reports that running imports and exports send to the cluster.

use reqwest::Method;
use serde_json::json;

use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, roadstead};

#[tokio::test(flavor = "multi_thread")]
async fn validates_report_name_and_dismisses_report() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let report = json!({
        "is_running": true, "seconds": 1, "images": 1, "same": 0, "copied": 1, "bytes": 1, "different": 0, "differences": [],
    });
    for (length, status) in [(300, 200), (301, 400), (0, 400)] {
        let body = json!({"name": "n".repeat(length), "report": report});
        let request = client
            .request(Method::POST, "/api/v1/transfers")
            .json(&body);
        assert_eq!(request.send().await.unwrap().status(), status, "{length}");
    }
    let stored = expect_success(&roadstead(&cluster, &["transfers", "-o", "json"]));
    assert_eq!(stored["transfers"].as_array().unwrap().len(), 1);

    let name = stored["transfers"][0]["name"].as_str().unwrap();
    for is_listed in [true, false] {
        let dismissed = roadstead(&cluster, &["transfers", "--dismiss", name]);
        assert_eq!(dismissed.status.success(), is_listed);
    }
    let stored = expect_success(&roadstead(&cluster, &["transfers", "-o", "json"]));
    assert_eq!(stored["transfers"], json!([]));
}
