//! Tests the permissions required to import from a real registry.

use crate::harness::client::{Client, Image};
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::commands::{expect_success, json, output_text, roadstead};
use crate::harness::distribution::Distribution;
use crate::harness::migration::{assert_transferred, import};

#[tokio::test(flavor = "multi_thread")]
async fn import_requires_push_permission() {
    let source = Distribution::start().await;
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let image = Image::small("theirs");
    let source_client = Client::new(&source.host());
    assert_eq!(source_client.push("app", "v1", &image).await.unwrap(), 201);
    let admin = format!("admin:{ADMIN_PASSWORD}");
    let secret = |name: &str, grant: &str| {
        let make = [
            "robot", "create", name, "--grant", grant, "--user", &admin, "-o", "json",
        ];
        let created = expect_success(&roadstead(&cluster, &make));
        created["secret"].as_str().unwrap().to_owned()
    };
    let [push_token, pull_token] = [secret("mover", "*:pull,push"), secret("reader", "*:pull")];
    assert_transferred(
        &import(&cluster, &[&source.host(), "one", "--user", &admin]),
        0,
        1,
    );
    assert_transferred(
        &import(&cluster, &[&source.host(), "two", "--token", &push_token]),
        0,
        1,
    );
    assert_transferred(
        &import(
            &cluster,
            &[
                &source.host(),
                "two",
                "--user",
                &format!("mover:{push_token}"),
            ],
        ),
        1,
        0,
    );
    let refused = import(&cluster, &[&source.host(), "three", "--token", &pull_token]);
    assert_eq!(refused.status.code(), Some(1), "{}", output_text(&refused));
    assert_eq!(json(&refused)["different"], 1);
}
