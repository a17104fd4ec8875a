//! Parses a request's method and path into a [`Route`].
//!
//! The path is parsed undecoded and from the right, because repository names contain slashes and
//! may have components such as `blobs` or `tags`. Only `%3A` in the last component is decoded,
//! since some clients escape the colon of a digest. Any other escape makes the name or reference
//! invalid, so an encoded slash or dot never reaches the name parser.

use std::borrow::Cow;

use axum::http::{Method, Uri};

use crate::api::distribution::route::Route;
use crate::model::oci::{
    Digest, DigestInvalid, NameInvalid, Reference, ReferenceInvalid, TagInvalid,
};

/// Longer than any upload session ID that this registry generates.
const MAX_UPLOAD_ID_LEN: usize = 512;

/// Maximum length of the path and query. Fits several dozen `tag` parameters.
const MAX_TARGET_LEN: usize = 8 << 10;

/// The reason why a request could not be routed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum RouteError {
    #[error("no such endpoint")]
    NotFound,
    #[error("method not allowed; this endpoint supports {allow}")]
    Method { allow: &'static str },
    #[error(transparent)]
    Name(#[from] NameInvalid),
    #[error(transparent)]
    Digest(#[from] DigestInvalid),
    /// An invalid tag in a push.
    #[error(transparent)]
    Tag(TagInvalid),
    /// An invalid tag in a pull or delete. It cannot exist, so this is reported as not found.
    #[error(transparent)]
    NoSuchTag(TagInvalid),
    #[error("upload unknown")]
    UploadUnknown,
    #[error("the path and query exceed the limit of {MAX_TARGET_LEN} bytes")]
    TooLong,
    /// The `ns` parameter or the path before `/v2/` names an unknown upstream.
    #[error(
        "no pull-through cache is configured for the requested registry; run \
         `roadstead upstream list` to see the upstreams"
    )]
    UpstreamUnknown,
}

/// The kind of resource that a path addresses. The fields are the unvalidated repository name and
/// the digest, reference or upload ID.
#[derive(Clone, Copy, Debug)]
enum Resource<'a> {
    Health,
    Version,
    Catalog,
    Token,
    Blob(&'a str, &'a str),
    Manifest(&'a str, &'a str),
    Uploads(&'a str),
    Upload(&'a str, &'a str),
    Tags(&'a str),
    Referrers(&'a str, &'a str),
}

impl<'a> Resource<'a> {
    fn from_path(path: &'a str) -> Option<Resource<'a>> {
        let rest = match path {
            "/healthz" => return Some(Resource::Health),
            "/token" => return Some(Resource::Token),
            "/v2" => return Some(Resource::Version),
            _ => path.strip_prefix("/v2/")?,
        };
        match rest {
            "" => return Some(Resource::Version),
            "_catalog" => return Some(Resource::Catalog),
            _ => {}
        }
        let (head, last) = rest.rsplit_once('/')?;
        if last.is_empty() {
            return head.strip_suffix("/blobs/uploads").map(Resource::Uploads);
        }
        if let Some(name) = head.strip_suffix("/blobs/uploads") {
            return Some(Resource::Upload(name, last));
        }
        let (name, kind) = head.rsplit_once('/')?;
        match (kind, last) {
            ("blobs", "uploads") => Some(Resource::Uploads(name)),
            ("blobs", digest) => Some(Resource::Blob(name, digest)),
            ("manifests", reference) => Some(Resource::Manifest(name, reference)),
            ("tags", "list") => Some(Resource::Tags(name)),
            ("referrers", digest) => Some(Resource::Referrers(name, digest)),
            _ => None,
        }
    }

    /// Returns the value of the `Allow` header for this resource.
    fn allow(self) -> &'static str {
        match self {
            Resource::Version => "GET, HEAD, OPTIONS",
            Resource::Health | Resource::Catalog | Resource::Tags(_) | Resource::Referrers(..) => {
                "GET, HEAD"
            }
            Resource::Blob(..) => "GET, HEAD, DELETE",
            Resource::Manifest(..) => "GET, HEAD, PUT, DELETE",
            Resource::Uploads(_) => "POST",
            Resource::Token => "GET, HEAD, POST",
            Resource::Upload(..) => "GET, HEAD, PATCH, PUT, DELETE",
        }
    }
}

impl Route {
    /// Routes a request by its method and undecoded URI.
    pub fn from_uri(method: &Method, uri: &Uri) -> Result<Route, RouteError> {
        let target_len = uri.path_and_query().map_or(0, |t| t.as_str().len());
        if target_len > MAX_TARGET_LEN {
            return Err(RouteError::TooLong);
        }
        Route::parse(method, uri.path())
    }

    /// Routes a path that has a prefix before `/v2/`, which selects an upstream. Returns the prefix
    /// and the route.
    pub(crate) fn from_prefixed_uri<'a>(method: &Method, uri: &'a Uri) -> Option<(&'a str, Route)> {
        let path = uri.path();
        let end = path
            .find("/v2/")
            .or(path.strip_suffix("/v2").map(str::len))?;
        let prefix = path[..end].strip_prefix('/')?;
        let route = Route::parse(method, &path[end..]).ok()?;
        Some((prefix, route))
    }

    /// Routes an undecoded path.
    fn parse(method: &Method, path: &str) -> Result<Route, RouteError> {
        let resource = Resource::from_path(path).ok_or(RouteError::NotFound)?;
        // HEAD is routed like GET.
        let method = if method == Method::HEAD {
            &Method::GET
        } else {
            method
        };
        match (resource, method) {
            (Resource::Health, &Method::GET) => Ok(Route::Health),
            (Resource::Version, &Method::GET) => Ok(Route::Version),
            (Resource::Version, &Method::OPTIONS) => Ok(Route::VersionOptions),
            (Resource::Catalog, &Method::GET) => Ok(Route::Catalog),
            (Resource::Token, &Method::GET) => Ok(Route::GetToken),
            (Resource::Token, &Method::POST) => Ok(Route::PostToken),
            (Resource::Blob(name, digest), &Method::GET) => {
                Ok(Route::GetBlob(name.parse()?, parse_digest(digest)?))
            }
            (Resource::Blob(name, digest), &Method::DELETE) => {
                Ok(Route::DeleteBlob(name.parse()?, parse_digest(digest)?))
            }
            (Resource::Manifest(name, reference), &Method::GET) => Ok(Route::GetManifest(
                name.parse()?,
                parse_pull_reference(reference)?,
            )),
            (Resource::Manifest(name, reference), &Method::DELETE) => Ok(Route::DeleteManifest(
                name.parse()?,
                parse_pull_reference(reference)?,
            )),
            (Resource::Manifest(name, reference), &Method::PUT) => Ok(Route::PutManifest(
                name.parse()?,
                parse_push_reference(reference)?,
            )),
            (Resource::Uploads(name), &Method::POST) => Ok(Route::StartUpload(name.parse()?)),
            (Resource::Upload(name, id), &Method::GET) => {
                Ok(Route::UploadStatus(name.parse()?, parse_upload_id(id)?))
            }
            (Resource::Upload(name, id), &Method::PATCH) => {
                Ok(Route::AppendUpload(name.parse()?, parse_upload_id(id)?))
            }
            (Resource::Upload(name, id), &Method::PUT) => {
                Ok(Route::FinishUpload(name.parse()?, parse_upload_id(id)?))
            }
            (Resource::Upload(name, id), &Method::DELETE) => {
                Ok(Route::CancelUpload(name.parse()?, parse_upload_id(id)?))
            }
            (Resource::Tags(name), &Method::GET) => Ok(Route::Tags(name.parse()?)),
            (Resource::Referrers(name, digest), &Method::GET) => {
                Ok(Route::Referrers(name.parse()?, parse_digest(digest)?))
            }
            (resource, _) => Err(RouteError::Method {
                allow: resource.allow(),
            }),
        }
    }
}

fn decode_colons(text: &str) -> Cow<'_, str> {
    if text.contains('%') {
        Cow::Owned(text.replace("%3A", ":").replace("%3a", ":"))
    } else {
        Cow::Borrowed(text)
    }
}

fn parse_digest(text: &str) -> Result<Digest, RouteError> {
    Ok(decode_colons(text).parse()?)
}

fn parse_push_reference(text: &str) -> Result<Reference, RouteError> {
    decode_colons(text).parse().map_err(|error| match error {
        ReferenceInvalid::Tag(error) => RouteError::Tag(error),
        ReferenceInvalid::Digest(error) => RouteError::Digest(error),
    })
}

fn parse_pull_reference(text: &str) -> Result<Reference, RouteError> {
    parse_push_reference(text).map_err(|error| match error {
        RouteError::Tag(error) => RouteError::NoSuchTag(error),
        other => other,
    })
}

/// Validates the length and characters of an upload ID, which is otherwise opaque here.
fn parse_upload_id(text: &str) -> Result<String, RouteError> {
    if text.len() <= MAX_UPLOAD_ID_LEN && text.bytes().all(|b| b.is_ascii_graphic()) {
        Ok(text.to_owned())
    } else {
        Err(RouteError::UploadUnknown)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop, prop_oneof, proptest};
    use proptest::strategy::{Just, Strategy};

    use super::*;
    use crate::model::oci::RepositoryName;

    const DIGEST: &str = "sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

    fn get(path: &str) -> Result<Route, RouteError> {
        Route::parse(&Method::GET, path)
    }

    fn name(text: &str) -> RepositoryName {
        text.parse().unwrap()
    }

    #[test]
    fn names_may_contain_api_keywords() {
        let digest: Digest = DIGEST.parse().unwrap();
        for repository in [
            "a",
            "a/b/c",
            "blobs",
            "tags/list",
            "blobs/uploads",
            "x/manifests",
            "v2/referrers",
        ] {
            let name = || name(repository);
            let tag = "uploads".parse().unwrap();
            let blob = format!("blobs/{DIGEST}");
            for (method, rest, route) in [
                (Method::GET, "tags/list", Route::Tags(name())),
                (
                    Method::GET,
                    blob.as_str(),
                    Route::GetBlob(name(), digest.clone()),
                ),
                (
                    Method::GET,
                    "manifests/uploads",
                    Route::GetManifest(name(), tag),
                ),
                (Method::POST, "blobs/uploads", Route::StartUpload(name())),
                (Method::POST, "blobs/uploads/", Route::StartUpload(name())),
                (
                    Method::PATCH,
                    "blobs/uploads/a.b-c",
                    Route::AppendUpload(name(), "a.b-c".into()),
                ),
            ] {
                let path = format!("/v2/{repository}/{rest}");
                assert_eq!(Route::parse(&method, &path), Ok(route), "{path}");
            }
        }
    }

    #[test]
    fn decodes_only_escaped_colons() {
        for colon in ["%3A", "%3a"] {
            let digest = DIGEST.replace(':', colon);
            for kind in ["blobs", "manifests", "referrers"] {
                assert!(
                    get(&format!("/v2/a/{kind}/{digest}")).is_ok(),
                    "{kind} {digest}"
                );
            }
        }
        for bad in [
            "/v2/a%2fb/tags/list",
            "/v2/%2e%2e/tags/list",
            "/v2//tags/list",
            "/v2/A/tags/list",
        ] {
            assert!(matches!(get(bad), Err(RouteError::Name(_))), "{bad}");
        }
        assert!(matches!(
            get("/v2/a/manifests/%76"),
            Err(RouteError::NoSuchTag(_))
        ));
    }

    #[test]
    fn distinguishes_invalid_references() {
        let put =
            |reference: &str| Route::parse(&Method::PUT, &format!("/v2/a/manifests/{reference}"));
        assert!(matches!(put("sha256:zz"), Err(RouteError::Digest(_))));
        assert!(matches!(put(".dot"), Err(RouteError::Tag(_))));
        assert!(matches!(
            get("/v2/a/manifests/sha256:zz"),
            Err(RouteError::Digest(_))
        ));
        assert!(matches!(get("/v2/a/blobs/v1"), Err(RouteError::Digest(_))));
        let id = "x".repeat(MAX_UPLOAD_ID_LEN + 1);
        assert_eq!(
            get(&format!("/v2/a/blobs/uploads/{id}")),
            Err(RouteError::UploadUnknown)
        );
    }

    #[test]
    fn unknown_paths_are_not_found() {
        for path in [
            "",
            "/",
            "/v1/",
            "/v2x",
            "/v2/a",
            "/v2/tags/list",
            "/v2/blobs/uploads/",
            "/v2/a/nothing/b",
            "/v2/a/tags/list/",
            "/v2/_oci/ext/discover",
            "/v2/../../etc/passwd",
            "*",
        ] {
            assert_eq!(get(path), Err(RouteError::NotFound), "{path}");
        }
    }

    #[test]
    fn unsupported_method_lists_allowed_methods() {
        for (method, path, allow) in [
            (
                Method::PUT,
                format!("/v2/a/blobs/{DIGEST}"),
                "GET, HEAD, DELETE",
            ),
            (Method::POST, "/v2/a/tags/list".into(), "GET, HEAD"),
            (Method::GET, "/v2/a/blobs/uploads/".into(), "POST"),
            (
                Method::PATCH,
                "/v2/a/manifests/v1".into(),
                "GET, HEAD, PUT, DELETE",
            ),
            (Method::DELETE, "/v2/".into(), "GET, HEAD, OPTIONS"),
            (Method::OPTIONS, "/v2/_catalog".into(), "GET, HEAD"),
        ] {
            assert_eq!(
                Route::parse(&method, &path),
                Err(RouteError::Method { allow }),
                "{method} {path}"
            );
        }
        for path in ["/v2", "/v2/"] {
            assert_eq!(Route::parse(&Method::HEAD, path), Ok(Route::Version));
            assert_eq!(
                Route::parse(&Method::OPTIONS, path),
                Ok(Route::VersionOptions)
            );
        }
    }

    fn method() -> impl Strategy<Value = Method> {
        prop_oneof![
            Just(Method::GET),
            Just(Method::HEAD),
            Just(Method::POST),
            Just(Method::PUT),
            Just(Method::PATCH),
            Just(Method::DELETE),
            Just(Method::OPTIONS),
            Just(Method::TRACE),
        ]
    }

    proptest! {
        #[test]
        fn arbitrary_path_never_panics(method in method(), path in any::<String>()) {
            let _ = Route::parse(&method, &path);
        }

        #[test]
        fn keyword_path_never_panics(
            method in method(),
            words in prop::collection::vec("v2|a|blobs|uploads|manifests|tags|list|referrers|_catalog||%3A|é|sha256:ab", 0..7),
        ) {
            let _ = Route::parse(&method, &format!("/{}", words.join("/")));
        }

        #[test]
        fn names_and_references_round_trip(
            repository in "[a-z0-9]{1,4}((\\.|_|__|-{1,3})[a-z0-9]{1,4}){0,2}(/(blobs|uploads|tags|list|[a-z0-9]{1,4})){0,4}",
            tag in "[a-zA-Z0-9_][a-zA-Z0-9._-]{0,127}",
        ) {
            let route = get(&format!("/v2/{repository}/manifests/{tag}")).unwrap();
            assert_eq!(route.repository().unwrap().as_str(), repository);
            assert_eq!(route.reference().unwrap().to_string(), tag);
        }
    }
}
