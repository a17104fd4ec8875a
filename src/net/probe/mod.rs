//! The client probe, which tests whether a registry's address works for a client.
//!
//! A caller chooses how far to go in the list of [`Step`]s, and gets a [`ProbeFailure`] from each:
//!
//! - [`connect`] and [`UrlChecker`] connect, and identify the server.
//! - [`Probe`] continues with the login, a manifest and a layer.
//! - `client::round_trip` pushes an image and pulls it again.

mod connect;
mod failure;
mod pull;
mod url_checker;

pub(crate) use connect::{Identity, connect, region_of};
pub(crate) use failure::{Cause, ProbeFailure, Step};
pub(crate) use pull::Probe;
pub(crate) use url_checker::{URL_TIMEOUT, UrlChecker};
