//! Output shared by all commands: aligned tables, stable JSON, errors with a next step,
//! confirmation prompts and progress reporting.

mod columns;
mod confirm;
mod effects;
pub(super) mod failure;
mod format;
mod print;
mod progress;

pub use columns::Columns;
pub use confirm::{confirm, is_interactive, offer};
pub use effects::date_after;
pub use failure::{Failure, error_chain};
pub use format::{or_dash, staleness_warning, time};
pub use print::{Format, eprint, json, print, report, table};
pub use progress::{Progress, with_elapsed_time};

pub use crate::model::units::{approximate_duration, bytes, duration};
pub use crate::util::terminal::quoted;
