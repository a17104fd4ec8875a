//! Selects the HTTP proxy of an outbound request from `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and
//! `NO_PROXY`.
//!
//! Invariants: a request to a loopback address never goes through a proxy, and a request whose
//! variable is invalid fails instead of connecting directly.

use std::net::IpAddr;

use hyper_util::client::proxy::matcher::Matcher;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{ClientBuilder, Proxy, Response, Url};

pub const VARIABLES: [&str; 3] = ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"];
/// Follows a variable's name in the host name that stands for its invalid proxy.
const INVALID_SUFFIX: &str = ".proxy.invalid";

/// Names a variable whose value is not a proxy URL. It omits the value, which may have a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0} is not a valid proxy URL (remove any spaces, and percent-encode characters such as #, / and \\ in \
     the user name and password)"
)]
pub struct InvalidProxy(String);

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

/// Returns the value that `lookup` has for a variable, in either case. An empty value counts as unset.
pub fn in_either_case(name: &str, lookup: impl Fn(&str) -> Option<String>) -> Option<String> {
    let values = [lookup(name), lookup(&name.to_ascii_lowercase())];
    values.into_iter().flatten().find(|text| !text.is_empty())
}

/// Returns the value of a variable in this process's environment.
fn variable(name: &str) -> Option<String> {
    in_either_case(name, |name| {
        Some(std::env::var_os(name)?.to_string_lossy().into_owned())
    })
}

/// Parses the value of the variable `name`.
pub fn parse(name: &str, value: &str) -> Result<Url, InvalidProxy> {
    let is_usable = |text: &str| {
        Matcher::builder()
            .all(text.to_owned())
            .build_strict()
            .is_ok()
    };
    // An unescaped `#`, `/` or `?` in the password makes the user name look like the host.
    let is_cut = |url: &Url| {
        let rest = [Some(url.path()), url.query(), url.fragment()];
        rest.into_iter().flatten().any(|part| part.contains('@'))
    };
    let scheme = if value.contains("://") { "" } else { "http://" };
    let url = format!("{scheme}{value}").parse::<Url>().ok();
    url.filter(|url| is_usable(value) && is_usable(url.as_str()) && !is_cut(url))
        .ok_or_else(|| InvalidProxy(name.to_owned()))
}

fn check_variables(variable: impl Fn(&str) -> Option<String>) -> Result<(), InvalidProxy> {
    for name in VARIABLES {
        variable(name)
            .map(|value| parse(name, &value))
            .transpose()?;
    }
    Ok(())
}

/// Fails if any proxy variable is invalid.
pub fn check_environment() -> Result<(), InvalidProxy> {
    check_variables(variable)
}

/// Returns whether the list `no_proxy` exempts `url` from the proxy.
fn is_exempt(url: &Url, no_proxy: &str) -> bool {
    // Go programs, such as containerd, also accept `*.DOMAIN` and `HOST:PORT`.
    let port = format!(":{}", url.port_or_known_default().unwrap_or_default());
    let exempt = no_proxy.split(',').map(str::trim).map(|entry| {
        let entry = entry.strip_suffix(&port).unwrap_or(entry);
        entry.strip_prefix("*.").unwrap_or(entry)
    });
    let matcher = Matcher::builder().all("http://any.invalid");
    let matcher = matcher.no(Vec::from_iter(exempt).join(",")).build_lossy();
    let origin = url.origin().ascii_serialization().parse();
    origin.is_ok_and(|origin| matcher.intercept(&origin).is_none())
}

/// Returns the proxy for `url`. `variable` looks up an environment variable.
pub fn select(
    url: &Url,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Url>, InvalidProxy> {
    let by_scheme = format!("{}_PROXY", url.scheme().to_ascii_uppercase());
    let mut names = [by_scheme.as_str(), "ALL_PROXY"].into_iter();
    let Some((name, value)) = names.find_map(|name| Some((name, variable(name)?))) else {
        return Ok(None);
    };
    if is_loopback(url) || is_exempt(url, &variable("NO_PROXY").unwrap_or_default()) {
        return Ok(None);
    }
    parse(name, &value).map(Some)
}

/// Fails for the host name that stands for an invalid proxy, without any lookup. reqwest's choice of
/// a proxy cannot fail, so this is where such a request gets its error.
struct InvalidProxyResolver;

impl Resolve for InvalidProxyResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let name = name.as_str().to_owned();
        Box::pin(async move {
            if let Some(variable) = name.strip_suffix(INVALID_SUFFIX) {
                return Err(InvalidProxy(variable.to_ascii_uppercase()).into());
            }
            let addresses: Addrs = Box::new(tokio::net::lookup_host((name, 0)).await?);
            Ok(addresses)
        })
    }
}

fn configure_with(builder: ClientBuilder, variable: fn(&str) -> Option<String>) -> ClientBuilder {
    let builder = builder.proxy(Proxy::custom(move |url| match select(url, variable) {
        Ok(proxy) => proxy.map(String::from),
        Err(InvalidProxy(name)) => Some(format!("http://{name}{INVALID_SUFFIX}")),
    }));
    match check_variables(variable) {
        Ok(()) => builder,
        Err(_) => builder.dns_resolver(InvalidProxyResolver),
    }
}

/// Makes a client use the proxies of the environment.
pub fn configure(builder: ClientBuilder) -> ClientBuilder {
    configure_with(builder, variable)
}

/// Returns the proxy that the failed request used.
pub fn used_by(error: &reqwest::Error) -> Option<Url> {
    select(error.url()?, variable).ok()?
}

/// Returns ` through the proxy HOST` if the failed request used a proxy, or else an empty string.
pub fn describe_route(error: &reqwest::Error) -> String {
    used_by(error).as_ref().map_or(String::new(), route_through)
}

/// Returns ` through the proxy HOST`, without the proxy's credentials.
pub fn route_through(proxy: &Url) -> String {
    format!(" through the proxy {}", authority(proxy))
}

/// Returns ` through the proxy HOST` if a proxy may have sent `response` instead of the server, or
/// else an empty string.
pub fn describe_response_route(response: &Response) -> String {
    response_route(response.url(), variable)
}

fn response_route(url: &Url, variable: impl Fn(&str) -> Option<String>) -> String {
    match select(url, variable) {
        // A proxy cannot respond inside a TLS tunnel. Its refusal to open one is a failed request.
        Ok(Some(proxy)) if url.scheme() == "http" => route_through(&proxy),
        _ => String::new(),
    }
}

#[test]
fn a_plain_http_response_names_the_proxy_without_its_password() {
    let lookup = |name: &str| match name {
        "ALL_PROXY" | "NO_PROXY" => Some(String::new()),
        "all_proxy" => Some("http://ann:secret@proxy.example:3128".to_owned()),
        "no_proxy" => Some("corp.example".to_owned()),
        _ => None,
    };
    for (url, expected) in [
        (
            "http://trivy-adapter:8080",
            " through the proxy proxy.example:3128",
        ),
        ("https://trivy-adapter:8080", ""),
        ("http://trivy.corp.example", ""),
    ] {
        let route = response_route(&url.parse().unwrap(), |name| in_either_case(name, lookup));
        assert_eq!(route, expected, "{url}");
    }
}

#[test]
fn an_invalid_variable_is_an_error_only_for_the_requests_that_need_it() {
    for value in [
        "http://ann:p#w@proxy.example:3128",
        "http://ann:p/w@proxy.example:3128",
        "http://ann:12/34@proxy.example:3128",
        "ann:12?34@proxy.example:3128",
        "http://DOMAIN\\ann:pw@proxy.example:3128",
        "http://proxy.example:3128 ",
        "ftp://proxy.example",
    ] {
        let variable = |name: &str| match name {
            "HTTP_PROXY" => Some(value.to_owned()),
            "ALL_PROXY" => Some("http://ann:p%23w@all.example".to_owned()),
            "NO_PROXY" => Some("corp.example".to_owned()),
            _ => None,
        };
        let select = |url: &str| select(&url.parse().unwrap(), variable);
        let invalid = InvalidProxy("HTTP_PROXY".to_owned());
        assert_eq!(select("http://old.example"), Err(invalid), "{value}");
        assert!(check_variables(variable).is_err());
        assert_eq!(select("http://a.corp.example"), Ok(None));
        assert_eq!(select("http://127.0.0.1"), Ok(None));
        assert!(select("https://old.example").unwrap().is_some());
    }
}

#[tokio::test]
async fn a_request_with_an_invalid_proxy_fails_without_connecting() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let address = listener.local_addr().unwrap();
    let variable = |name: &str| (name == "ALL_PROXY").then(|| "ann:s3#cret@localhost".to_owned());
    let builder = reqwest::Client::builder().tls_certs_only([]);
    let builder = builder.timeout(std::time::Duration::from_secs(30));
    let builder = configure_with(builder, variable).resolve("old.example", address);
    let http = builder.build().unwrap();
    for scheme in ["http", "https"] {
        let request = http.get(format!("{scheme}://old.example:{}", address.port()));
        let error = anyhow::Error::from(request.send().await.unwrap_err());
        assert!(error.root_cause().is::<InvalidProxy>(), "{error:#}");
        let cause = error.root_cause().to_string();
        assert!(cause.starts_with("ALL_PROXY is not a valid"), "{error:#}");
        assert!(!format!("{error:#}").contains("cret"), "{error:#}");
    }
    assert!(listener.accept().is_err());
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
        let proxy = select(&url.parse().unwrap(), variable).unwrap();
        assert_eq!(proxy.as_ref().map(authority).as_deref(), expected, "{url}");
    }
}
