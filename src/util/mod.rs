//! Process-wide utilities: task ownership, clocks, durable file operations, logging and metrics.

pub(crate) mod atomic_file;
pub(crate) mod backoff;
pub mod budget;
pub(crate) mod bulk;
pub(crate) mod cache;
pub mod clock;
#[cfg(test)]
pub(crate) mod closed_port;
pub mod conditional_store;
pub(crate) mod directory_store;
pub(crate) mod disk_io;
pub(crate) mod disk_reads;
pub mod durability;
#[cfg(test)]
pub(crate) mod generated_files;
pub(crate) mod http_client;
pub(crate) mod input_file;
pub(crate) mod last_used;
pub(crate) mod locks;
pub(crate) mod log_writer;
pub(crate) mod loop_panics;
pub(crate) mod loops;
pub(crate) mod per_client;
pub(crate) mod proxy;
pub(crate) mod remote_text;
pub(crate) mod request_failure;
pub mod request_id;
pub(crate) mod shared;
pub(crate) mod system_entries;
pub mod tasks;
pub mod telemetry;
pub(crate) mod terminal;
pub(crate) mod tls_failure;
pub(crate) mod tls_trust;
pub(crate) mod traces;
pub(crate) mod tuning;
pub(crate) mod unix_socket;
pub(crate) mod volume;
pub(crate) mod volume_probe;
pub(crate) mod worklist;
