//! What one node has observed about the registry addresses of other regions.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::wire::Wire;

/// The number of consecutive failed requests after which a node reports an address as failing.
const MIN_FAILURES: u32 = 3;
/// Bounds the size of a node's status, which has the errors for all addresses.
const MAX_ERROR_CHARS: usize = 160;

/// Identifies a URL between nodes, in less space than its text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct AddressKey(u32);

impl AddressKey {
    pub fn of(url: &str) -> AddressKey {
        AddressKey(crc32fast::hash(url.as_bytes()))
    }
}

impl<M, T: Wire<M>> Wire<BTreeMap<u32, M>> for BTreeMap<AddressKey, T> {
    fn to_wire(self) -> BTreeMap<u32, M> {
        self.into_iter()
            .map(|(key, value)| (key.0, value.to_wire()))
            .collect()
    }

    fn from_wire(messages: BTreeMap<u32, M>) -> Self {
        messages
            .into_iter()
            .map(|(key, message)| (AddressKey(key), T::from_wire(message)))
            .collect()
    }
}

/// The addresses that a node has reached at some time, each with its error if it now keeps failing.
pub(crate) type ReachedAddresses = BTreeMap<AddressKey, Option<String>>;

/// The result of one request to an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Reached,
    /// Another region responded, so clients are served, but not by the region under test.
    LedTo(String),
    Failed(String),
}

/// The history of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Observation {
    pub region: String,
    pub has_worked: bool,
    /// The consecutive failures since the address last worked, up to `MIN_FAILURES`.
    pub failures: u32,
    /// Why the last request did not reach the region.
    pub problem: Option<String>,
}

impl Observation {
    pub fn record(&mut self, attempt: Attempt) {
        self.has_worked |= attempt == Attempt::Reached;
        let (failures, problem) = match attempt {
            Attempt::Reached => (0, None),
            Attempt::LedTo(region) => (0, Some(format!("it leads to region {region}"))),
            Attempt::Failed(error) if self.has_worked => (self.failures + 1, Some(error)),
            Attempt::Failed(error) => (0, Some(error)),
        };
        self.failures = failures.min(MIN_FAILURES);
        self.problem = problem.map(|it| format!("{it:.MAX_ERROR_CHARS$}"));
    }

    /// Returns the last error, if the address has worked and now keeps failing.
    pub fn lasting_error(&self) -> Option<&String> {
        let is_failing = self.failures >= MIN_FAILURES;
        self.problem.as_ref().filter(|_| is_failing)
    }
}

/// The addresses for which one node is responsible.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Assignment {
    /// The URLs to request, each with its region.
    pub active: BTreeMap<String, String>,
    /// The URLs that are expected to fail for now. Their history is kept.
    pub paused: BTreeSet<String>,
    /// The regions with a node whose URLs are unknown, because it does not respond. Their history is kept.
    pub silent_regions: BTreeSet<String>,
}

impl Assignment {
    /// Returns whether the history of `url` is still needed.
    pub fn keeps(&self, url: &str, observation: &Observation) -> bool {
        match self.active.get(url) {
            Some(region) => *region == observation.region,
            None => self.paused.contains(url) || self.silent_regions.contains(&observation.region),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_of_an_address_that_has_worked_last() {
        // `r` reaches the region, `o` reaches another one, and `f` fails.
        for (attempts, is_failing) in [
            ("ffff", false),
            ("offf", false),
            ("rff", false),
            ("rfff", true),
            ("rffrff", false),
            ("rffffr", false),
            ("rfffo", false),
            ("rofff", true),
        ] {
            let mut observation = Observation::default();
            for attempt in attempts.chars() {
                observation.record(match attempt {
                    'r' => Attempt::Reached,
                    'o' => Attempt::LedTo("r2".to_owned()),
                    _ => Attempt::Failed("refused".to_owned()),
                });
            }
            let error = observation.lasting_error();
            assert_eq!(error.is_some(), is_failing, "{attempts}");
        }
    }
}
