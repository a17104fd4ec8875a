//! The state that a runbook leaves behind, and the hints on the way.

use std::io::Write;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use crate::harness::client::Image;
use crate::harness::commands::{command, output_text, run_async};
use crate::harness::fleet::{Fleet, TIMEOUT, TOKEN};
use crate::harness::wait::eventually;

async fn offline(line: &str) {
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    assert!(output.status.success(), "{}", output_text(&output));
}

async fn prints(fleet: &Fleet, i: usize, line: &str, text: &str) {
    eventually(text, TIMEOUT, || async {
        let output = output_text(&fleet.run_as(TOKEN, i, line).await);
        println!("{output}");
        output.contains(text).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_awaited_region_holds_pushes_and_joins_after_a_recovery() {
    let mut fleet = Fleet::new(&[0, 1, 2], false);
    (0..3).for_each(|i| fleet.start(i));
    fleet.has_regions(0, 3).await;
    fleet
        .run(
            0,
            "policy set app regions=r1,r2 ack=2 copies=2 on-unmet=hold",
        )
        .await;
    fleet.lose_volume(2);
    fleet.run(0, "region replace r2 --yes").await;
    prints(&fleet, 0, "risk", "pushes to app fail now").await;
    assert_eq!(
        fleet
            .client(1)
            .push("app", "v1", &Image::small("v1"))
            .await
            .unwrap(),
        503
    );

    fleet.lose_volume(1);
    fleet.nodes.clear();
    offline(&format!(
        "recover --lost r1,r2 --yes --data-dir {}",
        fleet.path("r0").display()
    ))
    .await;
    (0..3).for_each(|i| fleet.start(i));
    fleet.has_regions(0, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_asks_first_and_a_learner_rejoins_as_one() {
    let mut fleet = Fleet::new(&[0, 1], false);
    fleet.env[1].push(("ROADSTEAD_NODE__ROLE".into(), "learner".into()));
    (0..2).for_each(|i| fleet.start(i));
    fleet.has_regions(0, 2).await;
    let line = format!(
        "{:?} region remove r1 --data-dir {:?}",
        command(&[]).get_program(),
        fleet.path("r0")
    );
    let mut terminal = Command::new("script")
        .args(["-qec", &line, "/dev/null"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    terminal.stdin.as_mut().unwrap().write_all(b"n\n").unwrap();
    let declined = terminal.wait_with_output().unwrap();
    assert!(output_text(&declined).contains("Remove r1?"));
    fleet.has_regions(0, 2).await;

    // A server that never responds gets only the first request of a command.
    let frozen = TcpListener::bind("127.0.0.1:0").unwrap();
    offline(&format!(
        "region remove r1 --token {TOKEN} --server http://{},http://{}",
        frozen.local_addr().unwrap(),
        fleet.ports[0].registry
    ))
    .await;
    frozen.set_nonblocking(true).unwrap();
    assert_eq!(frozen.incoming().take_while(Result::is_ok).count(), 1);

    fleet.lose_volume(1);
    prints(&fleet, 0, "region add r1", "start the node of r1").await;
    fleet.start(1);
    fleet.has_regions(0, 2).await;
    prints(&fleet, 0, "region list", "learner").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_uses_the_configuration_and_notices_the_old_cluster() {
    let (mut old, mut new) = (Fleet::new(&[0], false), Fleet::new(&[0], false));
    let (image, backup) = (Image::small("v1"), old.path("backup").display().to_string());
    old.start(0);
    old.has_regions(0, 1).await;
    assert_eq!(old.client(0).push("app", "v1", &image).await.unwrap(), 201);
    old.run(0, &format!("backup create {backup}")).await;
    old.nodes.clear();

    new.write("secret", "the-join-secret-of-32-characters");
    let config = std::fs::read_to_string(new.path("config"))
        .unwrap()
        .replace(
            "[raft]",
            &format!("join_secret_file = {:?}\n[raft]", new.path("secret")),
        );
    new.write(
        "config",
        &format!(
            "{config}\n[node]\nregion = 'r0'\ndata_dir = {:?}\n[peer]\nlisten = \
             '{}'\n[blobs]\nstore = {:?}",
            new.path("r0"),
            new.ports[0].peer,
            new.path("volume")
        ),
    );
    std::fs::create_dir(new.path("volume")).unwrap();
    offline(&format!(
        "backup restore {backup} --config {}",
        new.path("config").display()
    ))
    .await;
    new.start(0);
    new.has_regions(0, 1).await;
    new.client(0).pull("app", "v1", &image).await.unwrap();
    old.start(0);
    prints(
        &new,
        0,
        "status",
        "the cluster from before the restore is running",
    )
    .await;
}
