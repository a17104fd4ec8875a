//! Tests the client against mock registries that have the quirks of hosted ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Json, Router};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::json;
use tokio::net::TcpListener;

use crate::model::oci::{Algorithm, Digest};
use crate::net::remote::client::Remote;
use crate::net::remote::error::RemoteError;
use crate::net::remote::push::Mount;
use crate::net::remote::token::Login;
use crate::util::request_failure::RequestFailure;
use crate::util::tasks::Tasks;

fn digest() -> Digest {
    Digest::of(Algorithm::Sha256, b"blob")
}

fn header<'a>(request: &'a Parts, name: &str) -> &'a str {
    let value = request.headers.get(name);
    value.map_or("", |value| value.to_str().unwrap())
}

fn has_scope(request: &Parts, scope: &str) -> bool {
    header(request, "authorization")
        .split('|')
        .any(|granted| granted == scope)
}

fn status(code: u16) -> Response {
    StatusCode::from_u16(code).unwrap().into_response()
}

/// Starts a registry whose tokens list the requested scopes. `respond` handles the requests that
/// have a token.
async fn registry(
    expires_in: u64,
    respond: impl Fn(&Parts) -> Response + Clone + Send + Sync + 'static,
) -> Remote {
    let handler = move |request: Parts, _: Bytes| async move {
        if request.uri.path() == "/token" {
            let query = form_urlencoded::parse(request.uri.query().unwrap_or("").as_bytes());
            let scopes: Vec<_> = query.map(|(_, scope)| scope).collect();
            let token = format!("|{}", scopes.join("|"));
            return Json(json!({"token": token, "expires_in": expires_in})).into_response();
        }
        let response = match header(&request, "authorization") {
            "" => status(401),
            _ => respond(&request),
        };
        let challenge = format!("Bearer realm=\"http://{}/token\"", header(&request, "host"));
        ([("www-authenticate", challenge)], response).into_response()
    };
    Remote::new(&serve(Router::new().fallback(handler)).await, None, "").unwrap()
}

/// Starts a server and returns its URL.
pub(super) async fn serve(router: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    Tasks::new().spawn(async { axum::serve(listener, router).await.unwrap() });
    address
}

/// Starts a server that redirects twice to itself, and rejects any request that has a credential.
async fn storage(content: &'static str) -> String {
    let handler = move |request: Parts| async move {
        match request.uri.path() {
            _ if request.headers.contains_key("authorization") => status(400),
            "/first" => Redirect::temporary("/second").into_response(),
            "/second" => Redirect::to("/content").into_response(),
            "/loop" => Redirect::temporary("/loop").into_response(),
            _ => content.into_response(),
        }
    };
    serve(Router::new().fallback(handler)).await
}

#[tokio::test]
async fn redirects_within_another_origin_are_followed_without_the_token() {
    let storage = storage("blob").await;
    let respond = move |request: &Parts| match request.uri.path() {
        "/moved" => Redirect::temporary(&format!("{storage}/first")).into_response(),
        path if path.starts_with("/v2/a/") => Redirect::temporary("/moved").into_response(),
        _ => Redirect::temporary(&format!("{storage}/loop")).into_response(),
    };
    let remote = registry(300, respond).await;
    assert_eq!(remote.small_blob("a", &digest()).await.unwrap(), "blob");
    let error = remote.small_blob("b", &digest()).await.unwrap_err();
    assert!(error.to_string().contains("too many redirects"), "{error}");
}

#[tokio::test]
async fn redirects_of_a_token_server_are_followed_without_the_password() {
    let storage = storage(r#"{"token": "issued"}"#).await;
    let handler = move |request: Parts| {
        let challenge = format!("Bearer realm=\"http://{}/token\"", header(&request, "host"));
        std::future::ready(
            match (request.uri.path(), header(&request, "authorization")) {
                ("/token", "") => status(403),
                ("/token", _) => Redirect::temporary(&format!("{storage}/first")).into_response(),
                (_, "Bearer issued") => status(200),
                _ => ([("www-authenticate", challenge)], status(401)).into_response(),
            },
        )
    };
    let login = Login::Password {
        user: "ann".to_owned(),
        password: "secret".into(),
    };
    let address = serve(Router::new().fallback(handler)).await;
    let remote = Remote::new(&address, Some(login), "").unwrap();
    assert_eq!(remote.test().await, Ok(()));
}

#[tokio::test]
async fn blob_size_falls_back_to_get_when_head_is_refused() {
    for (refusal, has_ranges) in [
        (401, true),
        (403, false),
        (404, true),
        (405, true),
        (500, false),
    ] {
        let respond = move |request: &Parts| match (&request.method, header(request, "range")) {
            (&Method::HEAD, _) => status(refusal),
            (_, "bytes=0-0") if has_ranges => {
                let range = [("content-range", "bytes 0-0/4")];
                (StatusCode::PARTIAL_CONTENT, range, "b").into_response()
            }
            _ => "blob".into_response(),
        };
        let remote = registry(300, respond).await;
        assert_eq!(remote.blob_size("a", &digest()).await, Ok(4));
        assert_eq!(remote.last_error(), None);
    }
}

#[tokio::test]
async fn uploads_and_mounts_work_with_strict_registries_and_short_tokens() {
    let respond = |request: &Parts| {
        let query = request.uri.query().unwrap_or("");
        match query.split_once("from=").map(|(_, from)| from) {
            _ if header(request, "content-length").is_empty() => status(411),
            _ if !has_scope(request, "repository:b:pull,push") => status(401),
            _ if request.method == Method::PUT => status(201),
            Some("a") if has_scope(request, "repository:a:pull") => status(201),
            None | Some("empty") => {
                (StatusCode::ACCEPTED, [("location", "/upload")]).into_response()
            }
            Some(_) => status(401),
        }
    };
    for expires_in in [0, 5, 300] {
        for from in [None, Some("a"), Some("empty"), Some("forbidden")] {
            let remote = registry(expires_in, respond).await;
            let mount = from.map(Mount::Repository);
            let upload = remote.begin_upload("b", &digest(), mount).await.unwrap();
            assert_eq!(upload.is_needed(), from != Some("a"), "{from:?}");
            let bytes = stream::iter([Ok(Bytes::from("blob"))]).boxed();
            remote.upload("b", upload, 4, bytes).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_push_target_is_read_with_push_scope() {
    let quay = |request: &Parts| {
        if has_scope(request, "repository:new:pull,push") {
            status(404)
        } else {
            status(401)
        }
    };
    let remote = registry(300, quay).await.for_push(true);
    let result = remote.digest("new", "v1").await;
    assert!(
        matches!(result, Err(RemoteError::NotThere(_))),
        "{result:?}"
    );
}

#[tokio::test]
async fn an_expired_login_is_reported_and_a_hidden_repository_is_only_denied() {
    let is_expired = Arc::new(AtomicBool::new(false));
    let shared = is_expired.clone();
    let respond = move |request: &Parts| match request.uri.path() {
        _ if shared.load(Ordering::SeqCst) => {
            let body = json!({"errors": [{"message": "token has expired"}]});
            (StatusCode::FORBIDDEN, Json(body)).into_response()
        }
        "/v2/typo/manifests/v1" => status(401),
        _ => status(200),
    };
    let remote = registry(300, respond).await;
    let hidden = remote.digest("typo", "v1").await;
    assert!(matches!(hidden, Err(RemoteError::Denied(..))), "{hidden:?}");
    assert_eq!(remote.last_error(), None);

    is_expired.store(true, Ordering::SeqCst);
    let reason = "403 Forbidden: token has expired".to_owned();
    let expected = RemoteError::Refused(remote.name().to_owned(), reason);
    assert_eq!(remote.digest("app", "v1").await, Err(expected.clone()));
    assert_eq!(remote.last_error(), Some(expected));

    is_expired.store(false, Ordering::SeqCst);
    remote.digest("app", "v1").await.unwrap();
    assert_eq!(remote.last_error(), None);
}

#[tokio::test]
async fn a_server_error_is_reported_without_a_backoff() {
    let remote = registry(300, |_| status(500)).await;
    let error = remote.digest("app", "v1").await.unwrap_err();
    assert_eq!(remote.last_error(), Some(error));
    assert_eq!(remote.suspended_by(), None);
}

#[tokio::test]
async fn an_untrusted_certificate_is_not_an_outage() {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = issued.signing_key.serialize_der().try_into().unwrap();
    let provider = rustls::crypto::aws_lc_rs::default_provider().into();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth();
    let config = config.with_single_cert(vec![issued.cert.der().clone()], key);
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("https://{}", listener.local_addr().unwrap());
    Tasks::new().spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = acceptor.accept(stream).await;
        }
    });
    let result = Remote::new(&address, None, "").unwrap().test().await;
    assert!(matches!(result, Err(RemoteError::Tls(..))), "{result:?}");
}

#[test]
fn only_a_plain_http_response_suggests_the_http_scheme() {
    for (cause, has_hint) in [
        (RequestFailure::NoTls, true),
        (RequestFailure::InvalidCertificate, false),
    ] {
        let error = RemoteError::no_response("old.example".to_owned(), cause, String::new());
        assert_eq!(error.to_string().contains("http://"), has_hint, "{error}");
    }
}

fn ann(password: &str) -> Option<Login> {
    Some(Login::Password {
        user: "ann".to_owned(),
        password: password.into(),
    })
}

/// Starts a registry whose token server is at `token_host`, and responds to requests with
/// credentials with `login_response`. Returns its address, and the count of those requests.
async fn private_registry(
    token_host: &'static str,
    login_response: fn() -> Response,
) -> (String, Arc<AtomicUsize>) {
    let logins = Arc::new(AtomicUsize::new(0));
    let counter = logins.clone();
    let handler = move |request: Parts| {
        let host = header(&request, "host").replace("127.0.0.1", token_host);
        let challenge = format!("Bearer realm=\"http://{host}/token\"");
        std::future::ready(
            match (request.uri.path(), header(&request, "authorization")) {
                ("/token", "") => Json(json!({"token": "anonymous"})).into_response(),
                ("/token", _) => {
                    counter.fetch_add(1, Ordering::SeqCst);
                    login_response()
                }
                (_, "Bearer private") | ("/v2/", "Bearer anonymous") => status(200),
                _ => ([("www-authenticate", challenge)], status(401)).into_response(),
            },
        )
    };
    (serve(Router::new().fallback(handler)).await, logins)
}

#[tokio::test]
async fn a_failed_login_is_not_repeated_for_each_pull() {
    let limited = || (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "120")]).into_response();
    let cases: [(fn() -> Response, usize); 2] = [(|| status(401), 2), (limited, 1)];
    for (response, expected) in cases {
        let (address, logins) = private_registry("127.0.0.1", response).await;
        let remote = Remote::new(&address, ann("wrong"), "").unwrap();
        for n in 0..20 {
            let repository = format!("app{n}");
            assert!(remote.blob_size(&repository, &digest()).await.is_err());
            let error = remote.digest(&repository, "v1").await.unwrap_err();
            assert!(error.to_string().contains("token server"), "{error}");
        }
        assert_eq!(logins.load(Ordering::SeqCst), expected);
        assert!(remote.last_error().is_some() && remote.test().await.is_err());
        assert_eq!(
            logins.load(Ordering::SeqCst),
            expected + 1,
            "a test ignores the backoff"
        );
    }
}

#[tokio::test]
async fn a_foreign_token_server_gets_the_password_only_if_it_is_approved() {
    let issue = || Json(json!({"token": "private"})).into_response();
    let (address, logins) = private_registry("localhost", issue).await;
    let host = address.replace("http://127.0.0.1", "localhost");
    let remote = |approved: &str| {
        Remote::new(&address, ann("secret"), "")
            .unwrap()
            .with_token_hosts(&[approved.to_owned()])
    };
    for other in ["auth.example", "localhost:1"] {
        let error = remote(other)
            .digest("app", "v1")
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(&format!("--token-host {host}")), "{error}");
    }
    assert_eq!(logins.load(Ordering::SeqCst), 0);
    for approved in [host.as_str(), "localhost"] {
        assert_eq!(remote(approved).digest("app", "v1").await, Ok(None));
    }
}

#[tokio::test]
async fn a_failure_suspends_no_other_kind_of_request() {
    let respond = |request: &Parts| match request.uri.path() {
        "/v2/a/tags/list" => {
            (StatusCode::TOO_MANY_REQUESTS, [("retry-after", "60")]).into_response()
        }
        path if path.starts_with("/v2/blocked/") => {
            Redirect::temporary("http://127.0.0.1:1/blob?signature").into_response()
        }
        _ => "blob".into_response(),
    };
    let remote = registry(300, respond).await;
    assert!(matches!(
        remote.tags("a").await,
        Err(RemoteError::Limited(_))
    ));
    assert!(matches!(
        remote.tags("b").await,
        Err(RemoteError::Limited(_))
    ));
    let error = remote
        .small_blob("blocked", &digest())
        .await
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("redirects to 127.0.0.1:1,") && !error.contains("signature"),
        "{error}"
    );
    remote.manifest("a/blobs/tags", "v1").await.unwrap();
    remote.small_blob("a", &digest()).await.unwrap();
    assert!(!remote.is_unresponsive());

    let down = Remote::new("http://127.0.0.1:1", None, "").unwrap();
    let error = down.tags("a").await.unwrap_err();
    assert_eq!(down.suspended_by(), Some(error));
}

#[tokio::test]
async fn a_referrers_tag_that_resolves_to_its_subject_exists_only_if_it_is_listed() {
    let index = json!({"manifests": [{"digest": digest().to_string()}]}).to_string();
    let subject = Digest::of(Algorithm::Sha256, index.as_bytes());
    let tag = crate::model::oci::referrers_tag(&subject);
    let (reported, listed) = (subject.to_string(), tag.clone());
    let remote = registry(300, move |request| match request.uri.path() {
        "/v2/mirrored/tags/list" => Json(json!({"tags": [listed]})).into_response(),
        "/v2/gitlab/tags/list" => Json(json!({"tags": ["v1"]})).into_response(),
        "/v2/unlisted/tags/list" => status(404),
        "/v2/failing/tags/list" => status(500),
        path if path.contains("/referrers/") => status(404),
        _ => ([("docker-content-digest", reported.clone())], index.clone()).into_response(),
    })
    .await;
    for (repository, expected) in [
        ("mirrored", "found"),
        ("gitlab", "absent"),
        ("unlisted", "absent"),
        ("failing", "unknown"),
    ] {
        for result in [
            remote.digest(repository, &tag).await.map(drop),
            remote
                .check_reference(repository, &tag, &|| ())
                .await
                .map(drop),
            remote.manifest(repository, &tag).await.map(drop),
        ] {
            let outcome = match result {
                Ok(()) => "found",
                Err(RemoteError::NotThere(_)) => "absent",
                Err(_) => "unknown",
            };
            assert_eq!(outcome, expected, "{repository}");
        }
    }
    for repository in ["mirrored", "gitlab"] {
        assert_eq!(remote.referrers(repository, &subject).await.unwrap(), []);
        assert!(remote.manifest(repository, "v1").await.is_ok());
    }
}

#[tokio::test]
async fn concurrent_requests_renew_an_expired_token_once_without_being_refused() {
    let counts = Arc::new([0, 0].map(AtomicUsize::new));
    let counted = counts.clone();
    let handler = move |request: Parts| async move {
        let [tokens, refusals] = &*counted;
        if request.uri.path() == "/token" {
            tokens.fetch_add(1, Ordering::Relaxed);
            // This is within the margin, so the token counts as expired immediately.
            return Json(json!({"token": "good", "expires_in": 1})).into_response();
        }
        if header(&request, "authorization") == "Bearer good" {
            return status(200);
        }
        refusals.fetch_add(1, Ordering::Relaxed);
        let challenge = format!("Bearer realm=\"http://{}/token\"", header(&request, "host"));
        ([("www-authenticate", challenge)], status(401)).into_response()
    };
    let remote = Remote::new(&serve(Router::new().fallback(handler)).await, None, "").unwrap();
    remote.digest("app", "first").await.unwrap();
    let tags = Vec::from_iter((0..39).map(|n| format!("v{n}")));
    let checks = tags.iter().map(|tag| remote.digest("app", tag));
    futures_util::future::try_join_all(checks).await.unwrap();
    assert_eq!(
        counts.each_ref().map(|it| it.load(Ordering::Relaxed)),
        [2, 1]
    );
}

#[tokio::test]
async fn a_recovered_quota_is_seen_behind_images_that_report_none() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let handler = move |request: Parts| {
        counted.fetch_add(1, Ordering::Relaxed);
        let quota = |left: &'static str| {
            let headers = [("ratelimit-limit", "100"), ("ratelimit-remaining", left)];
            (headers, "").into_response()
        };
        std::future::ready(match request.uri.path() {
            "/v2/app/manifests/low" => quota("1"),
            "/v2/app/manifests/recovered" => quota("90"),
            "/v2/app/manifests/unlimited" => status(200),
            _ => status(404),
        })
    };
    let remote = Remote::new(&serve(Router::new().fallback(handler)).await, None, "").unwrap();
    for (tags, left, total_requests) in [
        (&["low", "recovered"][..], 1, 1),
        (&["deleted", "unlimited", "recovered", "low"][..], 90, 4),
    ] {
        let images = Vec::from_iter(tags.iter().map(|tag| ("app".to_owned(), (*tag).to_owned())));
        remote.update_rate_limit_quota(&images).await;
        assert_eq!(remote.rate_limit_quota().unwrap().left, left);
        assert_eq!(requests.load(Ordering::Relaxed), total_requests);
    }
}
