//! Routes for authentication and access control: accounts, groups, grants, identity providers,
//! sessions, token signing keys and the audit log.

pub mod account;
pub mod audit;
pub mod checks;
mod consent;
pub mod groups;
pub mod networks;
pub mod providers;
mod records;
pub mod session;
pub mod sign_in;
pub mod signing_keys;
