//! Requests the registry addresses of other regions, and keeps the history of each.
//!
//! A node cannot see a firewall in front of its own registry port, or whether others trust its
//! certificate. `health::addresses` assigns the addresses, and combines the nodes' observations.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::model::addresses::{AddressKey, Assignment, Attempt, Observation, ReachedAddresses};
use crate::net::probe::{Identity, ProbeFailure, Step, UrlChecker};
use crate::util::locks::Locked;

/// An address that has started to fail is requested this many times per interval.
pub(crate) const RETRIES_PER_INTERVAL: u32 = 4;

/// This node's checks of other regions' addresses.
#[derive(Default)]
pub(crate) struct AddressChecks(Mutex<State>);

#[derive(Default)]
struct State {
    assignment: Assignment,
    history: BTreeMap<String, Observation>,
    requested_at: BTreeMap<String, Instant>,
    /// Reused, because loading the system's roots costs more than a request.
    checker: Option<UrlChecker>,
}

impl AddressChecks {
    /// Adds the result of [`Self::worth_saving`] from before a restart.
    pub fn restore(&self, saved: BTreeMap<String, Observation>) {
        self.0.locked().history.extend(saved);
    }

    /// Returns the history of the addresses that have worked.
    pub fn worth_saving(&self) -> BTreeMap<String, Observation> {
        let mut history = self.0.locked().history.clone();
        history.retain(|_, it| it.has_worked);
        history
    }

    /// Sets the addresses to request, and forgets those that are no longer published.
    pub fn assign(&self, assignment: Assignment) {
        let state = &mut *self.0.locked();
        state.history.retain(|url, it| assignment.keeps(url, it));
        let active = &assignment.active;
        state.requested_at.retain(|url, _| active.contains_key(url));
        state.assignment = assignment;
    }

    /// Returns this node's part of the status.
    pub fn reached(&self) -> ReachedAddresses {
        let state = self.0.locked();
        let reached = state.history.iter().filter(|(_, it)| it.has_worked);
        let reached = reached.map(|(url, it)| (AddressKey::of(url), it.lasting_error().cloned()));
        reached.collect()
    }

    /// Requests each address whose last request is at least `interval` old, or sooner after a
    /// failure. Returns the history of those addresses.
    pub async fn test(&self, interval: Duration) -> BTreeMap<AddressKey, Observation> {
        let due = self.take_due(interval);
        if due.is_empty() {
            return BTreeMap::new();
        }
        let cached = self.0.locked().checker.clone();
        let checker = cached.map_or_else(|| UrlChecker::verifying(None), Ok);
        self.0.locked().checker = checker.as_ref().ok().cloned();
        let test = async |(url, region): (String, String)| {
            let attempt = match &checker {
                Ok(checker) => self.judge(checker.request(&url).await, &region),
                Err(error) => Attempt::Failed(error.to_string()),
            };
            (AddressKey::of(&url), self.record(url, region, attempt))
        };
        let tested = join_all(Vec::from_iter(due.into_iter().map(test))).await;
        tested.into_iter().collect()
    }

    fn take_due(&self, interval: Duration) -> BTreeMap<String, String> {
        let state = &mut *self.0.locked();
        let mut due = state.assignment.active.clone();
        due.retain(|url, _| {
            let interval = match state.history.get(url) {
                Some(it) if it.failures > 0 => interval / RETRIES_PER_INTERVAL,
                _ => interval,
            };
            let last = state.requested_at.get(url);
            last.is_none_or(|at| at.elapsed() >= interval)
        });
        let requested = due.keys().map(|url| (url.clone(), Instant::now()));
        state.requested_at.extend(requested);
        due
    }

    /// Any response of `region` counts as reached, whatever its status.
    fn judge(&self, response: Result<Identity, ProbeFailure>, region: &str) -> Attempt {
        match response.map(|it| (it.region, it.status)) {
            Ok((Some(name), _)) if name == region => Attempt::Reached,
            Ok((Some(name), _)) => Attempt::LedTo(name),
            Ok((None, status)) => Attempt::Failed(format!(
                "a server other than Roadstead responded with status {status}"
            )),
            Err(error) => {
                // The operator may add the missing CA to the system's roots.
                if error.step == Step::Tls {
                    self.0.locked().checker = None;
                }
                Attempt::Failed(error.to_string())
            }
        }
    }

    fn record(&self, url: String, region: String, attempt: Attempt) -> Observation {
        let mut state = self.0.locked();
        let observation = state.history.entry(url.clone()).or_default();
        let was_failing = observation.lasting_error().is_some();
        observation.record(attempt);
        match observation.lasting_error() {
            Some(error) if !was_failing => {
                tracing::warn!(
                    url,
                    region,
                    error,
                    "failed to reach another region's registry address"
                )
            }
            None if was_failing => {
                tracing::info!(url, region, "another region's registry address works again")
            }
            _ => {}
        }
        observation.region = region;
        observation.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::extract::State;
    use axum::http::{HeaderMap, StatusCode};
    use axum::response::IntoResponse;

    use super::*;
    use crate::util::tasks::Tasks;

    /// Responds with 503 as the given region, or as a gateway for an empty name.
    async fn serve(region: &Arc<Mutex<&'static str>>, tasks: &Tasks) -> String {
        let respond = async |State(region): State<Arc<Mutex<&'static str>>>, sent: HeaderMap| {
            assert!(!sent.contains_key("authorization"));
            let status = StatusCode::SERVICE_UNAVAILABLE;
            match *region.locked() {
                "" => status.into_response(),
                region => (status, [("roadstead-region", region)]).into_response(),
            }
        };
        let router = axum::Router::new().fallback(respond);
        let router = router.with_state(region.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tasks.spawn(async { axum::serve(listener, router).await.unwrap() });
        url
    }

    #[tokio::test]
    async fn history_survives_a_restart_and_an_outage_until_the_address_is_withdrawn() {
        let (region, tasks) = (Arc::new(Mutex::new("r1")), Tasks::new());
        let url = serve(&region, &tasks).await;
        let published = Assignment {
            active: [(url.clone(), "r1".to_owned())].into(),
            ..Assignment::default()
        };
        let checks = AddressChecks::default();
        checks.assign(published.clone());
        assert_eq!(checks.test(Duration::from_secs(60)).await.len(), 1);
        assert_eq!(checks.test(Duration::from_secs(60)).await.len(), 0);
        assert_eq!(checks.reached(), [(AddressKey::of(&url), None)].into());

        let restarted = AddressChecks::default();
        restarted.restore(checks.worth_saving());
        restarted.assign(Assignment {
            silent_regions: ["r1".to_owned()].into(),
            ..Assignment::default()
        });
        assert_eq!(restarted.test(Duration::ZERO).await.len(), 0);
        restarted.assign(published);
        *region.locked() = "";
        for _ in 0..3 {
            restarted.test(Duration::ZERO).await;
        }
        let error = restarted.reached()[&AddressKey::of(&url)].clone();
        assert!(error.unwrap().contains("status 503"));

        restarted.assign(Assignment::default());
        assert_eq!(restarted.reached(), ReachedAddresses::new());
    }
}
