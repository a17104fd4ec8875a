//! Selects the HTTP proxy of an outbound request from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and
//! `NO_PROXY`.
//!
//! Invariant: a request to a loopback address never goes through a proxy.

use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::{Proxy, Url};

/// Returns whether the host of `url` is `localhost` or a loopback address.
pub fn is_loopback(url: &Url) -> bool {
    url.host_str().is_some_and(|host| {
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback())
    })
}

/// Returns the host of `url`, with the port unless it is the default.
pub fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    url.port()
        .map_or(host.to_owned(), |port| format!("{host}:{port}"))
}

fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).or_else(|_| std::env::var(name.to_ascii_lowercase()));
    value.ok().filter(|value| !value.is_empty())
}

/// Returns whether the environment names a proxy.
pub fn is_configured() -> bool {
    let names = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"];
    names.iter().any(|name| variable(name).is_some())
}

/// Returns the proxy for `url`. `variable` looks up an environment variable.
fn select(url: &Url, variable: impl Fn(&str) -> Option<String>) -> Option<Url> {
    let by_scheme = variable(&format!("{}_PROXY", url.scheme().to_ascii_uppercase()));
    let proxy = by_scheme.or_else(|| variable("ALL_PROXY"));
    let proxy = proxy.filter(|_| !is_loopback(url))?;
    // Go programs, such as containerd, also accept `*.DOMAIN` and `HOST:PORT`.
    let port = format!(":{}", url.port_or_known_default()?);
    let exempt = variable("NO_PROXY").unwrap_or_default();
    let exempt = exempt.split(',').map(str::trim).map(|entry| {
        let entry = entry.strip_suffix(&port).unwrap_or(entry);
        entry.strip_prefix("*.").unwrap_or(entry)
    });
    let matcher = Matcher::builder().all(proxy.clone());
    let matcher = matcher.no(Vec::from_iter(exempt).join(",")).build_lossy();
    matcher.intercept(&url.origin().ascii_serialization().parse().ok()?)?;
    let scheme = if proxy.contains("://") { "" } else { "http://" };
    format!("{scheme}{proxy}").parse().ok()
}

/// Returns the proxy setting of a client.
pub fn from_environment() -> Proxy {
    Proxy::custom(|url| select(url, variable))
}

/// Returns ` through the proxy HOST` if the failed request used a proxy, or else an empty string.
pub fn describe_route(error: &reqwest::Error) -> String {
    let proxy = error.url().and_then(|url| select(url, variable));
    proxy.map_or(String::new(), |proxy| {
        format!(" through the proxy {}", authority(&proxy))
    })
}

#[test]
fn loopback_and_exempt_hosts_bypass_the_proxy() {
    let variable = |name: &str| {
        Some(String::from(match name {
            "HTTPS_PROXY" => "ann:secret@tls.example:3128",
            "ALL_PROXY" => "http://all.example",
            "NO_PROXY" => "*.corp.example, one.example:5000,10.0.0.0/8,plain.example",
            _ => return None,
        }))
    };
    for (url, expected) in [
        ("https://registry.example/v2/", Some("tls.example:3128")),
        ("http://registry.example", Some("all.example")),
        ("http://127.0.0.2:5000", None),
        ("https://localhost", None),
        ("http://[::1]:5000", None),
        ("https://a.corp.example", None),
        ("https://one.example:5000", None),
        ("https://one.example", Some("tls.example:3128")),
        ("https://10.1.2.3", None),
        ("https://a.plain.example:8443", None),
    ] {
        let proxy = select(&url.parse().unwrap(), variable);
        assert_eq!(proxy.as_ref().map(authority).as_deref(), expected, "{url}");
    }
}
