//! Procedures that exist only for regions with standbys.

use super::procedures::{recover_from, wait_until_replicated};
use super::site::{Layout, REPLICATED, Site, TIMEOUT};
use crate::harness::commands::expect_success;
use crate::harness::wait::eventually;

/// Waits for node `i` to refuse to run, and returns its log.
async fn refusal(site: &mut Site, i: usize) -> String {
    assert_eq!(site.cluster.wait_for_exit(i, TIMEOUT).await.code(), Some(2));
    std::fs::read_to_string(site.cluster.log_file(i)).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_node_rejoins_with_an_empty_disk_and_its_successor_survives_quorum_loss() {
    let mut site = Site::empty(Layout::Standbys).await;
    let failover = "ROADSTEAD_TEST__TAKE_OVER_AFTER";
    site.cluster.set_env(failover, "2000");
    site.populate().await;
    let nodes = site.nodes_of("r2");
    let invitation = site.invite("add-node", "r2").await;
    site.kill(&nodes[..1]);
    std::fs::remove_dir_all(site.cluster.data_dir(nodes[0])).unwrap();
    site.start_invited(nodes[0], &invitation, &[]);
    site.verify().await;

    let active = eventually("a standby has taken over", TIMEOUT, || async {
        for &i in &nodes {
            if site.node_status(i).await?["role"] == "voter" {
                return Some(i);
            }
        }
        None
    })
    .await;
    wait_until_replicated(&site, &[active]).await;
    site.kill(&site.running());
    recover_from(&mut site, &[active], " --lost r1,r3").await;
    site.verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_region_is_recovered_from_a_standby() {
    let mut site = Site::empty(Layout::Standbys).await;
    site.bootstrap("r1").await;
    site.add_standbys("r1", &[]).await;
    site.push(0, REPLICATED).await;
    wait_until_replicated(&site, &[1]).await;
    site.kill(&site.running());
    recover_from(&mut site, &[1], "").await;
    site.verify().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_admits_no_new_node_and_members_still_restart() {
    let mut site = Site::empty(Layout::Standbys).await;
    site.bootstrap("r1").await;
    let invitation = site.invite("add-node", "r1").await;
    let (member, late) = (site.new_node("r1").await, site.new_node("r1").await);
    site.start_invited(member, &invitation, &[]);
    site.wait_for_pushes(member).await;

    let revoked = expect_success(&site.try_run("region cancel-add r1 -o json").await);
    assert_eq!(revoked["tokens"], 1);
    site.start_invited(late, &invitation, &[]);
    let log = refusal(&mut site, late).await;
    assert!(log.contains("unknown join token"), "{log}");
    site.kill(&[member]);
    site.cluster.run(member);
    site.verify().await;

    // Scale down, remove the node, and scale up again on the same volume.
    let status = site.node_status(member).await.unwrap();
    site.kill(&[member]);
    let id = status["id"].as_str().unwrap();
    site.run(&format!("region remove-node r1 {id}")).await;
    site.cluster.allow_error("permanently removed");
    site.cluster.run(member);
    let log = refusal(&mut site, member).await;
    for advice in ["PersistentVolumeClaims", "region add-node"] {
        assert!(log.contains(advice), "{log}");
    }
    std::fs::remove_dir_all(site.cluster.data_dir(member)).unwrap();
    site.join(member, "add-node", &[]).await;
    site.verify().await;
}
