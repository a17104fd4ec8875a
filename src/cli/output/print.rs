//! Command output: aligned tables for people, or one line of stable JSON for programs.
//!
//! Output includes text from clients and remote servers, so every function here escapes control
//! characters. Commands must not write to stdout or stderr directly.

use std::process::ExitCode;

use comfy_table::{Table, presets};
use serde::Serialize;

use crate::client::{Failure, eprint, print};
use crate::util::terminal::{escape_json, escape_line};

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
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header.iter().map(|cell| escape_line(cell)));
    for row in rows {
        table.add_row(row.iter().map(|cell| escape_line(cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.trim_fmt() + "\n"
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
    fn escapes_control_characters_in_cells() {
        let text = table(
            &["a", "b"],
            vec![vec!["x\ny\x1b".to_owned(), "z".to_owned()]],
        );
        assert_eq!(text, "a           b\nx\\ny\\u{1b}  z\n");
    }
}
