//! Mocks of third-party registries that cannot run in tests. They reproduce the quirks in
//! authentication, catalog access and pagination that their manuals and bug trackers describe.

use std::collections::HashMap;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine;
use serde_json::json;

use crate::harness::client::{IMAGE_MEDIA_TYPE, Image};
use crate::harness::migration::serve;

pub const SECRET: &str = "secret";
pub const REPOSITORIES: [&str; 3] = ["acme/app", "acme/db", "acme/web"];
pub const TAGS: [&str; 3] = ["v1", "v2", "v3"];

pub type Fields = HashMap<String, String>;

/// The registry that a mock imitates.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Hosted {
    /// No token grants access to the catalog (docker/hub-feedback#2094).
    DockerHub,
    /// No catalog (oras-project/oras-go#621).
    Ghcr,
    /// Only administrators can read the catalog.
    GitLab,
    /// The catalog accepts a password but not a token (goharbor/harbor#13573).
    Harbor,
    /// Has no token server, and rejects page sizes above 1000 (google/go-containerregistry#681).
    Ecr,
    /// `az acr login` stores an identity token instead of a password.
    Acr,
    /// The challenge has no `service`. Also represents all registries that do not paginate.
    Google,
    /// Pagination links omit the first segment of the name (renovatebot/renovate#15080).
    Artifactory,
    /// Spells the scheme `BASIC`, and pagination links use the path of another port
    /// (sonatype/nexus-public#1011).
    Nexus,
    /// Truncates lists without sending a pagination link (sonatype/nexus-public#117).
    NexusGroup,
    /// A hypothetical registry that truncates lists and always returns the first page.
    Stuck,
}

use Hosted::*;

pub fn image() -> Image {
    Image::small("hosted")
}

pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

impl Hosted {
    /// Starts the mock and returns its `host:port`.
    pub async fn start(self) -> String {
        let routes = Router::new().route("/token", get(token).post(refresh_token));
        serve(routes.fallback(registry).with_state(self)).await
    }

    /// Returns the valid credentials, encoded for Basic authentication.
    pub fn basic_credentials(self) -> String {
        let user = match self {
            Ecr => "AWS",
            Google => "oauth2accesstoken",
            Harbor => "admin",
            _ => "ann",
        };
        base64::engine::general_purpose::STANDARD.encode(format!("{user}:{SECRET}"))
    }

    /// Returns the `WWW-Authenticate` challenge, or `None` if the request is authorized.
    fn challenge(self, scope: &str, headers: &HeaderMap) -> Option<String> {
        let is_catalog = scope.starts_with("registry:");
        let realm = format!("realm=\"http://{}/token\"", header(headers, "host"));
        let (basic, bearer) = (
            format!("Basic {}", self.basic_credentials()),
            format!("Bearer for/{scope}"),
        );
        let (expected, challenge) = match self {
            Ecr => (basic, "Basic realm=\"ecr\"".to_owned()),
            Harbor if is_catalog => (basic, "Basic realm=\"harbor\"".to_owned()),
            Nexus | NexusGroup => (basic, "BASIC realm=\"Sonatype Nexus\"".to_owned()),
            DockerHub | Ghcr | GitLab | Artifactory if is_catalog => {
                return Some(format!("Bearer {realm},error=\"insufficient_scope\""));
            }
            Google => (bearer, format!("Bearer {realm}")),
            _ => (bearer, format!("Bearer {realm},service=\"registry\"")),
        };
        (!header(headers, "authorization").starts_with(&expected)).then_some(challenge)
    }

    /// Responds with one page of `entries`, in the JSON field `field`.
    fn page(self, path: &str, field: &str, entries: &[String], query: &Fields) -> Response {
        let requested: usize = query["n"].parse().unwrap();
        let size = match self {
            Google => return Json(json!({field: entries})).into_response(),
            Ecr if requested > 1000 => return StatusCode::METHOD_NOT_ALLOWED.into_response(),
            Stuck => return Json(json!({field: entries[..requested]})).into_response(),
            NexusGroup => requested,
            _ => 2,
        };
        let rest = &entries[query
            .get("last")
            .map_or(0, |last| entries.partition_point(|entry| entry <= last))..];
        let body = Json(json!({field: rest[..rest.len().min(size)]}));
        let path = match self {
            _ if rest.len() <= size || self == NexusGroup => return body.into_response(),
            Nexus => format!("/repository/docker{path}"),
            Artifactory => path.replace("/acme", ""),
            _ => path.to_owned(),
        };
        let next = format!("<{path}?n={size}&last={}>; rel=\"next\"", rest[size - 1]);
        ([("link", next)], body).into_response()
    }
}

async fn token(
    State(hosted): State<Hosted>,
    Query(query): Query<Fields>,
    headers: HeaderMap,
) -> Response {
    match header(&headers, "authorization").strip_prefix("Basic ") {
        None => Json(json!({"token": "nobody"})).into_response(),
        Some(credentials) if credentials == hosted.basic_credentials() => {
            Json(json!({"token": format!("for/{}", query.get("scope").map_or("", |scope| scope))}))
                .into_response()
        }
        Some(_) => StatusCode::FORBIDDEN.into_response(),
    }
}

/// Exchanges an identity token for an access token.
async fn refresh_token(form: String) -> Response {
    let form: Fields = form_urlencoded::parse(form.as_bytes())
        .into_owned()
        .collect();
    assert_eq!(
        [&form["grant_type"], &form["refresh_token"]],
        ["refresh_token", "identity"]
    );
    // The scope is optional, and a login check has none.
    let scope = form.get("scope").map_or("", |scope| scope);
    Json(json!({"access_token": format!("for/{scope}")})).into_response()
}

/// Returns the tags of `acme/{name}`. A repository with a numeric name has that many tags, and is
/// not in the catalog.
fn tags(name: &str) -> Vec<String> {
    match name.parse::<u32>() {
        Ok(count) => (1..=count).map(|n| format!("t{n:04}")).collect(),
        Err(_) => TAGS.map(str::to_owned).into(),
    }
}

async fn registry(
    State(hosted): State<Hosted>,
    uri: Uri,
    Query(query): Query<Fields>,
    headers: HeaderMap,
) -> Response {
    let (path, image) = (uri.path(), image());
    let parts: Vec<&str> = path.split('/').skip(1).collect();
    let scope = match parts[..] {
        ["v2", ""] => String::new(),
        ["v2", "_catalog"] => "registry:catalog:*".to_owned(),
        ["v2", "acme", name, _, _] => format!("repository:acme/{name}:pull"),
        ["storage", digest] => {
            let mut blobs = image.blobs.into_iter();
            return blobs
                .find(|blob| blob.0.to_string() == digest)
                .unwrap()
                .1
                .into_response();
        }
        _ => return StatusCode::NOT_FOUND.into_response(),
    };
    if let Some(challenge) = hosted.challenge(&scope, &headers) {
        return (StatusCode::UNAUTHORIZED, [("www-authenticate", challenge)]).into_response();
    }
    match parts[1..] {
        [""] => "{}".into_response(),
        ["_catalog"] => hosted.page(
            path,
            "repositories",
            &REPOSITORIES.map(str::to_owned),
            &query,
        ),
        [_, name, "tags", "list"] => hosted.page(path, "tags", &tags(name), &query),
        [_, _, "manifests", reference] if !reference.starts_with("sha256-") => {
            let digest = image.digest.to_string();
            (
                [
                    ("content-type", IMAGE_MEDIA_TYPE),
                    ("docker-content-digest", &digest),
                ],
                image.manifest,
            )
                .into_response()
        }
        [_, _, "blobs", digest] => {
            Redirect::temporary(&format!("/storage/{digest}")).into_response()
        }
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}
