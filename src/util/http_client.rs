//! Builds HTTP clients, and decides which certificate authorities each one trusts.

use std::error::Error;
use std::time::Duration;

use reqwest::{Certificate, Client, ClientBuilder, redirect};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// What happens to the system's root certificates when a CA is configured.
pub enum SystemRoots {
    Replaced,
    /// For registries, whose token services and redirects can be on public hosts.
    Kept,
}

/// Starts a client for an external service. `ca` is a PEM bundle, or empty for the system roots.
pub fn external(ca: &str, roots: SystemRoots) -> reqwest::Result<ClientBuilder> {
    let builder = Client::builder()
        .user_agent(concat!("roadstead/", env!("CARGO_PKG_VERSION")))
        .redirect(redirect::Policy::none());
    let trusted = Certificate::from_pem_bundle(ca.as_bytes())?;
    Ok(match roots {
        _ if ca.is_empty() => builder,
        SystemRoots::Replaced => builder.tls_certs_only(trusted),
        SystemRoots::Kept => builder.tls_certs_merge(trusted),
    })
}

/// Starts a client for plain HTTP to Roadstead itself. It needs no proxy and no system roots.
pub fn direct() -> ClientBuilder {
    Client::builder().no_proxy().tls_certs_only([])
}

/// Builds the client for an identity provider, a webhook receiver or a scanner.
pub fn client(ca: &str, timeout: Duration) -> Result<Client, String> {
    let builder = external(ca, SystemRoots::Replaced);
    let builder = builder.map_err(|error| format!("invalid CA certificate: {error}"))?;
    let builder = builder.connect_timeout(CONNECT_TIMEOUT).timeout(timeout);
    builder.build().map_err(describe_error)
}

/// Formats `error` and each of its causes, separated by colons.
pub fn describe_chain(error: &reqwest::Error) -> String {
    let causes = anyhow::Chain::new(error).map(|cause| cause.to_string());
    causes.collect::<Vec<_>>().join(": ")
}

/// Returns the root cause of `error`, without the URL, which may contain a secret.
pub fn describe_error(error: reqwest::Error) -> String {
    if error.is_timeout() {
        return "the request timed out".to_owned();
    }
    let error = error.without_url();
    let mut cause: &dyn Error = &error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}
