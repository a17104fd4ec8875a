//! Requests a registry's URL as a new client does: on a new connection, and without credentials.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{Client, ClientBuilder};
use rustls::client::Resumption;

use crate::net::probe::connect::{Identity, connect};
use crate::net::probe::failure::{ProbeFailure, Step};
use crate::util::disk_io::may_block;
use crate::util::http_client::{self, SystemRoots};
use crate::util::tls_trust;

pub(crate) const URL_TIMEOUT: Duration = Duration::from_secs(5);
/// Fills several packets, because a path that drops full packets stops every push and still passes a
/// small request. Proxies accept a header of this size.
const PADDING_BYTES: usize = 3500;

/// A client that reuses neither connections nor TLS sessions. Cheap to clone.
#[derive(Clone)]
pub(crate) struct UrlChecker(Client);

fn setup_failure(error: impl std::fmt::Display) -> ProbeFailure {
    ProbeFailure::new(
        Step::Connect,
        format!("failed to set up the request: {error:#}"),
    )
}

impl UrlChecker {
    /// Returns a checker that verifies certificates against the system's roots, which it loads now.
    /// `route` replaces the addresses of a host.
    pub fn verifying(route: Option<(&str, &[SocketAddr])>) -> Result<UrlChecker, ProbeFailure> {
        let tls = may_block(|| tls_trust::client_config("", SystemRoots::Kept));
        let mut tls = tls.map_err(setup_failure)?;
        // A resumed session would skip the certificate.
        tls.resumption = Resumption::disabled();
        UrlChecker::build(route, |builder| builder.tls_backend_preconfigured(tls))
    }

    /// Returns a checker that accepts any certificate, which is safe because it sends no credentials.
    pub fn trusting(route: Option<(&str, &[SocketAddr])>) -> Result<UrlChecker, ProbeFailure> {
        UrlChecker::build(route, |builder| {
            builder.tls_danger_accept_invalid_certs(true)
        })
    }

    fn build(
        route: Option<(&str, &[SocketAddr])>,
        set_tls: impl FnOnce(ClientBuilder) -> ClientBuilder,
    ) -> Result<UrlChecker, ProbeFailure> {
        let builder = http_client::external("", SystemRoots::Kept).map_err(setup_failure)?;
        let mut builder = set_tls(builder)
            .pool_max_idle_per_host(0)
            .timeout(URL_TIMEOUT);
        if let Some((host, addresses)) = route {
            // A proxy would resolve the name itself.
            builder = builder.no_proxy().resolve_to_addrs(host, addresses);
        }
        builder.build().map(UrlChecker).map_err(setup_failure)
    }

    /// Requests `/v2/` at `url`, which must not end with a slash.
    pub async fn request(&self, url: &str) -> Result<Identity, ProbeFailure> {
        // HTTP/2 cannot compress this letter.
        let padding = "X".repeat(PADDING_BYTES);
        let request = self.0.get(format!("{url}/v2/"));
        let request = request.header("roadstead-padding", padding);
        connect(request, http_client::describe_error).await
    }
}
