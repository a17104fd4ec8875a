//! Builds the HTTP clients of a bucket.
//!
//! object_store builds them unless the bucket needs one of Roadstead's rules for outbound clients:
//! trust in a configured server certificate, or the choice of a proxy.

use std::time::Duration;

use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::Proxy;

use crate::blobs::object_storage::echo_filter::EchoFilter;
use crate::blobs::object_storage::proxy_rule::{ProxyErrors, ProxyRule};
use crate::util::http_client;
use crate::util::tls_trust::{self, SystemRoots};

#[derive(Debug)]
pub(super) struct Connector {
    /// The configured certificates, as a PEM bundle.
    pub ca: String,
    /// The rule of the common proxy variables.
    pub proxy_rule: ProxyRule,
}

/// Returns whether object_store reads the value of a setting as true.
pub(super) fn is_enabled(value: Option<String>) -> bool {
    let value = value.unwrap_or_default().to_ascii_lowercase();
    ["1", "true", "on", "yes", "y"].contains(&value.as_str())
}

impl Connector {
    fn own_client(
        &self,
        options: &ClientOptions,
        rule: ProxyRule,
    ) -> anyhow::Result<reqwest::Client> {
        let setting = |key: ClientConfigKey| options.get_config_value(&key);
        let duration = |key: ClientConfigKey| -> Option<Duration> {
            humantime::parse_duration(&setting(key)?).ok()
        };
        let mut http = http_client::external("", SystemRoots::Kept)?
            .no_proxy()
            .proxy(Proxy::custom(move |url| rule.select(url)))
            .redirect(reqwest::redirect::Policy::default())
            .http1_only();
        let proxy_ca =
            setting(ClientConfigKey::ProxyUrl).and(setting(ClientConfigKey::ProxyCaCertificate));
        let ca = format!("{}\n{}", self.ca, proxy_ca.unwrap_or_default());
        let roots = if is_enabled(setting(ClientConfigKey::NoSystemCertificates)) {
            http = http.tls_certs_only([]);
            SystemRoots::Replaced
        } else {
            SystemRoots::Kept
        };
        if !ca.trim().is_empty() {
            http = http.tls_backend_preconfigured(tls_trust::client_config(&ca, roots)?);
        }
        if is_enabled(setting(ClientConfigKey::AllowInvalidCertificates)) {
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
        if let Some(timeout) = duration(ClientConfigKey::ReadTimeout) {
            http = http.read_timeout(timeout);
        }
        if let Some(timeout) = duration(ClientConfigKey::PoolIdleTimeout) {
            http = http.pool_idle_timeout(timeout);
        }
        if let Some(max) = setting(ClientConfigKey::PoolMaxIdlePerHost) {
            http = http.pool_max_idle_per_host(max.parse()?);
        }
        Ok(http.build()?)
    }
}

fn setup_error(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic {
        store: "HTTP client",
        source: error.into(),
    }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let rule = self
            .proxy_rule
            .overridden_by(options)
            .map_err(setup_error)?;
        let client = if rule.has_proxy() || tls_trust::has_server_certificate(&self.ca) {
            let client = self
                .own_client(options, rule.clone())
                .map_err(setup_error)?;
            let client = HttpClient::new(client);
            HttpClient::new(ProxyErrors { client, rule })
        } else {
            ReqwestConnector::default().connect(options)?
        };
        Ok(HttpClient::new(EchoFilter(client)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use object_store::client::{HttpRequest, HttpRequestBody};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_refusal_names_the_proxy_without_its_password() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let env = BTreeMap::from([("ALL_PROXY".to_owned(), format!("ann:s3cret@{address}"))]);
        let connector = Connector {
            ca: String::new(),
            proxy_rule: ProxyRule::from_environment(&env),
        };
        let options = ClientOptions::new().with_config(ClientConfigKey::NoSystemCertificates, "1");
        let client = connector.connect(&options).unwrap();
        for url in ["http://bucket.invalid/key", "https://bucket.invalid/key"] {
            let refuse = async {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                while stream.read_line(&mut head).await.unwrap() > 2 {}
                let reply = "HTTP/1.1 403 Forbidden\r\nconnection: close\r\ncontent-length: 6\r\n\r\n<html>";
                stream.write_all(reply.as_bytes()).await.unwrap();
            };
            let mut request = HttpRequest::new(HttpRequestBody::empty());
            *request.uri_mut() = url.parse().unwrap();
            let exchange = async { tokio::join!(client.execute(request), refuse).0 };
            let result = tokio::time::timeout(Duration::from_secs(60), exchange).await;
            let text = match result.unwrap() {
                Ok(response) => format!("{:?}", response.into_body().bytes().await.unwrap()),
                Err(error) => error.to_string(),
            };
            assert!(
                text.contains(&format!("through the proxy {address}")),
                "{text}"
            );
            assert!(!text.contains("s3cret"), "{text}");
        }
    }
}
