//! "Regions on object storage" in `docs/operate/disaster-recovery.md`: a recovery in which a region with
//! a standby survives.
//!
//! The seed chooses whether the region has had a failover, which of its nodes survive, which region
//! starts the lineage, and whether the operator is in a hurry.

use serde_json::Value;

use crate::harness::client::Image;
use crate::harness::commands::{json, output_text, run_async};
use crate::harness::fleet::{Fleet, TIMEOUT, TOKEN};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};

/// The nodes of r1, in the order of `cluster.regions`.
const PAIR: [usize; 2] = [1, 4];

async fn offline(fleet: &Fleet, line: &str) -> String {
    let line = line.replace('@', &fleet.path("").display().to_string());
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

/// Waits until r1 has `count` nodes that are up, and returns the active one.
async fn active_of(fleet: &Fleet, count: usize) -> usize {
    eventually(&format!("r1 has {count} node(s)"), TIMEOUT, || async {
        let output = fleet.run_as(TOKEN, 0, "region show r1 -o json").await;
        let region = output.status.success().then(|| json(&output))?;
        let nodes = region["nodes"].as_array()?.iter();
        let up: Vec<&Value> = nodes.filter(|it| it["state"] == "up").collect();
        let active = up.iter().find(|it| it["role"] == "voter")?;
        let is_active = |i: &usize| active["peer"] == fleet.ports[*i].peer.to_string();
        PAIR.into_iter()
            .find(is_active)
            .filter(|_| up.len() == count)
    })
    .await
}

async fn push(fleet: &Fleet, i: usize, repository: &str, image: &Image) {
    eventually("a push is acknowledged", TIMEOUT, || async {
        let status = fleet.client(i).push(repository, "v1", image).await.ok()?;
        (status == 201).then_some(())
    })
    .await;
}

async fn run(seed: u64) {
    let [has_failover, loses_active, starts_lineage, is_hurried] =
        [0, 1, 2, 3].map(|bit| seed >> bit & 1 == 1);
    println!(
        "ROADSTEAD_SEED={seed}: failover {has_failover}, active node lost {loses_active}, \
         r1 first {starts_lineage}, hurried {is_hurried}"
    );
    let (mut fleet, objects) = (Fleet::new(&[0], false), TestObjectStore::s3().await);
    fleet.regions[4] = 1;
    fleet.list(&[0, 1, 4, 2, 3]);
    for i in 0..5 {
        if PAIR.contains(&i) {
            fleet.env[i] = objects.settings("r1");
        }
        for (name, value) in [("TAKE_OVER_AFTER", "2000"), ("BUCKET_LEASE", "3000")] {
            fleet.env[i].push((format!("ROADSTEAD_TEST__{name}"), value.to_owned()));
        }
        fleet.start(i);
    }
    fleet.has_regions(0, 4).await;
    let mut active = active_of(&fleet, 2).await;
    let image = Image::small("only in the bucket");
    fleet
        .run(0, "policy set only regions=r1 ack=1 copies=1")
        .await;
    push(&fleet, active, "only", &image).await;
    if has_failover {
        fleet.nodes.remove(&active);
        active_of(&fleet, 1).await;
        fleet.start(active);
        active = active_of(&fleet, 2).await;
        assert_eq!(active, PAIR[1]);
    }
    fleet.has_regions(0, 4).await;

    // An active node with the newest log starts the lineage.
    let standby = PAIR[0] + PAIR[1] - active;
    let survivors = match (starts_lineage, loses_active) {
        (false, false) => vec![0, active, standby],
        (false, true) => vec![0, standby],
        (true, false) => vec![active, standby],
        (true, true) => vec![standby],
    };
    if !starts_lineage {
        fleet.nodes.retain(|i, _| !PAIR.contains(i));
        push(&fleet, 0, "app", &Image::small("newer")).await;
    }
    fleet.nodes.clear();
    let lost = Vec::from_iter((0..5).filter(|i| !survivors.contains(i)));
    lost.iter().for_each(|i| fleet.lose_volume(*i));
    let mut plan = "recover plan @plan --lost r2,r3".to_owned();
    plan += if starts_lineage { ",r0" } else { "" };
    for i in &survivors {
        offline(&fleet, &format!("recover collect @s{i} --data-dir @r{i}")).await;
        plan += &format!(" --from @s{i}");
    }
    offline(&fleet, &plan).await;
    // The output tells each node whether to start first, after the first, or after its active node.
    let mut order = Vec::new();
    for &i in &survivors {
        let apply = format!("recover apply @plan --i-accept-loss --data-dir @r{i}");
        let output = offline(&fleet, &apply).await;
        let is_standby = output.contains("once its blob cache is emptied");
        if is_standby {
            std::fs::remove_dir_all(fleet.path(&format!("r{i}/blobs"))).unwrap();
        }
        order.push((is_standby, !output.contains("is the first region"), i));
    }
    order.sort_unstable();
    let (first, chosen) = (order[0].2, if loses_active { standby } else { active });
    assert_eq!(first, survivors[0]);
    fleet.start(first);
    fleet.run(first, "region list").await;

    // An operator in a hurry starts the other node of r1 too early, whether it survived or is new.
    let other = PAIR[0] + PAIR[1] - chosen;
    if is_hurried {
        fleet.start(other);
        if chosen == first {
            let line = format!(
                "status --data-dir {}",
                fleet.path(&format!("r{other}")).display()
            );
            eventually("the node says why it waits", TIMEOUT, || async {
                let status = run_async(&Vec::from_iter(line.split(' '))).await;
                // Under load, the claim can come first.
                (status.status.success() || output_text(&status).contains("to claim")).then_some(())
            })
            .await;
        } else {
            let reason = "start the one that the recovery plan chose";
            eventually("the status says why the node waits", TIMEOUT, || async {
                let status = output_text(&fleet.run_as(TOKEN, first, "status").await);
                status.contains(reason).then_some(())
            })
            .await;
        }
    }
    for (.., i) in order {
        if !fleet.nodes.contains_key(&i) {
            fleet.start(i);
            fleet.run(i, "region list").await;
        }
    }
    // Step 4 of the runbook requires every survivor to be up before the lost servers are replaced.
    fleet
        .client(first)
        .pull("only", "v1", &image)
        .await
        .unwrap();
    for i in lost {
        if !fleet.nodes.contains_key(&i) {
            fleet.start(i);
        }
    }
    assert_eq!(active_of(&fleet, 2).await, chosen);
    eventually("the hints lead to a healthy cluster", TIMEOUT, || async {
        let status = fleet
            .run_as(TOKEN, 0, "status --wait-healthy --regions 4 --timeout 5s")
            .await;
        println!("{}", output_text(&status));
        if output_text(&status).contains("region reclaim-blobs r1") {
            fleet.run_as(TOKEN, 0, "region reclaim-blobs r1").await;
        }
        status.status.success().then_some(())
    })
    .await;
    push(&fleet, other, "app", &Image::small("after")).await;
    for i in 0..5 {
        fleet.client(i).pull("only", "v1", &image).await.unwrap();
    }
}

/// Sixteen consecutive seeds cover every case.
#[tokio::test(flavor = "multi_thread")]
async fn the_node_that_the_plan_chose_rejoins_and_the_others_follow() {
    let first = seed("standbys");
    for round in 0..rounds(2) as u64 {
        // The first two rounds differ in the loss of the active node, and in the operator's patience.
        run(first.wrapping_add(round * 9) % 16).await;
    }
}
