//! Reads the table that `cluster-tests/bench/report.rs` prints, and renders it as Markdown.

use crate::evidence::Run;
use crate::markdown::{self, cells, number};

pub const NO_RESULT: &str = "–";
const COUNT_UNITS: [&str; 4] = ["elections", "failed", "in full", "requests"];
const PREVIOUS: &str = "previous release";
/// The baselines that explain a result to developers: an earlier result, and the machine's limits.
const DIAGNOSTIC_BASELINES: [&str; 3] = [PREVIOUS, "SHA-256", "disk"];

/// One measurement of a benchmark.
pub struct Row {
    pub label: String,
    pub value: f64,
    pub unit: String,
    /// The results of other servers, limits or variants, in the same unit.
    baselines: Vec<(String, f64)>,
    pub notes: String,
}

impl Row {
    fn parse(label: &str, result: &str, details: &str) -> Row {
        let (value, unit) = result.split_once(' ').unwrap();
        let baseline = |detail: &str| {
            let (name, value) = detail.strip_suffix(unit)?.trim_end().rsplit_once(' ')?;
            // A note can end in the unit too, as in "120 and 57 ms" or "pushes after 2.9 s".
            let is_name = !name.ends_with(" and") && !name.ends_with(" after");
            Some((name.to_owned(), value.parse().ok().filter(|_| is_name)?))
        };
        let details = Vec::from_iter(details.split(", "));
        let baselines = Vec::from_iter(details.iter().copied().map_while(baseline));
        Row {
            label: label.to_owned(),
            value: value.parse().unwrap(),
            unit: unit.to_owned(),
            notes: details[baselines.len()..].join(", "),
            baselines,
        }
    }

    /// Returns the only row whose label starts with `label`, ignoring the previous release's rows.
    pub fn find(run: &Run, label: &str) -> Row {
        let mut found = rows(run);
        found.retain(|row| row.label.starts_with(label) && !row.label.contains(PREVIOUS));
        assert_eq!(found.len(), 1, "rows of {} named {label:?}", run.name);
        found.remove(0)
    }

    fn try_baseline(&self, name: &str) -> Option<f64> {
        let found = self.baselines.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| *value)
    }

    pub fn baseline(&self, name: &str) -> f64 {
        let found = self.try_baseline(name);
        found.unwrap_or_else(|| panic!("{:?} has no baseline {name}", self.label))
    }

    /// Removes the baselines and notes that [`diagnostics`] shows.
    pub fn remove_diagnostics(&mut self) {
        self.baselines
            .retain(|(name, _)| !DIAGNOSTIC_BASELINES.contains(&name.as_str()));
        self.notes.clear();
    }

    /// Returns Roadstead's result with its unit.
    pub fn result(&self) -> String {
        self.quantity(self.value)
    }

    /// Formats a value with this row's unit.
    pub fn quantity(&self, value: f64) -> String {
        let space = if self.unit.starts_with(['/', '%']) {
            ""
        } else {
            " "
        };
        // A measured 0.00 or 1.00 was rounded, unlike a count.
        let number = if value < 10.0 && !COUNT_UNITS.contains(&self.unit.as_str()) {
            format!("{value:.2}")
        } else {
            number(value)
        };
        format!("{number}{space}{}", plain_unit(&self.unit))
    }

    /// Returns the notes, and the baselines that have no column.
    fn details(&self, columns: &[&str]) -> String {
        let others = self.baselines.iter();
        let others = others.filter(|(name, _)| !columns.contains(&name.as_str()));
        let others = others.map(|(name, value)| format!("{name} {}", self.quantity(*value)));
        let others = Vec::from_iter(others).join(", ");
        let notes = self.notes.replace(" x ", " times ");
        // The notes describe Roadstead's result, and must not read as part of the last baseline.
        match (others.is_empty(), notes.is_empty()) {
            (false, false) => format!("{notes}; compared with {others}"),
            _ => others + &notes,
        }
    }
}

/// Spells out the unit of a ratio, such as `x one`. Other units are unchanged.
fn plain_unit(unit: &str) -> String {
    let Some(reference) = unit.strip_prefix("x ") else {
        return unit.to_owned();
    };
    let reference = match reference {
        "one" => "that of one login",
        "idle" => "that on an idle node",
        "the first" => "the cost of the first 200",
        "cached" => "those for a cached layer",
        "alone" => "that of the pull alone",
        "HTTP/1.1" => "the time over HTTP/1.1",
        "near" => "the time with a nearby witness",
        other => other,
    };
    format!("times {reference}")
}

/// Returns every measurement of a run. The header gives the position of each column.
pub fn rows(run: &Run) -> Vec<Row> {
    let mut lines = run.text.lines();
    let header = lines.find(|line| line.starts_with(" Measurement "));
    let header = header.unwrap_or_else(|| panic!("{} has no table", run.name));
    let starts = ["Measurement", "Roadstead", "Baselines", "Target"];
    let starts = starts.map(|name| header.find(name).unwrap());
    let parse = |line: &str| {
        let cell = |column: usize| {
            let characters = line.chars().take(starts[column + 1]).skip(starts[column]);
            String::from_iter(characters).trim().to_owned()
        };
        Row::parse(&cell(0), &cell(1), &cell(2))
    };
    lines.filter(|line| !line.is_empty()).map(parse).collect()
}

/// Returns a table of the measurements whose label `is_shown` accepts.
pub fn table(run: &Run, is_shown: impl Fn(&str) -> bool) -> String {
    let mut rows = rows(run);
    rows.retain(|row| is_shown(&row.label));
    // The other sizes of one benchmark are rows of their own.
    for row in &mut rows {
        row.baselines.retain(|(name, _)| !name.ends_with(" images"));
    }
    table_of(&rows) + &run.caption()
}

/// Returns a table of `rows`. A baseline gets a column if at least a third of them have it.
pub fn table_of(rows: &[Row]) -> String {
    let mut columns: Vec<&str> = Vec::new();
    for (name, _) in rows.iter().flat_map(|row| &row.baselines) {
        let count = rows.iter().filter_map(|row| row.try_baseline(name)).count();
        if count > 1 && count * 3 >= rows.len() && !columns.contains(&name.as_str()) {
            columns.push(name);
        }
    }
    let has_details = rows.iter().any(|row| !row.details(&columns).is_empty());
    let header = [&["Measurement", "Roadstead"], &columns[..]].concat();
    let mut table = vec![cells(header)];
    table[0].extend(has_details.then(|| "Details".to_owned()));
    for row in rows {
        let mut cells = vec![row.label.clone(), row.result()];
        let baselines = columns.iter().map(|name| row.try_baseline(name));
        cells.extend(baselines.map(|it| it.map_or(NO_RESULT.to_owned(), |it| row.quantity(it))));
        cells.extend(has_details.then(|| row.details(&columns)));
        table.push(cells);
    }
    markdown::table(&table)
}

/// Returns what the performance page omits from the measurements whose label `is_shown` accepts: the
/// previous release's result, the machine's limits and the notes. Empty rows and columns are left out.
pub fn diagnostics(run: &Run, is_shown: impl Fn(&str) -> bool) -> String {
    let mut results = Vec::new();
    for mut row in rows(run).into_iter().filter(|row| is_shown(&row.label)) {
        row.baselines
            .retain(|(name, _)| DIAGNOSTIC_BASELINES.contains(&name.as_str()));
        let (previous, change) = row
            .try_baseline(PREVIOUS)
            .map(|previous| {
                let percent = ((row.value / previous - 1.0) * 100.0).round() as i64;
                (row.quantity(previous), format!("{percent:+}%"))
            })
            .unwrap_or_default();
        let details = row.details(&[PREVIOUS]);
        if !previous.is_empty() || !details.is_empty() {
            results.push(vec![row.label, previous, change, details]);
        }
    }
    let mut table = vec![cells([
        "Measurement",
        "Previous release",
        "Change since then",
        "Details",
    ])];
    table.extend(results);
    markdown::table(&markdown::without_empty_columns(&table)) + &run.caption()
}

#[test]
fn baselines_are_told_from_notes() {
    let details = "distribution 3 2.50 s, zot 11 s, 1.5 and 1.3 s, rounds [1, 2]";
    let row = Row::parse("Push", "5.37 s", details);
    assert_eq!((row.value, row.unit.as_str()), (5.37, "s"));
    assert_eq!(row.baseline("distribution 3"), 2.5);
    assert_eq!(
        row.details(&["distribution 3"]),
        "1.5 and 1.3 s, rounds [1, 2]; compared with zot 11 s"
    );
}

#[test]
fn ratios_are_spelled_out() {
    let row = Row::parse("Logins", "2.11 x one", "66.1 x fewer bytes");
    assert_eq!(row.result(), "2.11 times that of one login");
    assert_eq!(row.details(&[]), "66.1 times fewer bytes");
}
