//! Refuses the requests that a web page of another site makes a browser send.
//!
//! Such a page needs no credentials if authentication is disabled, or if the browser has cached a
//! password. It cannot read responses, so only changes are refused. A page whose host name resolves to
//! loopback (DNS rebinding) can read them, and is recognized by that name.

use std::net::IpAddr;

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::uri::Authority;
use http::{Method, Request, StatusCode, header};
use serde_json::json;

use crate::auth::ReverseProxies;
use crate::consensus::Metadata;

/// The reason for a refusal, and the next step.
type Refusal = (&'static str, &'static str);

const CROSS_SITE: Refusal = (
    "the request was refused, because a web page of another site sent it",
    "use the console at the registry's own address, or the CLI",
);
const FOREIGN_HOST: Refusal = (
    "the request was refused, because authentication is disabled and a browser used an unknown host name",
    "open the registry as localhost, or add the URL to registry.external_urls",
);

/// The checks of one registry listener.
pub(crate) struct CrossSiteGuard {
    pub metadata: Metadata,
    pub proxies: ReverseProxies,
    pub has_accounts: bool,
    pub is_loopback: bool,
}

impl CrossSiteGuard {
    /// Returns the reason for refusing `request`, if there is one.
    pub fn refusal<B>(&self, request: &Request<B>) -> Option<Refusal> {
        // With accounts, any other method needs a CORS preflight that the operator's proxy approves.
        let is_checked = match self.has_accounts {
            true => request.method() == Method::POST,
            false => !request.method().is_safe(),
        };
        if is_checked && is_cross_site(request, &self.proxies) {
            return Some(CROSS_SITE);
        }
        let is_rebound = !self.has_accounts
            && self.is_loopback
            && is_browser_at_foreign_host(request, &self.proxies)
            && !matches!(self.metadata.view().has_safe_defaults(), Ok(false));
        is_rebound.then_some(FOREIGN_HOST)
    }
}

/// Returns a 403, in the error format of the API that `path` belongs to.
pub(crate) fn rejection(path: &str, (reason, next): Refusal) -> Response {
    let body = if path.starts_with("/api/") {
        json!({"error": {"code": "DENIED", "message": reason, "next": next}})
    } else {
        json!({"errors": [{"code": "DENIED", "message": format!("{reason}; {next}")}]})
    };
    (StatusCode::FORBIDDEN, Json(body)).into_response()
}

fn text<'a, B>(request: &'a Request<B>, name: &str) -> Option<&'a str> {
    let value = request.headers().get(name)?;
    Some(value.to_str().unwrap_or_default())
}

fn requested_host<B>(request: &Request<B>) -> Option<&str> {
    text(request, "host").or(request.uri().authority().map(Authority::as_str))
}

fn is_cross_site<B>(request: &Request<B>, proxies: &ReverseProxies) -> bool {
    if let Some(site) = text(request, "sec-fetch-site") {
        return !["same-origin", "none"].contains(&site);
    }
    // Browsers omit that header over plain HTTP beyond loopback. Other clients send neither header.
    let Some(origin) = text(request, "origin") else {
        return false;
    };
    // A proxy may have changed the host. Another site cannot add the console's header.
    if request.headers().contains_key("roadstead-console") {
        return false;
    }
    !origin.split_once("://").is_some_and(|(_, authority)| {
        let host = requested_host(request);
        host.is_some_and(|host| host.eq_ignore_ascii_case(authority))
            || proxies.is_external(authority)
    })
}

/// Returns whether a browser sent the request to a name whose DNS records a stranger may control.
fn is_browser_at_foreign_host<B>(request: &Request<B>, proxies: &ReverseProxies) -> bool {
    let is_browser = request.headers().contains_key(header::ORIGIN)
        || text(request, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    let is_own = |authority: Authority| {
        let host = authority.host().to_ascii_lowercase();
        host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || host.rsplit('.').next() == Some("localhost")
            || proxies.is_external(authority.as_str())
    };
    is_browser && requested_host(request).is_some_and(|host| !host.parse().is_ok_and(is_own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::access::networks::Networks;

    fn proxies() -> ReverseProxies {
        ReverseProxies {
            external_urls: vec!["https://registry.example.com".to_owned()],
            trusted: Networks::default(),
        }
    }

    fn request(host: &str, headers: &[(&str, &str)]) -> Request<()> {
        let mut request = Request::builder().header("host", host);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap()
    }

    #[test]
    fn recognizes_requests_of_other_sites() {
        let (foreign, console) = (("origin", "http://a.example"), ("roadstead-console", "1"));
        for (headers, expected) in [
            (&[][..], false),
            (&[foreign], true),
            (&[("origin", "null")], true),
            (&[("origin", "http://localhost:3000")], true),
            (&[("origin", "http://localhost:5000")], false),
            (&[("origin", "https://registry.example.com")], false),
            (&[("sec-fetch-site", "same-site")], true),
            (&[("sec-fetch-site", "cross-site"), console], true),
            // A proxy has replaced the host.
            (&[foreign, ("sec-fetch-site", "same-origin")], false),
            (&[foreign, console], false),
        ] {
            let request = request("localhost:5000", headers);
            assert_eq!(is_cross_site(&request, &proxies()), expected, "{headers:?}");
        }
    }

    #[test]
    fn recognizes_browsers_at_foreign_hosts() {
        for (host, agent, expected) in [
            ("a.example:5000", "Mozilla/5.0", true),
            ("localhost.a.example", "Mozilla/5.0", true),
            ("a.example:5000", "docker/28.0", false),
            ("localhost:5000", "Mozilla/5.0", false),
            ("r1.localhost", "Mozilla/5.0", false),
            ("127.0.0.1:5000", "Mozilla/5.0", false),
            ("[::1]:5000", "Mozilla/5.0", false),
            ("registry.example.com", "Mozilla/5.0", false),
        ] {
            let request = request(host, &[("user-agent", agent)]);
            let is_foreign = is_browser_at_foreign_host(&request, &proxies());
            assert_eq!(is_foreign, expected, "{agent} at {host}");
        }
    }
}
