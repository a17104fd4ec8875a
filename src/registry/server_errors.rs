//! Tracks the server errors with which this node answers valid requests, so that the status reports
//! a failure that no other condition explains.
//!
//! A pull consists of several requests, and fails if one of them does, so each step is judged by
//! itself. A push fails if one layer does, however many others arrive, so pushes are judged by client.
//! No single client can make either kind count as degraded.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::service::{Explained, FailureOrigin, Requests, UnexplainedErrors};
use crate::util::locks::Locked;

/// Fewer failures than this are never reported.
const MIN_FAILURES: u64 = 5;
/// The number of clients that must fail before pushes count as degraded.
const MIN_CLIENTS: usize = 2;
/// The number of clients whose failures a slot tells apart.
const MAX_CLIENTS_PER_SLOT: usize = 16;
/// The number of clients whose latest push is remembered.
const MAX_PUSHERS: usize = 256;
/// The failures of a step are counted in slots of a sixth of a minute.
const SLOTS_PER_MINUTE: u32 = 6;
/// How long a failure is remembered (five minutes).
const WINDOW_SLOTS: u32 = 30;
/// How long the failures must have lasted (half a minute), so that one burst is not reported.
const MIN_SPAN_SLOTS: u32 = 3;
/// The period in which most requests must fail (90 seconds). The alert waits longer than that.
const RECENT_SLOTS: u32 = 9;
/// How long pushes stay degraded after most clients have failed (a minute). Clients that also push
/// images that work would otherwise make the verdict alternate.
const HOLD_SLOTS: u32 = 6;
/// How long before and after the start or end of an outage the failures of peers are excused (half a
/// minute each), for its detection and for the failover.
const FAILOVER_SLOTS: u32 = 3;
/// The shortest time between two such excuses (two minutes), so that a node that keeps crashing hides
/// nothing.
const FAILOVER_INTERVAL_SLOTS: u32 = 12;
const MAX_CAUSE_CHARS: usize = 300;

/// One kind of request in a pull or a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestStep {
    Token,
    ReadManifest,
    ReadBlob,
    CheckBlob,
    StartUpload,
    AppendUpload,
    FinishUpload,
    PutManifest,
}

const STEP_COUNT: usize = RequestStep::PutManifest as usize + 1;

impl RequestStep {
    fn requests(self) -> Requests {
        match self {
            RequestStep::Token | RequestStep::ReadManifest | RequestStep::ReadBlob => {
                Requests::Pulls
            }
            _ => Requests::Pushes,
        }
    }
}

/// The address and the account of a client.
type Client = (Option<IpAddr>, String);

/// A request that this node has failed.
pub(crate) struct FailedRequest {
    pub step: RequestStep,
    pub client: Client,
    pub origin: FailureOrigin,
    pub cause: String,
}

/// The failures of one step and origin in a short period.
struct Slot {
    step: RequestStep,
    origin: FailureOrigin,
    first_at: Instant,
    last_at: Instant,
    failures: u64,
    /// The failures of the first `MAX_CLIENTS_PER_SLOT` clients.
    by_client: BTreeMap<Client, u64>,
    /// The step's count of successes at `first_at`.
    earlier_successes: u64,
    /// Whether most clients were failing to push at one of these failures.
    failed_most_pushers: bool,
    last_cause: String,
}

/// How a client's latest push has ended.
struct Pusher {
    client: Client,
    at: Instant,
    /// `None` if the client has stored a manifest since its last failure.
    failure: Option<FailureOrigin>,
}

#[derive(Default)]
struct State {
    explained: Explained,
    /// When the start or end of an outage last excused failures.
    failover_at: Option<Instant>,
    /// Oldest first.
    slots: VecDeque<Slot>,
    /// Oldest first, and one for each client.
    pushers: VecDeque<Pusher>,
}

impl State {
    fn record_push(&mut self, client: Client, failure: Option<FailureOrigin>) {
        self.pushers.retain(|it| it.client != client);
        if self.pushers.len() == MAX_PUSHERS {
            self.pushers.pop_front();
        }
        let at = Instant::now();
        self.pushers.push_back(Pusher {
            client,
            at,
            failure,
        });
    }

    /// Forgets the failures that `is_excused` selects by their kind, origin and time.
    fn excuse(&mut self, is_excused: impl Fn(Requests, FailureOrigin, Instant) -> bool) {
        self.slots
            .retain(|it| !is_excused(it.step.requests(), it.origin, it.last_at));
        self.pushers.retain(|it| {
            it.failure
                .is_none_or(|origin| !is_excused(Requests::Pushes, origin, it.at))
        });
    }
}

/// The recent outcomes of this node's requests. Of the successes, only a stored manifest takes the lock.
pub(crate) struct ServerErrors {
    slot_length: Duration,
    successes: [AtomicU64; STEP_COUNT],
    state: Mutex<State>,
}

impl ServerErrors {
    pub fn new(minute: Duration) -> ServerErrors {
        ServerErrors {
            slot_length: minute / SLOTS_PER_MINUTE,
            successes: Default::default(),
            state: Mutex::default(),
        }
    }

    pub fn record_success(&self, step: RequestStep, (address, account): (Option<IpAddr>, &str)) {
        self.successes[step as usize].fetch_add(1, Ordering::Relaxed);
        if step == RequestStep::PutManifest {
            let client = (address, account.to_owned());
            self.state.locked().record_push(client, None);
        }
    }

    /// Returns whether `at` lies in the last `slots` slots.
    fn is_within(&self, at: Instant, slots: u32) -> bool {
        at.elapsed() < self.slot_length * slots
    }

    fn successes(&self, step: RequestStep) -> u64 {
        self.successes[step as usize].load(Ordering::Relaxed)
    }

    pub fn record_failure(&self, failed: FailedRequest) {
        let (step, origin) = (failed.step, failed.origin);
        let now = Instant::now();
        let state = &mut *self.state.locked();
        let is_failing_over = state
            .failover_at
            .is_some_and(|at| self.is_within(at, FAILOVER_SLOTS));
        if state.explained.covers(step.requests(), origin)
            || is_failing_over && origin == FailureOrigin::Peer
        {
            return;
        }
        let is_push = step.requests() == Requests::Pushes;
        if is_push {
            state.record_push(failed.client.clone(), Some(origin));
        }
        let fails_most_pushers = is_push && self.most_pushers_fail(&state.pushers);
        self.expire(&mut state.slots);
        let is_current =
            |it: &Slot| it.step == step && it.origin == origin && self.is_within(it.first_at, 1);
        let position = state.slots.iter().rposition(is_current);
        let position = position.unwrap_or_else(|| {
            state.slots.push_back(Slot {
                step,
                origin,
                first_at: now,
                last_at: now,
                failures: 0,
                by_client: BTreeMap::new(),
                earlier_successes: self.successes(step),
                failed_most_pushers: false,
                last_cause: String::new(),
            });
            state.slots.len() - 1
        });
        let slot = &mut state.slots[position];
        slot.last_at = slot.last_at.max(now);
        slot.failures += 1;
        slot.failed_most_pushers |= fails_most_pushers;
        slot.last_cause = format!("{:.MAX_CAUSE_CHARS$}", failed.cause);
        if slot.by_client.len() < MAX_CLIENTS_PER_SLOT
            || slot.by_client.contains_key(&failed.client)
        {
            *slot.by_client.entry(failed.client).or_default() += 1;
        }
    }

    fn expire(&self, slots: &mut VecDeque<Slot>) {
        slots.retain(|it| self.is_within(it.last_at, WINDOW_SLOTS));
    }

    /// Sets the failures that other conditions explain. A new explanation also covers the failures
    /// before it, because a condition is detected after its first effects.
    pub fn set_explained(&self, explained: Explained) {
        let state = &mut *self.state.locked();
        state.excuse(|requests, origin, _| explained.covers(requests, origin));
        let is_too_soon = state
            .failover_at
            .is_some_and(|at| self.is_within(at, FAILOVER_INTERVAL_SLOTS));
        if explained.outages != state.explained.outages && !is_too_soon {
            state.failover_at = Some(Instant::now());
            state.excuse(|_, origin, at| {
                origin == FailureOrigin::Peer && self.is_within(at, FAILOVER_SLOTS)
            });
        }
        state.explained = explained;
    }

    /// Returns the kinds of requests that keep failing.
    pub fn report(&self) -> Vec<UnexplainedErrors> {
        let mut state = self.state.locked();
        self.expire(&mut state.slots);
        let state = &*state;
        let report = |requests: Requests| {
            let slots = Vec::from_iter(
                state
                    .slots
                    .iter()
                    .filter(|it| it.step.requests() == requests),
            );
            let (first, last) = (slots.first()?, slots.iter().max_by_key(|it| it.last_at)?);
            let keeps_failing = slots.iter().map(|it| it.failures).sum::<u64>() >= MIN_FAILURES
                && last.last_at - first.first_at >= self.slot_length * MIN_SPAN_SLOTS;
            keeps_failing.then(|| UnexplainedErrors {
                requests,
                affects_most: match requests {
                    Requests::Pulls => slots.iter().any(|it| self.mostly_fails(it.step, &slots)),
                    Requests::Pushes => {
                        self.most_pushers_fail(&state.pushers)
                            || slots.iter().any(|it| {
                                it.failed_most_pushers && self.is_within(it.last_at, HOLD_SLOTS)
                            })
                    }
                },
                last_cause: last.last_cause.clone(),
            })
        };
        let kinds = [Requests::Pulls, Requests::Pushes];
        kinds.into_iter().filter_map(report).collect()
    }

    /// Returns whether most clients that pushed recently had a failure, and stored no manifest afterward.
    fn most_pushers_fail(&self, pushers: &VecDeque<Pusher>) -> bool {
        let recent = pushers
            .iter()
            .filter(|it| self.is_within(it.at, RECENT_SLOTS));
        let failing = recent.clone().filter(|it| it.failure.is_some()).count();
        failing >= MIN_CLIENTS && failing * 2 > recent.count()
    }

    /// Returns whether most recent requests of `step` have failed, even without the failures of the
    /// client that had the most.
    fn mostly_fails(&self, step: RequestStep, slots: &[&Slot]) -> bool {
        let recent = slots
            .iter()
            .filter(|it| it.step == step && self.is_within(it.last_at, RECENT_SLOTS));
        let failures: u64 = recent.clone().map(|it| it.failures).sum();
        let mut by_client: BTreeMap<&Client, u64> = BTreeMap::new();
        for (client, count) in recent.clone().flat_map(|it| &it.by_client) {
            *by_client.entry(client).or_default() += *count;
        }
        let of_others = failures - by_client.into_values().max().unwrap_or_default();
        let earlier_successes = recent.map(|it| it.earlier_successes).min();
        failures >= MIN_FAILURES
            && of_others > self.successes(step) - earlier_successes.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::service::FailureOrigin::{Peer, ThisNode};

    const MINUTE: Duration = Duration::from_secs(60);
    const ROUND: Duration = Duration::from_secs(5);

    fn fail(errors: &ServerErrors, step: RequestStep, client: u64, origin: FailureOrigin) {
        errors.record_failure(FailedRequest {
            step,
            client: (None, client.to_string()),
            origin,
            cause: format!("cause of client {client}"),
        });
    }

    fn succeed(errors: &ServerErrors, step: RequestStep, client: u64) {
        errors.record_success(step, (None, &client.to_string()));
    }

    /// In each round, one of `clients` uploads three layers and fails on the fourth.
    async fn fail_pushes(errors: &ServerErrors, rounds: u64, clients: u64, origin: FailureOrigin) {
        for client in (0..rounds).map(|round| round % clients) {
            (0..3).for_each(|_| succeed(errors, RequestStep::FinishUpload, client));
            fail(errors, RequestStep::FinishUpload, client, origin);
            tokio::time::advance(ROUND).await;
        }
    }

    /// Returns whether the requests are degraded, or `None` if nothing is reported.
    fn is_degraded(errors: &ServerErrors, requests: Requests) -> Option<bool> {
        let report = errors.report().pop()?;
        assert_eq!(report.requests, requests);
        Some(report.affects_most)
    }

    fn outage(subject: &str) -> Explained {
        Explained {
            outages: [subject.to_owned()].into(),
            ..Explained::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pushes_are_degraded_if_most_clients_keep_failing_on_one_layer() {
        for (case, rounds, failing, working, expected) in [
            ("a short burst", 6, 3, 0, None),
            ("one client", 8, 1, 0, Some(false)),
            ("half of the clients", 8, 3, 3, Some(false)),
            ("most clients", 8, 3, 2, Some(true)),
        ] {
            let errors = ServerErrors::new(MINUTE);
            (0..working).for_each(|n| succeed(&errors, RequestStep::PutManifest, 100 + n));
            fail_pushes(&errors, rounds, failing, ThisNode).await;
            assert_eq!(is_degraded(&errors, Requests::Pushes), expected, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_push_that_works_after_a_retry_has_not_failed() {
        let errors = ServerErrors::new(MINUTE);
        for client in 0..20 {
            fail(&errors, RequestStep::FinishUpload, client, ThisNode);
            tokio::time::advance(ROUND).await;
            succeed(&errors, RequestStep::PutManifest, client);
        }
        assert_eq!(is_degraded(&errors, Requests::Pushes), Some(false));
    }

    #[tokio::test(start_paused = true)]
    async fn pushes_stay_degraded_while_their_clients_also_push_images_that_work() {
        let errors = ServerErrors::new(MINUTE);
        fail_pushes(&errors, 8, 2, ThisNode).await;
        for _ in 0..10 {
            (0..2).for_each(|client| succeed(&errors, RequestStep::PutManifest, client));
            tokio::time::advance(MINUTE / 2).await;
            assert_eq!(is_degraded(&errors, Requests::Pushes), Some(true));
            fail_pushes(&errors, 2, 2, ThisNode).await;
        }
        (0..2).for_each(|client| succeed(&errors, RequestStep::PutManifest, client));
        tokio::time::advance(MINUTE).await;
        assert_eq!(is_degraded(&errors, Requests::Pushes), Some(false));
    }

    #[tokio::test(start_paused = true)]
    async fn pulls_are_degraded_if_most_fail_even_without_the_worst_client() {
        for (case, failures, successes, expected) in [
            ("one client", &[9][..], 0, false),
            ("one client that retries a lot", &[100, 1], 2, false),
            ("a minority of the requests", &[1, 1, 1], 6, false),
            ("two clients", &[1, 1], 0, true),
            ("most requests", &[1, 1, 1, 1], 2, true),
        ] {
            let errors = ServerErrors::new(MINUTE);
            for _ in 0..8 {
                for (client, count) in (0..).zip(failures) {
                    (0..*count)
                        .for_each(|_| fail(&errors, RequestStep::ReadBlob, client, ThisNode));
                }
                (0..successes).for_each(|_| succeed(&errors, RequestStep::ReadBlob, 100));
                (0..50).for_each(|_| succeed(&errors, RequestStep::ReadManifest, 100));
                tokio::time::advance(ROUND).await;
            }
            assert_eq!(
                is_degraded(&errors, Requests::Pulls),
                Some(expected),
                "{case}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn report_ends_after_the_failures() {
        let errors = ServerErrors::new(MINUTE);
        fail_pushes(&errors, 1000, 1000, ThisNode).await;
        assert_eq!(errors.report()[0].last_cause, "cause of client 999");
        assert!(errors.state.locked().slots.len() <= WINDOW_SLOTS as usize + 1);
        assert_eq!(errors.state.locked().pushers.len(), MAX_PUSHERS);
        tokio::time::advance(MINUTE * 3 / 2).await;
        assert_eq!(is_degraded(&errors, Requests::Pushes), Some(false));
        tokio::time::advance(MINUTE * 7 / 2).await;
        assert_eq!(is_degraded(&errors, Requests::Pushes), None);
    }

    #[tokio::test(start_paused = true)]
    async fn explained_failures_are_not_reported_when_their_cause_ends() {
        for (explained, origin, expected) in [
            ((Requests::Pushes, ThisNode), ThisNode, None),
            ((Requests::Pushes, Peer), Peer, None),
            ((Requests::Pulls, Peer), Peer, Some(true)),
            ((Requests::Pushes, Peer), ThisNode, Some(true)),
        ] {
            let errors = ServerErrors::new(MINUTE);
            fail_pushes(&errors, 8, 2, origin).await;
            errors.set_explained(Explained {
                failures: vec![explained],
                ..Explained::default()
            });
            fail_pushes(&errors, 8, 2, origin).await;
            errors.set_explained(Explained::default());
            let found = is_degraded(&errors, Requests::Pushes);
            assert_eq!(found, expected, "{explained:?} and {origin:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_outage_excuses_only_the_failures_of_peers_and_only_briefly() {
        for (origin, during_failover) in [(Peer, None), (ThisNode, Some(true))] {
            let errors = ServerErrors::new(MINUTE);
            fail_pushes(&errors, 5, 2, origin).await;
            errors.set_explained(outage("region r2"));
            fail_pushes(&errors, 6, 2, origin).await;
            assert_eq!(is_degraded(&errors, Requests::Pushes), during_failover);
            errors.set_explained(outage("region r2"));
            fail_pushes(&errors, 8, 2, origin).await;
            assert_eq!(is_degraded(&errors, Requests::Pushes), Some(true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_keeps_crashing_hides_no_failures() {
        let errors = ServerErrors::new(MINUTE);
        for round in 0..60 {
            errors.set_explained(match round % 2 {
                0 => outage("region r2"),
                _ => Explained::default(),
            });
            if round >= 10 {
                assert!(is_degraded(&errors, Requests::Pushes).is_some(), "{round}");
            }
            fail_pushes(&errors, 2, 2, Peer).await;
        }
    }
}
