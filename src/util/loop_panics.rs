//! The background loops of a node that have panicked.
//!
//! The status and the metrics read these records on each request, so reporting a failed loop does
//! not depend on any loop.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::util::locks::Locked;

/// How long a restarted loop is reported after its last panic. Exceeds the longest restart delay, so
/// a loop that keeps panicking is reported without a gap.
pub(crate) const REPORT_PERIOD: Duration = Duration::from_secs(15 * 60);
/// The name in a test override that matches every loop that restarts.
const EVERY_RESTARTING_LOOP: &str = "*";

/// What a panic does to a loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterPanic {
    Restarted,
    Stopped,
}

impl AfterPanic {
    pub fn as_str(self) -> &'static str {
        match self {
            AfterPanic::Restarted => "restarted",
            AfterPanic::Stopped => "stopped",
        }
    }
}

/// A loop that has stopped, or that has recently restarted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PanickedLoop {
    pub name: String,
    pub state: AfterPanic,
    /// The number of panics since the loop last ran for [`REPORT_PERIOD`] without one.
    pub panics: u32,
    last_panic: Instant,
}

impl PanickedLoop {
    fn is_current(&self) -> bool {
        self.state == AfterPanic::Stopped || self.last_panic.elapsed() < REPORT_PERIOD
    }
}

/// The panics of a set of loops. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoopPanics(Arc<Mutex<Records>>);

#[derive(Debug, Default)]
struct Records {
    loops: BTreeMap<String, PanickedLoop>,
    /// The sets that are reported with this one.
    included: Vec<LoopPanics>,
    /// The loops that a test makes panic.
    injected: Vec<String>,
}

impl LoopPanics {
    /// Reports the loops of `other` too.
    pub fn include(&self, other: &LoopPanics) {
        self.0.locked().included.push(other.clone());
    }

    /// Records a panic, and returns the loop's [`PanickedLoop::panics`].
    pub fn record(&self, name: &str, state: AfterPanic) -> u32 {
        let loops = &mut self.0.locked().loops;
        let earlier = loops.get(name).filter(|it| it.is_current());
        let panics = earlier.map_or(0, |it| it.panics).saturating_add(1);
        let record = PanickedLoop {
            name: name.to_owned(),
            state,
            panics,
            last_panic: Instant::now(),
        };
        loops.insert(name.to_owned(), record);
        panics
    }

    /// Returns the loops that are stopped, or that panicked within [`REPORT_PERIOD`].
    pub fn current(&self) -> Vec<PanickedLoop> {
        let records = self.0.locked();
        let own = records.loops.values().filter(|it| it.is_current()).cloned();
        own.chain(records.included.iter().flat_map(LoopPanics::current))
            .collect()
    }

    pub fn is_stopped(&self, name: &str) -> bool {
        let records = self.0.locked();
        let record = records.loops.get(name);
        record.is_some_and(|it| it.state == AfterPanic::Stopped)
    }

    /// Makes the named loops panic once, when they start.
    pub fn inject(&self, names: &[String]) {
        self.0.locked().injected = names.to_vec();
    }

    /// Returns whether [`Self::inject`] named the loop, and it has not panicked yet.
    pub fn is_injected(&self, name: &str, state: AfterPanic) -> bool {
        let records = self.0.locked();
        let matches = |injected: &String| {
            injected == name || injected == EVERY_RESTARTING_LOOP && state == AfterPanic::Restarted
        };
        records.injected.iter().any(matches) && !records.loops.contains_key(name)
    }
}
