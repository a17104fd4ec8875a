//! Pull admission: enforces the signature and vulnerability policies on manifest reads.

pub(super) mod cache;
pub(super) mod check;
pub(super) mod inspection;
pub(super) mod keyless;
mod kind;
mod search;
mod signature;
pub(super) mod sigstore;
