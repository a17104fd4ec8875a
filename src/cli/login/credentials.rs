//! Verifies credentials, and stores them in the Docker configuration, where Docker and Podman also
//! read them.

use std::time::Duration;

use secrecy::SecretString;

use crate::api::endpoints::GetWhoAmI;
use crate::api::types::WhoAmI;
use crate::cli::connection::docker_config;
use crate::cli::output::Format;
use crate::client::{Client, Failure};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the account that the client's credentials belong to.
pub async fn who_am_i(client: Client) -> Result<WhoAmI, Failure> {
    client
        .with_timeout(REQUEST_TIMEOUT)
        .send(GetWhoAmI {})
        .await
}

/// Stores the credentials for each server, and prints a confirmation. An empty `name` stores
/// `secret` as an identity token.
pub fn store_credentials(
    servers: &[String],
    name: &str,
    secret: &SecretString,
    identity: &WhoAmI,
    format: Format,
) -> Result<(), Failure> {
    let mut location = String::new();
    for server in servers {
        location = docker_config::store(server, name, secret)?;
    }
    format.show(identity, |identity| {
        format!(
            "Logged in to {} as {}. The credentials are stored {location} and shared with docker, podman and other clients.\n",
            servers.join(", "),
            identity.name
        )
    })
}
