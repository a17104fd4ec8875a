//! Chooses the login for a request to a remote registry, and exchanges it for a token.
//!
//! The login is a stored password, or one that a cloud issues for ECR or ACR. `token` has the exchange.

use futures_util::FutureExt;
use reqwest::Url;
use secrecy::SecretString;
use tokio::time::Instant;

use crate::net::remote::challenge::Challenge;
use crate::net::remote::circuit_breaker::Scope;
use crate::net::remote::client::{CONNECT_TIMEOUT, Remote};
use crate::net::remote::error::RemoteError;
use crate::net::remote::request::RemoteRequest;
use crate::net::remote::token::{CATALOG_SCOPE, Login};

impl Remote {
    /// Renews an expired token from its stored challenge, which saves a request that would only be
    /// refused. The challenge may be outdated, so a failure leaves the login to the request itself.
    pub(super) async fn renew_expired_token(
        &self,
        url: &Url,
        scope: &str,
        acr_login: Option<&Login>,
    ) -> Option<SecretString> {
        let host = url.host_str()?;
        if self.tokens.cached(host, scope).is_some() || self.login_error().is_some() {
            return None;
        }
        let (challenge, urls) = (self.tokens.challenge(host, scope)?, (&self.registry, url));
        let login = acr_login.or(self.login.as_ref());
        let renewal = self
            .tokens
            .authenticate(&self.http, urls, challenge, login, scope);
        // Without this, a silent token server would get the whole time of every later request.
        let renewed = tokio::time::timeout(CONNECT_TIMEOUT, renewal).await;
        if let Ok(Ok(header)) = renewed {
            return Some(header);
        }
        tracing::debug!(
            registry = self.name(),
            ?renewed,
            "failed to renew a token from its stored challenge"
        );
        self.tokens.invalidate(host, scope);
        None
    }

    /// Returns the current ECR password as an Authorization header, if `url` is on such a registry.
    pub(super) async fn ecr_authorization(
        &self,
        url: &Url,
    ) -> Result<Option<SecretString>, RemoteError> {
        let Some(ecr) = self
            .ecr
            .as_ref()
            .filter(|_| url.origin() == self.registry.origin())
        else {
            return Ok(None);
        };
        let header = ecr.authorization(Instant::now()).await;
        header
            .map(Some)
            .inspect_err(|error| self.breaker.set_last_error(Some(error.clone())))
    }

    /// Returns the current login for an Azure registry, if this is one.
    pub(super) async fn acr_login(&self) -> Result<Option<Login>, RemoteError> {
        let Some(acr) = &self.acr else {
            return Ok(None);
        };
        let login = acr.login(Instant::now()).boxed().await;
        login
            .map(Some)
            .inspect_err(|error| self.breaker.set_last_error(Some(error.clone())))
    }

    /// Returns the name of the cloud API for which requests are waiting, if they are. The registry
    /// is then not the cause of their delay.
    pub(crate) fn awaited_api(&self) -> Option<String> {
        match (&self.ecr, &self.acr) {
            (Some(ecr), _) => ecr.awaited_api(),
            (_, Some(acr)) => acr.awaited_api(),
            (None, None) => None,
        }
    }

    /// Responds to a challenge from `url`, and returns the value of the Authorization header.
    pub(super) async fn log_in(
        &self,
        url: &Url,
        challenge: Challenge,
        scope: &str,
    ) -> Result<SecretString, RemoteError> {
        let acr_login = self.acr_login().await?;
        let (urls, login) = (
            (&self.registry, url),
            acr_login.as_ref().or(self.login.as_ref()),
        );
        let header = self
            .tokens
            .authenticate(&self.http, urls, challenge, login, scope);
        header.await.map_err(|failure| {
            if failure.needs_backoff && !self.is_own() {
                self.breaker
                    .suspend(Scope::Login, failure.retry_after, &failure.error);
            }
            failure.error
        })
    }

    /// Logs in before a catalog request. Quay sends no challenge for its catalog, and lists only
    /// public repositories to anonymous clients.
    pub(super) async fn log_in_for_catalog(&self) -> Result<(), RemoteError> {
        if self.login.is_none() {
            return Ok(());
        }
        // Get a fresh token: if it expired before the page is read, the list would silently shrink.
        self.tokens
            .invalidate(self.registry.host_str().unwrap_or_default(), CATALOG_SCOPE);
        // Earlier releases of Roadstead reject a wrong password only if no scope is requested.
        for is_for_catalog in [false, true] {
            let mut request = RemoteRequest::get("", "");
            request.is_for_catalog = is_for_catalog;
            match self.with_timeout(self.send(request)).await {
                Ok(_) | Err(RemoteError::NotThere(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
