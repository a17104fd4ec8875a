//! Local storage engines for metadata: a key-value store and a write-ahead log.

pub(crate) mod decode;
pub mod kv;
pub(crate) mod set_aside;
pub(crate) mod wal;
