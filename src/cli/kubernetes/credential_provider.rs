//! `roadstead credential-provider`: the kubelet's image credential provider, and the commands that set
//! it up or replace it.

use crate::agent::host::Host;
use crate::agent::{credential_provider, pull_secrets};
use crate::cli::connection::Connection;
use crate::cli::kubernetes::{install, setup};
use crate::cli::output::{self, Format};
use crate::client::Failure;
use crate::model::validation::check_name;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    /// Return credentials for images on this host (repeatable). List only hosts of this registry
    #[arg(long = "host", value_name = "HOST", required = true)]
    hosts: Vec<Host>,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Print the kubelet configuration, the RBAC rule and the CI identities for a cluster
    #[command(
        after_help = "Examples:\n  roadstead credential-provider setup prod --host registry.example.com \\\n    \
        --issuer https://oidc.example.com --parent apps"
    )]
    Setup(setup::Args),
    /// Install the provider and containerd's hosts.toml on this node
    ///
    /// Does not change or restart the kubelet. A hosts.toml from another source is left alone.
    #[command(
        after_help = "Examples:\n  roadstead credential-provider install --bin-dir /var/lib/kubelet/credential-provider \\\n    \
        --hosts-dir /etc/containerd/certs.d --host registry.example.com \\\n    --server https://r1.example.com,https://r2.example.com"
    )]
    Install(install::Args),
    /// Refresh the pull secret `roadstead-pull` of namespaces, for nodes without the provider
    ///
    /// Runs in a Pod of the agent chart. The password is a token of the service account `roadstead-pull`.
    #[command(
        after_help = "Examples:\n  roadstead credential-provider refresh --namespace shop --host registry.example.com"
    )]
    Refresh(RefreshArgs),
}

#[derive(Debug, clap::Args)]
struct RefreshArgs {
    /// Refresh the secret of these namespaces (comma-separated)
    #[arg(long, required = true, value_delimiter = ',', value_name = "NAME", value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    namespace: Vec<String>,
    /// Use the secret for this host (repeatable). The first is the audience of the tokens
    #[arg(long = "host", value_name = "HOST", required = true)]
    hosts: Vec<Host>,
}

pub async fn run(args: Args, connection: Connection, format: Format) -> Result<(), Failure> {
    match args.command {
        Some(Command::Setup(args)) => setup::run(&args, format),
        Some(Command::Install(args)) => install::run(args, &connection).await,
        Some(Command::Refresh(RefreshArgs { namespace, hosts })) => {
            pull_secrets::run(connection.open()?, &hosts, &namespace).await?;
            output::print(&format!("refreshed {} secret(s)\n", namespace.len()))
        }
        None => output::json(&credential_provider::run(&args.hosts, std::io::stdin())?),
    }
}
