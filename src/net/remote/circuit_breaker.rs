//! The backoff of one remote registry. A failure suspends only its [`Scope`]: the host, the login,
//! or one kind of request.
//!
//! It also tracks the registry's last error and its remaining rate limit quota.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use tokio::time::Instant;

use crate::net::remote::error::RemoteError;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;

/// Upper bound on the `Retry-After` delay that is honored.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// How long a rate limit is still reported after its backoff, if no request follows.
const REPORT_PERIOD: Duration = Duration::from_secs(60);
/// How long an outage or another failure is still reported, if no request follows.
const ERROR_REPORT_PERIOD: Duration = Duration::from_secs(180);
/// The longest time for which a quota is used. Requests return to the quota during its window.
const MAX_QUOTA_AGE: Duration = Duration::from_secs(600);
/// The host counts as unresponsive once a ping has had no response for this long.
const UNRESPONSIVE_AFTER: Duration = Duration::from_millis(1250);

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RequestKind {
    Manifest,
    Blob,
    /// The HEAD request for a manifest.
    Check,
    /// A request for tags, referrers or the catalog.
    List,
    Other,
}

/// The requests that a failure suspends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// All requests, because the registry's own host does not respond.
    Host,
    /// The requests that need a new token or the password.
    Login,
    Requests(RequestKind),
}

impl Scope {
    /// Returns the delays that apply without a `Retry-After` header.
    fn backoff(self) -> Backoff {
        let (initial_seconds, max_seconds) = match self {
            // Short, because cached tags are not checked until the recovery is noticed.
            Scope::Host => (2, 8),
            // Long, because registries lock an account after repeated failed logins.
            Scope::Login => (10, 120),
            Scope::Requests(_) => (1, 60),
        };
        Backoff::new(
            Duration::from_secs(initial_seconds),
            Duration::from_secs(max_seconds),
        )
    }
}

struct Suspension {
    until: Instant,
    /// The number of consecutive failures.
    failures: u32,
    error: RemoteError,
}

#[derive(Default)]
struct State {
    /// An entry stays until a request of its scope succeeds, so that the next delay is longer.
    suspensions: BTreeMap<Scope, Suspension>,
    /// A failure that is reported, but causes no backoff, and when it occurred.
    last_error: Option<(RemoteError, Instant)>,
    /// The quota, and when it expires.
    quota: Option<(RateLimitQuota, Instant)>,
    /// The number of responses that have reported a quota.
    quota_reports: u64,
    /// When the oldest ping since the last response was sent.
    pinged_at: Option<Instant>,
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

/// Parses the `Retry-After` header, which is a number of seconds or a date.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let parser = DateTimeParser::new().relaxed_weekday(true);
    let at = parser.parse_timestamp(text).ok()?;
    at.duration_since(Timestamp::now()).try_into().ok()
}

impl CircuitBreaker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.locked()
    }

    /// Returns the last reported quota, unless it has expired.
    pub fn quota(&self) -> Option<RateLimitQuota> {
        let (quota, expires_at) = self.state().quota?;
        (expires_at > Instant::now()).then_some(quota)
    }

    /// Returns the number of responses that have reported a quota.
    pub fn quota_reports(&self) -> u64 {
        self.state().quota_reports
    }

    /// Returns the error that currently suspends `scope`, if any.
    pub fn suspended_by(&self, scope: Scope) -> Option<RemoteError> {
        let state = self.state();
        let suspension = state.suspensions.get(&scope)?;
        (suspension.until > Instant::now()).then(|| suspension.error.clone())
    }

    /// Returns the end of the last backoff of `scope`, unless a request has succeeded since.
    pub fn retry_at(&self, scope: Scope) -> Option<Instant> {
        Some(self.state().suspensions.get(&scope)?.until)
    }

    /// Returns whether the host has failed, or has left a ping unanswered, since its last response.
    pub fn is_unresponsive(&self) -> bool {
        let state = self.state();
        state.suspensions.contains_key(&Scope::Host)
            || state
                .pinged_at
                .is_some_and(|at| at.elapsed() >= UNRESPONSIVE_AFTER)
    }

    /// Returns the current outage, rate limit or login failure.
    pub fn last_error(&self) -> Option<RemoteError> {
        let state = self.state();
        let suspensions = state.suspensions.iter().map(|(scope, it)| match scope {
            Scope::Host => (&it.error, it.until + ERROR_REPORT_PERIOD),
            _ => (&it.error, it.until + REPORT_PERIOD),
        });
        let last = state.last_error.iter();
        let mut errors = suspensions.chain(last.map(|(it, at)| (it, *at + ERROR_REPORT_PERIOD)));
        let current = errors.find(|(_, reported_until)| *reported_until > Instant::now());
        current.map(|(error, _)| error.clone())
    }

    pub fn set_last_error(&self, error: Option<RemoteError>) {
        self.state().last_error = error.map(|error| (error, Instant::now()));
    }

    /// Suspends `scope` for `retry_after`, or else for a delay that doubles with each failure.
    pub fn suspend(&self, scope: Scope, retry_after: Option<Duration>, error: &RemoteError) {
        let (mut state, now) = (self.state(), Instant::now());
        let (failures, earliest) = match state.suspensions.get(&scope) {
            None => (1, now),
            // Requests that were in flight together count once.
            Some(last) if last.until > now => (last.failures, last.until),
            Some(last) => (last.failures.saturating_add(1), now),
        };
        let delay = retry_after.unwrap_or_else(|| scope.backoff().delay(failures));
        let suspension = Suspension {
            until: earliest.max(now + delay.min(MAX_RETRY_AFTER)),
            failures,
            error: error.clone(),
        };
        state.suspensions.insert(scope, suspension);
    }

    /// Records a successful request of `scope`. A running backoff continues, because that request
    /// was sent before the failure.
    pub fn record_success(&self, scope: Scope) {
        let suspensions = &mut self.state().suspensions;
        suspensions.retain(|other, it| *other != scope || it.until > Instant::now());
    }

    pub fn record_ping(&self) {
        self.state().pinged_at.get_or_insert_with(Instant::now);
    }

    pub fn has_unanswered_ping(&self) -> bool {
        self.state().pinged_at.is_some()
    }

    /// Records a response: ends the backoff of the host, and updates the quota.
    pub fn record_response(&self, headers: &HeaderMap) {
        let mut state = self.state();
        state.pinged_at = None;
        if let Some(outage) = state.suspensions.remove(&Scope::Host) {
            state
                .last_error
                .take_if(|(error, _)| *error == outage.error);
        }
        if let Some(quota) = quota(headers) {
            let lifetime = match quota.window_s {
                0 => MAX_QUOTA_AGE,
                seconds => Duration::from_secs(seconds).min(MAX_QUOTA_AGE),
            };
            state.quota = Some((quota, Instant::now() + lifetime));
            state.quota_reports += 1;
        }
    }

    /// Clears all backoffs.
    pub fn reset(&self) {
        self.state().suspensions.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCOPES: [Scope; 6] = [
        Scope::Host,
        Scope::Login,
        Scope::Requests(RequestKind::Manifest),
        Scope::Requests(RequestKind::Blob),
        Scope::Requests(RequestKind::Check),
        Scope::Requests(RequestKind::List),
    ];

    /// Advances the clock until the backoff of `scope` ends, and returns the seconds waited.
    async fn wait_out(breaker: &CircuitBreaker, scope: Scope) -> u64 {
        let since = Instant::now();
        while breaker.suspended_by(scope).is_some() {
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        since.elapsed().as_secs()
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        pairs.iter().map(parse).collect()
    }

    fn limits(limit: &str, remaining: &str) -> HeaderMap {
        headers(&[
            ("ratelimit-limit", limit),
            ("ratelimit-remaining", remaining),
        ])
    }

    #[test]
    fn parses_rate_limit_headers() {
        let read = |limit, remaining| {
            quota(&limits(limit, remaining)).map(|read| (read.most, read.left, read.window_s))
        };
        assert_eq!(read("100;w=21600", "76;w=21600"), Some((100, 76, 21600)));
        assert_eq!(read("100", "0"), Some((100, 0, 0)));
        assert_eq!(read("many", "0"), None);
        assert_eq!(quota(&HeaderMap::new()), None);
    }

    #[test]
    fn retry_after_is_a_number_or_a_date() {
        let read = |text| retry_after(&headers(&[("retry-after", text)]));
        assert_eq!(read("120"), Some(Duration::from_secs(120)));
        assert!(read("Fri, 31 Dec 2199 23:59:59 GMT") > Some(MAX_RETRY_AFTER));
        assert_eq!(read("Fri, 31 Dec 1999 23:59:59 GMT"), None);
        assert_eq!(read("soon"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_backoff_doubles_until_a_request_succeeds() {
        let (breaker, error) = (
            CircuitBreaker::default(),
            RemoteError::Limited("x".to_owned()),
        );
        for (scope, delays) in [
            (Scope::Host, [2, 4, 8, 8].as_slice()),
            (Scope::Login, &[10, 20, 40, 80, 120, 120]),
            (
                Scope::Requests(RequestKind::Blob),
                &[1, 2, 4, 8, 16, 32, 60, 60],
            ),
        ] {
            for _round in 0..2 {
                for expected in delays {
                    for _concurrent in 0..3 {
                        breaker.suspend(scope, None, &error);
                    }
                    assert_eq!(wait_out(&breaker, scope).await, *expected, "{scope:?}");
                }
                breaker.record_success(scope);
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_suspends_only_its_scope_for_as_long_as_the_registry_requests() {
        let error = RemoteError::Limited("x".to_owned());
        for failed in SCOPES {
            let breaker = CircuitBreaker::default();
            breaker.suspend(failed, Some(Duration::from_secs(300)), &error);
            for scope in SCOPES {
                breaker.record_success(scope);
                assert_eq!(breaker.suspended_by(scope).is_some(), scope == failed);
            }
            assert_eq!(wait_out(&breaker, failed).await, 300);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn quotas_and_rate_limits_expire() {
        let (breaker, error) = (
            CircuitBreaker::default(),
            RemoteError::Limited("x".to_owned()),
        );
        for (limit, seconds) in [("100;w=30", 30), ("100;w=21600", 600), ("100", 600)] {
            breaker.record_response(&limits(limit, "1"));
            tokio::time::advance(Duration::from_secs(seconds - 1)).await;
            breaker.record_response(&HeaderMap::new());
            assert_eq!(breaker.quota().map(|it| it.left), Some(1));
            tokio::time::advance(Duration::from_secs(1)).await;
            assert_eq!(breaker.quota(), None, "{limit}");
        }
        breaker.suspend(Scope::Requests(RequestKind::List), None, &error);
        assert_eq!(breaker.last_error(), Some(error));
        tokio::time::advance(2 * REPORT_PERIOD).await;
        assert_eq!(breaker.last_error(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn error_expires_if_no_request_follows() {
        let error = RemoteError::Away("hub".to_owned(), "status 503".to_owned());
        let (failed, suspended) = (CircuitBreaker::default(), CircuitBreaker::default());
        failed.set_last_error(Some(error.clone()));
        suspended.suspend(Scope::Host, None, &error);
        for expected in [Some(error), None] {
            tokio::time::advance(ERROR_REPORT_PERIOD * 2 / 3).await;
            assert_eq!(failed.last_error(), expected);
            assert_eq!(suspended.last_error(), expected);
        }
    }
}
