//! Each way to stop clients raises an alert and appears in `status`. Planned work raises no critical alert.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::json;

use super::{FAST_STATUS, Prometheus, TIMEOUT};
use crate::harness::admin::{call, expect_ok, put_policy};
use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, run_async};
use crate::harness::flaky::{Fault, Flaky};
use crate::harness::keyless::{artifact, fixture, push_signed, signer};
use crate::harness::mock_upstream::MockUpstream;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;

#[derive(Clone, Copy, Debug)]
enum Break {
    Robot,
    Certificate,
    Renewal,
    Witness,
    StaleLogins,
    Root,
    Disk,
    Bucket,
    Upstream,
}

/// Each fault, with the alerts that fire, of which only the last may page, the cause in the metrics, and parts of `status`.
const CASES: [(Break, &str, &str, [&str; 2]); 9] = [
    (
        Break::Robot,
        "CredentialsRejected",
        "credentials",
        ["credentials of ci that recently worked", "pulls yes"],
    ),
    (
        Break::Certificate,
        "RequestsBlocked",
        "certificate",
        ["has expired", "pushes no  pulls no"],
    ),
    (
        Break::Renewal,
        "CertificateFilesWrong",
        "certificate_files",
        ["does not cover registry.example.com", "pulls yes"],
    ),
    (
        Break::Witness,
        "NoPushes",
        "ack",
        ["`ack` policy", "pushes no  pulls yes"],
    ),
    (
        Break::StaleLogins,
        "RequestsBlocked",
        "auth_max_stale",
        ["registry.auth_max_stale", "pulls degraded"],
    ),
    (
        Break::Root,
        "TrustedRootOutdated",
        "trusted_root",
        ["trusted root of signer release", "pulls yes"],
    ),
    (
        Break::Disk,
        "NoPushes",
        "full_disk",
        ["is full", "pushes no"],
    ),
    (
        Break::Bucket,
        "StoreFailing",
        "bucket",
        ["bucket of region r1 is failing", "pushes no"],
    ),
    (
        Break::Upstream,
        "UpstreamFailing ErrorBudgetBurning",
        "upstream",
        ["cached images are still served", "pushes yes"],
    ),
];

/// Runs a command through the admin socket of r1, which needs neither a login nor a certificate.
async fn cli(cluster: &Cluster, line: &str) -> std::process::Output {
    let line = format!("{line} --data-dir {}", cluster.data_dir(0).display());
    run_async(&Vec::from_iter(line.split(' '))).await
}

async fn expect_status(cluster: &Cluster, text: &str) {
    eventually(&format!("status says {text}"), TIMEOUT, || async {
        output_text(&cli(cluster, "status").await)
            .contains(text)
            .then_some(())
    })
    .await;
}

async fn restart_with(cluster: &mut Cluster, env: &[(&str, &str)]) {
    cluster.stop(0);
    env.iter()
        .for_each(|(name, value)| cluster.set_env(name, value));
    cluster.run(0);
    expect_status(cluster, "leader r1").await;
}

/// Writes a certificate for `name` and the node's address, which is valid for `seconds` more.
fn write_certificate(cluster: &Cluster, name: &str, seconds: u64) {
    let address = cluster.registry(0).split(':').next().unwrap().to_owned();
    let mut params = rcgen::CertificateParams::new([name.to_owned(), address]).unwrap();
    params.not_after = (SystemTime::now() + Duration::from_secs(seconds)).into();
    let key = rcgen::KeyPair::generate().unwrap();
    std::fs::write(cluster.dir().join("key"), key.serialize_pem()).unwrap();
    std::fs::write(
        cluster.dir().join("cert"),
        params.self_signed(&key).unwrap().pem(),
    )
    .unwrap();
}

async fn expect_announcement(cluster: &Cluster, prometheus: &Prometheus, client: &Client) {
    prometheus.wait_until_firing(&["RoadsteadExpiring"]).await;
    expect_status(cluster, " expires in ").await;
    assert!(cli(cluster, "status --check").await.status.success());
    assert_eq!(
        client.manifest("team/app", "v1").await.unwrap().status(),
        200
    );
}

async fn check((fault, alerts, cause, texts): (Break, &str, &str, [&str; 2])) {
    let mut bucket = None;
    let mut cluster = match fault {
        Break::Robot => Cluster::start_with_accounts(1, &[FAST_STATUS]).await,
        Break::Witness => Cluster::start_with_witness(2).await,
        Break::StaleLogins => {
            Cluster::start_with_accounts(2, &[("ROADSTEAD_REGISTRY__AUTH_MAX_STALE", "5s")]).await
        }
        Break::Bucket => {
            let store = TestObjectStore::s3().await;
            let flaky = Flaky::transparent(&store).await;
            let settings = store.settings_through("r1", flaky.address);
            bucket = Some((flaky, store));
            Cluster::start_each(&[settings], &[]).await
        }
        _ => Cluster::start(1).await,
    };
    let (mut client, prometheus) = (cluster.client(0), Prometheus::start(&cluster, ""));
    push_signed(&client, "team/app", &artifact("image"), &artifact("bundle")).await;
    match fault {
        Break::Robot => {
            let robot = expect_success(
                &cli(
                    &cluster,
                    "robot create ci --grant *:pull --expires 90d -o json",
                )
                .await,
            );
            client = client.logged_in("ci", robot["secret"].as_str().unwrap());
            let ahead = (90 * 86_400 - 40).to_string();
            restart_with(&mut cluster, &[("ROADSTEAD_TEST__CLOCK_AHEAD", &ahead)]).await;
            assert_eq!(
                cluster.status(0).await.unwrap()["expiries"],
                json!([]),
                "the account is unused"
            );
            client.manifest("team/app", "v1").await.unwrap();
            expect_announcement(&cluster, &prometheus, &client).await;
        }
        Break::Certificate | Break::Renewal => {
            write_certificate(
                &cluster,
                "registry.example.com",
                if matches!(fault, Break::Renewal) {
                    9000
                } else {
                    40
                },
            );
            let [cert, key] =
                ["cert", "key"].map(|name| cluster.dir().join(name).display().to_string());
            let env = [
                ("ROADSTEAD_REGISTRY__CERT", cert.as_str()),
                ("ROADSTEAD_REGISTRY__KEY", &key),
                (
                    "ROADSTEAD_REGISTRY__EXTERNAL_URLS",
                    "https://registry.example.com",
                ),
            ];
            restart_with(&mut cluster, &env).await;
            expect_announcement(&cluster, &prometheus, &cluster.client(0)).await;
            client = cluster.client(0);
            if matches!(fault, Break::Renewal) {
                write_certificate(&cluster, "other.example.com", 9000);
            }
        }
        Break::Witness | Break::StaleLogins => cluster.kill(1),
        Break::Root => {
            let mut outdated = signer();
            outdated["trusted_root"] = fixture("other root");
            expect_ok(call(&client, Method::PUT, "/api/v1/signers/release", &outdated).await);
            put_policy(&client, "team", json!({"unsigned": "refuse"})).await;
        }
        Break::Disk => {
            restart_with(
                &mut cluster,
                &[("ROADSTEAD_TEST__RESERVE", "1000000000000000")],
            )
            .await
        }
        Break::Bucket => bucket
            .as_ref()
            .unwrap()
            .0
            .inject(Fault::Forbidden, |_, _| true),
        Break::Upstream => {
            let upstream = MockUpstream::in_front_of(&cluster.registry(0)).await;
            expect_success(
                &cli(
                    &cluster,
                    &format!("upstream add hub {} -o json", upstream.url()),
                )
                .await,
            );
        }
    }
    let works = async || match fault {
        Break::Witness | Break::Disk | Break::Bucket => client
            .push("team/app", "v2", &Image::small("new"))
            .await
            .is_ok_and(|it| it == 201),
        // A pull can still reach the upstream while it stops, and must not fill the cache.
        Break::Upstream => client
            .manifest("hub/team/absent", "v1")
            .await
            .is_ok_and(|it| it.status() == 200),
        _ => client
            .manifest("team/app", "v1")
            .await
            .is_ok_and(|it| it.status() == 200),
    };
    eventually(&format!("{fault:?} fires {alerts}"), TIMEOUT, || async {
        // A connection that is already open would outlive its certificate.
        if !matches!(fault, Break::Certificate | Break::Renewal | Break::Witness) {
            works().await;
        }
        let firing = prometheus.firing().await?;
        let cause = cluster
            .metric(
                0,
                &format!("roadstead_serving_problem{{cause=\"{cause}\"}}"),
            )
            .await;
        (cause == 1.0
            && alerts
                .split(' ')
                .all(|it| firing.contains(&format!("Roadstead{it}"))))
        .then_some(())
    })
    .await;
    if !matches!(fault, Break::Renewal | Break::Root) {
        let page = format!("Roadstead{}", alerts.rsplit(' ').next().unwrap());
        eventually(&format!("{fault:?} pages as {page}"), TIMEOUT, || async {
            if matches!(fault, Break::Robot) {
                works().await;
            }
            prometheus
                .fired("critical")
                .await
                .contains(&page)
                .then_some(())
        })
        .await;
    }
    for text in texts {
        expect_status(&cluster, text).await;
    }
    assert_eq!(works().await, matches!(fault, Break::Renewal), "{fault:?}");
    let ready = reqwest::get(format!("http://{}/readyz", cluster.ops(0)))
        .await
        .unwrap();
    assert_eq!(ready.status(), 200, "{fault:?}");
    if matches!(fault, Break::Certificate | Break::StaleLogins) {
        assert!(
            output_text(&cli(&cluster, "risk").await)
                .contains(&format!("pulls from region r1 fail now ({cause})"))
        );
    }
    if matches!(fault, Break::Robot) {
        expect_success(&cli(&cluster, "robot extend ci --expires 10d -o json").await);
        assert!(works().await);
        assert!(!output_text(&cli(&cluster, "status").await).contains(" ci "));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_way_to_stop_clients_has_an_alert_and_a_status() {
    let mut cases = stream::iter(CASES)
        .map(|case| {
            let runtime = tokio::runtime::Handle::current();
            tokio::task::spawn_blocking(move || runtime.block_on(check(case)))
        })
        .buffer_unordered(4);
    while let Some(result) = cases.next().await {
        result.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn drills_restarts_probes_and_logins_raise_no_critical_alert() {
    let mut cluster =
        Cluster::start_with_accounts(3, &[("ROADSTEAD_DRILLS__ENABLED", "true")]).await;
    let (prometheus, image) = (Prometheus::start(&cluster, "0"), Image::small("app"));
    cluster
        .client(0)
        .push("team/app", "v1", &image)
        .await
        .unwrap();
    let robot = expect_success(&cli(&cluster, "robot create drills --grant *:admin -o json").await);
    let clients = [0, 1, 2].map(|i| cluster.client(i));
    let mut traffic = tokio::task::JoinSet::new();
    traffic.spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(100));
        for admin in clients.iter().cycle() {
            pace.tick().await;
            for client in [
                admin.clone(),
                admin.anonymous(),
                admin.logged_in("drills", "rst_guess"),
            ] {
                for path in [
                    "/token",
                    "/v2/team/app/manifests/v1",
                    "/v2/team/app/manifests/none",
                ] {
                    let _ = client.get(path).await;
                }
            }
        }
    });
    for scenario in ["partition", "stalled-disk"] {
        cluster.wait_healthy(TIMEOUT).await;
        let (servers, secret) = (cluster.servers(), robot["secret"].as_str().unwrap());
        let line = format!(
            "drill run {scenario} --region r3 --confirm r3 --for 45s --server {servers} --token {secret} -o json"
        );
        expect_success(&run_async(&Vec::from_iter(line.split(' '))).await);
    }
    for i in 0..3 {
        cluster.stop(i);
        cluster.run(i);
        cluster.wait_healthy(TIMEOUT).await;
    }
    traffic.abort_all();
    assert!(!prometheus.fired("warning").await.is_empty());
    assert_eq!(prometheus.fired("critical").await, BTreeSet::new());
}
