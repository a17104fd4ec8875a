//! Scanning on the data of cluster version 12, before and after the upgrade is finalized.

use std::sync::LazyLock;
use std::time::Duration;

use prost::Message;
use roadstead::model::proto::state::v1::NoteVerdict;
use serde_json::json;

use crate::admission::scan_queue::{
    FAST_PROBES, add_scanner, next_event, wait_for_reports, wait_for_status,
};
use crate::harness::admin::put_policy;
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::scanner::Adapter;
use crate::harness::signer::Signer;
use crate::harness::wait::eventually;
use crate::released::data::{SILENT_PEERS, empty_cluster, unpack};
use crate::released::fixtures_dir;

const TIMEOUT: Duration = Duration::from_secs(90);

pub async fn start_at_version_12() -> Cluster {
    LazyLock::force(&SILENT_PEERS);
    let mut cluster = empty_cluster().await;
    unpack(&fixtures_dir().join("4d9796c/data.tar.gz"), cluster.dir());
    cluster.set_env(FAST_PROBES[0].0, FAST_PROBES[0].1);
    cluster.run(0);
    cluster.wait_ready(TIMEOUT).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn signers_are_recorded_for_older_nodes_without_a_scanner() {
    let cluster = start_at_version_12().await;
    let (client, signer, image) = (cluster.client(0), Signer::new(), Image::small("signed"));
    let digest = image.digest.to_string();
    assert_eq!(client.push("team/app", &digest, &image).await.unwrap(), 201);
    let settings = json!({"signed-by": signer.key, "unsigned": "refuse"});
    put_policy(&client, "team", settings).await;
    signer.sign_by_tag(&client, &image).await;
    // Only older nodes read the record, so no API shows it.
    let record = NoteVerdict {
        digest,
        findings: None,
        signers: vec![signer.key],
    };
    let record = record.encode_to_vec();
    let segment = cluster
        .data_dir(0)
        .join("meta/log/00000000000000000000.log");
    eventually("the Raft log records the signer", TIMEOUT, || async {
        let log = std::fs::read(&segment).unwrap();
        log.windows(record.len())
            .any(|bytes| bytes == record)
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_scanners_share_one_result_until_the_upgrade_is_finalized() {
    let cluster = start_at_version_12().await;
    let (client, lax, strict) = (
        cluster.client(0),
        Adapter::start().await,
        Adapter::start().await,
    );
    let finding = |id| vec![("layer", json!({"id": id, "severity": "High"}))];
    strict.state().findings = finding("CVE-1");
    add_scanner(&client, "lax", &lax, "scanned").await;
    add_scanner(&client, "strict", &strict, "scanned").await;
    let image = Image::small("scanned");
    assert_eq!(client.push("scanned/app", "v1", &image).await.unwrap(), 201);
    let first = wait_for_reports(&client, "scanned/app", &image, 2, &[]).await;
    let findings = async || {
        client
            .json("/api/v1/findings/scanned/app:v1")
            .await
            .unwrap()
            .to_string()
    };
    assert!(findings().await.contains("CVE-1"));

    strict.state().findings = finding("CVE-2");
    strict.state().updated = "today";
    eventually("the rescan updates the findings", TIMEOUT, || async {
        findings().await.contains("CVE-2").then_some(())
    })
    .await;
    wait_for_status(&client, "strict", |status| status["queued"] == 0).await;
    assert_eq!(
        wait_for_reports(&client, "scanned/app", &image, 2, &[]).await,
        first
    );

    lax.state().findings = finding("CVE-3");
    let events = next_event(&client).await;
    let finalized = roadstead(&cluster, &["upgrade", "finalize"]);
    assert!(finalized.status.success(), "{}", output_text(&finalized));
    wait_for_reports(&client, "scanned/app", &image, 2, &first).await;
    let both = findings().await;
    assert!(both.contains("CVE-2") && both.contains("CVE-3"), "{both}");
    assert_eq!(next_event(&client).await, events);
}
