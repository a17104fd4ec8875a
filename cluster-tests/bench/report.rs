//! The results of a run: one row for each measurement, with its baselines and any target.
//!
//! `cluster-tests/figures/benchmarks.rs` reads the printed table.

use std::fmt;

use comfy_table::{Table, presets};

/// A value and its unit. Higher is better if the unit ends in `/s`, and lower is better otherwise.
#[derive(Clone, Copy)]
pub struct Measurement(pub f64, pub &'static str);

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Measurement(value, unit) = self;
        let digits = if *value < 10.0 { 2 } else { 0 };
        write!(f, "{value:.digits$} {unit}")
    }
}

impl Measurement {
    pub fn is_higher_better(self) -> bool {
        self.1.ends_with("/s")
    }

    /// Returns the factor by which this measurement is better than `other`.
    pub fn improvement_over(self, other: f64) -> f64 {
        if self.is_higher_better() {
            self.0 / other
        } else {
            other / self.0
        }
    }
}

/// One row of the results table.
#[derive(Clone)]
pub struct Row {
    pub label: String,
    /// Roadstead's result.
    pub measured: Measurement,
    /// The names and results of other servers or physical limits, in the same unit.
    pub baselines: Vec<(&'static str, f64)>,
    pub is_charted: bool,
    /// Whether requests have failed that must succeed. Unlike a missed ratio, that is never noise.
    pub has_failures: bool,
    notes: Vec<String>,
    /// The description of each target, and whether it is met.
    targets: Vec<(String, bool)>,
}

impl Row {
    pub fn new(label: impl Into<String>, value: f64, unit: &'static str) -> Row {
        Row {
            label: label.into(),
            measured: Measurement(value, unit),
            baselines: Vec::new(),
            is_charted: false,
            has_failures: false,
            notes: Vec::new(),
            targets: Vec::new(),
        }
    }

    pub fn baseline(mut self, name: &'static str, value: f64) -> Row {
        self.baselines.push((name, value));
        self
    }

    pub fn note(mut self, note: impl Into<String>) -> Row {
        self.notes.push(note.into());
        self
    }

    /// Includes the row in the chart.
    pub fn charted(mut self) -> Row {
        self.is_charted = true;
        self
    }

    /// Adds the target that no request fails, to a row that counts failures.
    pub fn target_no_failures(mut self) -> Row {
        let is_met = self.measured.0 == 0.0;
        self.has_failures = !is_met;
        self.targets.push(("no failures".to_owned(), is_met));
        self
    }

    /// Adds the target that the result does not exceed `limit`, in the row's unit.
    pub fn target_at_most(mut self, limit: f64) -> Row {
        let is_met = self.measured.0 <= limit;
        self.targets.push((format!("at most {limit}"), is_met));
        self
    }

    /// Adds the target of `ratio` times the result of the baseline `name`, or better. Add one only for a
    /// bound that a guarantee states, or that planned work must reach.
    pub fn target_ratio(mut self, ratio: f64, name: &str) -> Row {
        let Some(baseline) = self.baselines.iter().find(|baseline| baseline.0 == name) else {
            return self.note(format!("{name} was not run"));
        };
        let actual = self.measured.0 / baseline.1;
        let (bound, is_met) = if self.measured.is_higher_better() {
            ("at least", actual >= ratio)
        } else {
            ("at most", actual <= ratio)
        };
        let description = format!("{bound} {ratio} x {name}: {actual:.2}");
        self.targets.push((description, is_met));
        self
    }

    /// Returns the label, result, baselines and notes, targets, and status.
    fn cells(&self) -> [String; 5] {
        let format_baseline = |&(name, value): &(&str, f64)| {
            format!("{name} {}", Measurement(value, self.measured.1))
        };
        let mut details: Vec<String> = self.baselines.iter().map(format_baseline).collect();
        details.extend_from_slice(&self.notes);
        let targets: Vec<&str> = self.targets.iter().map(|(text, _)| text.as_str()).collect();
        let status = if self.targets.is_empty() {
            ""
        } else if self.targets.iter().all(|(_, is_met)| *is_met) {
            "met"
        } else {
            "MISSED"
        };
        [
            self.label.clone(),
            self.measured.to_string(),
            details.join(", "),
            targets.join(" and "),
            status.to_owned(),
        ]
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut cells = Vec::from(self.cells());
        cells.retain(|cell| !cell.is_empty());
        f.write_str(&cells.join(" | "))
    }
}

pub fn table(rows: &[Row]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["Measurement", "Roadstead", "Baselines", "Target", "Status"]);
    for row in rows {
        table.add_row(row.cells());
    }
    table
}
