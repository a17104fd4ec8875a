//! Tests import filters by name, tag, label and platform. Only the selected images' signatures are
//! imported.

use roadstead::model::oci::signature_tag;
use serde_json::json;

use crate::harness::client::{Client, Image};
use crate::harness::cluster::Cluster;
use crate::harness::commands::{expect_success, output_text};
use crate::harness::distribution::Distribution;
use crate::harness::migration::{import, push};

fn labeled_image(architecture: &str, stage: &str) -> Image {
    let config = json!({"os": "linux", "architecture": architecture, "config": {"Labels": {"stage": stage}}});
    Image::with_config(&config, vec![stage.to_owned().into()])
}

#[tokio::test(flavor = "multi_thread")]
async fn filters_select_images_and_their_signatures() {
    let (remote, cluster) = (Distribution::start().await, Cluster::start(1).await);
    let remote_client = Client::new(&remote.host());
    let (amd, arm, dev) = (
        labeled_image("amd64", "release"),
        labeled_image("arm64", "release"),
        labeled_image("arm64", "dev"),
    );
    let both = Image::index(&[("amd64", &amd), ("arm64", &arm)]);
    for (tag, image) in [
        (":amd", &amd),
        ("", &arm),
        (":dev", &dev),
        (":both", &both),
        (":same", &both),
    ] {
        push(&remote_client, &format!("team/app{tag}"), image).await;
    }
    let [arm_signature, index_signature, dev_signature] =
        &[&arm, &both, &dev].map(|image| signature_tag(&image.digest));
    for tag in [arm_signature, index_signature, dev_signature] {
        push(
            &remote_client,
            &format!("team/app:{tag}"),
            &Image::small(tag),
        )
        .await;
    }
    let choices = [
        ("--only *:dev", vec!["dev", dev_signature]),
        (
            "--only *:^d[a-z]{1,2}$,*:amd",
            vec!["amd", "dev", dev_signature],
        ),
        ("--only *:dev --except *:*.sig", vec!["dev"]),
        (
            "--platform linux/amd64",
            vec!["amd", "both", "same", arm_signature, index_signature],
        ),
        (
            "--platform linux/arm64 --label stage=rel*",
            vec!["both", "same", arm_signature, index_signature],
        ),
        (
            "--label stage --label stage=dev",
            vec!["dev", dev_signature],
        ),
    ];
    let mut prefixes = (0..).map(|n| format!("p{n}"));
    for source in [remote.host(), remote.dir().display().to_string()] {
        for (options, mut tags) in choices.clone() {
            let prefix = prefixes.next().unwrap();
            let mut args = vec![source.as_str(), &prefix, "--flatten", "1"];
            args.extend(options.split(' '));
            let report = expect_success(&import(&cluster, &args));
            assert_eq!(
                [&report["images"], &report["copied"]],
                [tags.len(); 2],
                "{options}"
            );
            tags.sort_unstable();
            let listed = cluster
                .client(0)
                .json(&format!("/v2/{prefix}/app/tags/list"))
                .await;
            assert_eq!(listed.unwrap()["tags"], json!(tags), "{options}");
        }
    }
    let refused = import(&cluster, &[&remote.host(), "--platform", "arm64"]);
    assert!(
        output_text(&refused).contains("linux/amd64"),
        "{}",
        output_text(&refused)
    );
}
