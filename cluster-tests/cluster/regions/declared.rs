//! Clusters that form from `cluster.regions` and a join secret, as a GitOps tool installs them.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, run_async};
use crate::harness::daemons::Daemon;
use crate::harness::fleet::{Fleet, TIMEOUT, TOKEN};
use crate::harness::wait::eventually;

async fn forms_once_and_replaces_only_on_request(has_own_ca: bool) {
    let mut fleet = Fleet::new(&[0, 1, 2], has_own_ca);
    fleet.start(1);
    fleet.start(0);
    fleet
        .waits(
            0,
            &format!("whether they have a cluster: r2 at {}", fleet.ports[2].peer),
        )
        .await;
    fleet.start(2);
    fleet.has_regions(2, 3).await;
    let image = Image::small("declared");
    assert_eq!(
        fleet.client(1).push("app", "v1", &image).await.unwrap(),
        201
    );
    fleet.has_regions(2, 3).await;

    // The founder loses its volume while the others are down, and they return later.
    fleet.nodes.clear();
    fleet.lose_volume(0);
    fleet.start(0);
    fleet.waits(0, "whether they have a cluster: r1 at").await;
    fleet.start(1);
    fleet.start(2);
    fleet.waits(0, "roadstead region replace r0").await;
    fleet.run(1, "region remove r0 --force").await;
    fleet.waits(0, "region r0 was removed").await;
    fleet.run(1, "region add r0").await;
    fleet.has_regions(0, 3).await;
    fleet.client(0).pull("app", "v1", &image).await.unwrap();

    // The approval is used up.
    fleet.lose_volume(0);
    fleet.run(1, "region remove r0 --force").await;
    fleet.start(0);
    fleet.waits(0, "region r0 was removed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn join_secret_forms_one_cluster_and_replaces_a_region_only_on_request() {
    forms_once_and_replaces_only_on_request(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn own_ca_forms_one_cluster_and_replaces_a_region_only_on_request() {
    forms_once_and_replaces_only_on_request(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn list_and_secrets_change_without_restarts() {
    const NEW_SECRET: &str = "another-join-secret-of-32-characters";
    const NEW_TOKEN: &str = "rst_the-second-token-of-32-characters";
    let mut fleet = Fleet::new(&[0, 3], false);
    fleet.start(0);
    fleet.waits(0, "r3 at").await;
    let status = run_async(&["status", "--data-dir", fleet.path("r0").to_str().unwrap()]).await;
    assert!(output_text(&status).contains("whether they have a cluster: r3 at"));
    // Any response would make `recover plan` and `backup restore` take the node for a member.
    let mut probe = TcpStream::connect(fleet.ports[0].peer).await.unwrap();
    probe
        .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        .await
        .unwrap();
    assert_eq!(probe.read(&mut [0; 16]).await.unwrap_or(0), 0);
    fleet.write("config", "[cluster]\nregions = [\"r0\"]");
    fleet
        .waits(0, "waiting for a valid configuration file")
        .await;
    fleet.list(&[0]);
    fleet.has_regions(0, 1).await;

    fleet.list(&[0, 1]);
    fleet.write("token1", "rst_an-outdated-token-of-32-characters");
    fleet.start_with_secret(1, NEW_SECRET);
    fleet.waits(1, "does not have the same join secret").await;
    fleet.write("secret0", NEW_SECRET);
    fleet.logs(1, "installer has another secret").await;
    fleet.has_regions(1, 2).await;

    fleet.write("token", NEW_TOKEN);
    eventually("only the new token works", TIMEOUT, || async {
        let works = async |token| fleet.run_as(token, 1, "robot list").await.status.success();
        (works(NEW_TOKEN).await && !works(TOKEN).await).then_some(())
    })
    .await;

    // A list without the running members must not let an empty node found a second cluster.
    fleet.list(&[0]);
    let status = eventually("the status warns", TIMEOUT, || async {
        let status = output_text(&fleet.run_as(NEW_TOKEN, 1, "status").await);
        status
            .contains("cluster.regions lacks regions")
            .then_some(status)
    })
    .await;
    assert!(status.contains("may create a second cluster"), "{status}");
    fleet.lose_volume(0);
    fleet.start(0);
    fleet
        .waits(0, "a running cluster expects an earlier node")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_that_each_list_themselves_first_both_wait() {
    let mut fleet = Fleet::new(&[0, 1], false);
    fleet.start(0);
    fleet.waits(0, "r1 at").await;
    let (r0, r1) = (fleet.ports[0].peer, fleet.ports[1].peer);
    let mut serve = command(&["serve", "--region=r1", "--ops-listen=127.0.0.1:0"]);
    serve
        .arg(format!("--peer-listen={r1}"))
        .arg("--data-dir")
        .arg(fleet.path("r1"));
    serve.env("ROADSTEAD_CLUSTER__REGIONS", format!("r1={r1},r0={r0}"));
    serve.env("ROADSTEAD_CLUSTER__JOIN_SECRET_FILE", fleet.path("secret0"));
    let _r1 = Daemon::start(tempfile::tempdir().unwrap(), &mut serve);
    fleet
        .waits(0, &format!("its cluster.regions starts with {r1}"))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replaced_region_keeps_its_role_settings_and_blobs() {
    let mut fleet = Fleet::new(&[0], false);
    fleet.start(0);
    fleet.run(0, "region add r1 --role learner").await;
    fleet.list(&[0, 1]);
    fleet.start(1);
    fleet.has_regions(0, 2).await;
    fleet.run(0, "region place r1 50.1,8.7").await;
    fleet.run(0, "policy set only regions=r1 ack=1").await;
    let image = Image::small("only");
    assert_eq!(
        fleet.client(1).push("only", "v1", &image).await.unwrap(),
        201
    );
    let refused = fleet.run_as(TOKEN, 0, "region replace r1 --yes").await;
    assert!(output_text(&refused).contains("has not failed"));

    for is_remote in [false, true] {
        fleet.nodes.remove(&1);
        std::fs::remove_dir_all(fleet.path("r1/meta")).unwrap();
        fleet.start(1);
        let preview = output_text(&fleet.run_as(TOKEN, 0, "region replace r1 --dry-run").await);
        assert_eq!(preview.contains("only:v1"), !is_remote, "{preview}");
        fleet.run(0, "region replace r1 --yes").await;
        fleet.has_regions(0, 2).await;
        fleet.client(0).pull("only", "v1", &image).await.unwrap();
        let list = fleet.client(0).json("/api/v1/regions").await.unwrap();
        assert_eq!(list["regions"][1]["role"], "learner");
        assert!(
            list["regions"][1]["place"].to_string().contains("50.1"),
            "{list}"
        );
        assert_eq!(list["remote_regions"].to_string().contains("r1"), is_remote);
        if !is_remote {
            fleet.run(0, "policy unset only regions").await;
            fleet.run(0, "region remote r1").await;
            fleet.has_regions(0, 2).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_a_ca_is_restored_with_a_join_secret() {
    let (source, mut fleet) = (Cluster::start(1).await, Fleet::new(&[0, 1], false));
    let (backup, dir) = (fleet.path("backup"), fleet.path("r0"));
    let (backup, dir, peer) = (backup.display(), dir.display(), fleet.ports[0].peer);
    for line in [
        format!("backup create {backup} --server {}", source.registry(0)),
        format!("backup restore {backup} --data-dir {dir} --region r0 --peer-advertise {peer}"),
    ] {
        assert!(
            run_async(&Vec::from_iter(line.split(' ')))
                .await
                .status
                .success()
        );
    }
    (0..2).for_each(|i| fleet.start(i));
    fleet.has_regions(0, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_refuse_or_correct_input_of_the_wrong_kind() {
    let mut fleet = Fleet::new(&[0], false);
    fleet.start(0);
    fleet.has_regions(0, 1).await;
    for (line, reason) in [
        ("user remove installer", "is not a user"),
        ("region add r4 --peer-advertise 192.0.2.4", "HOST:PORT"),
    ] {
        let output = fleet.run_as(TOKEN, 0, line).await;
        assert!(
            output.status.code() == Some(2) && output_text(&output).contains(reason),
            "{line}"
        );
    }
    fleet.write(
        "hooks",
        &format!(
            "webhooks: {{ci: {{url: 'http://{}/?token=hidden', prefix: 'team/*'}}}}",
            fleet.ports[0].ops
        ),
    );
    fleet
        .run(
            0,
            &format!("apply -f {} --yes", fleet.path("hooks").display()),
        )
        .await;
    let list = output_text(&fleet.run_as(TOKEN, 0, "webhook list -o json").await);
    assert!(list.contains("\"team\""), "{list}");
    let table = output_text(&fleet.run_as(TOKEN, 0, "webhook list").await);
    assert!(
        table.contains("/...") && !table.contains("hidden"),
        "{table}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_promoted_region_votes_after_a_restore_whatever_its_file_says() {
    let mut fleet = Fleet::new(&[0, 1], false);
    fleet.env[1].push(("ROADSTEAD_NODE__ROLE".into(), "learner".into()));
    (0..2).for_each(|i| fleet.start(i));
    fleet.has_regions(0, 2).await;
    fleet.run(0, "region promote r1").await;
    let votes = async |fleet: &Fleet| {
        eventually("r1 votes, and its file is reported", TIMEOUT, || async {
            let status = fleet.client(0).json("/api/v1/status").await?;
            let warning = "region r1 is a voter, but its node is configured as a learner";
            let is_reported = status["warnings"].to_string().contains(warning);
            (status["regions"][1]["role"] == "voter" && is_reported).then_some(())
        })
        .await;
    };
    votes(&fleet).await;
    let backup = fleet.path("backup").display().to_string();
    fleet.run(0, &format!("backup create {backup}")).await;
    (0..2).for_each(|i| fleet.lose_volume(i));
    let restore = format!(
        "backup restore {backup} --region r0 --peer-advertise {} --data-dir {}",
        fleet.ports[0].peer,
        fleet.path("r0").display()
    );
    let restored = run_async(&Vec::from_iter(restore.split(' '))).await;
    assert!(restored.status.success(), "{}", output_text(&restored));
    (0..2).for_each(|i| fleet.start(i));
    votes(&fleet).await;
}
