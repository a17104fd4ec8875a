//! Delta replication: transfers a blob as its difference from a *base*, a similar blob of the same
//! repository that both nodes store.
//!
//! Invariant: a delta is only a transfer encoding. Decoded bytes enter staging like plain ones, and
//! are verified against the digest (F2). After any failure, the missing bytes are sent plain.

pub mod bases;
pub mod codec;
pub mod encoder;
pub mod outcome;
pub mod records;
pub mod service;
