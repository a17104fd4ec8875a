//! Blob uploads from clients: resumable sessions, and forwarding to the node that owns a session.

pub(super) mod forward;
mod known;
mod limits;
pub(super) mod service;
#[cfg(test)]
pub(super) mod service_tests;
mod session;
pub(super) mod table;
#[cfg(test)]
mod tests;
