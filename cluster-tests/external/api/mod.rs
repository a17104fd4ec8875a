//! The registry API, as the OCI conformance suite and skopeo use it.

mod conformance;
mod push_pull;
