//! Keeps the service account token with which a Kubernetes node logs in to the mirror.
//!
//! Only the Kubernetes API is needed to renew it. The regions are asked what they make of it, so that
//! the reporter can tell whether the node's pulls would work.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use reqwest::header::AUTHORIZATION;
use secrecy::{ExposeSecret, SecretString};
use serde::de::IgnoredAny;

use crate::agent::connector::Connector;
use crate::agent::kubernetes::api_server::{ApiServer, INSTALLER, TOKEN_LIFETIME_SECONDS};
use crate::agent::paths::STEP_TIMEOUT;
use crate::api::endpoints::GetWhoAmI;
use crate::api::types::{ErrorBody, WhoAmI};
use crate::auth::{CI_USERNAME, unverified_claims};
use crate::client::eprint;
use crate::model::endpoint::Endpoint;
use crate::model::node_survey::NodeLogin;
use crate::model::units::approximate_duration;
use crate::util::clock::wall_ms;
use crate::util::locks::Locked;
use crate::util::terminal::escape_line;

/// How often the token is checked with the regions, and a failed renewal is repeated.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same while the token has a problem, whose correction should show soon.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The permissions with which a node can pull a cached image.
const SUFFICIENT_RIGHTS: [&str; 3] = ["pull-cached", "pull", "admin"];

/// A token as the value of an `Authorization` header, with what is known about it.
#[derive(Clone)]
struct Token {
    header: SecretString,
    state: NodeLogin,
}

impl Token {
    /// Returns `None` unless `token` is for `audience` alone.
    fn new(token: &str, audience: &str) -> Option<Token> {
        let claims =
            unverified_claims(token).filter(|it| it["aud"] == serde_json::json!([audience]))?;
        let (issued_s, expires_s) = (claims["iat"].as_u64()?, claims["exp"].as_u64()?);
        let header = format!(
            "Basic {}",
            STANDARD.encode(format!("{CI_USERNAME}:{token}"))
        );
        let state = NodeLogin {
            lifetime_seconds: expires_s.saturating_sub(issued_s),
            expires_at_ms: expires_s.saturating_mul(1000),
            ..NodeLogin::default()
        };
        Some(Token {
            header: header.into(),
            state,
        })
    }

    fn from_header(header: &str, audience: &str) -> Option<Token> {
        let login =
            String::from_utf8(STANDARD.decode(header.strip_prefix("Basic ")?).ok()?).ok()?;
        Token::new(login.split_once(':')?.1, audience)
    }

    /// Records what each server lets the token pull. A server that does not respond has no verdict.
    async fn checked(mut self, http: &reqwest::Client, servers: &[String]) -> Token {
        let target = GetWhoAmI {}.target();
        let ask = async |server: &String| {
            let request = http.get(format!("{server}{target}")).timeout(STEP_TIMEOUT);
            let response = request
                .header(AUTHORIZATION, self.header.expose_secret())
                .send()
                .await?;
            Ok::<_, reqwest::Error>((response.status().as_u16(), response.bytes().await?))
        };
        let responses = join_all(servers.iter().map(ask)).await;
        (self.state.patterns, self.state.problem) = Default::default();
        for (server, response) in servers.iter().zip(responses) {
            let patterns = match response {
                Ok((200, body)) => serde_json::from_slice(&body).ok().map(cached_patterns),
                // A body that is not JSON comes from a proxy, and not from a region.
                Ok((401 | 403, body)) if serde_json::from_slice::<IgnoredAny>(&body).is_ok() => {
                    let refusal = serde_json::from_slice::<ErrorBody>(&body);
                    let reason = refusal
                        .as_ref()
                        .map_or("no reason", |body| body.error.message.as_str());
                    let problem = format!("is refused by {server}: {reason:.150}");
                    self.state.problem.get_or_insert(problem);
                    Some(Vec::new())
                }
                // The node's observation has the servers that it cannot reach.
                _ => None,
            };
            self.state
                .patterns
                .extend(patterns.map(|it| (server.clone(), it.into_iter().collect())));
        }
        self
    }
}

/// Returns the patterns of the repositories whose cached images the caller may pull.
fn cached_patterns(caller: WhoAmI) -> Vec<String> {
    let grants = caller.permissions.into_iter();
    grants
        .filter(|it| {
            it.rights
                .iter()
                .any(|right| SUFFICIENT_RIGHTS.contains(&right.as_str()))
        })
        .map(|it| it.pattern)
        .collect()
}

/// The token of this node's installer.
pub struct NodeToken {
    audience: String,
    current: Mutex<Option<Token>>,
    /// The state for the reporter, or `None` before the first check.
    state: Mutex<Option<NodeLogin>>,
}

impl NodeToken {
    /// Starts with the header that an earlier run has `installed`, because the Kubernetes API may be down.
    pub fn new(audience: &str, installed: Option<String>) -> NodeToken {
        NodeToken {
            audience: audience.to_owned(),
            current: Mutex::new(installed.and_then(|it| Token::from_header(&it, audience))),
            state: Mutex::default(),
        }
    }

    /// Returns the value of the `Authorization` header, unless the token has expired.
    pub fn header(&self) -> Option<String> {
        let token = self.current.locked().clone()?;
        (token.state.expires_at_ms > wall_ms()).then(|| token.header.expose_secret().to_owned())
    }

    pub fn state(&self) -> Option<NodeLogin> {
        self.state.locked().clone()
    }

    async fn request(&self) -> anyhow::Result<Token> {
        let server = ApiServer::in_cluster().map_err(anyhow::Error::msg)?;
        let (server, namespace) = (
            server.context("this is not a Pod")?,
            ApiServer::own_namespace()?,
        );
        let (token, _) = server
            .request_token((&namespace, INSTALLER), &self.audience)
            .await?;
        Token::new(token.expose_secret(), &self.audience).context("the token has unexpected claims")
    }

    /// Renews the token if that is due, and checks it. Returns its state.
    async fn refresh(&self, http: &reqwest::Client, servers: &[String]) -> NodeLogin {
        let mut token = self.current.locked().clone();
        if let Some(old) = token.take() {
            token = Some(old.checked(http, servers).await);
        }
        if token
            .as_ref()
            .is_none_or(|it| it.state.due_renewals(wall_ms()) > 0)
        {
            match self.request().await {
                Ok(new) => {
                    let new = new.checked(http, servers).await;
                    // The old token may still work, for example until the regions know a new signing key.
                    let is_usable = |it: &Token| {
                        it.state.problem.is_none() && it.state.expires_at_ms > wall_ms()
                    };
                    if is_usable(&new) || !token.as_ref().is_some_and(is_usable) {
                        token = Some(new);
                    }
                }
                Err(error) => eprint(&format!(
                    "warning: failed to renew the node's token: {error:#}\n"
                )),
            }
        }
        self.current.locked().clone_from(&token);
        let missing = || NodeLogin {
            problem: Some(
                "could not be requested; see the logs of the agent's DaemonSet".to_owned(),
            ),
            ..NodeLogin::default()
        };
        token.map_or_else(missing, |it| it.state)
    }

    /// Keeps the token and its state current, and prints the changes that an operator needs.
    pub async fn keep_current(&self, connector: &dyn Connector) -> ! {
        loop {
            let previous = self.state().unwrap_or_default();
            let state = match (connector.runtime_http(), connector.servers()) {
                (Ok(http), Ok(servers)) => self.refresh(&http, &servers).await,
                (Err(failure), _) | (_, Err(failure)) => NodeLogin {
                    problem: Some(format!("could not be checked: {:.150}", failure.message())),
                    ..NodeLogin::default()
                },
            };
            if state.lifetime_seconds != previous.lifetime_seconds {
                let granted = approximate_duration(state.lifetime_seconds);
                let requested = approximate_duration(TOKEN_LIFETIME_SECONDS);
                eprint(&format!(
                    "the node's token is valid for {granted}; {requested} were requested\n"
                ));
            }
            if let Some(problem) = state
                .problem
                .as_ref()
                .filter(|_| state.problem != previous.problem)
            {
                eprint(&format!(
                    "warning: the node's token {}\n",
                    escape_line(problem)
                ));
            }
            let is_working =
                state.problem.is_none() && state.patterns.values().any(|it| !it.is_empty());
            *self.state.locked() = Some(state);
            tokio::time::sleep(if is_working {
                CHECK_INTERVAL
            } else {
                RECHECK_INTERVAL
            })
            .await;
        }
    }
}

#[test]
fn a_restarted_installer_keeps_only_a_valid_token_for_its_audience() {
    let jwt = |audience: &[&str], lifetime_s: u64| {
        let issued_s = wall_ms() / 1000 - 60;
        let claims =
            serde_json::json!({"aud": audience, "iat": issued_s, "exp": issued_s + lifetime_s});
        let key = jsonwebtoken::EncodingKey::from_secret(b"test").unwrap();
        let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).unwrap();
        format!("Basic {}", STANDARD.encode(format!("oidc:{token}")))
    };
    for (header, is_kept) in [
        (jwt(&["registry.example"], 3600), true),
        (jwt(&["registry.example"], 30), false),
        (jwt(&["old.example"], 3600), false),
        (jwt(&["registry.example", "kubernetes"], 3600), false),
        ("Basic !".to_owned(), false),
    ] {
        let token = NodeToken::new("registry.example", Some(header.clone()));
        assert_eq!(token.header(), is_kept.then_some(header));
    }
}
