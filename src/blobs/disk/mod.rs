//! The blob directory: its layout, and the reads, locks and checks of its files.

pub(super) mod adopt_store;
pub(super) mod blob;
pub(super) mod checksums;
pub(super) mod chunks;
pub(super) mod files;
pub(super) mod locks;
pub(super) mod lookup;
pub(super) mod open_file;
pub(super) mod pins;
pub(super) mod quarantine;
pub(super) mod space;
pub(super) mod verify;
