//! Calls the Kubernetes API, with the service account of this Pod.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use reqwest::{Method, StatusCode};
use secrecy::{ExposeSecret, SecretString};
use serde_json::{Value, json};

use crate::agent::kubernetes::listing::{Listing, Page};
use crate::util::http_client::{self, SystemRoots};

const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The requested lifetime of a token for the registry. Pulls work for this long without the API.
pub const TOKEN_LIFETIME_SECONDS: u64 = 12 * 3600;
/// The name of the installer's DaemonSet and of its service account.
pub const INSTALLER: &str = "roadstead-node";
const PAGE_SIZE: &str = "500";
/// Owners come before what they create, so an image that a rollout introduces meanwhile is found.
const RESOURCES: [&str; 8] = [
    "apis/batch/v1/cronjobs",
    "apis/batch/v1/jobs",
    "apis/apps/v1/deployments",
    "apis/apps/v1/replicasets",
    "apis/apps/v1/statefulsets",
    "apis/apps/v1/daemonsets",
    "api/v1/replicationcontrollers",
    "api/v1/pods",
];

/// The history of StatefulSets and DaemonSets. The roles of earlier charts do not allow it.
const REVISIONS: &str = "apis/apps/v1/controllerrevisions";
/// How often the list of one resource may expire or be throttled.
const MAX_RETRIES: u32 = 10;
const MAX_RETRY_AFTER_SECONDS: u64 = 30;

/// Converts `GROUP/VERSION/PLURAL` or `v1/PLURAL` to the path of the resource.
pub fn parse_resource(text: &str) -> Result<String, String> {
    let is_name = |part: &str| {
        part.starts_with(char::is_alphanumeric)
            && part
                .chars()
                .all(|c| matches!(c, 'a'..='z' | '0'..='9' | '.' | '-'))
    };
    match Vec::from_iter(text.split('/'))[..] {
        [.., "secrets"] => Err("Secrets are never read".to_owned()),
        ["v1", plural] if is_name(plural) => Ok(format!("api/{text}")),
        [_, _, _] if text.split('/').all(is_name) => Ok(format!("apis/{text}")),
        _ => Err("write GROUP/VERSION/PLURAL, such as tekton.dev/v1/tasks".to_owned()),
    }
}

pub struct ApiServer {
    url: String,
    http: reqwest::Client,
    token: SecretString,
}

impl ApiServer {
    /// Connects to the cluster that this process runs in. Returns `None` outside a Pod.
    pub fn in_cluster() -> Result<Option<ApiServer>, String> {
        let variable = |name: &str| std::env::var(format!("KUBERNETES_SERVICE_{name}"));
        let (Ok(host), Ok(port)) = (variable("HOST"), variable("PORT")) else {
            return Ok(None);
        };
        let read = |name: &str| {
            let path = Path::new(SERVICE_ACCOUNT_DIR).join(name);
            std::fs::read_to_string(&path)
                .map_err(|error| format!("failed to read {}: {error}", path.display()))
        };
        let http = http_client::external(&read("ca.crt")?, SystemRoots::Replaced)
            .and_then(|http| Ok(http.no_proxy().timeout(REQUEST_TIMEOUT).build()?));
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host
        };
        Ok(Some(ApiServer {
            url: format!("https://{host}:{port}"),
            http: http
                .map_err(|error| format!("failed to create the Kubernetes client: {error:#}"))?,
            token: read("token")?.trim().into(),
        }))
    }

    /// Sends one request, and returns the response, which is null if a `GET` finds nothing. A `PATCH`
    /// is a server-side apply.
    pub async fn call(&self, method: Method, path: &str, body: &Value) -> anyhow::Result<Value> {
        let request = self
            .http
            .request(method.clone(), format!("{}/{path}", self.url));
        let request = match method {
            Method::GET => request,
            Method::PATCH => request
                .header("content-type", "application/apply-patch+yaml")
                .query(&[("fieldManager", "roadstead"), ("force", "true")])
                .json(body),
            _ => request.json(body),
        };
        let response = request
            .bearer_auth(self.token.expose_secret())
            .send()
            .await?;
        if response.status() == StatusCode::NOT_FOUND && method == Method::GET {
            return Ok(Value::Null);
        }
        if let Err(error) = response.error_for_status_ref() {
            let status: Value = response.json().await.unwrap_or_default();
            anyhow::bail!(
                "{error}: {:?}",
                status["message"].as_str().unwrap_or("no reason")
            );
        }
        Ok(response.json().await?)
    }

    /// Requests a token of a service account for `audience` alone. Returns the token, and its expiry
    /// time as Kubernetes writes it, which can be earlier than requested.
    pub async fn request_token(
        &self,
        (namespace, account): (&str, &str),
        audience: &str,
    ) -> anyhow::Result<(SecretString, Value)> {
        let path = format!("api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let spec = json!({"audiences": [audience], "expirationSeconds": TOKEN_LIFETIME_SECONDS});
        let status = self
            .call(Method::POST, &path, &json!({"spec": spec}))
            .await?["status"]
            .take();
        let token = status["token"].as_str().context("no token was issued")?;
        Ok((token.into(), status["expirationTimestamp"].clone()))
    }

    pub fn own_namespace() -> std::io::Result<String> {
        std::fs::read_to_string(Path::new(SERVICE_ACCOUNT_DIR).join("namespace"))
    }

    /// Returns whether `namespace` has the DaemonSet that writes `hosts.toml`.
    pub async fn has_installer(&self, namespace: &str) -> anyhow::Result<bool> {
        let path = format!(
            "apis/apps/v1/namespaces/{namespace}/daemonsets?fieldSelector=metadata.name={INSTALLER}"
        );
        let found = self.call(Method::GET, &path, &Value::Null).await?;
        Ok(found["items"].get(0).is_some())
    }

    /// Returns the images of all namespaces. Fails unless every page of every workload was read. A
    /// failure of the revisions or of an `extra` resource is a gap in the listing.
    pub async fn list(&self, extra: &[String]) -> Result<Listing, String> {
        // Nodes only refine the coverage, and the roles of earlier charts do not allow them. Their cached images are not in use.
        let (mut listing, mut nodes) = (Listing::default(), Listing::default());
        if self.read("api/v1/nodes", &mut nodes).await.is_ok() {
            (listing.containers, listing.inventory) = (nodes.containers, nodes.inventory);
        }
        for resource in extra
            .iter()
            .map(String::as_str)
            .chain(RESOURCES)
            .chain([REVISIONS])
        {
            if let Err(error) = self.read(resource, &mut listing).await {
                let message = format!("failed to list /{resource}: {error:#}");
                if RESOURCES.contains(&resource) {
                    return Err(message);
                }
                listing.gaps.push(message);
            }
        }
        Ok(listing)
    }

    async fn read(&self, resource: &str, listing: &mut Listing) -> anyhow::Result<()> {
        let (mut next_page, mut retries) = (String::new(), 0..MAX_RETRIES);
        loop {
            let request = self
                .http
                .get(format!("{}/{resource}", self.url))
                .query(&[("limit", PAGE_SIZE), ("continue", &next_page)]);
            let response = request
                .bearer_auth(self.token.expose_secret())
                .send()
                .await
                .map_err(reqwest::Error::without_url)?;
            let wait: Option<u64> = response
                .headers()
                .get("retry-after")
                .and_then(|value| value.to_str().ok()?.parse().ok());
            match response.status() {
                StatusCode::OK => {
                    let body = response.bytes().await?;
                    let page: Page = serde_json::from_slice(&body)?;
                    anyhow::ensure!(page.items.is_some(), "the response is not a list");
                    listing.add(&page)?;
                    next_page = page.metadata.next_page;
                    if next_page.is_empty() {
                        return Ok(());
                    }
                }
                StatusCode::GONE if retries.next().is_some() => next_page.clear(),
                status
                    if (status == StatusCode::TOO_MANY_REQUESTS || wait.is_some())
                        && retries.next().is_some() =>
                {
                    tokio::time::sleep(Duration::from_secs(
                        wait.unwrap_or(1).min(MAX_RETRY_AFTER_SECONDS),
                    ))
                    .await;
                }
                status @ StatusCode::FORBIDDEN => anyhow::bail!(
                    "{status}; the Pod's service account must be allowed to list it in all namespaces"
                ),
                status => anyhow::bail!("{status}"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::extract::Request;
    use axum::http::StatusCode;
    use serde_json::json;

    use super::*;

    /// Lists a server whose Pods take two pages, the second of which has these statuses first.
    async fn list(failures: Vec<StatusCode>) -> Result<Listing, String> {
        let failures = std::sync::Arc::new(std::sync::Mutex::new(failures));
        let routes = axum::Router::new().fallback(async move |request: Request| {
            let (status, image, next_page) = match request.uri().to_string().as_str() {
                "/api/v1/pods?limit=500&continue=" => (StatusCode::OK, "first", "a+b"),
                "/api/v1/pods?limit=500&continue=a%2Bb" => (
                    failures.lock().unwrap().pop().unwrap_or_default(),
                    "second",
                    "",
                ),
                "/apis/a/v1/b?limit=500&continue=" => (StatusCode::NOT_FOUND, "", ""),
                _ => (StatusCode::OK, "", ""),
            };
            let pod = json!({"spec": {"containers": [{"image": image}]}});
            (
                status,
                json!({"metadata": {"continue": next_page}, "items": [pod]}).to_string(),
            )
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = ApiServer {
            url: format!("http://{}", listener.local_addr().unwrap()),
            http: reqwest::Client::builder().no_proxy().build().unwrap(),
            token: "token".into(),
        };
        crate::util::tasks::Tasks::new()
            .spawn(async { axum::serve(listener, routes).await.unwrap() });
        server.list(&[parse_resource("a/v1/b").unwrap()]).await
    }

    #[tokio::test]
    async fn reads_every_page_or_fails() {
        let listing = list(vec![StatusCode::GONE, StatusCode::TOO_MANY_REQUESTS])
            .await
            .unwrap();
        assert_eq!(listing.gaps, ["failed to list /apis/a/v1/b: 404 Not Found"]);
        assert_eq!(Vec::from_iter(listing.images), ["first", "second"]);
        let failure = list(vec![StatusCode::GONE; 11]).await.unwrap_err();
        assert!(failure.contains("410"), "{failure}");
    }

    #[test]
    fn secrets_cannot_be_named() {
        for text in [
            "v1/secrets",
            "v1/secrets/",
            "v1/secrets?",
            "../v1/a",
            "tasks",
        ] {
            assert!(parse_resource(text).is_err(), "{text}");
        }
    }
}
