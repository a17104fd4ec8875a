//! Authentication with passwords, random secrets, short-lived tokens, CI tokens and single sign-on.
//! [`Login`] is the entry point. Credentials are checked against the local copy of the replicated
//! state, so a partitioned region keeps authenticating clients.
//!
//! Invariants:
//!
//! - Secrets are compared as hashes, in constant time. They appear in no log, error or response,
//!   except the response that issues them.
//! - An unknown name takes as long to reject as a wrong password.
//! - A revocation applies from the next request, even to tokens that were issued before it.

mod account_name;
pub(crate) mod audit_query;
pub(crate) mod audit_scope;
mod authenticate;
mod bootstrap;
mod ci;
mod ci_keys;
mod ci_sessions;
mod claims;
mod credentials;
mod error;
mod forwarded;
pub(crate) mod installer;
pub(crate) mod issued_token;
mod issuers;
mod jwt;
mod last_used;
mod ldap_outages;
mod login_addresses;
pub(crate) mod login_history;
mod networks;
mod passwords;
mod provider_watch;
mod proxy_conditions;
mod recent_logins;
mod rechecks;
pub(crate) mod request_limit;
mod secret;
mod sessions;
mod signing_key;
mod sso;
mod start;
mod state;
mod throttle;
mod token_cache;
mod tokens;
mod untrusted_proxies;

pub(crate) use bootstrap::{ADMIN, PASSWORD_FILE, PASSWORD_VARIABLE, initial_password};
pub(crate) use ci::USERNAME as CI_USERNAME;
pub use credentials::Credentials;
pub(crate) use error::Denied;
pub(crate) use forwarded::{RequestOrigin, ReverseProxies, Sender};
pub(crate) use issued_token::unverified_claims;
pub(crate) use passwords::verify as verify_password;
pub(crate) use passwords::{hash as hash_password, is_bcrypt, is_imported_hash, pbkdf2_hash};
pub(crate) use secret::{SECRET_PREFIX, new_secret, secret_hash};
pub(crate) use secret::{check_supplied_secret, read_supplied_secret};
pub(crate) use sessions::Session;
pub(crate) use signing_key::new_signing_key;
pub(crate) use sso::{CallbackParams, DevicePoll, SIGN_IN_SECONDS, SignInError};
pub(crate) use start::Parts;
pub(crate) use state::Login;
pub(crate) use tokens::IssuedTokens;

/// Entry points for the fuzz targets.
#[cfg(any(fuzzing, test))]
pub mod fuzzing {
    pub use super::issued_token::fuzzing::claims_of_ci;
    pub use super::jwt::fuzzing::is_token;
}
