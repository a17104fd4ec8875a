//! Quay, as its published source has it (`endpoints/v2`): the catalog asks for no login and shows a stranger nothing, the
//! token server knows no scope for it, and lists come in pages of its own size.

use super::hosted::{Fields, REPOSITORIES, TAGS, header, image};
use super::{Going, PATIENCE, serve};
use crate::harness::client::IMAGE;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, said};
use crate::harness::images::run;
use crate::harness::wait::eventually;
use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use std::io::Write;
use std::process::Stdio;

/// acme+mover:secret
const ROBOT: &str = "Basic YWNtZSttb3ZlcjpzZWNyZXQ=";
/// A hundred there.
const A_PAGE: usize = 2;

async fn token(Query(query): Query<Fields>, headers: HeaderMap) -> Response {
    let scope = query.get("scope").map_or("", String::as_str);
    match header(&headers, "authorization") {
        _ if scope.starts_with("registry:") => StatusCode::BAD_REQUEST.into_response(),
        "" => Json(json!({"token": "nobody"})).into_response(),
        ROBOT => Json(json!({"token": format!("robot/{scope}")})).into_response(),
        _ => StatusCode::UNAUTHORIZED.into_response(),
    }
}

fn page(path: &str, (list, all): (&str, &[&str]), query: &Fields, key: &str) -> Response {
    let rest = &all[query
        .get(key)
        .map_or(0, |last| all.partition_point(|it| *it <= last.as_str()))..];
    let body = Json(json!({list: rest[..rest.len().min(A_PAGE)]}));
    if rest.len() <= A_PAGE {
        return body.into_response();
    }
    let next = format!(
        "</v2/{path}?n={A_PAGE}&{key}={}>; rel=\"next\"",
        rest[A_PAGE - 1]
    );
    ([("link", next)], body).into_response()
}

async fn registry(
    path: Option<Path<String>>,
    Query(query): Query<Fields>,
    headers: HeaderMap,
) -> Response {
    let path = path.map(|path| path.0).unwrap_or_default();
    let scope = header(&headers, "authorization").strip_prefix("Bearer robot/");
    let may_pull = |name: &str| scope == Some(&format!("repository:acme/{name}:pull"));
    let image = image();
    match path.split('/').collect::<Vec<_>>()[..] {
        [""] if scope.is_some() => "true".into_response(),
        ["_catalog"] => page(
            &path,
            ("repositories", scope.map_or(&[], |_| &REPOSITORIES)),
            &query,
            "next_page",
        ),
        [_, name, "tags", _] if may_pull(name) => page(&path, ("tags", &TAGS), &query, "last"),
        [_, name, "manifests", _] if may_pull(name) => {
            let digest = image.digest.to_string();
            (
                [("content-type", IMAGE), ("docker-content-digest", &digest)],
                image.manifest,
            )
                .into_response()
        }
        [_, name, "blobs", digest] if may_pull(name) => {
            let mut blobs = image.blobs.into_iter();
            blobs
                .find(|it| it.0.to_string() == digest)
                .unwrap()
                .1
                .into_response()
        }
        [_, name, "referrers", _] if may_pull(name) => {
            Json(json!({"manifests": []})).into_response()
        }
        _ => {
            let host = header(&headers, "host");
            let wanted = format!("Bearer realm=\"http://{host}/v2/auth\",service=\"{host}\"");
            (StatusCode::UNAUTHORIZED, [("www-authenticate", wanted)]).into_response()
        }
    }
}

pub async fn quay() -> String {
    let routes = Router::new()
        .route("/v2/auth", get(token))
        .route("/v2/", get(registry))
        .route("/v2/{*path}", get(registry));
    serve(routes).await
}

#[tokio::test(flavor = "multi_thread")]
async fn private_repositories_of_quay_come_with_a_login_only() {
    let (quay, ours) = (quay().await, Cluster::start(1).await);
    let import = |more: &[&str]| {
        let mut import = command(&["import", &quay, "--server", &ours.servers()]);
        import.args(more).env("DOCKER_CONFIG", ours.dir());
        import
    };
    let told = said(&run(&mut import(&[])));
    assert!(told.contains("no repository was found"), "{told}");
    let robot = || import(&["--registry-user", "acme+mover", "-o", "json"]);
    let refused = run(robot().env("ROADSTEAD_REGISTRY_PASSWORD", "wrong"));
    assert!(
        !refused.status.success() && said(&refused).contains("401"),
        "{}",
        said(&refused)
    );

    let mut again = robot();
    again.args(["--registry-password-stdin", "--every", "200ms"]);
    let mut going = Going(
        again
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap(),
    );
    going
        .0
        .stdin
        .take()
        .unwrap()
        .write_all(b"secret\n")
        .unwrap();
    eventually("a second run knows the password, too", PATIENCE, || async {
        let told = ours.client(0).json("/api/v1/transfers").await?;
        (told["transfers"][0]["report"]["same"] == 9).then_some(())
    })
    .await;
    drop(going);
    ours.client(0)
        .pull("acme/web", "v3", &image())
        .await
        .unwrap();
}
