//! Output shared by all commands: aligned tables, stable JSON and confirmation prompts.

mod columns;
mod confirm;
mod effects;
mod format;
mod print;

pub use columns::Columns;
pub use confirm::{confirm, is_interactive, offer};
pub use effects::date_after;
pub use format::{or_dash, staleness_warning, time};
pub use print::{Format, json, report, table};

pub use crate::client::{eprint, print};
pub use crate::model::units::{approximate_duration, bytes, duration};
pub use crate::util::terminal::quoted;
