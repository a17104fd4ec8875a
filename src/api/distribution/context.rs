//! The context of an authenticated request for a repository.
//!
//! It is built once, before authorization. Authorization and the handlers only read it.

use std::net::IpAddr;

use http::request::Parts;
use http::{Method, header};

use crate::api::distribution::auth::Caller;
use crate::api::distribution::route::Route;
use crate::api::distribution::{auth, headers};
use crate::auth::Login;
use crate::model::access::Principal;
use crate::model::scanner::ACCOUNT_PREFIX;
use crate::registry::{ClientRequest, Registry};

/// An authenticated request, and the components that serve it.
pub struct RequestContext<'a> {
    pub registry: &'a Registry,
    pub login: &'a Login,
    pub caller: &'a Caller,
    pub request: &'a Parts,
    pub client: ClientRequest,
}

impl<'a> RequestContext<'a> {
    pub fn new(
        registry: &'a Registry,
        login: &'a Login,
        caller: &'a Caller,
        request: &'a Parts,
        route: &Route,
    ) -> RequestContext<'a> {
        let address = login.rule_address(caller.origin.sender());
        RequestContext {
            registry,
            login,
            caller,
            request,
            client: describe(request, route, &caller.principal, address),
        }
    }
}

/// Extracts the properties of `request` that the registry layer needs.
fn describe(
    request: &Parts,
    route: &Route,
    principal: &Principal,
    address: Option<IpAddr>,
) -> ClientRequest {
    let is_head = request.method == Method::HEAD;
    let user_agent = headers::text(&request.headers, header::USER_AGENT);
    let claimed_user = match route {
        Route::GetManifest(..) => auth::unverified_name(principal, request),
        _ => None,
    };
    ClientRequest {
        address,
        is_head,
        uploads_if_missing: is_head
            && headers::text(&request.headers, header::ACCEPT).is_some_and(is_containerd_check),
        is_probe: is_head && request.headers.contains_key(headers::PROBE),
        is_drill: request.method == Method::GET
            && matches!(route, Route::GetManifest(..) | Route::GetBlob(..))
            && request.headers.contains_key(headers::DRILL),
        is_transfer: user_agent.is_some_and(|agent| agent.starts_with("roadstead")),
        is_node_login: auth::is_node_login(request),
        is_complete_only: request.headers.contains_key(headers::COMPLETE_ONLY),
        claimed_scanner: claimed_user
            .filter(|name| name.starts_with(ACCOUNT_PREFIX))
            .and_then(|name| name.parse().ok()),
    }
}

/// Returns whether an `Accept` header has the form that the pusher of containerd and BuildKit sends:
/// the media type of its content, and `*/*`. Their lookups list every manifest type.
fn is_containerd_check(accept: &str) -> bool {
    let media_type = accept.strip_suffix(", */*");
    media_type.is_some_and(|media_type| !media_type.contains(','))
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use http::{HeaderName, Request};

    use super::*;
    use crate::model::access::Who;
    use crate::model::oci::{OCI_IMAGE, OCI_INDEX};

    const MANIFEST: &str = "/v2/app/manifests/v1";

    fn described(method: Method, path: &str, who: Who, extra: (HeaderName, &str)) -> ClientRequest {
        let request = Request::builder().method(method).uri(path);
        let (request, ()) = request
            .header(extra.0, extra.1)
            .body(())
            .unwrap()
            .into_parts();
        let route = Route::from_uri(&request.method, &request.uri).unwrap();
        describe(&request, &route, &Principal::new(who), None)
    }

    #[test]
    fn only_a_head_request_can_be_a_probe() {
        let probe = |method| described(method, MANIFEST, Who::Anonymous, (headers::PROBE, "1"));
        assert!(probe(Method::HEAD).is_probe);
        assert_eq!(probe(Method::GET), ClientRequest::default());
    }

    #[test]
    fn only_the_check_of_containerds_pusher_leads_to_an_upload() {
        let uploads = |method, accept: &str| {
            described(method, MANIFEST, Who::Anonymous, (header::ACCEPT, accept)).uploads_if_missing
        };
        let check = format!("{OCI_IMAGE}, */*");
        assert!(uploads(Method::HEAD, &check));
        assert!(!uploads(Method::GET, &check));
        let every_type = format!("{OCI_INDEX}, {check}");
        for lookup in [every_type.as_str(), OCI_IMAGE, "*/*"] {
            assert!(!uploads(Method::HEAD, lookup), "{lookup}");
        }
    }

    #[test]
    fn only_the_get_of_a_manifest_or_blob_can_be_a_drill_read() {
        let is_drill =
            |method, path| described(method, path, Who::Everyone, (headers::DRILL, "1")).is_drill;
        assert!(is_drill(Method::GET, MANIFEST));
        assert!(!is_drill(Method::PUT, MANIFEST));
        assert!(!is_drill(Method::GET, "/v2/app/tags/list"));
    }

    #[test]
    fn a_claimed_scanner_counts_only_for_manifest_reads_without_accounts() {
        let claimed = |user: &str, path, who| {
            let basic = format!("Basic {}", STANDARD.encode(format!("{user}:secret")));
            described(Method::GET, path, who, (header::AUTHORIZATION, &basic)).claimed_scanner
        };
        let scanner = format!("{ACCOUNT_PREFIX}trivy");
        assert_eq!(
            claimed(&scanner, MANIFEST, Who::Everyone),
            Some(scanner.parse().unwrap())
        );
        assert_eq!(claimed(&scanner, MANIFEST, Who::Anonymous), None);
        assert_eq!(claimed(&scanner, "/v2/app/tags/list", Who::Everyone), None);
        assert_eq!(claimed("alice", MANIFEST, Who::Everyone), None);
    }
}
