//! Counts what a chaos run does, and reports violations with the faults that were in effect.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use roadstead::util::clock::wall_ms;

/// The totals of all clusters of a run.
#[derive(Default)]
pub struct Summary {
    /// Counts by subject and outcome.
    counts: Mutex<BTreeMap<&'static str, BTreeMap<&'static str, usize>>>,
    durations: Mutex<BTreeMap<&'static str, Vec<Duration>>>,
    violations: AtomicUsize,
}

impl Summary {
    pub fn print(&self) {
        for (subject, outcomes) in self.counts.lock().unwrap().iter() {
            let total: usize = outcomes.values().sum();
            let outcomes: Vec<_> = outcomes
                .iter()
                .map(|(name, n)| format!("{name} {n}"))
                .collect();
            println!("chaos: {total} {subject}: {}", outcomes.join(", "));
        }
        for (subject, durations) in self.durations.lock().unwrap().iter_mut() {
            durations.sort();
            let (median, max) = (
                durations[durations.len() / 2],
                durations[durations.len() - 1],
            );
            println!("chaos: {subject}: median {median:.1?}, maximum {max:.1?}");
        }
        println!(
            "chaos: {} violations",
            self.violations.load(Ordering::Relaxed)
        );
    }
}

/// The record of one cluster. Its journal, `chaos.log`, is stored next to the node logs.
pub struct Report {
    /// Identifies the seed and the cluster.
    name: String,
    dir: PathBuf,
    journal: File,
    started: Instant,
    started_wall_ms: u64,
    /// The start and description of each round.
    rounds: Mutex<Vec<(Duration, String)>>,
    violations: Mutex<Vec<String>>,
    summary: Arc<Summary>,
}

impl Report {
    pub fn new(name: String, dir: &Path, summary: Arc<Summary>) -> Report {
        Report {
            name,
            dir: dir.to_owned(),
            journal: File::create(dir.join("chaos.log")).unwrap(),
            started: Instant::now(),
            started_wall_ms: wall_ms(),
            rounds: Mutex::new(vec![(Duration::ZERO, "setup".to_owned())]),
            violations: Mutex::default(),
            summary,
        }
    }

    /// Returns the time since the cluster started, which is the clock of all histories.
    pub fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Formats `time` as the UTC time of day, as in the node logs.
    pub fn time_of_day(&self, time: Duration) -> String {
        let ms = u128::from(self.started_wall_ms) + time.as_millis();
        let (hours, minutes, seconds) = (ms / 3_600_000 % 24, ms / 60_000 % 60, ms / 1000 % 60);
        format!("{hours:02}:{minutes:02}:{seconds:02}.{:03}", ms % 1000)
    }

    pub fn log(&self, text: impl Display) {
        let line = format!("{} {text}\n", self.time_of_day(self.now()));
        (&self.journal).write_all(line.as_bytes()).unwrap();
    }

    pub fn start_round(&self, description: String) {
        self.log(&description);
        self.rounds.lock().unwrap().push((self.now(), description));
    }

    pub fn count(&self, subject: &'static str, outcome: &'static str) {
        let mut counts = self.summary.counts.lock().unwrap();
        *counts
            .entry(subject)
            .or_default()
            .entry(outcome)
            .or_default() += 1;
    }

    pub fn measure(&self, subject: &'static str, duration: Duration) {
        let mut durations = self.summary.durations.lock().unwrap();
        durations.entry(subject).or_default().push(duration);
    }

    /// Prints a violation. The run continues, and fails at its end.
    pub fn violation(&self, text: impl Display) {
        self.violation_at(self.now(), text);
    }

    pub fn violation_at(&self, time: Duration, text: impl Display) {
        self.summary.violations.fetch_add(1, Ordering::Relaxed);
        self.log(format_args!("VIOLATION: {text}"));
        let rounds = self.rounds.lock().unwrap();
        let (_, round) = rounds.iter().rfind(|(start, _)| *start <= time).unwrap();
        let (time, name, dir) = (self.time_of_day(time), &self.name, self.dir.display());
        println!("VIOLATION at {time}: {text}\n  {name}, {round}\n  logs: {dir}");
        let violation = format!("{round}: {text}");
        self.violations.lock().unwrap().push(violation);
    }

    /// Panics with the text of every violation, because CI may keep only the panic message.
    pub fn assert_no_violations(&self) {
        let violations = self.violations.lock().unwrap().join("\n");
        assert!(violations.is_empty(), "{violations}");
    }
}
