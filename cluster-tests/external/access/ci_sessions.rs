//! CI sessions with a real Docker engine.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;

use crate::harness::admin::{call, expect_ok};
use crate::harness::cluster::Cluster;
use crate::harness::daemons::Docker;
use crate::harness::issuer::Issuer;

#[tokio::test(flavor = "multi_thread")]
async fn docker_pushes_after_its_ci_token_has_expired_until_the_session_ends() {
    let (mut cluster, issuer, docker) = tokio::join!(
        Cluster::start_with_accounts(1, &[]),
        Issuer::start(),
        Docker::start()
    );
    let identity = json!({"kind": "ci", "session_seconds": 3600, "grants": [{"grant": "acme/*:pull,push"}],
        "ci": {"issuer": issuer.url, "audience": "registry.acme", "claims": {"repository": "acme/*"}}});
    expect_ok(
        call(
            &cluster.client(0),
            Method::PUT,
            "/api/v1/accounts/forge",
            &identity,
        )
        .await,
    );
    let (image, layer) = (
        format!("{}/acme/app", cluster.registry(0)),
        cluster.dir().join("empty.tar"),
    );
    std::fs::write(&layer, [0; 1024]).unwrap();
    docker
        .cli(&["import", layer.to_str().unwrap(), &image])
        .unwrap();
    docker
        .login(&cluster.registry(0), "oidc", &issuer.token(|_| {}))
        .unwrap();
    for (case, seconds, works) in [
        ("during the session", "3000", true),
        ("after the session", "3600", false),
    ] {
        cluster.stop(0);
        cluster.set_env("ROADSTEAD_TEST__CLOCK_AHEAD", seconds);
        cluster.run(0);
        cluster.wait_ready(Duration::from_secs(60)).await;
        let pushed = docker.cli(&["push", &image]);
        assert_eq!(pushed.is_ok(), works, "{case}: {pushed:?}");
    }
}
