//! How blocks affect the cache, copies, transfers and `apply`.

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok};
use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{output_text, roadstead};
use crate::harness::scanner::pull;

#[tokio::test(flavor = "multi_thread")]
async fn nothing_spreads_a_blocked_image_or_lifts_its_block_by_accident() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (admin, url) = (cluster.client(0), format!("http://{}", origin.registry(0)));
    let run = |line: &str, is_success: bool| {
        let output = roadstead(&cluster, &Vec::from_iter(line.split(' ')));
        assert_eq!(
            output.status.success(),
            is_success,
            "{}",
            output_text(&output)
        );
        output_text(&output)
    };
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

    for (blocks, status, pulled) in [
        (json!({}), 200, 403),
        (
            json!({&digest: {"reason": "INC-0", "lifted": true}}),
            400,
            403,
        ),
        (
            json!({&digest: {"reason": "INC-1", "lifted": true}}),
            200,
            200,
        ),
        (
            json!({&digest: {"reason": "INC-1", "lifted": true}}),
            200,
            200,
        ),
    ] {
        assert_eq!(apply(blocks).await.0, status);
        assert_eq!(pull(&admin, "team/app", "part").await.0, pulled);
    }
}
