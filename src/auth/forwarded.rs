//! Determines a request's client address and the URL that the client used for this registry.
//!
//! Only a trusted proxy can set the client's address or the host. Anyone can report that the client
//! used HTTPS, because that only keeps passwords away from plain HTTP.

use std::net::{IpAddr, SocketAddr};

use http::HeaderMap;
use http::request::Parts;

use crate::model::access::networks::Networks;
use crate::model::topology::{Client, Secure};
use crate::util::proxy;

const MAX_AUTHORITY_BYTES: usize = 255;
/// The headers that show that a proxy has forwarded a request, in addition to `X-Forwarded-*`.
const FORWARDING_HEADERS: [&str; 7] = [
    "forwarded",
    "via",
    "x-real-ip",
    "x-client-ip",
    "true-client-ip",
    "cf-connecting-ip",
    "x-envoy-external-address",
];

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
    is_untrusted_proxy: bool,
    /// Whether the client may have used TLS, even if `origin` says otherwise.
    may_use_tls: bool,
}

impl RequestOrigin {
    /// Returns whether the client is known to use plain HTTP, so that an `http` URL is no downgrade.
    pub fn is_plain_http(&self) -> bool {
        let url = self.origin.as_deref();
        !self.may_use_tls && url.is_some_and(|url| url.starts_with("http://"))
    }

    pub fn sender(&self) -> Sender {
        Sender {
            ip: self.client,
            is_untrusted_proxy: self.is_untrusted_proxy,
        }
    }
}

/// The last address to which a request can be traced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sender {
    /// `None` on the admin socket.
    pub ip: Option<IpAddr>,
    /// Whether `ip` forwarded the request for another client, although it is not a trusted proxy.
    pub is_untrusted_proxy: bool,
}

/// Returns the `https` form of `url` if it uses plain HTTP, and its host is not a loopback one.
pub(super) fn with_tls_beyond_loopback(url: &str) -> Option<String> {
    let authority = url.strip_prefix("http://")?;
    let parsed = reqwest::Url::parse(url).ok()?;
    let is_local = proxy::is_loopback(&parsed) || parsed.host_str()?.ends_with(".localhost");
    (!is_local).then(|| format!("https://{authority}"))
}

fn has_forwarding_header(headers: &HeaderMap) -> bool {
    let mut names = headers.keys().map(http::HeaderName::as_str);
    names.any(|name| name.starts_with("x-forwarded-") || FORWARDING_HEADERS.contains(&name))
}

/// Returns whether any proxy reports HTTPS, in `X-Forwarded-Proto` or in `Forwarded` (RFC 7239).
fn reports_https(headers: &HeaderMap) -> bool {
    let standard = values_from_last(headers, "forwarded")
        .flat_map(|element| element.split(';'))
        .filter_map(|pair| pair.trim().split_once('='))
        .filter(|(name, _)| name.eq_ignore_ascii_case("proto"))
        .map(|(_, scheme)| scheme.trim_matches('"'));
    let mut schemes = values_from_last(headers, "x-forwarded-proto").chain(standard);
    schemes.any(|scheme| scheme.eq_ignore_ascii_case("https"))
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
        let is_client_trusted = client.is_some_and(|ip| self.trusted.contains(ip));
        let is_untrusted_proxy = match inner_proxies {
            // A trusted proxy may have added any other header. An entry that precedes those of the
            // trusted proxies, however, came from their client.
            Some(inner_proxies) if is_behind_proxy => {
                let mut earlier = values_from_last(&request.headers, "x-forwarded-for");
                !is_client_trusted && earlier.nth(inner_proxies + 1).is_some()
            }
            Some(_) => has_forwarding_header(&request.headers),
            None => false,
        };
        let scheme = match reports_https(&request.headers) {
            true => Some("https"),
            false => forwarded("x-forwarded-proto"),
        };
        let origin = self.origin(request, forwarded("x-forwarded-host"), scheme);
        let host = origin
            .as_deref()
            .and_then(|url| url.strip_prefix("http://"));
        let is_tls = |url: &String| url.starts_with("https:");
        let has_silent_proxy = has_forwarding_header(&request.headers)
            && !request.headers.contains_key("x-forwarded-proto");
        let may_use_tls = scheme == Some("https")
            || request.extensions.get::<Secure>().is_some()
            || has_silent_proxy
            || host.is_some_and(|host| self.external_urls_of(host).any(is_tls));
        RequestOrigin {
            client,
            origin,
            may_use_tls,
            is_untrusted_proxy,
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
        self.external_urls_of(host).next().is_some()
    }

    fn external_urls_of(&self, host: &str) -> impl Iterator<Item = &String> {
        self.external_urls.iter().filter(move |url| {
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
        let scheme = match scheme {
            Some("https") => "https",
            Some("http") => "http",
            _ if request.extensions.get::<Secure>().is_some() => "https",
            _ => "http",
        };
        if !self.external_urls.is_empty() {
            // If a host is listed with both schemes, a client with TLS must stay on it.
            let is_downgrade = |url: &&String| scheme == "https" && !url.starts_with("https:");
            let matching =
                requested.and_then(|host| self.external_urls_of(host).min_by_key(is_downgrade));
            return matching.or(self.external_urls.first()).cloned();
        }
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
    fn a_client_counts_as_plain_only_without_any_sign_of_tls() {
        let is_plain = |urls: &[&str], header: (&str, &str)| {
            request_from(urls, "10.0.0.1", &[("host", "a"), header]).is_plain_http()
        };
        let direct = ("accept", "*/*");
        assert!(is_plain(&[], direct));
        assert!(is_plain(&[], ("x-forwarded-proto", "http")));
        assert!(is_plain(&["https://b", "http://a"], direct));
        assert!(!is_plain(&["https://b"], direct));
        assert!(!is_plain(&["http://a", "https://a"], direct));
        assert!(!is_plain(&["http://a"], ("x-forwarded-proto", "https")));
        assert!(!is_plain(&[], ("forwarded", "proto=https")));
        assert!(!is_plain(&[], ("x-forwarded-for", "198.51.100.7")));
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
        assert_eq!(direct.origin.as_deref(), Some("https://inner:5000"));
        assert_eq!(direct.client, Some("198.51.100.7".parse().unwrap()));
    }

    #[test]
    fn believes_https_from_anyone() {
        for (name, value, scheme) in [
            ("x-forwarded-proto", "https", "https"),
            ("x-forwarded-proto", "HTTPS, http", "https"),
            ("forwarded", "for=192.0.2.7;proto=https", "https"),
            (
                "forwarded",
                "for=a; Proto=\"https\", for=b;proto=http",
                "https",
            ),
            ("forwarded", "for=https;proto=http", "http"),
            ("x-forwarded-proto", "gopher", "http"),
        ] {
            for from in ["198.51.100.7", "10.0.0.1"] {
                let request = request_from(&[], from, &[("host", "a.example"), (name, value)]);
                let expected = format!("{scheme}://a.example");
                assert_eq!(request.origin.unwrap(), expected, "{value} from {from}");
            }
        }
        let urls = ["http://a.example", "https://a.example"];
        let headers = [("host", "a.example"), ("x-forwarded-proto", "https")];
        let origin = |headers| request_from(&urls, "198.51.100.7", headers).origin.unwrap();
        assert_eq!(origin(&headers[..]), urls[1]);
        assert_eq!(origin(&headers[..1]), urls[0]);
    }

    #[test]
    fn only_loopback_hosts_keep_plain_http() {
        for (url, expected) in [
            ("http://a.example", Some("https://a.example")),
            ("http://192.0.2.1:8443", Some("https://192.0.2.1:8443")),
            (
                "http://localhost.example",
                Some("https://localhost.example"),
            ),
            ("http://localhost:5000", None),
            ("http://registry.localhost", None),
            ("http://[::1]:5000", None),
            ("https://a.example", None),
        ] {
            assert_eq!(with_tls_beyond_loopback(url).as_deref(), expected, "{url}");
        }
    }

    #[test]
    fn recognizes_untrusted_proxies() {
        for (from, name, value, expected) in [
            ("10.9.0.1", "x-forwarded-for", "192.0.2.77", true),
            ("10.9.0.1", "x-forwarded-proto", "https", true),
            ("10.9.0.1", "x-real-ip", "192.0.2.77", true),
            ("10.9.0.1", "forwarded", "for=192.0.2.77", true),
            ("10.9.0.1", "via", "1.1 gateway", true),
            ("10.9.0.1", "accept", "*/*", false),
            // An untrusted proxy in front of the trusted one.
            ("10.0.0.1", "x-forwarded-for", "192.0.2.77, 10.9.0.1", true),
            ("10.0.0.1", "x-forwarded-for", "10.9.0.1", false),
            ("10.0.0.1", "x-forwarded-for", "10.9.0.1, 10.0.0.1", false),
        ] {
            let expected = Sender {
                ip: "10.9.0.1".parse().ok(),
                is_untrusted_proxy: expected,
            };
            let sender = request_from(&[], from, &[(name, value)]).sender();
            assert_eq!(sender, expected, "{name}: {value} from {from}");
        }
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
