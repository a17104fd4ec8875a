//! The authorization model: account names, permissions, grants, token scopes and identity provider
//! settings. It performs no I/O, and the APIs, the state machine and the CLI all share its parsers.
//!
//! A grant gives permissions on the repositories that match a pattern, such as `team/*:pull,push`.
//! Access is denied unless a grant allows it, and patterns match whole path components. Values of
//! these types are always valid.

mod action;
mod ci_login;
mod effect;
mod ldap_name;
mod name;
pub(crate) mod networks;
mod pattern;
mod principal;
mod provider;
mod rights;
mod scope;

pub(crate) use action::Action;
pub(crate) use ci_login::CiLogin;
pub(crate) use effect::Effect;
pub(crate) use ldap_name::{canonical_dn, fold_ldap_value};
pub use name::AccountName;
pub(crate) use name::{GroupName, ProviderName};
pub use pattern::Pattern;
pub(crate) use pattern::PatternInvalid;
pub use principal::{CredentialId, Principal, Who};
pub(crate) use provider::{Provider, is_secure_url};
pub(crate) use rights::has_expired;
pub use rights::{Grant, Rights};
pub use scope::{Scope, parse_all as parse_scopes};
