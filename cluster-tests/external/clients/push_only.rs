//! Tests that real clients can push, but not pull, with an account that has only `push`.

use super::special::{chart, pull_chart, push_chart};
use crate::harness::admin::token;
use crate::harness::cluster::Cluster;
use crate::harness::containerd::Containerd;
use crate::harness::daemons::Docker;
use crate::harness::layouts::Layout;
use crate::harness::tools::{Crane, Engine, Oras, Skopeo, Tool};
use crate::harness::user::User;

/// Starts a region, and returns it with a user who may only push and one who may only pull.
async fn start() -> (Cluster, User, User) {
    let cluster = Cluster::start_with_accounts(1, &[]).await;
    let admin = cluster.client(0);
    let registry = cluster.registry(0);
    let secret = token(&admin, "pusher", &["*:push"]).await;
    let pusher = User::with_credentials(&registry, "pusher", &secret);
    let secret = token(&admin, "reader", &["*:pull"]).await;
    let reader = User::with_credentials(&registry, "reader", &secret);
    (cluster, pusher, reader)
}

/// Pushes an image with each tool: twice to one repository, and then to another, which may mount layers.
async fn check(tools: &[&dyn Tool]) {
    let (cluster, pusher, reader) = start().await;
    let dir = tempfile::tempdir().unwrap();
    for tool in tools {
        let name = tool.name();
        let image = Layout::new(dir.path(), name, &["amd64"], &[2000]);
        let reference =
            |repository: &str| format!("{}/{name}/{repository}:v1", cluster.registry(0));
        for repository in ["app", "app", "other"] {
            pusher
                .run_as(|| tool.push(&image, &reference(repository)))
                .unwrap();
        }
        let pull = || tool.pull(&reference("other"), &image);
        assert!(
            pusher.run_as(pull).is_err(),
            "{name} pulled without the permission"
        );
        reader.run_as(pull).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn container_tools_need_only_push() {
    let docker = Docker::start().await;
    let containerd = Containerd::start().await;
    check(&[&Skopeo, &Engine("podman"), &docker, &containerd]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crane_and_oras_need_only_push() {
    check(&[&Crane, &Oras]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn helm_needs_only_push() {
    let (cluster, pusher, reader) = start().await;
    let registry = cluster.registry(0);
    let dir = tempfile::tempdir().unwrap();
    let packed = chart(dir.path(), "small", 1000);
    for _ in 0..2 {
        pusher.run_as(|| push_chart(&packed, &registry)).unwrap();
    }
    let pull = || pull_chart(&registry, &packed);
    assert!(pusher.run_as(pull).is_err());
    reader.run_as(pull).unwrap();
}
