//! Determines a request's client address and the URL that the client used for this registry.
//!
//! `X-Forwarded-*` headers are ignored unless the connection comes from a trusted proxy.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use http::request::Parts;

use crate::model::access::networks::Networks;
use crate::model::topology::{Client, Secure};

const MAX_AUTHORITY_BYTES: usize = 255;

/// The configuration of the reverse proxies in front of this node.
#[derive(Clone)]
pub struct ReverseProxies {
    /// The registry's public URLs, without a trailing slash. If empty, the URL is derived from each
    /// request.
    pub external_urls: Vec<String>,
    /// The addresses of the trusted proxies.
    pub trusted: Networks,
}

/// The client address of a request and the URL it was sent to, accounting for trusted proxies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestOrigin {
    pub client: Option<IpAddr>,
    /// The registry's base URL as the client sees it, such as `https://registry.example.com`.
    pub origin: Option<String>,
}

/// Returns the trimmed value of a header, or `None` if it is missing or not ASCII.
fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok().map(str::trim)
}

/// Returns whether `text` has only the characters of a host and port, and is thus safe in a URL.
fn is_authority(text: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b".-:[]_".contains(&b);
    (1..=MAX_AUTHORITY_BYTES).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Returns the items of a comma-separated header, last first. HAProxy adds a line of its own, where
/// other proxies extend the client's.
fn values_from_last<'a>(
    headers: &'a HeaderMap,
    name: &str,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let lines = headers.get_all(name).into_iter().rev();
    let items = lines.flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b','));
    items.map(|item| str::from_utf8(item).unwrap_or_default().trim())
}

/// Parses an address. Azure's gateways add the client's port, and so can the load balancers of AWS.
fn parse_address(entry: &str) -> Option<IpAddr> {
    let with_port = entry.parse().map(|address: SocketAddr| address.ip());
    let address = with_port.or_else(|_| entry.trim_matches(['[', ']']).parse());
    address.ok().as_ref().map(IpAddr::to_canonical)
}

impl ReverseProxies {
    pub fn request_origin(&self, request: &Parts) -> RequestOrigin {
        let direct = request.extensions.get().map(|Client(address)| address.ip());
        let is_behind_proxy = direct.is_some_and(|ip| self.trusted.contains(ip.to_canonical()));
        let (inner_proxies, client) = direct.map(|ip| self.follow(&request.headers, ip)).unzip();
        // The outermost trusted proxy added its value before those of the proxies behind it.
        let forwarded = |name| {
            let values = values_from_last(&request.headers, name).filter(|_| is_behind_proxy);
            values.take(inner_proxies.unwrap_or(0) + 1).last()
        };
        RequestOrigin {
            client,
            origin: self.origin(
                request,
                forwarded("x-forwarded-host"),
                forwarded("x-forwarded-proto"),
            ),
        }
    }

    /// Follows `X-Forwarded-For` backward from the connection's address for as long as a trusted
    /// proxy wrote the entry. Returns the number of further proxies, and the client's address.
    pub(crate) fn follow(&self, headers: &HeaderMap, direct: IpAddr) -> (usize, IpAddr) {
        let (mut inner_proxies, mut client) = (0, direct.to_canonical());
        for (position, entry) in values_from_last(headers, "x-forwarded-for").enumerate() {
            match parse_address(entry).filter(|_| self.trusted.contains(client)) {
                Some(address) => (inner_proxies, client) = (position, address),
                None => break,
            }
        }
        (inner_proxies, client)
    }

    /// Returns whether `host` is the authority of one of the external URLs.
    pub fn is_external(&self, host: &str) -> bool {
        self.external_url(host).is_some()
    }

    fn external_url(&self, host: &str) -> Option<&String> {
        self.external_urls.iter().find(|url| {
            let (_, authority) = url.split_once("://").unwrap_or(("", url));
            authority.eq_ignore_ascii_case(host)
        })
    }

    /// Returns the external URL that matches the requested host, or else the first one. If none is
    /// configured, builds the URL from the request and the forwarded `host` and `scheme`.
    fn origin(&self, request: &Parts, host: Option<&str>, scheme: Option<&str>) -> Option<String> {
        let uri_authority = request.uri.authority().map(http::uri::Authority::as_str);
        let requested = host.or(text(&request.headers, "host")).or(uri_authority);
        let requested = requested.filter(|requested| is_authority(requested));
        if !self.external_urls.is_empty() {
            let matching = requested.and_then(|host| self.external_url(host));
            return matching.or(self.external_urls.first()).cloned();
        }
        let scheme = match scheme {
            Some("https") => "https",
            Some("http") => "http",
            _ if request.extensions.get::<Secure>().is_some() => "https",
            _ => "http",
        };
        Some([scheme, "://", requested?].concat())
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn request_from(external_urls: &[&str], from: &str, headers: &[(&str, &str)]) -> RequestOrigin {
        let proxies = ReverseProxies {
            external_urls: external_urls.iter().map(|url| (*url).to_owned()).collect(),
            trusted: Networks::parse(vec!["10.0.0.1".to_owned()]).unwrap(),
        };
        let mut request = Request::builder().uri("/v2/");
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        let address = format!("{from}:1").parse().unwrap();
        let request = request.extension(Client(address)).body(()).unwrap();
        proxies.request_origin(&request.into_parts().0)
    }

    #[test]
    fn trusts_forwarded_headers_only_from_proxies() {
        let forwarded = [
            ("host", "inner:5000"),
            ("x-forwarded-for", "203.0.113.9, 198.51.100.7, 10.0.0.1"),
            ("x-forwarded-host", "registry.example.com"),
            ("x-forwarded-proto", "https"),
        ];
        let proxied = request_from(&[], "10.0.0.1", &forwarded);
        assert_eq!(proxied.origin.unwrap(), "https://registry.example.com");
        assert_eq!(proxied.client, Some("198.51.100.7".parse().unwrap()));
        let direct = request_from(&[], "198.51.100.7", &forwarded);
        assert_eq!(direct.origin.as_deref(), Some("http://inner:5000"));
        assert_eq!(direct.client, Some("198.51.100.7".parse().unwrap()));
    }

    #[test]
    fn reads_the_client_as_each_load_balancer_reports_it() {
        for (lines, expected) in [
            // HAProxy.
            (&["192.0.2.55", "198.51.100.7"][..], "198.51.100.7"),
            // nginx, Envoy and AWS.
            (&["192.0.2.55, 198.51.100.7"], "198.51.100.7"),
            (&["\u{e9}, 198.51.100.7"], "198.51.100.7"),
            // Azure Application Gateway, and AWS with client ports.
            (&["192.0.2.55,198.51.100.7:51234"], "198.51.100.7"),
            (&["[2001:db8::7]:8080"], "2001:db8::7"),
            // Google appends its own address too.
            (&["192.0.2.55,::ffff:198.51.100.7,10.0.0.1"], "198.51.100.7"),
            (&["192.0.2.55", "unknown"], "10.0.0.1"),
            (&[], "10.0.0.1"),
        ] {
            let headers = Vec::from_iter(lines.iter().map(|line| ("x-forwarded-for", *line)));
            let client = request_from(&[], "10.0.0.1", &headers).client;
            assert_eq!(client.unwrap().to_string(), expected, "{lines:?}");
        }
    }

    #[test]
    fn uses_values_of_outermost_proxy() {
        let origin = |client: &str, host: &str, scheme: &str| {
            let headers = [
                ("x-forwarded-for", client),
                ("x-forwarded-host", host),
                ("x-forwarded-proto", scheme),
            ];
            request_from(&[], "10.0.0.1", &headers).origin.unwrap()
        };
        let both = "198.51.100.7, 10.0.0.1";
        let expected = "https://registry.example.com";
        let hosts = "registry.example.com, inner";
        assert_eq!(origin(both, hosts, "https, http"), expected);
        assert_eq!(origin(both, "registry.example.com", "https"), expected);
        // The client forged the first value of each header.
        let forged = "192.0.2.66, 198.51.100.7, 10.0.0.1";
        let hosts = "evil.example, registry.example.com, inner";
        assert_eq!(origin(forged, hosts, "http, https, http"), expected);
    }

    #[test]
    fn prefers_matching_external_url_and_hides_internal_host() {
        let urls = ["https://a.example.com", "https://b.example.com:8443"];
        let origin = |headers: &[(&str, &str)]| request_from(&urls, "192.0.2.1", headers).origin;
        assert_eq!(origin(&[("host", "B.example.com:8443")]).unwrap(), urls[1]);
        assert_eq!(origin(&[("host", "10.1.2.3:5000")]).unwrap(), urls[0]);
        assert_eq!(origin(&[]).unwrap(), urls[0]);
    }

    #[test]
    fn ignores_invalid_host() {
        for bad in ["a\"b", "a/b", "a b", "user@host", ""] {
            let request = request_from(&[], "192.0.2.1", &[("host", bad)]);
            assert_eq!(request.origin, None, "{bad}");
        }
    }
}
