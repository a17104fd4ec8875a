//! Command output: aligned tables for people, or one line of stable JSON for programs.
//!
//! Output includes text from clients and remote servers, so every function here escapes control
//! characters. Commands must not write to stdout or stderr directly.

use std::borrow::Cow;
use std::iter::repeat_n;
use std::process::ExitCode;

use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use crate::client::{Failure, eprint, print};
use crate::util::terminal::{escape_json, escape_line};

/// The number of spaces between two columns.
const COLUMN_GAP: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Table,
    Json,
}

impl Format {
    /// Prints `value` as JSON, or in table format as the text that `render` returns.
    pub fn show<T: Serialize>(
        self,
        value: &T,
        render: impl FnOnce(&T) -> String,
    ) -> Result<(), Failure> {
        match self {
            Format::Json => json(value),
            Format::Table => print(&render(value)),
        }
    }
}

/// Prints a command's failure to stderr, and returns its exit code.
pub fn report(failure: &Failure, format: Format) -> ExitCode {
    let body = failure.body();
    // Indent continuation lines so that they cannot be mistaken for an `error:` or `next:` line.
    let indent = |text: &str| text.replace('\n', "\n       ");
    let text = match format {
        Format::Json => escape_json(&serde_json::to_string(&body).unwrap_or_default()).into_owned(),
        Format::Table => format!(
            "error: {}\n next: {}",
            indent(&body.error.message),
            indent(&body.error.next)
        ),
    };
    eprint(&format!("{text}\n"));
    ExitCode::from(failure.exit_code())
}

/// Prints `value` as a single line of JSON.
pub fn json(value: &impl Serialize) -> Result<(), Failure> {
    let text = serde_json::to_string(value);
    let text = text.map_err(|error| Failure::failed("write JSON", &error))?;
    print(&format!("{}\n", escape_json(&text)))
}

/// Formats a table with aligned columns and no borders.
pub fn table(header: &[&str], rows: Vec<Vec<String>>) -> String {
    let mut lines = vec![Vec::from_iter(header.iter().map(|cell| measure(cell)))];
    for row in &rows {
        lines.push(row.iter().map(|cell| measure(cell)).collect());
    }
    let column_count = lines.iter().map(Vec::len).max().unwrap_or_default();
    let mut column_widths = vec![1_usize; column_count];
    for line in &lines {
        for (column_width, (_, width)) in column_widths.iter_mut().zip(line) {
            *column_width = (*column_width).max(*width);
        }
    }
    let mut text = String::new();
    for line in &lines {
        let start = text.len();
        for (column_width, (cell, width)) in column_widths.iter().zip(line) {
            text.push_str(cell);
            text.extend(repeat_n(' ', column_width - width + COLUMN_GAP));
        }
        let end = start + text[start..].trim_end().len();
        text.truncate(end);
        text.push('\n');
    }
    text
}

/// Returns an escaped cell and its width in a terminal.
fn measure(cell: &str) -> (Cow<'_, str>, usize) {
    let cell = escape_line(cell);
    let width = if cell.is_ascii() {
        cell.len()
    } else {
        UnicodeWidthStr::width(&*cell)
    };
    (cell, width)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aligns_columns_without_trailing_spaces() {
        let text = table(
            &["a", "b"],
            vec![vec!["long one".to_owned(), "x".to_owned()]],
        );
        assert_eq!(text, "a         b\nlong one  x\n");
    }

    #[test]
    fn aligns_wide_characters_and_rows_of_different_lengths() {
        let rows = [&["日本", "é", "x"][..], &["c"][..], &["", "", "y"][..]];
        let rows = rows.map(|row| Vec::from_iter(row.iter().copied().map(str::to_owned)));
        let text = table(&["a", "b"], rows.into());
        assert_eq!(text, "a     b\n日本  é  x\nc\n         y\n");
    }

    #[test]
    fn escapes_control_characters_in_cells() {
        let text = table(
            &["a", "b"],
            vec![vec!["x\ny\x1b".to_owned(), "z".to_owned()]],
        );
        assert_eq!(text, "a           b\nx\\ny\\u{1b}  z\n");
    }
}
