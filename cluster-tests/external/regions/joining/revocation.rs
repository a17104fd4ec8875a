//! Tests canceled joins and restored nodes with the built-in CA.

use super::machines::Machines;
use super::{TIMEOUT, client};
use crate::harness::client::Image;
use crate::harness::commands::output_text;
use crate::harness::wait::eventually;

#[tokio::test(flavor = "multi_thread")]
async fn canceled_node_cannot_join_with_its_certificate() {
    let mut machines = Machines::new(2, &[]);
    machines.bootstrap();
    machines.wait_voters(0, 1).await;
    let right = machines.join_command(0, 1);
    let mut wrong = right.clone();
    let advertise = wrong
        .iter()
        .position(|arg| arg == "--peer-advertise")
        .unwrap();
    wrong[advertise + 1] = format!("{}:5011", machines.ip(1));
    machines.start(1, &wrong);
    eventually("the join is listed as pending", TIMEOUT, || async {
        let has_file = machines.data_dir(1).join("peer/cert.pem").exists();
        (has_file
            && machines
                .must(0, &["region", "list"])
                .contains("its node has a certificate"))
        .then_some(())
    })
    .await;
    machines.kill(1);
    let canceled = machines.must(0, &["region", "cancel-add", "r2"]);
    assert!(canceled.contains("r2: 1"), "{canceled}");

    let output = machines.run(1, &right.iter().map(String::as_str).collect::<Vec<_>>());
    let text = output_text(&output);
    assert!(
        output.status.code() == Some(2) && text.contains("was revoked"),
        "{text}"
    );
    assert!(!machines.must(0, &["region", "list"]).contains("r2"));
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_node_yields_to_a_quorum_that_lists_its_address() {
    let mut machines = Machines::new(3, &[]);
    let mut commands = vec![machines.bootstrap()];
    machines.wait_voters(0, 1).await;
    for i in 1..3 {
        commands.push(machines.join_command(0, i));
        machines.start(i, &commands[i]);
        machines.wait_voters(i, i + 1).await;
    }
    let [backup, first, dir] = [
        machines.dir().join("backup"),
        machines.data_dir(0),
        machines.data_dir(2),
    ]
    .map(|path| path.display().to_string());
    machines.must(0, &["backup", "create", &backup, "--data-dir", &first]);
    (0..3).for_each(|i| machines.kill(i));
    std::fs::remove_dir_all(&dir).unwrap();
    let peer = machines.peer(2);
    machines.must(
        2,
        &[
            "backup",
            "restore",
            &backup,
            "--data-dir",
            &dir,
            "--region",
            "r3",
            "--peer-advertise",
            &peer,
        ],
    );
    // The last two arguments are the old join token.
    machines.start(2, &commands[2][..commands[2].len() - 2]);
    machines.wait_voters(2, 1).await;
    for region in ["r1", "r2"] {
        machines.must(2, &["region", "cancel-add", region, "--data-dir", &dir]);
    }

    machines.start(0, &commands[0]);
    let status = eventually("the leftover node is reported", TIMEOUT, || async {
        let status = machines.status(2).await?;
        status["warnings"]
            .to_string()
            .contains("another lineage")
            .then_some(status)
    })
    .await;
    assert_eq!(status["healthy"], true, "{status}");
    machines.start(1, &commands[1]);
    let restored = client(&machines, 2);
    eventually(
        "the restored node fails its health check",
        TIMEOUT,
        || async { (restored.get("/healthz?for=fresh").await.ok()?.status() == 503).then_some(()) },
    )
    .await;
    let pushed = restored.push("team/app", "v1", &Image::small("v1")).await;
    assert_eq!(pushed.unwrap(), 503);
}
