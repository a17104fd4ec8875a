//! Process-wide utilities: task ownership, clocks, durable file operations, logging and metrics.

pub mod audit;
pub(crate) mod backoff;
pub mod budget;
pub mod clock;
pub(crate) mod disk_io;
pub(crate) mod disk_reads;
pub mod durability;
pub(crate) mod expiring;
pub(crate) mod http_client;
pub(crate) mod input_file;
pub(crate) mod keyring;
pub mod last_used;
pub mod log_writer;
pub(crate) mod per_client;
pub mod rate_limit;
pub(crate) mod remote_text;
pub mod request_id;
pub(crate) mod shared;
pub mod tasks;
pub mod telemetry;
pub(crate) mod terminal;
pub mod traces;
pub(crate) mod tuning;
pub(crate) mod unix_socket;
pub mod volume;
pub(crate) mod worklist;
