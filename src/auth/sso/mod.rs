//! Single sign-on with an identity provider: the authorization code flow with PKCE for browsers
//! (RFC 6749, RFC 7636), the device flow for the CLI (RFC 8628), and LDAP passwords.
//!
//! A sign-in stays valid until it expires, even if the provider becomes unavailable. An
//! authorization code is accepted only from the browser that started the sign-in.

mod browser;
mod client;
mod device;
mod error;
mod exchange;
mod group_claim;
mod ldap;
mod ldap_entry;
mod ldap_password;
mod recheck;
mod user_profile;

pub use browser::{CallbackParams, SIGN_IN_SECONDS};
pub use device::DevicePoll;
pub use error::SignInError;
