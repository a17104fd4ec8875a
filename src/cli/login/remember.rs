//! Makes the cluster of a login the default for later commands.

use crate::api::endpoints::ListAddresses;
use crate::cli::connection::{
    Connection, DefaultCluster, docker_config, is_loopback, normalize_server_url,
};
use crate::cli::output::{self, Format};
use crate::client::{Client, Failure};

/// Remembers the cluster at `servers` if the user `has_chosen` so, or agrees on a terminal. Updates
/// the addresses if it already is the default.
pub async fn after_login(
    connection: &Connection,
    client: &Client,
    servers: Vec<String>,
    has_chosen: bool,
    format: Format,
) -> Result<(), Failure> {
    let earlier = connection.default_cluster();
    let is_default = earlier.as_ref().is_some_and(|it| it.servers == servers);
    let may_ask = earlier.is_none() && format == Format::Table && output::is_interactive();
    let question = format!(
        "Make {} the default cluster of this command line?",
        servers[0]
    );
    if !(has_chosen || is_default || may_ask && output::offer(&question)?) {
        return Ok(());
    }
    let ca = connection.ca()?;
    let (mut published, missing) = match client.send(ListAddresses {}).await {
        Ok(found) if found.unreachable.is_empty() => (found.urls, None),
        Ok(found) => (
            found.urls,
            Some(format!("{} did not respond", found.unreachable.join(", "))),
        ),
        Err(failure) => (Default::default(), Some(failure.message().to_owned())),
    };
    if let Some(reason) = missing {
        published.extend(earlier.into_iter().flat_map(|it| it.published));
        output::eprint(&format!(
            "warning: some regional addresses may be missing ({reason}); log in again later to add them\n"
        ));
    }
    let published = published.iter().flat_map(|url| normalize_server_url(url));
    let published = published
        .filter(|url| !servers.contains(url) && is_safe(url, &servers[0]))
        .collect();
    let cluster = DefaultCluster {
        servers,
        published,
        ca,
    };
    cluster.store()?;
    if format == Format::Table {
        output::print(&format!(
            "Commands now use {}, unless `--server`, ROADSTEAD_SERVER or `--data-dir` is set.\n",
            cluster.addresses().join(", ")
        ))?;
    }
    Ok(())
}

/// Returns whether the credential of a login at `server` may go to the published `url`. A remote
/// cluster's loopback address would lead to this machine.
fn is_safe(url: &str, server: &str) -> bool {
    let is_local = |url: &str| is_loopback(docker_config::host(url));
    (url.starts_with("https:") || server.starts_with("http:") && is_local(url) == is_local(server))
        && (is_local(server) || !is_local(url))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_go_to_no_less_secure_address() {
        for (server, url, expected) in [
            ("https://a.example", "https://r1.example", true),
            ("https://a.example", "http://r1.example", false),
            ("https://a.example", "https://127.0.0.1:5000", false),
            ("http://a.example", "http://r1.example", true),
            ("http://a.example", "http://localhost:5000", false),
            ("http://127.0.0.1:5000", "http://127.0.0.1:5001", true),
            ("http://127.0.0.1:5000", "http://10.0.0.1:5000", false),
            ("http://127.0.0.1:5000", "https://r1.example", true),
        ] {
            assert_eq!(is_safe(url, server), expected, "{server} {url}");
        }
    }
}
