//! The client of a bucket, its credentials and its health.

pub(super) mod backend;
pub(super) mod bucket;
#[cfg(test)]
pub(super) mod bucket_tests;
pub(super) mod conditional;
#[cfg(test)]
mod conditional_tests;
pub(super) mod connect;
#[cfg(test)]
mod connect_tests;
mod connector;
pub(super) mod credentials;
mod echo_filter;
mod failure_domain;
pub(super) mod health;
#[cfg(test)]
mod health_tests;
mod marker_object;
pub(super) mod probe;
mod proxy_rule;
mod redirects;
mod renewal;
pub(super) mod store_error;
pub(super) mod verify;
pub(super) mod writes;
