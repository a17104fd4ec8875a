//! Builds a table column by column, so that each title stands next to the code for its cells.

use crate::cli::output::format::or_dash;
use crate::cli::output::print::table;

/// A table with one row per item.
pub struct Columns<'a, T> {
    items: &'a [T],
    header: Vec<&'a str>,
    rows: Vec<Vec<String>>,
}

impl<'a, T> Columns<'a, T> {
    pub fn of(items: &'a [T]) -> Self {
        Columns {
            items,
            header: Vec::new(),
            rows: vec![Vec::new(); items.len()],
        }
    }

    /// Appends a column.
    pub fn column<C: ToString>(mut self, title: &'a str, cell: impl Fn(&'a T) -> C) -> Self {
        self.header.push(title);
        for (row, item) in self.rows.iter_mut().zip(self.items) {
            row.push(cell(item).to_string());
        }
        self
    }

    /// Appends a column that shows `-` for `None`.
    pub fn optional<C: ToString>(self, title: &'a str, cell: impl Fn(&'a T) -> Option<C>) -> Self {
        self.column(title, |item| or_dash(cell(item)))
    }

    /// Appends a column, unless all of its cells are empty.
    pub(crate) fn unless_empty(self, title: &'a str, cell: impl Fn(&'a T) -> &'a str) -> Self {
        if self.items.iter().all(|item| cell(item).is_empty()) {
            self
        } else {
            self.column(title, cell)
        }
    }

    pub fn render(self) -> String {
        table(&self.header, self.rows)
    }
}
