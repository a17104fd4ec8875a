//! Authentication against real directories, identity providers and proxies.

mod keycloak;
mod ldap;
mod networks;
mod proxied;
