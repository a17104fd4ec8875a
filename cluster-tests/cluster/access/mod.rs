//! Authentication and authorization: route permissions, revocation, forged tokens, password
//! guessing, single sign-on, tenant isolation and secret leaks.

mod accounts;
mod bucket_errors;
mod ci;
mod clocks;
mod cves;
mod delegation;
mod effects;
mod encryption;
mod expiries;
mod forged;
mod guessing;
mod hidden;
mod isolation;
mod networks;
mod node_defaults;
mod oidc;
mod push_only;
mod reports;
mod revoked;
mod route_permissions;
mod secrets;
mod service_accounts;
mod sessions;
mod sso;
mod tenants;

use crate::harness::admin::{call, expect_ok, set_visibility};
