//! Tests the policy `frozen` from the clients' side. The lifecycle model covers the state machine.

use reqwest::Method;
use serde_json::json;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::run_line;

#[tokio::test(flavor = "multi_thread")]
async fn a_freeze_refuses_every_change_and_nothing_else() {
    let (origin, cluster) = tokio::join!(Cluster::start(1), Cluster::start(2));
    let run = |line: &str, is_success| run_line(&cluster, line, is_success);
    let (client, url) = (cluster.client(1), format!("http://{}", origin.registry(0)));
    let [old, image] = ["old", "new"].map(Image::small);
    for image in [&old, &image] {
        client.push("team/app", "v1", image).await.unwrap();
    }
    origin.client(0).push("team/app", "v2", &old).await.unwrap();
    run(&format!("upstream add hub {url}"), true);
    let file = cluster.dir().join("freeze.json");
    std::fs::write(
        &file,
        json!({"policies": {"*": {"frozen": true}}}).to_string(),
    )
    .unwrap();
    run(&format!("apply --yes -f {}", file.display()), true);
    assert!(run("policy set team frozen=false", true).contains("stays frozen"));

    client.pull("team/app", "v1", &image).await.unwrap();
    client.pull("hub/team/app", "v2", &old).await.unwrap();
    for (case, method, path) in [
        ("start an upload", Method::POST, "blobs/uploads/".to_owned()),
        (
            "mount a blob",
            Method::POST,
            format!("blobs/uploads/?mount={}&from=hub/team/app", old.blobs[1].0),
        ),
        ("push a manifest", Method::PUT, "manifests/v2".to_owned()),
        ("delete a tag", Method::DELETE, "manifests/v1".to_owned()),
        (
            "delete a manifest",
            Method::DELETE,
            format!("manifests/{}", old.digest),
        ),
    ] {
        let response = client
            .request(method, &format!("/v2/team/app/{path}"))
            .body(old.manifest.clone())
            .send()
            .await
            .unwrap();
        assert_eq!(response.status(), 403, "{case}");
        assert!(
            response.text().await.unwrap().contains("is frozen"),
            "{case}"
        );
    }
    for line in [
        "image copy team/app:v1 team/copy",
        "tag rollback team/app:v1 --to 1",
        &format!("import {url}"),
    ] {
        let text = run(line, false);
        assert!(text.contains("is frozen"), "{line}: {text}");
    }
    assert!(run("status --check", true).contains("frozen"));
    assert!(run("dump", true).contains("frozen"));
    run("selftest", true);
    assert!(run("policy set team keep=v1", true).contains("frozen images are not counted"));
    assert!(run("policy unset * frozen", true).contains("retention resumes"));
    run("tag rollback team/app:v1 --to 1", true);
}
