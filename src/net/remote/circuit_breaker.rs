//! A circuit breaker that suspends requests to an unresponsive or rate-limiting remote registry.
//!
//! It also tracks the registry's last error and its remaining rate limit quota.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use reqwest::header::{HeaderMap, RETRY_AFTER};
use tokio::time::Instant;

use crate::net::remote::error::RemoteError;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;

/// The first backoff after a request gets no response. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The first backoff after a 429 without `Retry-After`. It doubles up to [`MAX_BACKOFF`].
const RATE_LIMIT_BACKOFF: Duration = Duration::from_secs(1);
/// Upper bound on the `Retry-After` delay that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);

/// The quota of manifest reads that a registry reports in its `RateLimit-*` headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateLimitQuota {
    /// Reads allowed per window.
    pub most: u64,
    /// Reads remaining in the current window.
    pub left: u64,
    /// Length of the window in seconds, or 0 if it was not reported.
    pub window_s: u64,
}

/// The class of a request. Each class has its own rate limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Blob,
    /// A manifest or list request.
    Manifest,
}

struct RateLimit {
    until: Instant,
    failures: u32,
    error: RemoteError,
}

#[derive(Default)]
struct State {
    /// The end of the outage backoff, and the error that caused it.
    outage: Option<(Instant, RemoteError)>,
    /// Indexed by [`RequestKind`]. A limit on blobs also applies to manifests, but not the reverse.
    limits: [Option<RateLimit>; 2],
    /// A server error or rejected login. It is reported, but causes no backoff.
    last_error: Option<RemoteError>,
    /// Consecutive requests that got no response.
    failures: u32,
    quota: Option<RateLimitQuota>,
}

/// The circuit breaker of one remote registry.
#[derive(Default)]
pub struct CircuitBreaker(Mutex<State>);

/// Parses the `RateLimit-Limit` and `RateLimit-Remaining` headers, such as `100;w=21600`.
fn quota(headers: &HeaderMap) -> Option<RateLimitQuota> {
    let read = |name: &str| {
        let text = headers.get(name)?.to_str().ok()?;
        let (number, rest) = text.split_once(';').unwrap_or((text, ""));
        let window = rest.trim().strip_prefix("w=");
        let window = window.and_then(|window| window.parse().ok()).unwrap_or(0);
        Some((number.trim().parse().ok()?, window))
    };
    let (limit, window_s) = read("ratelimit-limit")?;
    let (remaining, _) = read("ratelimit-remaining")?;
    Some(RateLimitQuota {
        most: limit,
        left: remaining,
        window_s,
    })
}

impl CircuitBreaker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.locked()
    }

    pub fn quota(&self) -> Option<RateLimitQuota> {
        self.state().quota
    }

    /// Returns the error that currently suspends requests of this kind, if any.
    pub fn suspended_by(&self, kind: RequestKind) -> Option<RemoteError> {
        let state = self.state();
        let outage = state.outage.iter().map(|(until, error)| (*until, error));
        let limits = state.limits[..=kind as usize].iter().flatten();
        let mut suspensions = outage.chain(limits.map(|limit| (limit.until, &limit.error)));
        let active = suspensions.find(|(until, _)| *until > Instant::now());
        active.map(|(_, error)| error.clone())
    }

    /// Returns the current outage, rate limit or login failure.
    pub fn last_error(&self) -> Option<RemoteError> {
        let state = self.state();
        let outage = state.outage.iter().map(|(_, error)| error);
        let limits = state.limits.iter().flatten().map(|limit| &limit.error);
        let mut errors = outage.chain(limits).chain(&state.last_error);
        errors.next().cloned()
    }

    pub fn set_last_error(&self, error: Option<RemoteError>) {
        self.state().last_error = error;
    }

    /// Ends the limits that apply to this kind of request, because the registry has served one.
    pub fn reset_rate_limit(&self, kind: RequestKind) {
        self.state().limits[..=kind as usize].fill_with(|| None);
    }

    /// Records a request that got no response, and extends the outage backoff.
    pub fn record_no_response(&self, error: &RemoteError) {
        let mut state = self.state();
        state.failures += 1;
        let delay = Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF).delay(state.failures);
        state.outage = Some((Instant::now() + delay, error.clone()));
    }

    /// Records a response: ends the outage backoff and updates the quota.
    pub fn record_response(&self, headers: &HeaderMap) {
        let mut state = self.state();
        state.failures = 0;
        state.outage = None;
        state.quota = quota(headers).or(state.quota);
    }

    /// Records a 429, and suspends requests of this kind for `Retry-After` or a backoff.
    pub fn record_rate_limit(&self, kind: RequestKind, headers: &HeaderMap, error: &RemoteError) {
        let retry_after = headers.get(RETRY_AFTER);
        let retry_after =
            retry_after.and_then(|retry_after| retry_after.to_str().ok()?.parse().ok());
        let (mut state, now) = (self.state(), Instant::now());
        let limit = &mut state.limits[kind as usize];
        let (failures, earliest) = match limit {
            None => (1, now),
            // Requests that were in flight together count once.
            Some(limit) if limit.until > now => (limit.failures, limit.until),
            Some(limit) => (limit.failures + 1, now),
        };
        let backoff = Backoff::new(RATE_LIMIT_BACKOFF, MAX_BACKOFF).delay(failures);
        let wait = retry_after
            .map_or(backoff, Duration::from_secs)
            .min(MAX_RETRY_AFTER);
        *limit = Some(RateLimit {
            until: earliest.max(now + wait),
            failures,
            error: error.clone(),
        });
    }

    /// Clears all backoffs.
    pub fn reset(&self) {
        let mut state = self.state();
        (state.outage, state.limits) = (None, [None, None]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Advances the clock until requests of this kind are allowed, and returns the seconds waited.
    async fn wait_out(breaker: &CircuitBreaker, kind: RequestKind) -> u64 {
        let since = Instant::now();
        while breaker.suspended_by(kind).is_some() {
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        since.elapsed().as_secs()
    }

    #[test]
    fn parses_rate_limit_headers() {
        let read = |limit: &'static str, remaining: &'static str| {
            let mut headers = HeaderMap::new();
            headers.insert("ratelimit-limit", limit.parse().unwrap());
            headers.insert("ratelimit-remaining", remaining.parse().unwrap());
            quota(&headers).map(|read| (read.most, read.left, read.window_s))
        };
        assert_eq!(read("100;w=21600", "76;w=21600"), Some((100, 76, 21600)));
        assert_eq!(read("100", "0"), Some((100, 0, 0)));
        assert_eq!(read("many", "0"), None);
        assert_eq!(quota(&HeaderMap::new()), None);
    }

    #[tokio::test(start_paused = true)]
    async fn outage_backoff_doubles_and_resets() {
        let breaker = CircuitBreaker::default();
        // `Away` is the error for an unavailable registry.
        let error = RemoteError::Away("x".to_owned(), "silence".to_owned());
        for expected in [2, 4, 8, 16, 32, 60, 60, 60] {
            breaker.record_no_response(&error);
            assert_eq!(wait_out(&breaker, RequestKind::Blob).await, expected);
        }
        breaker.record_response(&HeaderMap::new());
        breaker.record_no_response(&error);
        tokio::time::advance(INITIAL_BACKOFF).await;
        assert!(breaker.suspended_by(RequestKind::Blob).is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn rate_limit_backoff_starts_at_one_second_and_doubles() {
        let breaker = CircuitBreaker::default();
        let error = RemoteError::Limited("x".to_owned());
        for kind in [
            RequestKind::Manifest,
            RequestKind::Manifest,
            RequestKind::Blob,
        ] {
            for expected in [1, 2, 4, 8, 16, 32, 60, 60] {
                for _concurrent in 0..3 {
                    breaker.record_response(&HeaderMap::new());
                    breaker.record_rate_limit(kind, &HeaderMap::new(), &error);
                }
                assert_eq!(wait_out(&breaker, kind).await, expected);
            }
            breaker.reset_rate_limit(kind);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn manifest_rate_limit_does_not_suspend_blobs() {
        let breaker = CircuitBreaker::default();
        let error = RemoteError::Limited("x".to_owned());
        breaker.record_rate_limit(RequestKind::Manifest, &HeaderMap::new(), &error);
        breaker.reset_rate_limit(RequestKind::Blob);
        assert_eq!(
            breaker.suspended_by(RequestKind::Manifest),
            Some(error.clone())
        );
        assert_eq!(breaker.suspended_by(RequestKind::Blob), None);
        breaker.record_rate_limit(RequestKind::Blob, &HeaderMap::new(), &error);
        tokio::time::advance(RATE_LIMIT_BACKOFF).await;
        assert_eq!(breaker.suspended_by(RequestKind::Manifest), None);
    }
}
