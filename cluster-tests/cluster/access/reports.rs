//! Text that one account supplies and an administrator reads: transfer reports and audit entries.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, token};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, run_async};
use crate::harness::migration::TRANSFER_TIMEOUT;
use crate::harness::wait::eventually;

const HOSTILE: &str = "x\x1b[31m\r\x7f\u{9b}\u{202e}\nforged";

async fn report(client: &Client, name: &str, differences: Value) {
    let body = json!({"name": name, "report": {
        "is_running": false, "seconds": 1, "images": 9, "same": 0, "copied": 0, "bytes": 0,
        "different": differences.as_array().unwrap().len(), "differences": differences,
        "every_seconds": 3600,
    }});
    expect_ok(call(client, Method::POST, "/api/v1/transfers", &body).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_account_cannot_replace_or_evict_the_report_of_another() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let eve = admin.logged_in("eve", &token(&admin, "eve", &["eve/*:pull"]).await);
    report(&admin, "import old", json!([])).await;
    report(
        &admin,
        "import old",
        json!([{"image": "a", "why": "failed"}]),
    )
    .await;
    for n in 0..50 {
        report(&eve, &format!("import {n}"), json!([])).await;
    }
    for name in ["import old", "import old (by admin)", &"é".repeat(150)] {
        report(&eve, name, json!([])).await;
    }
    let list = expect_ok(call(&admin, Method::GET, "/api/v1/transfers", &Value::Null).await);
    let reports = list["transfers"].as_array().unwrap().iter();
    let reports = reports.filter(|entry| entry["name"] == "import old");
    let reports: Value = reports
        .map(|entry| json!([entry["by"], entry["report"]["different"]]))
        .collect();
    assert_eq!(reports, json!([["admin", 1], ["eve", 0]]));

    // Only an administrator's report can raise an alert.
    report(&admin, "import last", json!([])).await;
    let metrics = eventually("the report is exported", TRANSFER_TIMEOUT, || async {
        let scraped = reqwest::get(format!("http://{}/metrics", cluster.ops(0)));
        let text = scraped.await.ok()?.text().await.ok()?;
        text.contains("import last (by admin)").then_some(text)
    })
    .await;
    assert!(!metrics.contains("(by eve)"), "{metrics}");
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_never_reach_the_terminal() {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let secret = token(&admin, "operator", &["*:admin"]).await;
    let login = admin.logged_in(HOSTILE, "wrong").get("/v2/").await;
    assert_eq!(login.unwrap().status(), 401);
    report(&admin, HOSTILE, json!([{"image": HOSTILE, "why": HOSTILE}])).await;

    let server = cluster.servers();
    let mut outputs = Vec::new();
    for command in [
        &["audit"][..],
        &["transfers"],
        &["backup", "verify", HOSTILE],
    ] {
        for format in ["table", "json"] {
            let options = ["--server", &server, "--token", &secret, "-o", format];
            outputs.push(output_text(
                &run_async(&[command, &options[..]].concat()).await,
            ));
        }
    }
    assert!(
        outputs[2].contains("  admin  "),
        "the author is missing: {}",
        outputs[2]
    );
    let transfers: Value = serde_json::from_str(&outputs[3]).unwrap();
    assert_eq!(transfers["transfers"][0]["name"], HOSTILE);
    outputs.push(std::fs::read_to_string(cluster.data_dir(0).join("audit/audit.log")).unwrap());
    for output in outputs {
        assert!(output.contains("forged"), "{output:?}");
        assert!(
            !output.contains(['\x1b', '\r', '\x7f', '\u{9b}', '\u{202e}']),
            "{output:?}"
        );
        assert!(!output.contains("\nforged"), "{output:?}");
    }
}
