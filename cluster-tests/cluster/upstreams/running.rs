//! Tests `--cache-running` and the coverage of running images.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};

use crate::harness::admin::{call, expect_ok, put_policy, token};
use crate::harness::client::{Image, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text, run_line};
use crate::harness::images::run;
use crate::harness::mock_upstream::{Behavior, MockUpstream};
use crate::harness::wait::eventually;
use crate::upstreams::{add, push_to_origin};

const TIMEOUT: Duration = Duration::from_secs(90);

#[tokio::test(flavor = "multi_thread")]
async fn images_that_have_run_survive_their_registry_and_no_other_is_fetched() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let cluster = Cluster::start_with_accounts(2, &[("ROADSTEAD_TEST__PINS_EVERY", "300")]).await;
    let (admin, node, host) = (
        cluster.client(0),
        cluster.client(1).anonymous(),
        upstream.host(),
    );
    let settings = json!({"registry": upstream.url(), "user": "u", "password": "p", "cache_running": true, "platforms": ["linux/amd64"]});
    assert_eq!(
        expect_ok(call(&admin, Method::PUT, "/api/v1/upstreams/up", &settings).await)["needs_login"],
        true
    );
    let [old, new, arm, secret] = ["old", "new", "arm", "secret"].map(Image::small);
    let (index, signature) = (
        Image::index(&[("amd64", &new), ("arm64", &arm)]),
        old.referrer("signature"),
    );
    for (repository, tag, image) in [
        ("a/app", "old", &old),
        ("a/app", "sig", &signature),
        ("a/app", "moved", &new),
        ("a/app", "arm", &arm),
        ("a/app", "multi", &index),
        ("a/secret", "v1", &secret),
        ("secret", "v1", &secret),
    ] {
        push_to_origin(&origin, repository, tag, image).await;
    }
    let pod = |name: &str, running: Option<&Image>| {
        let id = running.map_or(String::new(), |it| {
            format!("{host}/{}@{}", name.split(':').next().unwrap(), it.digest)
        });
        let container = json!({"name": "c", "image": format!("{host}/{name}"), "imageID": id});
        json!({"kind": "Pod", "spec": {"nodeName": "n", "containers": [container]}, "status": {"containerStatuses": [container]}})
    };
    let idle = |name: &str, image: &str| {
        let template = json!({"spec": {"containers": [{"image": format!("{host}/{image}")}]}});
        json!({"kind": "Deployment", "metadata": {"namespace": "shop", "name": name}, "spec": {"replicas": 0, "template": template}})
    };
    let mut pods = vec![
        pod("a/app:moved", Some(&old)),
        pod("a/app:deleted", Some(&old)),
        pod(&format!("a/app:unused@{}", old.digest), Some(&old)),
        pod("a/app:multi", Some(&index)),
        pod("a/gone:v1", Some(&old)),
        pod("a/secret:v1", None),
        pod("secret:v1", Some(&secret)),
        idle("idle", "a/secret:v1"),
        idle("cached", "a/app:multi"),
    ];
    std::fs::write(
        cluster.dir().join("pods"),
        json!({"items": pods}).to_string(),
    )
    .unwrap();
    let (reporter, root) = (
        token(&admin, "reporter", &["up/a/*:pull", "*:report"]).await,
        token(&admin, "root", &["*:admin"]).await,
    );
    let cli = |secret: &str, line: &str| {
        let output = run(command(&Vec::from_iter(line.split(' ')))
            .args(["--server", &cluster.servers()])
            .env("ROADSTEAD_TOKEN", secret)
            .current_dir(cluster.dir()));
        assert!(output.status.success(), "{line}: {}", output_text(&output));
        output_text(&output)
    };
    let shows = async |line: &str, part: &str| {
        eventually(part, TIMEOUT, || async {
            cli(&root, line).contains(part).then_some(())
        })
        .await
    };
    cli(&reporter, "in-use report prod -f pods --node-failover true");
    shows("in-use list", "nodes.mirrors").await;
    cli(
        &reporter,
        &format!("in-use report prod -f pods --node-failover true --mirror {host}"),
    );
    shows("in-use list", "anonymous-from").await;
    shows("in-use list", "0 of 6").await;
    put_policy(&admin, "up", json!({"anonymous-from": "127.0.0.0/8"})).await;
    shows("in-use list", "include the nodes").await;
    pods.push(json!({"kind": "Node", "metadata": {"name": "n"}, "status": {"nodeInfo": {"operatingSystem": "linux", "architecture": "amd64"}}}));
    std::fs::write(
        cluster.dir().join("pods"),
        json!({"items": pods}).to_string(),
    )
    .unwrap();
    // The reporter's own address says nothing about the nodes, unless it is declared as theirs.
    let report = format!("in-use report prod -f pods --node-failover true --mirror {host}");
    cli(&reporter, &report);
    shows(
        "in-use list",
        "0 of 6 running images survive the loss of their registry (4 unknown)",
    )
    .await;
    let report = format!("{report} --node-network");
    cli(&reporter, &report);
    put_policy(&admin, "up", json!({"anonymous-from": "192.0.2.0/24"})).await;
    shows("in-use list", "a node connects from 127.").await;
    put_policy(&admin, "up", json!({"anonymous-from": "127.0.0.0/8"})).await;
    shows(
        "in-use list",
        "4 of 6 running images survive the loss of their registry; 1 workload(s)",
    )
    .await;
    shows("in-use list", "Deployment shop/idle").await;
    shows("status", "1 running image(s) could not be cached").await;
    shows("risk --lose-upstream up", "a/gone:v1").await;
    shows("dump", "cache_running: true").await;
    eventually("the signature is cached", TIMEOUT, || async {
        node.pull("up/a/app", &signature.digest.to_string(), &signature)
            .await
            .ok()
    })
    .await;

    for path in [
        "manifests/v1".to_owned(),
        "tags/list".to_owned(),
        format!("referrers/{}", secret.digest),
        format!("blobs/{}", secret.blobs[0].0),
    ] {
        node.get(&format!("/v2/a/secret/{path}?ns={host}"))
            .await
            .unwrap();
    }
    for never in ["secret", "unused", arm.digest.hex()] {
        assert_eq!(upstream.count_requests(never), 0, "{never}");
    }
    upstream.set_behavior(Behavior::ServerError);
    for (reference, image) in [
        ("moved", &new),
        ("deleted", &old),
        (&old.digest.to_string(), &old),
        ("multi", &index),
    ] {
        node.pull("up/a/app", reference, image).await.unwrap();
    }
    cli(
        &root,
        &format!("image block {} --reason test --yes", old.digest),
    );
    shows("in-use list", "2 of 6").await;
    cli(&root, "robot ungrant reporter up/a/*");
    eventually("the failed fetch is no longer wanted", TIMEOUT, || async {
        (!cli(&root, "status").contains("could not be cached")).then_some(())
    })
    .await;
    cli(&root, "upstream remove up");
    shows("in-use list", "0 of 6").await;
    shows(
        "status",
        &format!("prod pulls images of {host} through this registry"),
    )
    .await;
    cli(&root, "in-use remove prod --yes");
    assert!(!cli(&root, "status").contains("no upstream"));
    expect_ok(
        call(
            &admin,
            Method::PUT,
            "/api/v1/in-use/prod",
            &json!({"images": ["a:v1"]}),
        )
        .await,
    );
    assert_eq!(
        admin.json("/api/v1/in-use").await.unwrap()["reports"][0]["coverage"],
        Value::Null
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nested_index_without_platforms_is_covered_and_a_foreign_layer_is_a_gap() {
    let origin = Cluster::start(1).await;
    let upstream = MockUpstream::in_front_of(&origin.registry(0)).await;
    let cluster = Cluster::start_with(2, &[("ROADSTEAD_TEST__PINS_EVERY", "300")]).await;
    add(&cluster, "up", &upstream, &["--cache-running"]);
    let edited = |image: &Image, edit: &dyn Fn(&mut Value)| {
        let mut manifest = serde_json::from_slice(&image.manifest).unwrap();
        edit(&mut manifest);
        let manifest = bytes::Bytes::from(manifest.to_string());
        Image {
            digest: sha256(&manifest),
            manifest,
            blobs: image.blobs.clone(),
        }
    };
    let wrap = |image: &Image| {
        edited(&Image::index(&[("amd64", image)]), &|it| {
            drop(
                it["manifests"][0]
                    .as_object_mut()
                    .unwrap()
                    .remove("platform"),
            )
        })
    };
    let plain = Image::small("plain");
    let foreign = edited(&Image::small("foreign"), &|it| {
        let layer = json!({"mediaType": "application/vnd.oci.image.layer.nondistributable.v1.tar", "digest": sha256(b"x").to_string(), "size": 1, "urls": ["http://127.0.0.1:1/x"]});
        it["layers"].as_array_mut().unwrap().push(layer);
    });
    for (tag, image) in [
        ("plain", &plain),
        ("inner", &wrap(&plain)),
        ("nested", &wrap(&wrap(&plain))),
        ("foreign", &foreign),
    ] {
        push_to_origin(&origin, "app", tag, image).await;
    }
    let host = upstream.host();
    let containers = ["nested", "foreign"]
        .map(|tag| json!({"name": tag, "image": format!("{host}/app:{tag}"), "imageID": "id"}));
    let listing = json!({"items": [
        {"kind": "Pod", "spec": {"nodeName": "n", "containers": containers}, "status": {"containerStatuses": containers}},
        {"kind": "Node", "metadata": {"name": "n"}, "status": {"nodeInfo": {"operatingSystem": "linux", "architecture": "amd64"}}},
    ]});
    let file = cluster.dir().join("pods");
    std::fs::write(&file, listing.to_string()).unwrap();
    let report = format!(
        "in-use report prod -f {} --node-failover true --mirror {host}",
        file.display()
    );
    eventually("one image is covered", TIMEOUT, || async {
        run_line(&cluster, &report, true);
        let list = run_line(&cluster, "in-use list", true);
        (list.contains("1 of 2") && list.contains("foreign layer")).then_some(())
    })
    .await;
    drop(upstream);
    cluster
        .client(1)
        .pull("up/app", &plain.digest.to_string(), &plain)
        .await
        .unwrap();
}
