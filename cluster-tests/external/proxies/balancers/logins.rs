//! Tests that the load balancers keep logins working in an outage. A private pull starts with a
//! token request, which containerd and clients with a stored identity token send as a POST.

use axum::Router;
use reqwest::{Method, StatusCode, Version};
use roadstead::util::tasks::Tasks;
use tempfile::TempDir;
use tokio::net::TcpListener;

use super::{Balancer, TIMEOUT, TRUSTED};
use crate::harness::admin::token;
use crate::harness::client::Client;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::containerd::Containerd;
use crate::harness::layouts::Layout;
use crate::harness::tools::{Skopeo, Tool};
use crate::harness::user::User;
use crate::harness::wait::eventually;

const ROBOT: &str = "deployer";
const IMAGE: &str = "team/app:v1";

/// Starts three regions that all store a private image. Also returns the secret of a robot account that may pull it.
async fn start(images: &TempDir) -> (Cluster, Layout, String) {
    let cluster = Cluster::start_with_accounts(3, &TRUSTED).await;
    let secret = token(&cluster.client(0), ROBOT, &["team/*:pull", "team/*:push"]).await;
    let image = Layout::new(images.path(), "private", &["amd64"], &[4000]);
    let registry = cluster.registry(0);
    User::with_credentials(&registry, ROBOT, &secret)
        .run_as(|| Skopeo.push(&image, &format!("{registry}/{IMAGE}")))
        .unwrap();
    cluster.wait_healthy(TIMEOUT).await;
    (cluster, image, secret)
}

/// Waits until HAProxy has marked every server of a backend as down, which it logs.
async fn wait_until_empty(balancer: &Balancer, backend: &str) {
    let message = format!("backend '{backend}' has no server available");
    eventually(&message, TIMEOUT, || async {
        let log = std::fs::read_to_string(balancer.daemon.path("log")).unwrap();
        log.contains(&message).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn haproxy_serves_private_pulls_and_console_logins_without_a_quorum() {
    let images = tempfile::tempdir().unwrap();
    let (mut cluster, image, secret) = start(&images).await;
    let (balancer, containerd) = (Balancer::haproxy(&cluster).await, Containerd::start().await);
    cluster.kill(0);
    cluster.kill(1);
    wait_until_empty(&balancer, "pushes").await;

    let name = balancer.address.to_string();
    User::with_credentials(&name, ROBOT, &secret)
        .run_as(|| containerd.pull(&format!("{name}/{IMAGE}"), &image))
        .unwrap();
    let client = Client::new(&name).logged_in("admin", ADMIN_PASSWORD);
    let login = client.request(Method::POST, "/api/v1/session").send();
    assert_eq!(login.await.unwrap().status(), StatusCode::OK);
}

#[tokio::test(flavor = "multi_thread")]
async fn nginx_moves_a_token_request_to_a_region_that_can_check_the_login() {
    let images = tempfile::tempdir().unwrap();
    let (mut cluster, image, secret) = start(&images).await;
    let balancer = Balancer::nginx(&cluster).await;
    // A region responds like this if it cannot reach the identity provider.
    cluster.kill(0);
    let listener = TcpListener::bind(cluster.registry(0)).await.unwrap();
    let unavailable = Router::new().fallback(async |_: String| StatusCode::SERVICE_UNAVAILABLE);
    Tasks::new().spawn(async move { axum::serve(listener, unavailable).await.unwrap() });

    let name = balancer.tls_address.to_string();
    User::with_credentials(&name, ROBOT, &secret)
        .run_as(|| Skopeo.pull(&format!("{name}/{IMAGE}"), &image))
        .unwrap();
    // A form can be large, because it may hold a CI job's token. nginx can resend it only if it has buffered it.
    let padding = "x".repeat(32 << 10);
    let form = [
        ("grant_type", "password"),
        ("username", ROBOT),
        ("password", &secret),
        ("padding", &padding),
    ];
    let client = balancer.client(Version::HTTP_11);
    let issued = client.request(Method::POST, "/token").form(&form).send();
    assert_eq!(issued.await.unwrap().status(), StatusCode::OK);
}
