//! The table of `docs/reference/clients.md`: a row per client, a column per operation.

/// A tested operation, in table order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Column {
    Image,
    Index,
    /// An image with many layers.
    Large,
    Layers,
    /// A second push of the same image.
    Again,
    /// A push that moves an existing tag.
    Move,
    Delete,
    /// A push whose connection is interrupted.
    CutPush,
    /// A pull whose connection is interrupted.
    CutPull,
    /// Client-specific operations.
    Also,
}

const COLUMNS: usize = Column::Also as usize + 1;

/// The results of one client.
pub struct Row {
    client: String,
    cells: [String; COLUMNS],
    failures: Vec<String>,
}

impl Row {
    pub fn new(name: &str, version: &str) -> Row {
        Row {
            client: format!("{name} {}", version.trim_start_matches('v')),
            cells: [const { String::new() }; COLUMNS],
            failures: Vec::new(),
        }
    }

    pub fn record(&mut self, column: Column, result: Result<String, String>) {
        match result {
            Ok(text) => self.cells[column as usize] = text,
            Err(reason) => self.failures.push(format!("{column:?}: {reason}")),
        }
    }

    /// Panics if an operation failed. Prints the row, which `cluster-tests/figures/` publishes.
    pub fn finish(self) {
        assert!(
            self.failures.is_empty(),
            "{}:\n{}",
            self.client,
            self.failures.join("\n")
        );
        let cells = self.cells.iter().map(|cell| match cell.as_str() {
            "" => "–",
            text => text,
        });
        let cells = cells.collect::<Vec<_>>().join(" | ");
        println!("| {} | {cells} |", self.client);
    }
}
