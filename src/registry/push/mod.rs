//! The replicated part of a push: sends blobs to other regions, collects their receipts, and
//! commits the manifest. The `uploads` module receives the blobs from the client.

mod blobless;
mod delta;
mod early_receipts;
mod incoming;
pub(super) mod late_blobs;
pub(super) mod manifest;
pub(super) mod outgoing;
mod parts;
pub(super) mod receipts;
mod receivers;
pub(super) mod replicator;
mod requests;
mod retag;
mod sender;
mod shortfall;
pub(super) mod transfer;
