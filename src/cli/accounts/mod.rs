//! Commands that manage accounts, groups, grants and identity providers: `roadstead user`,
//! `robot`, `access-key`, `ci`, `group` and `sso`.
//!
//! Accounts are part of the replicated state, so every change applies to all regions.

mod arguments;
pub mod ci;
pub mod group;
mod htpasswd;
pub mod key;
pub mod provider;
mod session;
pub mod token;
pub mod user;

pub use session::path_segment;
