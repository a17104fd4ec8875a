//! Stores service account tokens as pull secrets, for nodes without the credential provider.

use std::time::Duration;

use anyhow::anyhow;
use futures_util::StreamExt;
use reqwest::Method;
use secrecy::ExposeSecret;
use serde_json::{Value, json};

use crate::agent::host::Host;
use crate::agent::kubernetes::api_server::ApiServer;
use crate::agent::kubernetes::listing::PULL_SECRET;
use crate::api::endpoints::GetWhoAmI;
use crate::auth::{CI_USERNAME, unverified_claims};
use crate::client::{Client, Credential, Failure};

const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENCY: usize = 16;

/// Replaces one secret, unless the registry refuses the new token: the old one may still work.
async fn refresh(
    server: &ApiServer,
    client: &Client,
    hosts: &[Host],
    namespace: &str,
) -> anyhow::Result<()> {
    let base = format!("api/v1/namespaces/{namespace}");
    let issued = server.request_token((namespace, PULL_SECRET), hosts[0].as_str());
    let (token, expires) = issued.await?;
    let token = token.expose_secret();
    let client = client.clone().with_credential(Credential::User {
        name: CI_USERNAME.to_owned(),
        password: token.into(),
    });
    let login = client.send(GetWhoAmI {}).await;
    if !login.as_ref().is_err_and(Failure::is_refused) {
        let auths = Value::from_iter(
            hosts
                .iter()
                .flat_map(Host::spellings)
                .map(|host| (host, json!({"username": CI_USERNAME, "password": token}))),
        );
        let claims = unverified_claims(token).unwrap_or_default();
        let owner = json!({"apiVersion": "v1", "kind": "ServiceAccount", "name": PULL_SECRET, "uid": claims["kubernetes.io"]["serviceaccount"]["uid"]});
        let secret = json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/dockerconfigjson",
            "metadata": {
                "name": PULL_SECRET,
                "annotations": {"roadstead/expires": expires},
                "ownerReferences": [owner],
            },
            "stringData": {".dockerconfigjson": json!({"auths": auths}).to_string()},
        });
        server
            .call(
                Method::PATCH,
                &format!("{base}/secrets/{PULL_SECRET}"),
                &secret,
            )
            .await?;
    }
    login
        .map(drop)
        .map_err(|failure| anyhow!("no region accepted the new token: {}", failure.message()))
}

/// Refreshes the secret of each namespace for `hosts`, the first of which is the tokens' audience.
pub async fn run(client: Client, hosts: &[Host], namespaces: &[String]) -> Result<(), Failure> {
    let server = ApiServer::in_cluster().and_then(|server| {
        server.ok_or("this command is not running in a Kubernetes Pod".to_owned())
    });
    let server = server.map_err(|message| {
        Failure::refused(message, "set pullSecrets.namespaces in the agent chart")
    })?;
    let client = client.with_timeout(LOGIN_TIMEOUT);
    let attempts = futures_util::stream::iter(namespaces)
        .map(|namespace| refresh(&server, &client, hosts, namespace));
    let results: Vec<anyhow::Result<()>> = attempts.buffered(CONCURRENCY).collect().await;
    let failures = Vec::from_iter(
        namespaces
            .iter()
            .zip(results)
            .filter_map(|(namespace, result)| Some(format!("{namespace}: {:#}", result.err()?))),
    );
    if !failures.is_empty() {
        return Err(Failure::other(
            failures.join("\n"),
            "resolve this before the time in the Secret's annotation roadstead/expires, when pulls stop",
        ));
    }
    Ok(())
}
