//! Queries for accounts, their permissions and secrets, and network rules.

pub mod accounts;
pub(super) mod catalog;
pub(super) mod ci;
pub(super) mod exemptions;
pub(crate) mod extent;
pub(crate) mod holders;
pub(crate) mod issuers;
pub(super) mod networks;
pub(crate) mod plan;
pub(super) mod secrets;
