//! Tests `roadstead recover` after the permanent loss of a majority. Every acknowledged image is
//! either recovered or reported as incomplete, and the lost nodes can never rejoin.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Output;

use rustix::process::{Pid, Signal, kill_process};

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, expect_success, output_text, roadstead};
use crate::harness::recovery::{
    RECOVERY_TIMEOUT, REPOSITORY, apply, collect, give_up_lost_regions, image, path_str, plan,
    recover, report_line, wait_until_writable,
};
use crate::harness::wait::eventually;

#[track_caller]
fn assert_rejected(output: &Output, reason: &str) {
    assert_eq!(output.status.code(), Some(2), "{}", output_text(output));
    assert!(
        output_text(output).contains(reason),
        "{reason} in {}",
        output_text(output)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovery_accounts_for_every_image_and_fences_lost_nodes() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let survivor = (leader + 1) % 3;
    let dead = [leader, (leader + 2) % 3];
    let mut images = Vec::new();
    for n in 0..8 {
        let (image, tag) = (image(n), format!("v{n}"));
        let client = cluster.client(dead[usize::try_from(n % 2).unwrap()]);
        assert_eq!(client.push(REPOSITORY, &tag, &image).await.unwrap(), 201);
        images.push((tag, image));
    }
    dead.iter().for_each(|i| cluster.kill(*i));
    cluster.kill(survivor);

    let started = std::time::Instant::now();
    let collected = collect(&cluster, survivor, "collected").await;
    let lost = dead.map(|i| cluster.name(i).to_owned()).join(",");
    let (dir, planned) = plan(&cluster, &[&collected], &lost, "plan").await;
    let planned = expect_success(&planned);
    assert_eq!(planned["first"]["region"], cluster.name(survivor));
    let applied = expect_success(&apply(&cluster, &dir, survivor).await);
    let list = applied["images"]["list"].as_str().unwrap();
    let list = std::fs::read_to_string(list).unwrap();
    let awaited = applied["awaited_regions"].as_array().unwrap();
    assert_eq!(awaited.len(), 2, "{applied}");
    cluster.run(survivor);
    give_up_lost_regions(&cluster, survivor).await;
    wait_until_writable(&cluster, survivor).await;
    println!(
        "writable {:?} after recover collect began",
        started.elapsed()
    );

    let mut complete = 0;
    for (tag, image) in &images {
        let line = report_line(&list, image);
        if line.starts_with("complete ") {
            complete += 1;
            let pulled = cluster.client(survivor).pull(REPOSITORY, tag, image).await;
            pulled.unwrap_or_else(|reason| panic!("{line}: {reason}"));
        } else {
            assert!(line.contains(" missing sha256:"), "{line}");
        }
    }
    println!(
        "{complete} of {} images complete, the others named",
        images.len()
    );
    let later_image = Image::small("afterwards");
    let pushed = cluster
        .client(survivor)
        .push(REPOSITORY, "more", &later_image)
        .await;
    assert_eq!(pushed.unwrap(), 201);

    // Restart both, because together they form a majority of the old cluster and could continue it.
    cluster.allow_error("removed");
    dead.iter().for_each(|i| cluster.run(*i));
    for i in dead {
        let status = cluster.wait_for_exit(i, RECOVERY_TIMEOUT).await;
        assert_eq!(status.code(), Some(2), "{}", cluster.name(i));
        let log = std::fs::read_to_string(cluster.log_file(i)).unwrap();
        assert!(log.contains("permanently removed"), "{log}");
        assert!(
            log.contains("roadstead recover export") && !log.contains("region add"),
            "no recovery instructions in\n{log}"
        );
        cluster.run(i);
        let again = cluster.wait_for_exit(i, RECOVERY_TIMEOUT).await;
        assert_eq!(again.code(), Some(2), "the node must refuse to restart");
    }
    let status = cluster.status(survivor).await.unwrap();
    assert_eq!(status["lineage"], applied["lineage"]);
    assert_eq!(status["regions"].as_array().unwrap().len(), 1, "{status}");
    cluster
        .client(survivor)
        .pull(REPOSITORY, "more", &later_image)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn newest_survivor_leads_recovery_and_others_adopt_blobs() {
    let mut cluster = Cluster::start(5).await;
    // Replicate to every region, so that there are blobs to adopt.
    let set = roadstead(&cluster, &["policy", "set", "*", "copies=5"]);
    assert!(set.status.success(), "{}", output_text(&set));
    let before = image(1);
    let pushed = cluster.client(0).push(REPOSITORY, "before", &before).await;
    assert_eq!(pushed.unwrap(), 201);
    cluster.wait_healthy(RECOVERY_TIMEOUT).await;
    // One survivor falls behind while the others accept a push.
    cluster.kill(4);
    let after = image(2);
    let pushed = cluster.client(3).push(REPOSITORY, "after", &after).await;
    assert_eq!(pushed.unwrap(), 201);
    cluster.wait_ready(RECOVERY_TIMEOUT).await;
    (0..4).for_each(|i| cluster.kill(i));

    let newest = collect(&cluster, 3, "newest").await;
    let behind = collect(&cluster, 4, "behind").await;
    let from = [behind.as_path(), newest.as_path()];
    let (dir, planned) = plan(&cluster, &from, "r1,r2,r3", "plan").await;
    let warning = "the cluster will await r1, r2, r3, r5; pushes to * wait";
    assert!(
        output_text(&planned).contains(warning),
        "{}",
        output_text(&planned)
    );
    let planned = expect_success(&planned);
    assert_eq!(planned["newest"], "r4", "{planned}");
    assert_eq!(planned["first"]["region"], "r4", "{planned}");
    let first = expect_success(&apply(&cluster, &dir, 3).await);
    assert_eq!(first["is_first"], true);
    let other = expect_success(&apply(&cluster, &dir, 4).await);
    assert_eq!(other["is_first"], false);
    cluster.run(3);
    let awaits_only_the_survivor = async |cluster: &Cluster| {
        eventually("only the survivor is awaited", RECOVERY_TIMEOUT, || async {
            let list = cluster.client(3).json("/api/v1/regions").await?;
            let awaited = serde_json::json!(["r5"]);
            (list["awaited"] == awaited && list["survivors"] == awaited).then_some(())
        })
        .await;
    };
    assert_eq!(
        first["awaited_regions"],
        serde_json::json!(["r1", "r2", "r3", "r5"])
    );
    give_up_lost_regions(&cluster, 3).await;
    awaits_only_the_survivor(&cluster).await;
    assert_rejected(
        &roadstead(&cluster, &["region", "cancel-add", "r5"]),
        "`--yes`",
    );

    // A further recovery does not forget it.
    cluster.add_stopped("r6", "voter").await;
    cluster.set_join(5, "voter", vec![cluster.advertised(3)]);
    cluster.run(5);
    cluster.wait_members(&[3, 5], RECOVERY_TIMEOUT).await;
    [3, 5].into_iter().for_each(|i| cluster.kill(i));
    let data_dir = cluster.data_dir(3);
    let again = recover(&["--lost", "r6", "--yes", "--data-dir", path_str(&data_dir)]).await;
    assert!(
        output_text(&again).contains("will await r5, r6"),
        "{}",
        output_text(&again)
    );
    let first = expect_success(&again);
    cluster.run(3);
    give_up_lost_regions(&cluster, 3).await;
    awaits_only_the_survivor(&cluster).await;
    cluster.run(4);
    cluster.wait_members(&[3, 4], RECOVERY_TIMEOUT).await;
    wait_until_writable(&cluster, 3).await;
    for (tag, image) in [("before", &before), ("after", &after)] {
        for i in [3, 4] {
            let pulled = cluster.client(i).pull(REPOSITORY, tag, image).await;
            pulled.unwrap_or_else(|reason| panic!("{tag} from {}: {reason}", cluster.name(i)));
        }
    }
    let status = cluster.status(4).await.unwrap();
    assert_eq!(status["lineage"], first["lineage"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn recovery_rejects_live_nodes_remaining_quorum_and_stale_state() {
    let mut cluster = Cluster::start(3).await;
    let image = image(1);
    let pushed = cluster.client(0).push(REPOSITORY, "v1", &image).await;
    assert_eq!(pushed.unwrap(), 201);
    let running = cluster.data_dir(0);
    let out = cluster.dir().join("running");
    let in_use = recover(&["collect", path_str(&out), "--data-dir", path_str(&running)]).await;
    assert_rejected(&in_use, "in use");

    cluster.kill(0);
    let one = collect(&cluster, 0, "one").await;
    let (_, still_responding) = plan(&cluster, &[&one], "r2,r3", "answers").await;
    assert_rejected(
        &still_responding,
        "listed as lost are still responding: r2 at",
    );
    let (_, omitted_member) = plan(&cluster, &[&one], "r2", "forgot").await;
    assert_rejected(&omitted_member, "r3 is a member");
    cluster.kill(1);
    let two = collect(&cluster, 1, "two").await;
    cluster.kill(2);
    let (_, majority) = plan(&cluster, &[&one, &two], "r3", "majority").await;
    assert_rejected(&majority, "still form a quorum");

    // The harness proxies still accept connections for stopped nodes, which must not count as live.
    let (dir, planned) = plan(&cluster, &[&one], "r2,r3", "plan").await;
    expect_success(&planned);
    let data_dir = cluster.data_dir(0);
    let unconfirmed = recover(&["apply", path_str(&dir), "--data-dir", path_str(&data_dir)]).await;
    assert_rejected(&unconfirmed, "--i-accept-loss");
    assert_rejected(&apply(&cluster, &dir, 1).await, "is not in the plan");

    // The old cluster resumes with its majority, which makes the collected state outdated.
    cluster.run(0);
    cluster.run(1);
    eventually(
        "two of three regions accept pushes",
        RECOVERY_TIMEOUT,
        || async {
            let health = cluster.client(0).get("/healthz?for=pushes").await.ok()?;
            (health.status() == 200).then_some(())
        },
    )
    .await;
    cluster
        .client(1)
        .pull(REPOSITORY, "v1", &image)
        .await
        .unwrap();
    cluster.kill(0);
    cluster.kill(1);
    assert_rejected(&apply(&cluster, &dir, 0).await, "has run since");
    cluster.run(0);
    cluster.run(1);
    cluster.run(2);
    cluster.wait_ready(RECOVERY_TIMEOUT).await;
    cluster
        .client(2)
        .pull(REPOSITORY, "v1", &image)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_recovery_leaves_no_copy_of_the_metadata() {
    let mut cluster = Cluster::start(2).await;
    (0..2).for_each(|i| cluster.kill(i));
    let dir = cluster.data_dir(0);
    let copies = || {
        let names = std::fs::read_dir(&dir).unwrap().flatten();
        let names = names.map(|entry| entry.file_name().into_string().unwrap());
        Vec::from_iter(names.filter(|name| name.ends_with(".part")))
    };
    for signal in [Signal::INT, Signal::KILL] {
        // The output blocks the command before its prompt if this test is too slow to catch it.
        let (unread, full) = full_socket();
        let mut recover = command(&["recover", "--lost", "r2", "--data-dir", path_str(&dir)]);
        let mut recover = recover.stdout(full).spawn().unwrap();
        let has_copies = || async { (!copies().is_empty()).then_some(()) };
        eventually("the metadata is copied", RECOVERY_TIMEOUT, has_copies).await;
        kill_process(Pid::from_child(&recover), signal).unwrap();
        drop(unread);
        assert!(!recover.wait().unwrap().success());
        assert_eq!(copies().is_empty(), signal == Signal::INT, "{:?}", copies());
    }
    (0..2).for_each(|i| cluster.run(i));
    cluster.wait_healthy(RECOVERY_TIMEOUT).await;
    assert_eq!(copies(), [""; 0]);
}

/// Returns both ends of a socket pair whose buffer is full, so that a write blocks.
fn full_socket() -> (UnixStream, OwnedFd) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(&[0; 4096]).is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (reader, writer.into())
}
