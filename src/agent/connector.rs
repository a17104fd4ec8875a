//! The source of the clients with which the agent's programs reach the registry.
//!
//! The command line decides on the addresses, the credentials and the trusted CAs. The programs
//! build clients repeatedly, because each of their checks must open new connections.

use crate::client::{Client, Failure};

pub trait Connector {
    /// Returns the URLs of the regions, in failover order.
    fn servers(&self) -> Result<Vec<String>, Failure>;

    /// Builds a client of the admin API for the configured servers.
    fn client(&self) -> Result<Client, Failure>;

    /// Builds a client of the admin API that sends the same credentials to other `servers`.
    fn client_for(&self, servers: Vec<String>) -> Result<Client, Failure>;

    /// Builds an HTTP client that trusts the same CAs as a container runtime.
    fn runtime_http(&self) -> Result<reqwest::Client, Failure>;

    /// Builds an HTTP client that opens a new connection for each request.
    fn unpooled_http(&self) -> Result<reqwest::Client, Failure>;
}
