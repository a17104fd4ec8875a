//! Retention previews, and pull records across partitions and restarts.

use std::process::Command;
use std::time::Duration;

use reqwest::Method;
use roadstead::util::clock::wall_ms;
use serde_json::json;

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::Image;
use crate::harness::cluster::{Cluster, ROADSTEAD};
use crate::harness::images;
use crate::harness::wait::eventually;
use crate::lifecycle::policies::{policy, set};
use crate::operations::queries::{push, run_failing, run_json};

async fn restart_on_day(cluster: &mut Cluster, day: u64) {
    for i in 0..cluster.len() {
        cluster.stop(i);
    }
    cluster.heal();
    cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", &(day * 86_400).to_string());
    for i in 0..cluster.len() {
        cluster.run(i);
    }
    cluster.wait_healthy(Duration::from_secs(60)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn pull_during_partition_counts_for_later_rule() {
    let mut cluster = Cluster::start(3).await;
    for tag in ["idle", "just-pulled", "used"] {
        push(&cluster.client(0), "team/app", tag).await;
    }
    restart_on_day(&mut cluster, 100).await;
    let leader = cluster.leader().await;
    let isolated = (leader + 1) % 3;
    cluster.partition(isolated);
    let head = cluster
        .client(isolated)
        .request(Method::HEAD, "/v2/team/app/manifests/used");
    assert_eq!(head.send().await.unwrap().status(), 200);
    let preview = set(
        &cluster,
        leader,
        &["set", "team", "keep=*:pulled=90d", "--dry-run"],
    );
    assert!(
        preview.contains("0 of 3 tags") && preview.contains("has not reported"),
        "{preview}"
    );

    restart_on_day(&mut cluster, 102).await;
    let changed = set(&cluster, 0, &["set", "team", "keep=*:pulled=90d"]);
    assert!(changed.contains("2 of 3 tags will be deleted"), "{changed}");
    cluster
        .client(2)
        .manifest("team/app", "just-pulled")
        .await
        .unwrap();
    let results = run_json(&cluster, 1, &["retention", "run", "team", "--yes"]);
    assert_eq!(results[0]["tags"], json!(["idle"]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_can_be_previewed_and_announces_its_first_run() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let untagged = Image::small("overwritten");
    client.push("team/app", "main", &untagged).await.unwrap();
    for tag in ["main", "pr-1", "v1"] {
        push(&client, "team/app", tag).await;
    }
    let run = |line: &str| run_json(&cluster, 0, &line.split(' ').collect::<Vec<_>>());

    let preview = run("policy set team/* keep=pr-* immutable=v* untagged=7d --dry-run");
    let items = preview["deletions"]["items"].as_array().unwrap();
    let listed: Vec<_> = items
        .iter()
        .map(|item| item["reference"].as_str().unwrap())
        .collect();
    assert_eq!(
        listed,
        ["team/app:main", &format!("team/app@{}", untagged.digest)]
    );
    for bad in ["keep=*:newest=0", "regions=nowhere", "kep=v*"] {
        let output = policy(&cluster, 0, &["set", "team", bad, "--dry-run"]);
        assert_eq!(output.status.code(), Some(2), "{bad}");
    }
    assert_eq!(run("policy show")["policies"], json!([]));

    let dated = ["set", "team", "keep=v*,*:pushed=30d", "--dry-run"];
    let text = set(&cluster, 0, &dated);
    assert!(
        text.contains("team/app:pr-1") && text.contains("would expire later: 2"),
        "{text}"
    );
    let preview = run("policy set team keep=v*,*:pushed=30d --dry-run");
    run("policy set team keep=v*,*:pushed=30d");
    let plan = run("retention plan team");
    let kept = preview["deletions"]["kept"].as_array().unwrap();
    assert_eq!(kept.len(), 3);
    for tag in plan["repositories"][0]["tags"].as_array().unwrap() {
        let reference = format!("team/app:{}", tag["tag"].as_str().unwrap());
        let planned =
            json!({"reference": reference, "rule": tag["rule"], "until_ms": tag["until_ms"]});
        assert!(kept.contains(&planned), "{planned} {preview}");
    }
    run("policy unset team keep");

    run("policy set team/app keep=all");
    assert_eq!(run("policy set team/* keep=pr-*")["deletions"]["tags"], 0);
    assert_eq!(
        run("policy unset team/app keep --dry-run")["deletions"]["tags"],
        2
    );
    let in_an_hour = wall_ms() + 3_600_000;
    let exposed = &run("policy unset team/app keep")["deletions"];
    assert_eq!(exposed["tags"], 2);
    assert!(exposed["first_run_at_ms"].as_u64() >= Some(in_an_hour));

    run("gc pause");
    let stderr = run_failing(&cluster, 0, &["retention", "run", "team", "--yes"], 2);
    assert!(stderr.contains("gc resume"), "{stderr}");
    assert_eq!(run("retention plan team/*")["tags"], 3);

    run("gc resume");
    run("image delete team/app:v1 --yes");
    for (setting, warning) in [
        ("keep=none", "keeps only a tag named none"),
        ("keep=relase-*", "matches no existing tag"),
        ("bin=1d", "recycle bin: 0 manifest(s)"),
        ("bin=none", "recycle bin: 1 manifest(s)"),
    ] {
        let preview = set(&cluster, 0, &["set", "team", setting, "--dry-run"]);
        assert!(preview.contains(warning), "{preview}");
    }
    run("policy set team bin=none");
    let mut command = Command::new(ROADSTEAD);
    command.args([
        "retention",
        "run",
        "team",
        "--yes",
        "--server",
        &cluster.servers(),
    ]);
    let printed = String::from_utf8(images::run(&mut command).stdout).unwrap();
    assert!(
        printed.contains("cannot be undeleted") && !printed.contains("to restore"),
        "{printed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_by_an_export_rule_are_not_use() {
    let (mut cluster, standby) = tokio::join!(Cluster::start(1), Cluster::start(1));
    push(&cluster.client(0), "team/app", "exported").await;
    restart_on_day(&mut cluster, 100).await;
    let url = format!("http://{}", standby.registry(0));
    run_json(
        &cluster,
        0,
        &["replication", "add", "dr", "export", &url, "--every", "1h"],
    );
    eventually(
        "the rule has read the image",
        Duration::from_secs(60),
        || async {
            let response = standby.client(0).manifest("team/app", "exported").await;
            response.ok().filter(|it| it.status() == 200)
        },
    )
    .await;
    let preview = set(
        &cluster,
        0,
        &["set", "team", "keep=*:pulled=90d", "--dry-run"],
    );
    assert!(preview.contains("1 of 1 tags"), "{preview}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untagged_image_expires_only_after_its_pulls_end() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "1000")]).await;
    let client = cluster.client(0);
    let [pulled, idle, current] = ["pulled", "idle", "current"].map(Image::small);
    for image in [&pulled, &idle, &current] {
        assert_eq!(client.push("app", "v1", image).await.unwrap(), 201);
    }
    let untagged = || async {
        let listed = client.json("/api/v1/untagged/app").await?;
        Some(listed["manifests"].as_array()?.len())
    };
    set(&cluster, 0, &["set", "app", "untagged=2d"]);
    let (digest, timeout) = (pulled.digest.to_string(), Duration::from_secs(60));
    eventually("the idle image expires", timeout, || async {
        client.pull("app", &digest, &pulled).await.unwrap();
        (untagged().await? < 2).then_some(())
    })
    .await;
    client.pull("app", &digest, &pulled).await.unwrap();
    eventually("the other image expires", timeout, || async {
        (untagged().await? == 0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signature_tag_expires_and_returns_with_its_untagged_image() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "1000")]).await;
    let (client, old) = (cluster.client(0), Image::small("old"));
    let signature = format!("sha256-{}.sig", old.digest.hex());
    for (tag, image) in [
        ("v1", &old),
        (&signature, &Image::small("signature")),
        ("v1", &Image::small("new")),
    ] {
        assert_eq!(client.push("team/app", tag, image).await.unwrap(), 201);
    }
    let preview = set(&cluster, 0, &["set", "team", "untagged=1d", "--dry-run"]);
    assert!(preview.contains(&signature[..20]), "{preview}");
    set(&cluster, 0, &["set", "team", "untagged=1d", "bin=1000d"]);
    let plan = run_json(&cluster, 0, &["retention", "plan", "team"]);
    assert_eq!(plan["untagged"][0]["tags"], json!([signature]));
    eventually(
        "the signature tag expires",
        Duration::from_secs(60),
        || async {
            let tags = client.json("/v2/team/app/tags/list").await?;
            (tags["tags"] == json!(["v1"])).then_some(())
        },
    )
    .await;
    set(&cluster, 0, &["set", "team", "untagged=keep"]);
    run_json(
        &cluster,
        0,
        &["undelete", &format!("team/app@{}", old.digest)],
    );
    assert_eq!(
        client
            .manifest("team/app", &signature)
            .await
            .unwrap()
            .status(),
        200
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_run_over_many_repositories_deletes_every_idle_tag_and_reports_in_order() {
    let mut cluster = Cluster::start(1).await;
    let names = Vec::from_iter((0..12).map(|number| format!("team/app{number:02}")));
    for name in &names {
        push(&cluster.client(0), name, "idle").await;
    }
    let held = push(&cluster.client(0), &names[5], "held").await;
    restart_on_day(&mut cluster, 100).await;
    let client = cluster.client(0);
    let path = format!("/api/v1/holds/{}@{}", names[5], held.digest);
    let hold = json!({"until_ms": wall_ms() + 200 * 86_400_000});
    expect_ok(call(&client, Method::PUT, &path, &hold).await);
    // Each request of the run then collects the pulls, while the others evaluate their tags.
    set(&cluster, 0, &["set", "team", "keep=*:pulled=90d"]);

    let results = run_json(&cluster, 0, &["retention", "run", "team", "--yes"]);
    let expected =
        |name: &String| json!({"repository": name, "tags": ["idle"], "left": [], "manifests": 1});
    assert_eq!(results, json!(Vec::from_iter(names.iter().map(expected))));
    client.pull(&names[5], "held", &held).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_of_an_automatic_run_spans_its_repositories() {
    let cluster = Cluster::start_with(1, &[("ROADSTEAD_TEST__DAY", "1000")]).await;
    let client = cluster.client(0);
    // An automatic run may delete 10 tags under each rule.
    for (prefix, repositories) in [("few", 10), ("many", 11)] {
        for number in 0..repositories {
            push(&client, &format!("{prefix}/app{number}"), "old").await;
        }
        push(&client, &format!("{prefix}/app0"), "v1").await;
        set(&cluster, 0, &["set", prefix, "keep=v*"]);
    }
    let tags = |prefix: &str| run_json(&cluster, 0, &["retention", "plan", prefix])["tags"].clone();
    let timeout = Duration::from_secs(60);
    eventually("the job has applied both rules", timeout, || async {
        let jobs = client.json("/api/v1/jobs").await?.to_string();
        (jobs.contains("many: skipped: too many tags") && tags("few") == 1).then_some(())
    })
    .await;
    assert_eq!(tags("many"), 12);
}
