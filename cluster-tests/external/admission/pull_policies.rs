//! Both pull policies with real cosign and podman, while each of three regions is down in turn.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use reqwest::Method;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::harness::admin::{call, expect_ok, put_policy, token};
use crate::harness::client::Client;
use crate::harness::cluster::Cluster;
use crate::harness::images::run_checked;
use crate::harness::layouts::Layout;
use crate::harness::scanner::{Adapter, pull};
use crate::harness::tools::{Crane, Engine, Tool, go_command};
use crate::harness::user::User;
use crate::harness::wait::eventually;

const APP: &str = "team/app";
const VULNERABILITY: &str = "CVE-2026-7";
const PODMAN: Engine = Engine("podman");
/// From the acknowledgment of the signature until every running region serves the image.
const PULLABLE_WITHIN: Duration = Duration::from_secs(20);
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn cosign(keys: &Path) -> Command {
    let mut command = go_command("cosign");
    command.current_dir(keys).env("COSIGN_PASSWORD", "");
    command
}

fn sign(keys: &Path, host: &str, image: &Layout, as_bundle: bool) {
    run_checked(
        cosign(keys)
            .args(["sign", "--yes", "--key=cosign.key", "--allow-http-registry"])
            .args(["--tlog-upload=false", "--use-signing-config=false"])
            .arg(format!("--new-bundle-format={as_bundle}"))
            .arg(format!("{host}/{APP}@{}", image.top.digest)),
    );
}

/// Polls `references` in every region forever, and panics if one is served.
async fn assert_never_served(clients: Vec<Client>, references: Vec<String>) {
    let mut polls = tokio::time::interval(POLL_INTERVAL);
    polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        polls.tick().await;
        for client in &clients {
            for reference in &references {
                let (status, _, body) = pull(client, APP, reference).await;
                assert!(!status.is_success(), "{reference} was served: {body}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_signed_and_clean_images_are_pulled_while_any_region_is_down() {
    let mut cluster = Cluster::start_with_accounts(3, &[]).await;
    let (admin, adapter) = (cluster.client(0), Adapter::start().await);
    let dir = tempfile::tempdir().unwrap();
    let keys = dir.path();
    run_checked(cosign(keys).arg("generate-key-pair"));
    let key = std::fs::read_to_string(keys.join("cosign.pub")).unwrap();
    let ci_secret = token(&admin, "ci", &["team/*:pull,push"]).await;
    let deploy_secret = token(&admin, "deploy", &["team/*:pull"]).await;
    let scanner = json!({"url": adapter.url});
    expect_ok(call(&admin, Method::PUT, "/api/v1/scanners/mock", &scanner).await);
    let settings = json!({"signed-by": key, "unsigned": "refuse", "findings": "high"});
    put_policy(&admin, "team", settings).await;

    for down in 0..3 {
        let tags = ["good", "unsigned", "vulnerable"].map(|name| format!("{name}-{down}"));
        let images = tags
            .each_ref()
            .map(|tag| Layout::new(keys, tag, &["amd64"], &[1000]));
        let [good, unsigned, vulnerable] = &images;
        let layer: &'static str = vulnerable.images[0].blobs[1].digest.clone().leak();
        let finding = json!({"id": VULNERABILITY, "package": "ssl", "version": "1.0", "severity": "Critical"});
        adapter.state().findings.push((layer, finding));

        cluster.kill(down);
        let running = [(down + 1) % 3, (down + 2) % 3];
        let [push_host, pull_host] = running.map(|i| cluster.registry(i));
        let clients = running.map(|i| cluster.client(i).logged_in("deploy", &deploy_secret));
        let forbidden = [
            &tags[1],
            &tags[2],
            &unsigned.top.digest,
            &vulnerable.top.digest,
        ];
        let forbidden = forbidden.map(String::clone).to_vec();
        let mut watcher = JoinSet::new();
        watcher.spawn(assert_never_served(clients.to_vec(), forbidden));

        User::with_credentials(&push_host, "ci", &ci_secret).run_as(|| {
            // crane preserves digests, so the test knows them before the push.
            for (tag, image) in tags.iter().zip(&images) {
                Crane
                    .push(image, &format!("{push_host}/{APP}:{tag}"))
                    .unwrap();
            }
            sign(keys, &push_host, vulnerable, down == 1);
            sign(keys, &push_host, good, down != 1);
        });
        let signed_at = Instant::now();
        for client in &clients {
            let remaining = PULLABLE_WITHIN.saturating_sub(signed_at.elapsed());
            eventually("the good image is pullable", remaining, || async {
                (pull(client, APP, &tags[0]).await.0 == 200).then_some(())
            })
            .await;
        }
        println!(
            "{} down: pullable after {:?}",
            cluster.name(down),
            signed_at.elapsed()
        );
        eventually("the vulnerability is reported", TIMEOUT, || async {
            let (_, _, body) = pull(&clients[1], APP, &tags[2]).await;
            body.contains(VULNERABILITY).then_some(())
        })
        .await;
        User::with_credentials(&pull_host, "deploy", &deploy_secret).run_as(|| {
            let pull =
                |i: usize| PODMAN.pull(&format!("{pull_host}/{APP}:{}", tags[i]), &images[i]);
            pull(0).unwrap();
            for (i, reason) in [(1, "is not signed"), (2, VULNERABILITY)] {
                let error = pull(i).unwrap_err();
                assert!(error.contains(reason), "{error}");
            }
        });
        watcher.abort_all();
        let error = watcher.join_next().await.unwrap().unwrap_err();
        assert!(error.is_cancelled(), "{error}");

        cluster.run(down);
        cluster.wait_ready(TIMEOUT).await;
    }
}
