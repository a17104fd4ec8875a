//! Authentication against real directories, identity providers and proxies.

mod ci_sessions;
mod keycloak;
mod ldap;
mod networks;
mod proxied;
