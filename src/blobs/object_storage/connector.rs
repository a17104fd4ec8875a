//! Builds the HTTP clients of a bucket.
//!
//! object_store builds them unless the bucket needs one of Roadstead's rules for outbound clients:
//! trust in a configured server certificate, or no proxy for a loopback endpoint.

use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::{NoProxy, Proxy, Url};

use crate::blobs::object_storage::echo_filter::EchoFilter;
use crate::util::tls_trust::{self, SystemRoots};
use crate::util::{http_client, proxy};

#[derive(Debug)]
pub(super) struct Connector {
    /// The configured certificates, as a PEM bundle.
    pub ca: String,
    pub endpoint: Option<Url>,
}

impl Connector {
    fn own_client(&self, options: &ClientOptions) -> anyhow::Result<reqwest::Client> {
        let setting = |key: ClientConfigKey| options.get_config_value(&key);
        let duration = |key: ClientConfigKey| -> Option<Duration> {
            humantime::parse_duration(&setting(key)?).ok()
        };
        let mut http = http_client::external("", SystemRoots::Kept)?
            // A node needs its bucket to start, so it reports an invalid variable as an unsafe setting.
            .no_proxy()
            .proxy(proxy::ignoring_invalid())
            .redirect(reqwest::redirect::Policy::default())
            .http1_only();
        if !self.ca.is_empty() {
            let tls = tls_trust::client_config(&self.ca, SystemRoots::Kept)?;
            http = http.tls_backend_preconfigured(tls);
        }
        if setting(ClientConfigKey::AllowInvalidCertificates).is_some_and(|it| it == "true") {
            http = http
                .tls_backend_rustls()
                .tls_danger_accept_invalid_certs(true);
        }
        if let Some(timeout) = duration(ClientConfigKey::ConnectTimeout) {
            http = http.connect_timeout(timeout);
        }
        if let Some(timeout) = duration(ClientConfigKey::Timeout) {
            http = http.timeout(timeout);
        }
        if let Some(url) = setting(ClientConfigKey::ProxyUrl) {
            let exempt = setting(ClientConfigKey::ProxyExcludes).unwrap_or_default();
            let exempt = NoProxy::from_string(&format!("localhost,127.0.0.0/8,::1,{exempt}"));
            http = http.no_proxy().proxy(Proxy::all(url)?.no_proxy(exempt));
        }
        Ok(http.build()?)
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let has_proxy = proxy::is_configured()
            || options
                .get_config_value(&ClientConfigKey::ProxyUrl)
                .is_some();
        let client = if tls_trust::has_server_certificate(&self.ca)
            || has_proxy && self.endpoint.as_ref().is_some_and(proxy::is_loopback)
        {
            let client = self.own_client(options);
            HttpClient::new(client.map_err(|error| object_store::Error::Generic {
                store: "HTTP client",
                source: error.into(),
            })?)
        } else {
            ReqwestConnector::default().connect(options)?
        };
        Ok(HttpClient::new(EchoFilter(client)))
    }
}
