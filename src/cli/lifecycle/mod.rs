//! Commands for the lifecycle of images: tag history, the recycle bin, tag retention, legal holds
//! and storage usage.

pub mod history;
pub mod hold;
pub mod recycle_bin;
pub mod retention;
pub mod usage;
