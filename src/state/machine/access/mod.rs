//! Commands for accounts, groups, identity providers and network rules.

pub(crate) mod accounts;
pub(super) mod administrators;
pub(crate) mod authority;
pub(super) mod delegation;
pub(super) mod groups;
pub(super) mod issuer_keys;
pub(crate) mod networks;
pub(super) mod providers;
