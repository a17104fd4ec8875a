//! Gives the agent's programs the clients that the connection options select.

use crate::agent::connector::Connector;
use crate::cli::connection::Connection;
use crate::client::{Client, Failure};

impl Connector for Connection {
    fn servers(&self) -> Result<Vec<String>, Failure> {
        Connection::servers(self)
    }

    fn client(&self) -> Result<Client, Failure> {
        self.clone().open()
    }

    fn client_for(&self, servers: Vec<String>) -> Result<Client, Failure> {
        let mut connection = self.clone();
        connection.server = servers;
        connection.open()
    }

    fn runtime_http(&self) -> Result<reqwest::Client, Failure> {
        Connection::runtime_http(self)
    }

    fn unpooled_http(&self) -> Result<reqwest::Client, Failure> {
        Connection::unpooled_http(self)
    }
}
