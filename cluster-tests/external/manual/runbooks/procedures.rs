//! The steps of each runbook, as `docs/operate` describes them.

use reqwest::Method;
use roadstead::state::COMMAND_VERSION;
use serde_json::Value;

use super::site::{Layout, REPLICATED, SINGLE_COPY, Site, TIMEOUT};
use crate::harness::cluster::ROADSTEAD;
use crate::harness::commands::{expect_success, run_async};
use crate::harness::recovery::give_up_lost_regions;
use crate::harness::wait::eventually;

/// Starts a site in which r2 stores the only copy of an image.
async fn with_single_copy(layout: Layout) -> Site {
    let mut site = Site::start(layout).await;
    site.run("policy set single ack=1 copies=1").await;
    site.push(site.nodes_of("r2")[0], SINGLE_COPY).await;
    site
}

/// regions.md, "Drain a region".
pub async fn drain(layout: Layout) -> Site {
    let mut site = with_single_copy(layout).await;
    let nodes = site.nodes_of("r2");

    // An upload through any node of the region delays the drain until the grace period ends.
    let upload = site.cluster.client(nodes[nodes.len() - 1]);
    let upload = upload.request(Method::POST, &format!("/v2/{REPLICATED}/blobs/uploads/"));
    assert_eq!(upload.send().await.unwrap().status(), 202);
    site.run("region drain r2 --grace 1h").await;
    eventually("the drain waits for the upload", TIMEOUT, || async {
        let region = site.cluster.client(0).json("/api/v1/regions/r2").await?;
        (region["drain"]["uploads_left"].as_u64()? > 0).then_some(())
    })
    .await;

    site.run("region drain r2 --grace 0s --wait").await;
    for &i in &nodes {
        eventually(&format!("node {i} rejects pushes"), TIMEOUT, || async {
            (!site.accepts_pushes(i).await?).then_some(())
        })
        .await;
        site.pull_all(i).await;
    }
    site.kill(&nodes);
    site.pull_all(0).await;
    nodes.iter().for_each(|i| site.cluster.run(*i));
    site.run("region resume r2").await;
    site
}

/// regions.md, "Remove a region".
pub async fn remove(layout: Layout) -> Site {
    let mut site = with_single_copy(layout).await;
    let nodes = site.nodes_of("r2");
    site.run("region remove r2 --dry-run").await;

    // The API refuses to remove a region that is not draining, and must keep its standbys.
    let request = site.cluster.client(0);
    let request = request.request(Method::DELETE, "/api/v1/regions/r2");
    assert_eq!(request.send().await.unwrap().status(), 409);
    site.verify().await;

    site.cluster.allow_error("permanently removed");
    site.run("region remove r2 --grace 0s --timeout 2m").await;
    for i in nodes {
        assert_eq!(site.cluster.wait_for_exit(i, TIMEOUT).await.code(), Some(2));
    }
    let revoked = expect_success(&site.try_run("region cancel-add r2 -o json").await);
    assert_eq!(revoked["tokens"], 0, "the removal revoked the tokens");
    site
}

async fn lose_and_remove_r2(site: &mut Site) {
    site.kill(&site.nodes_of("r2"));
    // The exit code says whether images are at risk.
    site.try_run("risk --lose r2").await;
    site.run("region remove r2 --force --timeout 2m").await;
}

/// regions.md, "Replace a failed region", with empty storage.
pub async fn replace(layout: Layout) -> Site {
    let mut site = Site::start(layout).await;
    lose_and_remove_r2(&mut site).await;
    site.prefix_suffix = "-new";
    site.add_region("r2").await;
    site.add_standbys("r2", &[]).await;
    site
}

/// regions.md, "Rejoin a removed region".
pub async fn adopt(layout: Layout) -> Site {
    let mut site = with_single_copy(layout).await;
    let old = site.nodes_of("r2")[0];
    lose_and_remove_r2(&mut site).await;
    let new = site.new_node("r2").await;
    let [from, to] = [old, new].map(|i| site.cluster.data_dir(i));
    std::fs::create_dir(&to).unwrap();
    std::fs::rename(from.join("blobs"), to.join("blobs")).unwrap();
    site.join(new, "add", &["--adopt-blobs"]).await;
    // The Helm chart passes the flag to every Pod.
    site.add_standbys("r2", &["--adopt-blobs"]).await;
    site
}

/// Collects the stopped `survivors`, creates a plan with the options in `lost`, and applies it.
/// Then starts the first node and rejoins the others as standbys.
pub async fn recover_from(site: &mut Site, survivors: &[usize], lost: &str) {
    let dir = site.path("plan").display().to_string();
    let mut plan = format!("recover plan {dir} -o json{lost}");
    for &i in survivors {
        let (out, data_dir) = (site.path(&format!("state-{i}")), site.cluster.data_dir(i));
        let (out, data_dir) = (out.display(), data_dir.display());
        site.run(&format!("recover collect {out} --data-dir {data_dir}"))
            .await;
        plan += &format!(" --from {out}");
    }
    let plan = expect_success(&site.try_run(&plan).await);
    let is_first = |i: &usize| plan["first"]["peer"] == site.cluster.advertised(*i);
    let (first, others): (Vec<usize>, Vec<usize>) = survivors.iter().copied().partition(is_first);
    for &i in survivors {
        let data_dir = site.cluster.data_dir(i).display().to_string();
        let apply = format!("recover apply {dir} --data-dir {data_dir} --i-accept-loss");
        let report = site.run(&apply).await;
        let expected = if first.contains(&i) {
            "incomplete images  0"
        } else {
            "roadstead region add-node"
        };
        assert!(report.contains(expected), "{report}");
    }
    site.cluster.run(first[0]);
    give_up_lost_regions(&site.cluster, first[0]).await;
    if site.layout != Layout::Disk {
        reclaim_on_conflict(site, first[0], &plan["new_lineage"]).await;
    }
    site.wait_healthy().await;
    site.pull_all(first[0]).await;
    for i in others {
        std::fs::remove_dir_all(site.cluster.data_dir(i).join("blobs")).unwrap();
        site.join(i, "add-node", &[]).await;
    }
}

/// Waits until `lineage` owns the prefix of node `i`. A standby that missed the last renewal of the
/// marker reports a conflict first.
async fn reclaim_on_conflict(site: &Site, i: usize, lineage: &Value) {
    eventually("the new lineage owns the prefix", TIMEOUT, || async {
        let status = site.cluster.status(i).await?;
        if status.to_string().contains("reclaim-blobs") {
            let region = site.cluster.name(i);
            site.try_run(&format!("region reclaim-blobs {region}"))
                .await;
        }
        (site.marker(i).await?["lineage"] == *lineage).then_some(())
    })
    .await;
}

/// disaster-recovery.md. Only r2 survives, and if it has standbys, only they do.
pub async fn recover(layout: Layout) -> Site {
    let mut site = Site::start(layout).await;
    let mut survivors = site.nodes_of("r2");
    wait_until_replicated(&site, &survivors).await;
    site.kill(&site.running());
    if layout == Layout::Standbys {
        survivors.remove(0);
    }
    recover_from(&mut site, &survivors, " --lost r1,r3").await;
    // The machine of r1 is gone, but its bucket is not.
    let r1 = site.new_node("r1").await;
    site.join(r1, "add", &["--adopt-blobs"]).await;
    site.run("gc resume").await;
    site
}

/// Waits until each of the nodes has applied every entry that any node had applied at the call.
pub async fn wait_until_replicated(site: &Site, nodes: &[usize]) {
    let probe = site.cluster.client(nodes[0]);
    let probe = probe.request(Method::POST, "/api/v1/probe");
    let probe: Value = probe.send().await.unwrap().json().await.unwrap();
    let index = probe["index"].as_u64().unwrap();
    for &i in nodes {
        eventually(&format!("node {i} has caught up"), TIMEOUT, || async {
            (site.node_status(i).await?["applied_index"].as_u64()? >= index).then_some(())
        })
        .await;
    }
}

/// Backs up the cluster through r2's newest node with the given options, stops the cluster, and
/// restores the backup into a new node of r2. Returns that node, which is not started.
pub async fn back_up_and_restore(site: &mut Site, options: &str) -> usize {
    let backup = site.path("backup").display().to_string();
    let source = site.cluster.registry(site.nodes_of("r2").pop().unwrap());
    let create = format!("backup create {backup} --server http://{source}{options}");
    let create: Vec<&str> = create.split(' ').chain(["-o", "json"]).collect();
    expect_success(&run_async(&create).await);
    site.kill(&site.running());
    let i = site.new_node("r2").await;
    let (data_dir, peer) = (site.cluster.data_dir(i), site.cluster.advertised(i));
    let target = format!("--data-dir {} --peer-advertise {peer}", data_dir.display());
    site.run(&format!("backup restore {backup} --region r2 {target}"))
        .await;
    site.cluster.set_join(i, "voter", Vec::new());
    i
}

/// backup-and-restore.md, "Restore a backup", with empty storage.
pub async fn restore(layout: Layout) -> Site {
    let mut site = Site::start(layout).await;
    site.prefix_suffix = "-restored";
    let first = back_up_and_restore(&mut site, "").await;
    site.cluster.run(first);
    give_up_lost_regions(&site.cluster, first).await;
    site.wait_healthy().await;
    site.add_standbys("r2", &[]).await;
    site.add_region("r1").await;
    site.run("gc resume").await;
    site
}

/// backup-and-restore.md, "Restore a region that uses a bucket".
#[tokio::test(flavor = "multi_thread")]
async fn a_metadata_backup_is_restored_over_the_surviving_bucket() {
    let mut site = Site::empty(Layout::Bucket).await;
    site.bootstrap("r2").await;
    site.push(0, REPLICATED).await;
    let first = back_up_and_restore(&mut site, " --no-blobs").await;
    site.cluster.run_with(first, &["--adopt-blobs"]);
    site.verify().await;
}

/// upgrades.md, from `ROADSTEAD_OLD_BINARY` if it is set. Includes a rollback of r2.
pub async fn upgrade(layout: Layout) -> Site {
    let mut site = Site::empty(layout).await;
    if let Some(old) = std::env::var_os("ROADSTEAD_OLD_BINARY") {
        site.binary = old.into();
    }
    site.populate().await;
    let (old, new) = (site.binary.clone(), ROADSTEAD.into());
    let (r2, all) = (site.nodes_of("r2"), site.running());
    for (nodes, binary) in [(&r2, &new), (&r2, &old), (&all, &new)] {
        for &i in nodes {
            assert!(site.cluster.stop(i).success());
            site.cluster.set_binary(i, binary.clone());
            site.cluster.run(i);
            site.wait_healthy().await;
            site.push(i, REPLICATED).await;
        }
    }
    site.run("upgrade show").await;
    let report = site.run("upgrade finalize").await;
    let version = format!("cluster version {COMMAND_VERSION}");
    assert!(report.starts_with(&version), "{report}");
    // The nodes must also start on the bucket marker that they write after `finalize`.
    site.verify().await;
    site.kill(&r2);
    r2.iter().for_each(|i| site.cluster.run(*i));
    site
}
