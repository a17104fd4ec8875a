//! How blocks affect the cache, copies, transfers and `apply`.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::run_line;
use crate::harness::scanner::pull;
use crate::harness::wait::eventually;
use crate::upstreams::{push_to_origin, start_with_upstream};

#[tokio::test(flavor = "multi_thread")]
async fn nothing_spreads_a_blocked_image_or_lifts_its_block_by_accident() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (admin, url) = (cluster.client(0), format!("http://{}", origin.registry(0)));
    let run = |line: &str, is_success| run_line(&cluster, line, is_success);
    let apply = async |blocks: Value| {
        call(
            &admin,
            Method::POST,
            "/api/v1/configuration",
            &json!({"prune": true, "configuration": {"blocks": blocks}}),
        )
        .await
    };
    let (good, platform) = (Image::small("good"), Image::small("bad"));
    let index = Image::index(&[("amd64", &platform)]);
    let digest = index.digest.to_string();
    for (tag, image) in [
        ("good", &good),
        ("part", &platform),
        (
            "shared",
            &Image::index(&[("amd64", &platform), ("arm64", &good)]),
        ),
    ] {
        admin.push("team/app", tag, image).await.unwrap();
    }
    expect_ok(apply(json!({&digest: {"reason": "INC-1"}})).await);
    assert_eq!(pull(&admin, "team/app", "part").await.0, 200);
    let shared = admin.json("/api/v1/pulls/team/app:shared").await.unwrap();
    assert_eq!(shared["pulls"][0]["digest"], platform.digest.to_string());
    assert!(run("image pulls team/app:part", true).contains(shared["digest"].as_str().unwrap()));

    for (tag, image) in [("part", &platform), ("v1", &index)] {
        origin.client(0).push("app", tag, image).await.unwrap();
    }
    run(&format!("upstream add hub {url}"), true);
    for (repository, tag) in [("hub/app", "v1"), ("hub/app", "part"), ("team/app", "part")] {
        let (status, _, body) = pull(&admin, repository, tag).await;
        assert!(
            status == 403 && body.contains("INC-1"),
            "{repository}:{tag}: {body}"
        );
    }
    let preview = admin
        .json(&format!("/api/v1/blocks/{digest}"))
        .await
        .unwrap();
    assert_eq!(
        preview["images"],
        json!([format!("hub/app@{digest}"), "team/app:part"])
    );
    assert_eq!(preview["sharing"], json!(["team/app:shared"]));

    assert!(run("image copy team/app:shared prod/app --allow-blocked", false).contains("INC-1"));
    assert!(run(&format!("import {url}"), true).contains("blocked"));
    assert_eq!(pull(&admin, "app", "v1").await.0, 404);
    assert!(run(&format!("export {url} --only team/app"), true).contains("blocked"));
    assert_eq!(
        origin
            .client(0)
            .json("/v2/team/app/tags/list")
            .await
            .unwrap()["tags"],
        json!(["good"])
    );

    for image in [&good, &platform] {
        admin.push("team/app", "main", image).await.unwrap();
    }
    run("tag rollback team/app:main --to 1", true);
    assert!(run("tag rollback team/app:main --to 1", false).contains("INC-1"));
    assert_eq!(pull(&admin, "team/app", "main").await.0, 200);

    for (case, blocks, status, pulled) in [
        ("pruning keeps the block", json!({}), 200, 403),
        (
            "lifting it with another reason is refused",
            json!({&digest: {"reason": "INC-0", "lifted": true}}),
            400,
            403,
        ),
        (
            "lifting it with its reason works",
            json!({&digest: {"reason": "INC-1", "lifted": true}}),
            200,
            200,
        ),
        (
            "lifting it again changes nothing",
            json!({&digest: {"reason": "INC-1", "lifted": true}}),
            200,
            200,
        ),
    ] {
        assert_eq!(apply(blocks).await.0, status, "{case}");
        assert_eq!(pull(&admin, "team/app", "part").await.0, pulled, "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_skip_a_blocked_image_and_deliver_its_fix() {
    let (main, edge) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let [bad, fixed, part] = ["bad", "fixed", "part"].map(Image::small);
    let (client, export) = (
        main.client(0),
        format!("export http://{}", edge.registry(0)),
    );
    let block = |cluster, image: &Image, reason| {
        run_line(
            cluster,
            &format!("image block {} --reason {reason} --yes", image.digest),
            true,
        )
    };
    client.push("app", "v1", &bad).await.unwrap();
    run_line(&main, &export, true);
    block(&edge, &bad, "INC-1");
    client.push("app", "v1", &fixed).await.unwrap();
    run_line(&main, &format!("{export} --overwrite"), true);
    edge.client(0).pull("app", "v1", &fixed).await.unwrap();

    for (tag, image) in [
        ("old", &bad),
        (&part.digest.to_string(), &part),
        ("v1", &Image::index(&[("amd64", &part)])),
    ] {
        client.push("app", tag, image).await.unwrap();
    }
    run_line(&edge, &format!("image unblock {}", bad.digest), true);
    block(&main, &bad, "INC-2");
    block(&edge, &part, "INC-3");
    for (cluster, line) in [
        (&edge, format!("import http://{}", main.registry(0))),
        (&main, export),
    ] {
        let text = run_line(cluster, &format!("{line} --overwrite -o json"), true);
        assert!(
            text.contains("INC-2") && text.contains("INC-3"),
            "{line}: {text}"
        );
        edge.client(0).pull("app", "v1", &fixed).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_name_of_an_image_finds_its_pulls_and_each_gap_is_named() {
    let mut cluster = Cluster::start(3).await;
    let (client, image) = (cluster.client(0), Image::small("bad"));
    let (digest, id) = (&image.digest, &image.blobs[0].0);
    let block = format!("image block {id} --reason INC-1 --yes");
    assert!(run_line(&cluster, &block, true).contains("no stored image has"));
    client.push("a/app", "v1", &image).await.unwrap();
    run_line(&cluster, &format!("image unblock {id}"), true);
    let pulls = async |name: &str| client.json(&format!("/api/v1/pulls/{name}")).await.unwrap();
    assert!(run_line(&cluster, "image pulls a/app:v1", true).contains("no successful pull"));
    assert!(
        run_line(&cluster, &format!("image pulls {}", image.blobs[1].0), true)
            .contains("no stored image")
    );
    client.pull("a/app", "v1", &image).await.unwrap();
    assert!(run_line(&cluster, &block, true).contains("a/app:v1"));
    assert_eq!(pull(&client, "a/app", "v1").await.0, 403);
    assert!(!run_line(&cluster, &block.replace("INC-1", "INC-9"), true).contains("undo"));
    for name in [
        id.to_string(),
        id.hex()[..12].to_owned(),
        format!("docker-pullable://registry.example.com/a/app@{digest}"),
        "localhost:5000/a/app:v1".to_owned(),
    ] {
        let found: Value = serde_json::from_str(&run_line(
            &cluster,
            &format!("image pulls {name} -o json"),
            true,
        ))
        .unwrap();
        assert_eq!(
            json!([
                found["pulls"][0]["count"],
                found["refused"][0]["count"],
                found["gaps"]
            ]),
            json!([1, 1, []]),
            "{name}"
        );
        assert!(found["refused"][0]["reason"].to_string().contains("INC-1"));
    }

    cluster.partition(2);
    let file = cluster.dir().join("blocks.json");
    std::fs::write(
        &file,
        json!({"blocks": {Image::small("other").digest.to_string(): {"reason": "INC-2"}}})
            .to_string(),
    )
    .unwrap();
    for _attempt in 0..2 {
        let text = run_line(
            &cluster,
            &format!("apply --yes -f {}", file.display()),
            false,
        );
        assert!(text.contains("r3 did not confirm"), "{text}");
    }
    assert_eq!(
        cluster.client(2).json("/api/v1/blocks").await.unwrap()["isolated_region"],
        "r3"
    );
    cluster.kill(2);
    run_line(&cluster, "region remove r3 --force", true);
    eventually(
        "the removed region is a gap",
        Duration::from_secs(60),
        || async {
            let gaps = pulls("a/app").await["gaps"].to_string();
            (gaps.contains("r3") && gaps.contains("was removed")).then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_image_id_covers_later_manifests() {
    let (origin, _upstream, cluster) = start_with_upstream(1, &[]).await;
    let client = cluster.client(0);
    let [stored, unknown] = ["stored", "unknown"].map(Image::small);
    client.push("a/app", "v1", &stored).await.unwrap();
    for image in [&stored, &unknown] {
        let id = &image.blobs[0].0;
        let block = format!("image block {id} --reason INC-1 --yes");
        run_line(&cluster, &block, true);
        let mut repacked = image.clone();
        repacked.manifest = image.annotated("repacked", "yes").into();
        repacked.digest = sha256(&repacked.manifest);
        client.push("b/app", "v2", &repacked).await.unwrap();
        let cached = &id.hex()[..12];
        push_to_origin(&origin, "app", cached, &repacked).await;
        for (repository, tag) in [("b/app", "v2"), ("hub/app", cached)] {
            let (status, _, body) = pull(&client, repository, tag).await;
            assert!(
                status == 403 && body.contains("INC-1"),
                "{repository}: {body}"
            );
        }
        run_line(&cluster, "image blocks", true);
        run_line(&cluster, &format!("image unblock {id}"), true);
        assert_eq!(pull(&client, "b/app", "v2").await.0, 200);
    }
    assert_eq!(pull(&client, "a/app", "v1").await.0, 200);
}
