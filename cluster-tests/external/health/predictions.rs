//! Compares the predictions of `roadstead risk`, drains, removals and role changes with real pushes and pulls, in random layouts.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use serde_json::{Value, json};

use crate::harness::client::{Client, Image, random_bytes};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text, run_async};
use crate::harness::object_stores::TestObjectStore;
use crate::harness::recovery::wait_until_writable;
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Each policy's prefix, and a repository under it.
const PREFIXES: [(&str, &str); 4] = [("*", "app"), ("a", "a/app"), ("b", "b/app"), ("c", "c/app")];

#[derive(Debug)]
struct Site {
    role: &'static str,
    is_in_bucket: bool,
    /// The index of the region's current node in the cluster.
    node: usize,
}

async fn run(cluster: &Cluster, node: usize, line: &str) -> Value {
    let line = format!("{line} -o json --server {}", cluster.registry(node));
    expect_success(&run_async(&Vec::from_iter(line.split(' '))).await)
}

fn image(rng: &mut Rng) -> Image {
    let n = rng.u64(..);
    Image::new(&n.to_string(), vec![random_bytes(n, 10_000)])
}

/// Starts a new node for every region except the first.
async fn join(cluster: &mut Cluster, sites: &mut [Site], store: &TestObjectStore) {
    let first = cluster.advertised(sites[0].node);
    for (i, site) in sites.iter_mut().enumerate().skip(1) {
        site.node = cluster.add_stopped(&format!("r{}", i + 1), site.role).await;
        cluster.set_join(site.node, site.role, vec![first.clone()]);
        if site.is_in_bucket {
            cluster.set_region_env(site.node, store.settings(&format!("node{}", site.node)));
        }
        cluster.run(site.node);
    }
    settle(cluster, sites).await;
}

async fn settle(cluster: &Cluster, sites: &[Site]) {
    run(
        cluster,
        sites[0].node,
        &format!(
            "status --wait-healthy --regions {} --timeout 100s",
            sites.len()
        ),
    )
    .await;
    for site in sites.iter().filter(|site| site.role != "witness") {
        wait_until_writable(cluster, site.node).await;
    }
}

/// Replaces the cluster with a restore of its backup in r1, and returns the new node.
async fn restore(cluster: &mut Cluster) -> usize {
    let backup = cluster.dir().join("backup").display().to_string();
    run(cluster, 0, &format!("backup create {backup}")).await;
    (0..cluster.len()).for_each(|node| cluster.kill(node));
    let node = cluster.add_stopped("r1", "voter").await;
    let (dir, peer) = (cluster.data_dir(node), cluster.advertised(node));
    let line = format!(
        "backup restore {backup} --data-dir {} --region r1 --peer-advertise {peer}",
        dir.display()
    );
    run(cluster, node, &line).await;
    cluster.run(node);
    eventually("the restored region leads", TIMEOUT, || async {
        cluster.status(node).await?["leader"].as_str().map(drop)
    })
    .await;
    node
}

/// Reports three clusters with random addresses, some of them broken. Returns the nodes that each
/// one really reaches.
async fn report_consumers(
    cluster: &Cluster,
    nodes: &mut [usize],
    rng: &mut Rng,
) -> Vec<Vec<usize>> {
    let file = cluster.dir().join("images");
    std::fs::write(&file, "registry.example/app:v1").unwrap();
    let mut consumers = Vec::new();
    for name in 0..3 {
        rng.shuffle(nodes);
        let (mut working, mut urls) = (vec![nodes[0]], vec![cluster.registry(nodes[0])]);
        for node in &nodes[1..] {
            match rng.u8(..4) {
                0 => urls.push(format!("https://{}", cluster.registry(*node))),
                1 => urls.push(format!("http://{}", cluster.ops(*node))),
                2 => {}
                _ => {
                    urls.push(cluster.registry(*node));
                    working.push(*node);
                }
            }
        }
        run(
            cluster,
            nodes[0],
            &format!(
                "in-use report k{name} --node-failover true -f {} --server {}",
                file.display(),
                urls.join(",")
            ),
        )
        .await;
        consumers.push(working);
    }
    consumers
}

/// Pushes under each prefix, and returns those that fail.
async fn failing_pushes(client: &Client, rng: &mut Rng) -> BTreeSet<&'static str> {
    let pushes =
        PREFIXES.map(|(prefix, repository)| {
            let image = image(rng);
            async move {
                (client.push(repository, "v2", &image).await.unwrap() != 201).then_some(prefix)
            }
        });
    join_all(pushes).await.into_iter().flatten().collect()
}

async fn attempt(cluster: &Cluster, node: usize, line: &str) -> (bool, String) {
    let line = format!("{line} --server {}", cluster.registry(node));
    let output = run_async(&Vec::from_iter(line.split(' '))).await;
    println!("{line}: {}", output_text(&output));
    (output.status.success(), output_text(&output))
}

/// While `victim` is down, a voter may stop voting only if a quorum remains.
async fn check_demotion(cluster: &Cluster, sites: &[Site], victim: usize, observer: usize) {
    let region = if victim == 0 { "r2" } else { "r1" };
    let voters = sites.iter().filter(|site| site.role != "learner").count() - 1;
    let has_quorum = voters - usize::from(sites[victim].role != "learner") > voters / 2;
    for line in [
        format!("region remove {region} --force --dry-run"),
        format!("region demote {region}"),
    ] {
        let output = attempt(cluster, observer, &line).await.1;
        assert_eq!(output.contains("a quorum requires"), !has_quorum);
    }
    run(cluster, observer, &format!("region promote {region}")).await;
}

/// Drains and removes `region`, and compares the warnings with real pushes.
async fn check_departure(cluster: &Cluster, region: &str, observer: usize, rng: &mut Rng) {
    let warned = |output: &str| {
        let named = output.lines().filter_map(|line| {
            Some(
                line.split_once("pushes to ")?
                    .1
                    .split_once(" would stop")?
                    .0,
            )
        });
        let named = named.collect::<Vec<_>>().join(" ");
        let is_named = |prefix: &&str| {
            named
                .split([',', ' '])
                .any(|word| word == *prefix || word == "more")
        };
        BTreeSet::from_iter(PREFIXES.iter().map(|it| it.0).filter(is_named))
    };
    let client = cluster.client(observer);
    let removal = attempt(
        cluster,
        observer,
        &format!("region remove {region} --force --dry-run"),
    )
    .await
    .1;
    let (is_draining, drain) = attempt(
        cluster,
        observer,
        &format!("region drain {region} --grace 0s"),
    )
    .await;
    if is_draining {
        let failing = failing_pushes(&client, rng).await;
        assert_eq!(warned(&drain), failing);
    }
    let (is_removed, _) = attempt(
        cluster,
        observer,
        &format!("region remove {region} --force"),
    )
    .await;
    if is_removed {
        wait_until_writable(cluster, observer).await;
        assert_eq!(warned(&removal), failing_pushes(&client, rng).await);
    }
}

async fn check_layout(seed: u64, is_restored: bool) {
    let rng = &mut Rng::with_seed(seed);
    let mut sites = Vec::from_iter((0..rng.usize(3..=4)).map(|i| {
        let role = ["voter", "voter", "learner", "witness"][if i < 2 { 0 } else { rng.usize(..4) }];
        let is_in_bucket = i > 0 && role != "witness" && rng.u8(..3) > 0;
        Site {
            role,
            is_in_bucket,
            node: 0,
        }
    }));
    let (store, mut cluster) = tokio::join!(TestObjectStore::s3(), Cluster::start(1));
    join(&mut cluster, &mut sites, &store).await;
    let name = |i: &usize| format!("r{}", i + 1);
    let mut data = Vec::from_iter((0..sites.len()).filter(|i| sites[*i].role != "witness"));
    let (mut policies, mut images) = (Vec::new(), Vec::new());
    for (prefix, repository) in PREFIXES {
        rng.shuffle(&mut data);
        if prefix != "*" {
            // A restore leaves r1 with only a cached copy of the images under `a`.
            let allowed = data.iter().filter(|i| prefix != "a" || **i > 0);
            let regions = Vec::from_iter(allowed.take(rng.usize(1..=3)).map(name));
            let (ack, unmet) = (
                rng.usize(1..=regions.len()),
                ["hold", "hold", "accept"][rng.usize(..3)],
            );
            let policy = format!(
                "{prefix} regions={} ack={ack} copies={ack} on-unmet={unmet}{}",
                regions.join(","),
                if prefix == "c" {
                    " tag-reads=linearizable"
                } else {
                    ""
                }
            );
            run(&cluster, 0, &format!("policy set {policy}")).await;
            policies.push(policy);
        }
        let (image, client) = (image(rng), cluster.client(sites[data[0]].node));
        assert_eq!(client.push(repository, "v1", &image).await.unwrap(), 201);
        images.push((repository, image));
    }
    if is_restored {
        sites[0].node = restore(&mut cluster).await;
        join(&mut cluster, &mut sites, &store).await;
    }
    settle(&cluster, &sites).await;
    // A restored region deletes the copies that a policy excludes, which would outdate a prediction.
    // A new policy starts that pass, which otherwise pauses for minutes on a busy machine.
    run(&cluster, sites[0].node, "policy set unused regions=r1,r2").await;
    for (repository, _) in &images {
        eventually("r1 has only replicas", TIMEOUT, || async {
            let report = run(
                &cluster,
                sites[0].node,
                &format!("image where {repository}:v1"),
            )
            .await;
            let first = &report["regions"][0];
            (first["blobs_held"].as_u64()? == first["counted"].as_u64()?).then_some(())
        })
        .await;
    }

    run(&cluster, sites[0].node, "policy unset unused regions").await;
    let mut nodes = Vec::from_iter(data.iter().map(|i| sites[*i].node));
    let consumers = report_consumers(&cluster, &mut nodes, rng).await;
    let victim = rng.usize(..sites.len());
    nodes.retain(|node| *node != sites[victim].node);
    let (lost, observer) = (name(&victim), nodes[0]);
    let layout =
        format!("seed {seed}, restored: {is_restored}, {sites:?}, {policies:?}, without {lost}");
    let report = run(&cluster, observer, "risk").await;
    let sharing = Vec::from_iter(
        (0..sites.len())
            .filter(|i| sites[*i].is_in_bucket)
            .map(|i| name(&i)),
    );
    assert_eq!(
        report["shared_stores"][0]["regions"],
        json!(Some(sharing).filter(|names| names.len() > 1)),
        "{layout}"
    );
    let stopped = |impact: &Value| {
        let mut tags: BTreeSet<String> =
            serde_json::from_value(impact["unpullable_tags"].clone()).unwrap();
        let prefixes = impact["blocked_tag_reads"].as_array().unwrap().iter();
        tags.extend(prefixes.map(|prefix| format!("{}/app:v1", prefix.as_str().unwrap())));
        (
            json!(tags),
            impact["blocked_pushes"].clone(),
            impact["consumers"].clone(),
        )
    };
    assert_eq!(
        stopped(&report["now"]),
        (json!([]), json!([]), json!({})),
        "{layout}"
    );
    let predicted = stopped(&run(&cluster, observer, &format!("risk --lose {lost}")).await);

    cluster.kill(sites[victim].node);
    let client = &cluster.client(observer);
    let pulls = join_all(images.iter().map(|(repository, image)| async move {
        let result = client.pull(repository, "v1", image).await;
        result.is_err().then(|| format!("{repository}:v1"))
    }));
    let voters = sites.iter().filter(|site| site.role != "learner").count();
    if voters > 2 {
        eventually("a leader", TIMEOUT, || async {
            cluster.status(observer).await?["leader"]
                .is_string()
                .then_some(())
        })
        .await;
    }
    let pushes = failing_pushes(client, rng);
    let (pulls, pushes) = tokio::join!(pulls, pushes);
    let mut cut_off = json!({});
    for (name, nodes) in consumers.iter().enumerate() {
        let mut can_pull = false;
        for node in nodes {
            can_pull = can_pull
                || cluster
                    .client(*node)
                    .pull("app", "v1", &images[0].1)
                    .await
                    .is_ok();
        }
        if !can_pull {
            cut_off[format!("k{name}")] = json!("none");
        }
    }
    let actual = (
        json!(BTreeSet::from_iter(pulls.iter().flatten())),
        json!(pushes),
        cut_off,
    );
    assert_eq!(predicted, actual, "{layout}");
    assert_eq!(
        stopped(&run(&cluster, observer, "risk").await["now"]),
        actual,
        "{layout}"
    );
    let status =
        output_text(&run_async(&["status", "--server", &cluster.registry(observer)]).await);
    assert!(
        pulls.iter().all(Option::is_none) || status.contains("pulls degraded"),
        "{status}"
    );
    println!("{layout}");
    if voters > 2 {
        check_demotion(&cluster, &sites, victim, observer).await;
    }
    cluster.run(sites[victim].node);
    settle(&cluster, &sites).await;
    check_departure(&cluster, &lost, observer, rng).await;
    println!(
        "round {seed}: {layout}: {}, {} and {} stop",
        actual.0, actual.1, actual.2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn predictions_match_real_pushes_and_pulls() {
    let first = seed("predictions");
    for seed in (0..rounds(3) as u64).map(|round| first.wrapping_add(round)) {
        check_layout(seed, seed % 3 == 1).await;
    }
}
