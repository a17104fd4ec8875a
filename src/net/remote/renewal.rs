//! Caches a registry password that a cloud's API issues, and renews it long before it expires.
//!
//! An outage of that API therefore does not affect pulls until the last password expires. Passwords
//! exist only in memory. Requests trigger renewal, but wait for it only if the password has expired
//! or was rejected.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use reqwest::{RequestBuilder, StatusCode};
use secrecy::SecretString;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::net::remote::error::RemoteError;
use crate::util::http_client::{describe_error, read_body};
use crate::util::locks::Locked;
use crate::util::request_failure::RequestFailure;

/// A password is renewed after this time, or after a third of its lifetime if that is shorter.
const MAX_RENEW_INTERVAL: Duration = Duration::from_secs(3600);
/// The minimum time until the next attempt, after a failed one or a rejection by the registry.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The time limit for one step of a renewal.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(8);
pub(super) const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// A new password, and how long it is valid.
pub(super) type Issued = Result<(SecretString, Duration), RemoteError>;

#[derive(Default)]
pub(super) struct Renewal {
    state: Arc<Mutex<State>>,
    /// Held during a renewal, so that only one runs at a time.
    permit: Arc<tokio::sync::Mutex<()>>,
    /// Owns the renewal that runs in the background, and cancels it when the client is dropped.
    background: Mutex<JoinSet<()>>,
}

#[derive(Default)]
struct State {
    password: Option<Password>,
    attempted_at: Option<Instant>,
    /// The error of the last attempt.
    error: Option<RemoteError>,
    is_rejected: bool,
}

struct Password {
    secret: SecretString,
    renew_at: Instant,
    expires_at: Instant,
}

impl State {
    fn may_retry(&self, now: Instant) -> bool {
        self.attempted_at
            .is_none_or(|at| now >= at + RETRY_INTERVAL)
    }

    fn unexpired(&self, now: Instant) -> Option<&Password> {
        self.password
            .as_ref()
            .filter(|password| now < password.expires_at)
    }

    /// Returns the password, unless requests must wait for a new one. They wait for the replacement
    /// of a rejected password, but not if the API is known to fail.
    fn usable(&self, now: Instant) -> Option<SecretString> {
        let is_replaceable = self.is_rejected && self.error.is_none() && self.may_retry(now);
        let password = self.unexpired(now).filter(|_| !is_replaceable)?;
        Some(password.secret.clone())
    }

    /// Returns whether a usable password is due for renewal.
    fn is_due(&self, now: Instant) -> bool {
        match self.error {
            Some(_) => self.may_retry(now),
            None => self
                .unexpired(now)
                .is_none_or(|password| now >= password.renew_at),
        }
    }

    /// Records the attempt that started at `now`.
    fn store(&mut self, now: Instant, issued: Issued) -> Result<SecretString, RemoteError> {
        (self.attempted_at, self.error) = (Some(now), issued.as_ref().err().cloned());
        let (secret, lifetime) = issued.inspect_err(
            |error| tracing::warn!(%error, "failed to renew the password of an upstream"),
        )?;
        self.is_rejected = false;
        self.password = Some(Password {
            secret: secret.clone(),
            renew_at: now + MAX_RENEW_INTERVAL.min(lifetime / 3),
            expires_at: now + lifetime,
        });
        Ok(secret)
    }
}

impl Renewal {
    /// Returns the password. If a new one is due, `request` obtains it: in the background while the
    /// old one is usable, and otherwise before this call returns.
    pub async fn password(
        &self,
        now: Instant,
        request: impl FnOnce() -> BoxFuture<'static, Issued>,
    ) -> Result<SecretString, RemoteError> {
        {
            let state = self.state.locked();
            if let Some(secret) = state.usable(now) {
                if state.is_due(now)
                    && let Ok(permit) = self.permit.clone().try_lock_owned()
                {
                    self.spawn(now, request(), permit);
                }
                return Ok(secret);
            }
        }
        let _permit = self.permit.lock().await;
        {
            // Another request may have made an attempt in the meantime.
            let state = self.state.locked();
            if let Some(secret) = state.usable(now) {
                return Ok(secret);
            }
            if let Some(error) = state.error.as_ref().filter(|_| !state.may_retry(now)) {
                return Err(error.clone());
            }
        }
        let issued = request().await;
        let mut state = self.state.locked();
        let renewed = state.store(now, issued);
        renewed.or_else(|error| state.usable(now).ok_or(error))
    }

    fn spawn(
        &self,
        now: Instant,
        request: BoxFuture<'static, Issued>,
        permit: OwnedMutexGuard<()>,
    ) {
        let state = self.state.clone();
        let mut background = self.background.locked();
        while background.try_join_next().is_some() {}
        background.spawn(async move {
            let issued = request.await;
            // `store` logs a failure.
            let _ = state.locked().store(now, issued);
            drop(permit);
        });
    }

    /// Runs `request` now, and returns its error even if the old password still works.
    pub async fn renew(&self, request: impl Future<Output = Issued>) -> Result<(), RemoteError> {
        let (_permit, now) = (self.permit.lock().await, Instant::now());
        let issued = request.await;
        self.state.locked().store(now, issued).map(drop)
    }

    /// Schedules an early renewal because the registry responded with 401 or 403.
    pub fn mark_rejected(&self) {
        self.state.locked().is_rejected = true;
    }

    /// Returns whether requests have to wait for a renewal that is running.
    pub fn is_awaited(&self, now: Instant) -> bool {
        self.state.locked().usable(now).is_none() && self.permit.try_lock().is_err()
    }

    /// Waits until no renewal is running.
    #[cfg(test)]
    pub async fn finished(&self) {
        drop(self.permit.lock().await);
    }
}

/// Sends a request to the API that errors call `name`. The body is null unless it is JSON.
pub(super) async fn call(
    name: &str,
    request: RequestBuilder,
) -> Result<(StatusCode, Value), RemoteError> {
    let failed = |error: reqwest::Error| {
        let cause = RequestFailure::of(&error);
        RemoteError::unavailable(name.to_owned(), cause, describe_error(error))
    };
    let response = request.timeout(CALL_TIMEOUT).send().await.map_err(failed)?;
    let status = response.status();
    let body = read_body(response, MAX_RESPONSE_BYTES)
        .await
        .map_err(failed)?;
    let too_large = || RemoteError::Wrong(name.to_owned(), "the response is too large".to_owned());
    let body = body.ok_or_else(too_large)?;
    Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
}

/// Returns whether a retry can change this status.
pub(super) fn is_temporary(status: StatusCode) -> bool {
    status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use secrecy::ExposeSecret;
    use tokio::sync::oneshot;

    use super::*;

    const LIFETIME: Duration = Duration::from_secs(900);

    fn issue(secret: &'static str) -> BoxFuture<'static, Issued> {
        let issued: Issued = Ok((secret.to_owned().into(), LIFETIME));
        std::future::ready(issued).boxed()
    }

    /// Returns the password, which must be available without a wait.
    fn immediately(renewal: &Renewal, now: Instant, request: BoxFuture<'static, Issued>) -> String {
        let password = renewal.password(now, || request).now_or_never();
        password.unwrap().unwrap().expose_secret().to_owned()
    }

    #[tokio::test]
    async fn no_request_waits_while_the_password_is_valid() {
        let (renewal, begin) = (Renewal::default(), Instant::now());
        assert_eq!(immediately(&renewal, begin, issue("first")), "first");

        let due = begin + LIFETIME / 2;
        let (respond, response) = oneshot::channel::<Issued>();
        let silent = async move { response.await.unwrap() }.boxed();
        assert_eq!(immediately(&renewal, due, silent), "first");
        assert_eq!(immediately(&renewal, due, issue("duplicate")), "first");
        assert!(!renewal.is_awaited(due) && renewal.is_awaited(begin + LIFETIME));

        let outage = RemoteError::Away("Entra ID".to_owned(), "timed out".to_owned());
        assert!(respond.send(Err(outage)).is_ok());
        renewal.finished().await;
        assert_eq!(immediately(&renewal, due, issue("too early")), "first");
        renewal.finished().await;

        let retry = due + RETRY_INTERVAL;
        assert_eq!(immediately(&renewal, retry, issue("second")), "first");
        renewal.finished().await;
        assert_eq!(immediately(&renewal, retry, issue("third")), "second");
    }
}
