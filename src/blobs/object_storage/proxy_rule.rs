//! Applies the common proxy rule to a bucket, and names the proxy in the bucket's errors.
//!
//! A bucket's own settings, such as `AWS_PROXY_URL` and `AWS_PROXY_EXCLUDES`, replace the common
//! variables. Invariant: a request to a cloud's metadata service never goes through a proxy, which
//! would see the node's credentials or return those of its own machine.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use futures_util::future::BoxFuture;
use object_store::client::{HttpClient, HttpError, HttpRequest, HttpResponse, HttpService};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::Url;
use secrecy::{ExposeSecret, SecretString};

use crate::util::proxy::{self, InvalidProxy};

/// The proxy variables that apply to a bucket. Their values may contain a password.
#[derive(Clone, Debug)]
pub(super) struct ProxyRule(BTreeMap<&'static str, SecretString>);

/// Returns whether `url` belongs to the service that gives a cloud machine or a Pod its credentials.
fn is_metadata_service(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(IpAddr::V4(address)) => address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.segments().starts_with(&[0xfd00, 0xec2]),
        Err(_) => host == "metadata.google.internal",
    }
}

impl ProxyRule {
    pub fn from_environment(env: &BTreeMap<String, String>) -> ProxyRule {
        let mut variables = BTreeMap::new();
        for name in proxy::VARIABLES.into_iter().chain(["NO_PROXY"]) {
            if let Some(value) = proxy::in_either_case(name, |name| env.get(name).cloned()) {
                variables.insert(name, SecretString::from(value));
            }
        }
        ProxyRule(variables)
    }

    /// Returns the rule of the bucket's own settings if they name a proxy, or else this rule.
    pub fn overridden_by(&self, options: &ClientOptions) -> Result<ProxyRule, InvalidProxy> {
        let Some(url) = options.get_config_value(&ClientConfigKey::ProxyUrl) else {
            return Ok(self.clone());
        };
        proxy::parse("AWS_PROXY_URL, GOOGLE_PROXY_URL or AZURE_PROXY_URL", &url)?;
        let excludes = options.get_config_value(&ClientConfigKey::ProxyExcludes);
        Ok(ProxyRule(BTreeMap::from([
            ("ALL_PROXY", SecretString::from(url)),
            ("NO_PROXY", SecretString::from(excludes.unwrap_or_default())),
        ])))
    }

    pub fn has_proxy(&self) -> bool {
        proxy::VARIABLES
            .iter()
            .any(|name| self.0.contains_key(name))
    }

    /// Returns the proxy for `url`. It ignores an invalid variable: a node needs its bucket to start,
    /// so it reports that variable as an unsafe setting.
    pub fn select(&self, url: &Url) -> Option<Url> {
        let variable = |name: &str| Some(self.0.get(name)?.expose_secret().to_owned());
        let selected = proxy::select(url, variable).ok().flatten();
        selected.filter(|_| !is_metadata_service(url))
    }
}

/// Wraps a client that follows `rule`, and names the proxy in the errors that the proxy may have caused.
#[derive(Debug)]
pub(super) struct ProxyErrors {
    pub client: HttpClient,
    pub rule: ProxyRule,
}

impl HttpService for ProxyErrors {
    // This is the signature that `async_trait` generates.
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'future, Result<HttpResponse, HttpError>>
    where
        'a: 'future,
        Self: 'future,
    {
        Box::pin(async move {
            let url = Url::parse(&request.uri().to_string()).ok();
            let Some(used) = url.and_then(|url| self.rule.select(&url)) else {
                return self.client.execute(request).await;
            };
            let route = proxy::route_through(&used);
            let is_tunneled = request.uri().scheme_str() == Some("https");
            let response = self.client.execute(request).await.map_err(|error| {
                let kind = error.kind();
                let text = format!("{}{route}", anyhow::Error::new(error).root_cause());
                HttpError::new(kind, io::Error::other(text))
            })?;
            if is_tunneled || response.status().as_u16() < 400 {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let mut text = String::from_utf8_lossy(&body.bytes().await?).into_owned();
            // A store's own error has a code, or is JSON. Any other body is cut to its first line.
            if !text.contains("<Code>") && !text.trim_start().starts_with('{') {
                text = if text.contains('<') || text.trim().is_empty() {
                    format!("received{route}")
                } else {
                    format!("received{route}: {text}")
                };
            }
            Ok(HttpResponse::from_parts(head, text.into()))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_for(rule: &ProxyRule, url: &str) -> Option<String> {
        let selected = rule.select(&url.parse().unwrap());
        selected.as_ref().map(proxy::authority)
    }

    #[test]
    fn exempt_hosts_and_metadata_services_bypass_the_proxy() {
        let excludes = "*.corp.example,s3.example:9000";
        let env = [
            ("HTTP_PROXY", ""),
            ("http_proxy", "ann:s3cret@common.example"),
            ("NO_PROXY", excludes),
        ];
        let env = BTreeMap::from(env.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let common = ProxyRule::from_environment(&env);
        assert!(!format!("{common:?}").contains("s3cret"));
        let options = ClientOptions::new().with_proxy_url("http://own.example");
        let own = common.overridden_by(&options.with_proxy_excludes(excludes));
        for (rule, host) in [(&common, "common.example"), (&own.unwrap(), "own.example")] {
            assert_eq!(proxy_for(rule, "http://s3.example").as_deref(), Some(host));
            for url in [
                "http://s3.corp.example",
                "http://s3.example:9000",
                "http://127.0.0.1:9000",
                "http://169.254.0.1",
                "http://[fd00:ec2::1]",
                "http://metadata.google.internal",
            ] {
                assert_eq!(proxy_for(rule, url), None, "{url}");
            }
        }
        let invalid = ClientOptions::new().with_proxy_url("http://ann:s3#cret@own.example");
        let error = common.overridden_by(&invalid).unwrap_err().to_string();
        assert!(error.contains("AWS_PROXY_URL") && !error.contains("cret"));
    }
}
