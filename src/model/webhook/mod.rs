//! Webhook settings, event filters and payload formats. Performs no I/O.

mod payload;
mod settings;

pub(crate) use payload::RepositoryInfo;
pub use payload::RequestBody;
pub use settings::{Format, Kind, Webhook};
pub(crate) use settings::{awaits_pullable, default_events};
