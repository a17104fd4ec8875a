//! The *first fill*: a region that joins without its blobs fetches a fixed set of important images
//! first, and fails the load balancer's health checks until it has them.

mod fetch;
pub(in crate::registry) mod record;
pub(in crate::registry) mod wait;
mod watch;
