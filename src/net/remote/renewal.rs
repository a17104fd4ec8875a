//! Caches a registry password that a cloud's API issues, and renews it long before it expires.
//!
//! An outage of that API therefore does not affect pulls until the last password expires. Passwords
//! exist only in memory. Requests trigger renewal; there is no background task.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use reqwest::{RequestBuilder, StatusCode};
use secrecy::SecretString;
use serde_json::Value;
use tokio::time::Instant;

use crate::net::remote::error::RemoteError;
use crate::util::http_client::{describe_error, read_body};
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
    /// Locked during a renewal, so concurrent requests share one.
    state: tokio::sync::Mutex<State>,
    is_rejected: AtomicBool,
}

#[derive(Default)]
struct State {
    password: Option<Password>,
    attempted_at: Option<Instant>,
    /// The error of the last attempt.
    error: Option<RemoteError>,
}

struct Password {
    secret: SecretString,
    renew_at: Instant,
    expires_at: Instant,
}

impl Renewal {
    /// Returns the password, and first runs `request` for a new one if that is due.
    pub async fn password(
        &self,
        now: Instant,
        request: impl Future<Output = Issued>,
    ) -> Result<SecretString, RemoteError> {
        let mut state = self.state.lock().await;
        let may_retry = state
            .attempted_at
            .is_none_or(|at| now >= at + RETRY_INTERVAL);
        let valid = state.password.as_ref().filter(|it| now < it.expires_at);
        let is_due = valid.is_none_or(|it| now >= it.renew_at);
        let is_rejected = self.is_rejected.load(Ordering::Relaxed);
        let old = valid.map(|it| it.secret.clone());
        match (&state.error, old) {
            (Some(error), old) if !may_retry => old.ok_or_else(|| error.clone()),
            (None, Some(old)) if !(is_due || is_rejected && may_retry) => Ok(old),
            (_, old) => {
                let renewed = self.store(&mut state, now, request.await);
                renewed.or_else(|error| old.ok_or(error))
            }
        }
    }

    /// Runs `request` now, and returns its error even if the old password still works.
    pub async fn renew(&self, request: impl Future<Output = Issued>) -> Result<(), RemoteError> {
        let (mut state, now) = (self.state.lock().await, Instant::now());
        self.store(&mut state, now, request.await).map(drop)
    }

    /// Schedules an early renewal because the registry responded with 401 or 403.
    pub fn mark_rejected(&self) {
        self.is_rejected.store(true, Ordering::Relaxed);
    }

    fn store(
        &self,
        state: &mut State,
        now: Instant,
        issued: Issued,
    ) -> Result<SecretString, RemoteError> {
        (state.attempted_at, state.error) = (Some(now), issued.as_ref().err().cloned());
        let (secret, lifetime) = issued.inspect_err(
            |error| tracing::warn!(%error, "failed to renew the password of an upstream"),
        )?;
        self.is_rejected.store(false, Ordering::Relaxed);
        state.password = Some(Password {
            secret: secret.clone(),
            renew_at: now + MAX_RENEW_INTERVAL.min(lifetime / 3),
            expires_at: now + lifetime,
        });
        Ok(secret)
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
