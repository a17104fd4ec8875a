//! Importing from a mock of Quay (`endpoints/v2`). Its catalog sends no challenge and is empty for
//! anonymous clients, its token server has no catalog scope, and it chooses its own page size.

use std::io::Write;
use std::process::Stdio;

use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::hosted::image;
use crate::harness::images::run;
use crate::harness::migration::{KillOnDrop, TRANSFER_TIMEOUT};
use crate::harness::quay::start_quay;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn private_quay_repositories_require_login() {
    let (quay, cluster) = (start_quay().await, Cluster::start(1).await);
    let import = |extra_args: &[&str]| {
        let mut import = command(&["import", &quay, "--server", &cluster.servers()]);
        import.args(extra_args).env("DOCKER_CONFIG", cluster.dir());
        import
    };
    let output = output_text(&run(&mut import(&[])));
    assert!(output.contains("no repositories were found"), "{output}");
    let robot = || import(&["--registry-user", "acme+mover", "-o", "json"]);
    let refused = run(robot().env("ROADSTEAD_REGISTRY_PASSWORD", "wrong"));
    assert!(
        !refused.status.success() && output_text(&refused).contains("401"),
        "{}",
        output_text(&refused)
    );

    let mut again = robot();
    again.args(["--registry-password-stdin", "--every", "200ms"]);
    let mut process = KillOnDrop(
        again
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    process
        .0
        .stdin
        .take()
        .unwrap()
        .write_all(b"secret\n")
        .unwrap();
    eventually(
        "the second pass reuses the password",
        TRANSFER_TIMEOUT,
        || async {
            let output = cluster.client(0).json("/api/v1/transfers").await?;
            (output["transfers"][0]["report"]["same"] == 9).then_some(())
        },
    )
    .await;
    drop(process);
    cluster
        .client(0)
        .pull("acme/web", "v3", &image())
        .await
        .unwrap();
}
