//! The response to a compromised image, with real containerd.

use std::time::Duration;

use serde_json::json;

use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{expect_success, output_text, roadstead};
use crate::harness::containerd::Containerd;
use crate::harness::issuer::Issuer;
use crate::harness::layouts::Layout;
use crate::harness::tools::{Skopeo, Tool};
use crate::harness::user::User;
use crate::harness::wait::eventually;

const SUBJECT: &str = "system:serviceaccount:shop:web";
const TIMEOUT: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn a_block_reaches_every_region_and_the_records_name_the_pod() {
    let (origin, mut cluster, issuer, containerd) = tokio::join!(
        Cluster::start(1),
        Cluster::start_with_accounts(3, &[]),
        Issuer::start(),
        Containerd::start()
    );
    let [image, fixed] =
        ["bad", "fixed"].map(|name| Layout::new(origin.dir(), name, &["amd64", "arm64"], &[1000]));
    Skopeo
        .push(&image, &format!("{}/app:v1", origin.registry(0)))
        .unwrap();
    let run = |cluster: &Cluster, line: &str| {
        roadstead(
            cluster,
            &Vec::from_iter(format!("{line} -o json --user admin:{ADMIN_PASSWORD}").split(' ')),
        )
    };
    expect_success(&run(
        &cluster,
        &format!("upstream add hub http://{}", origin.registry(0)),
    ));
    expect_success(&run(
        &cluster,
        &format!(
            "ci add pods --issuer {} --audience registry.acme --claim sub={SUBJECT} --grant hub/*:pull",
            issuer.url
        ),
    ));
    let hosts = [0, 1, 2].map(|region| cluster.registry(region));
    let pull = |region: usize, reference: &str| {
        let token = issuer.token(|claims| claims["sub"] = json!(SUBJECT));
        User::with_credentials(&hosts[region], "oidc", &token)
            .run_as(|| containerd.pull(&format!("{}/hub/app{reference}", hosts[region]), &image))
    };
    let push = |image| {
        User::with_credentials(&hosts[1], "admin", ADMIN_PASSWORD)
            .run_as(|| containerd.push(image, &format!("{}/own:v1", hosts[1])))
    };
    let digest = &image.top.digest;
    let expect_blocked = |region| {
        for reference in [
            ":v1".to_owned(),
            format!("@{digest}"),
            format!("@{}", image.images[0].manifest.digest),
        ] {
            let error = pull(region, &reference).unwrap_err();
            assert!(error.contains("403 Forbidden"), "{error}");
        }
    };
    (0..3).for_each(|region| pull(region, ":v1").unwrap());
    push(&image).unwrap();

    // The command tries this region first.
    cluster.partition(0);
    let block = format!("image block {digest} --reason INC-1 --yes");
    let output = run(&cluster, &block);
    assert!(
        output.status.code() == Some(1) && output_text(&output).contains("\"r1 did not confirm"),
        "{}",
        output_text(&output)
    );
    (1..3).for_each(expect_blocked);
    let partial = cluster
        .client(1)
        .json("/api/v1/pulls/hub/app:v1")
        .await
        .unwrap();
    let gap = partial["gaps"][0].as_str().unwrap();
    assert!(
        gap.starts_with("r1") && gap.contains("did not respond"),
        "{gap}"
    );
    cluster.heal();
    eventually("every region has the block", TIMEOUT, || async {
        run(&cluster, "image blocks").status.success().then_some(())
    })
    .await;
    expect_blocked(0);

    cluster.stop(0);
    cluster.run(0);
    cluster.wait_healthy(TIMEOUT).await;
    expect_blocked(0);
    let found = expect_success(&run(&cluster, "image pulls hub/app:v1 --since 30d"));
    let rows = found["pulls"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|row| row["count"] != 0);
    let rows = Vec::from_iter(
        rows.map(|row| json!([row["region"], row["account"], row["subject"], row["count"]])),
    );
    assert_eq!(
        rows,
        ["r3", "r2", "r1"].map(|region| json!([region, "pods", SUBJECT, 1]))
    );
    assert!(!found["gaps"].to_string().contains("crash"), "{found}");

    push(&fixed).unwrap();
    expect_success(&run(&cluster, &format!("image unblock {digest}")));
    pull(0, ":v1").unwrap();
}
