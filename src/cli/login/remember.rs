//! Makes the cluster of a login the default for later commands.

use crate::api::endpoints::ListAddresses;
use crate::api::types::RegistryAddresses;
use crate::cli::connection::{Connection, DefaultCluster, with_addresses};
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
    let earlier = DefaultCluster {
        servers,
        ca: connection.ca()?,
        ..earlier.unwrap_or_default()
    };
    let (found, missing) = match client.send(ListAddresses {}).await {
        Ok(found) if found.unreachable.is_empty() => (found, None),
        Ok(found) => {
            let reason = format!("{} did not respond", found.unreachable.join(", "));
            (found, Some(reason))
        }
        Err(failure) => {
            let unchanged = RegistryAddresses {
                urls: earlier.published.iter().cloned().collect(),
                regions: earlier.regions.clone(),
                ..RegistryAddresses::default()
            };
            (unchanged, Some(failure.message().to_owned()))
        }
    };
    if let Some(reason) = missing {
        output::eprint(&format!(
            "warning: some regional addresses may be missing ({reason}); `roadstead status` adds them later\n"
        ));
    }
    let cluster = with_addresses(&earlier, &found, &earlier.servers[0]);
    cluster.store()?;
    if format == Format::Table {
        output::print(&format!(
            "Commands now use {}, unless `--server`, ROADSTEAD_SERVER or `--data-dir` is set.\n",
            cluster.addresses().join(", ")
        ))?;
    }
    Ok(())
}
