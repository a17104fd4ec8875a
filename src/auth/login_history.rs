//! The recent successes and rejections of logins on this node, by account. Performs no I/O.
//!
//! The table of rejections is not a [`Cache`]. When it is full, it refuses new entries, so that a
//! flood of failed logins cannot evict the record of a robot account that keeps failing.

use std::collections::HashMap;
use std::hash::RandomState;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::model::access::AccountName;
use crate::util::cache::Cache;
use crate::util::locks::Locked;

/// How long a rejection is reported.
const REPORT_MINUTES: u64 = 30;
/// Rejections belong to one run if they are at most this far apart. A kubelet retries a failed pull
/// at least every five minutes.
const MAX_GAP_MINUTES: u64 = 6;
/// An account keeps failing once it has [`MIN_REJECTIONS`] over at least this time.
const MIN_RUN_MINUTES: u64 = 4;
const MIN_REJECTIONS: u64 = 3;
const MAX_ACCOUNTS: usize = 1000;
/// People get only part of [`MAX_ACCOUNTS`], so that they cannot crowd out a robot.
const MAX_PEOPLE: usize = 100;
const MAX_SOURCES: usize = 64;
const ADDRESS_RESOLUTION_MS: u64 = 3600 * 1000;

/// The last success of a credential, or of a login name at an address.
#[derive(Clone)]
pub(super) struct Success {
    pub account: AccountName,
    /// Whether the account is a robot account or a CI identity.
    pub is_machine: bool,
    pub at_ms: u64,
}

/// The evidence that a rejected login came from a client of the account, and not from a stranger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Source {
    /// A secret that once worked, by its fingerprint.
    Secret(u64),
    /// A token that its issuer has signed for the identity.
    VerifiedToken,
    /// An address at which the account recently succeeded.
    Address(IpAddr),
}

/// A rejected login of an account that recently worked.
#[derive(Debug)]
pub(crate) struct Lapsed {
    pub(super) account: AccountName,
    pub(super) is_machine: bool,
    pub(super) source: Source,
    pub(super) reason: String,
}

/// Consecutive rejections from one source.
#[derive(Clone, Copy)]
struct Run {
    first_ms: u64,
    last_ms: u64,
    count: u64,
    /// The longest pause between two of them.
    longest_gap_ms: u64,
}

impl Run {
    /// Returns whether the client has missed its next attempt, and so has probably been repaired.
    fn has_ended(&self, now: Now) -> bool {
        // Clients back off, but none more than doubles its pause.
        let expected_ms = now.minute_ms.max(self.longest_gap_ms * 3);
        self.count > 1 && now.ms.saturating_sub(self.last_ms) > expected_ms
    }
}

/// The rejections of one account that no success from the same source has followed.
#[derive(Default)]
struct Rejections {
    is_machine: bool,
    /// The reason for the latest one.
    reason: String,
    runs: HashMap<Source, Run>,
}

/// How much attention the rejected logins of an account need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// A robot account or CI identity keeps failing.
    Failing,
    /// A robot account or CI identity has failed.
    Rejected,
    Personal,
}

/// A point in time, with the length of a minute, which tests shorten.
#[derive(Clone, Copy)]
pub(super) struct Now {
    pub ms: u64,
    pub minute_ms: u64,
}

impl Now {
    fn is_within(self, minutes: u64, run: &Run) -> bool {
        self.ms.saturating_sub(run.last_ms) <= minutes * self.minute_ms
    }
}

#[derive(Default)]
pub(super) struct LoginHistory {
    pub hasher: RandomState,
    /// By the fingerprint of the credential.
    pub by_secret: Cache<u64, Success>,
    /// By the hash of a robot's name or of a CI token's subject, and the client's address.
    pub by_address: Cache<(u64, IpAddr), Success>,
    /// Whether `by_address` has changed enough to be stored again.
    pub is_unsaved: AtomicBool,
    rejected: Mutex<HashMap<AccountName, Rejections>>,
}

impl LoginHistory {
    pub fn record_address(&self, key: (u64, IpAddr), success: Success) {
        // Refreshing an entry only once an hour keeps steady logins from causing writes.
        let is_known = |it: Success| {
            it.account == success.account && success.at_ms < it.at_ms + ADDRESS_RESOLUTION_MS
        };
        if !self.by_address.get(&key).is_some_and(is_known) {
            self.by_address.insert(key, success);
            self.is_unsaved.store(true, Ordering::Relaxed);
        }
    }

    /// Forgets the account's rejections from `sources`, which have just worked.
    pub fn clear(&self, account: &AccountName, sources: &[Source]) {
        if let Some(rejections) = self.rejected.locked().get_mut(account) {
            rejections.runs.retain(|it, _| !sources.contains(it));
        }
    }

    pub fn reject(&self, lapsed: &Lapsed, now: Now) {
        let mut rejected = self.rejected.locked();
        let is_reported = |run: &Run| now.is_within(REPORT_MINUTES, run);
        let capacity = if lapsed.is_machine {
            MAX_ACCOUNTS
        } else {
            MAX_PEOPLE
        };
        if !rejected.contains_key(&lapsed.account)
            && !make_room(&mut rejected, capacity, |it| {
                it.runs.values().any(is_reported)
            })
        {
            return;
        }
        let rejections = rejected.entry(lapsed.account.clone()).or_default();
        rejections.is_machine = lapsed.is_machine;
        rejections.reason.clone_from(&lapsed.reason);
        let (runs, is_current) = (&mut rejections.runs, |run: &Run| {
            now.is_within(MAX_GAP_MINUTES, run)
        });
        let previous = runs.remove(&lapsed.source).filter(is_current);
        let run = Run {
            first_ms: previous.map_or(now.ms, |it| it.first_ms),
            last_ms: now.ms,
            count: previous.map_or(0, |it| it.count) + 1,
            longest_gap_ms: previous.map_or(0, |it| {
                it.longest_gap_ms.max(now.ms.saturating_sub(it.last_ms))
            }),
        };
        if make_room(runs, MAX_SOURCES, is_current) {
            runs.insert(lapsed.source, run);
        }
    }

    /// Returns the accounts with a rejection to report, each with the reason for its latest one.
    pub fn rejected(&self, now: Now) -> Vec<(Urgency, AccountName, String)> {
        let rejected = self.rejected.locked();
        let describe = |(account, it): (&AccountName, &Rejections)| {
            Some((it.urgency(now)?, account.clone(), it.reason.clone()))
        };
        rejected.iter().filter_map(describe).collect()
    }
}

/// Returns whether `table` can take another entry. If it is full, first drops the expired ones.
fn make_room<K, V>(
    table: &mut HashMap<K, V>,
    capacity: usize,
    is_live: impl Fn(&V) -> bool,
) -> bool {
    if table.len() >= capacity {
        table.retain(|_, value| is_live(value));
    }
    table.len() < capacity
}

impl Rejections {
    fn urgency(&self, now: Now) -> Option<Urgency> {
        let runs = |minutes| {
            self.runs
                .values()
                .filter(move |it| now.is_within(minutes, it))
        };
        runs(REPORT_MINUTES).next()?;
        let current = runs(MAX_GAP_MINUTES).copied().reduce(|a, b| Run {
            first_ms: a.first_ms.min(b.first_ms),
            last_ms: a.last_ms.max(b.last_ms),
            count: a.count + b.count,
            ..a
        });
        let keeps_failing = current.is_some_and(|it| {
            !runs(MAX_GAP_MINUTES).all(|run| run.has_ended(now))
                && it.count >= MIN_REJECTIONS
                && it.last_ms.saturating_sub(it.first_ms) >= MIN_RUN_MINUTES * now.minute_ms
        });
        Some(match (self.is_machine, keeps_failing) {
            (false, _) => Urgency::Personal,
            (true, false) => Urgency::Rejected,
            (true, true) => Urgency::Failing,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now {
            ms: seconds * 1000,
            minute_ms: 60_000,
        }
    }

    fn lapsed(account: &str, is_machine: bool, source: Source) -> Lapsed {
        Lapsed {
            account: account.parse().unwrap(),
            is_machine,
            source,
            reason: "it has expired".to_owned(),
        }
    }

    fn address(host: u8) -> Source {
        Source::Address([192, 0, 2, host].into())
    }

    fn urgency(history: &LoginHistory, seconds: u64) -> Option<Urgency> {
        let rejected = history.rejected(at(seconds));
        rejected.into_iter().map(|(urgency, ..)| urgency).min()
    }

    #[test]
    fn only_a_machine_that_keeps_failing_is_urgent() {
        use Urgency::{Failing, Personal, Rejected};
        let kubelet = [0, 10, 30, 70, 150, 310];
        let steady = Vec::from_iter((0..=300).step_by(10));
        for (case, is_machine, times, now, expected) in [
            ("a kubelet", true, &kubelet[..], 310, Some(Failing)),
            ("between its retries", true, &kubelet, 609, Some(Failing)),
            ("after it stopped", true, &kubelet, 700, Some(Rejected)),
            ("a busy client", true, &steady, 350, Some(Failing)),
            ("once it is repaired", true, &steady, 370, Some(Rejected)),
            ("much later", true, &kubelet, 2200, None),
            ("a person", false, &kubelet, 310, Some(Personal)),
            ("a burst", true, &[0, 1, 2, 3, 4], 300, Some(Rejected)),
            ("two attempts", true, &[0, 300], 300, Some(Rejected)),
            ("rare attempts", true, &[0, 900, 1800], 1800, Some(Rejected)),
        ] {
            let history = LoginHistory::default();
            for seconds in times {
                history.reject(&lapsed("ci", is_machine, Source::Secret(1)), at(*seconds));
            }
            assert_eq!(urgency(&history, now), expected, "{case}");
        }
    }

    #[test]
    fn rejections_add_up_by_account_until_their_source_works_again() {
        let (history, account) = (LoginHistory::default(), "ci".parse().unwrap());
        for host in 0..3 {
            history.reject(
                &lapsed("ci", true, address(host)),
                at(u64::from(host) * 150),
            );
        }
        assert_eq!(urgency(&history, 300), Some(Urgency::Failing));
        history.clear(&account, &[Source::Secret(1), address(0)]);
        assert_eq!(urgency(&history, 300), Some(Urgency::Rejected));
        history.clear(&account, &[address(1), address(2)]);
        assert_eq!(urgency(&history, 300), None);
    }

    #[test]
    fn people_and_many_addresses_do_not_hide_a_robot() {
        let history = LoginHistory::default();
        for person in 0..2 * MAX_ACCOUNTS {
            history.reject(&lapsed(&format!("u{person}"), false, address(1)), at(0));
        }
        for seconds in [0, 250] {
            for host in 0..200 {
                history.reject(&lapsed("ci", true, address(host)), at(seconds));
            }
        }
        assert_eq!(urgency(&history, 250), Some(Urgency::Failing));
        assert_eq!(history.rejected(at(250)).len(), MAX_PEOPLE + 1);
    }
}
