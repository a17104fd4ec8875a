//! `roadstead credential-provider install`: writes the provider and containerd's `hosts.toml` to a
//! node.

use std::path::PathBuf;

use crate::agent::host::Host;
use crate::agent::installer::{self, Installation};
use crate::cli::connection::Connection;
use crate::client::Failure;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("directories").required(true).multiple(true))]
pub struct Args {
    /// Copy this program to the kubelet's directory of credential providers
    #[arg(long, group = "directories", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Write hosts.toml files to containerd's `config_path`
    #[arg(long, group = "directories", value_name = "DIR", requires = "hosts")]
    hosts_dir: Option<PathBuf>,
    /// Send pulls from this host to the `--server` addresses, in their order (repeatable)
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<Host>,
    /// Never fall back to this `--host`, which would bypass the pull policies (repeatable)
    #[arg(long, value_name = "HOST")]
    enforce: Vec<Host>,
    /// Inside the agent chart's Pod, log in to the `--server` addresses for pulls from this `--host`, with a
    /// token of the Pod's service account. The first `--host` is its audience (repeatable)
    #[arg(long, value_name = "HOST", requires_all = ["watch", "hosts_dir"])]
    log_in: Vec<Host>,
    /// Try this peer-to-peer mirror first, for content but not for tags
    #[arg(long, value_name = "URL")]
    peer_mirror: Option<reqwest::Url>,
    /// Keep running: move failed `--server` addresses to the end, and restore changed or deleted files
    #[arg(long)]
    watch: bool,
    /// Remove the installed files instead
    #[arg(long)]
    remove: bool,
    /// With `--remove`, delete the provider unless this credential provider configuration names it
    #[arg(long, requires = "remove", value_name = "FILE")]
    kubelet_config: Option<PathBuf>,
}

pub async fn run(args: Args, connection: &Connection) -> Result<(), Failure> {
    if !args.remove && args.hosts_dir.is_some() && connection.server.is_empty() {
        let next_step = "list them in failover order with `--server URL,URL`";
        return Err(Failure::refused(
            "`--hosts-dir` needs the addresses of the regions",
            next_step,
        ));
    }
    if let Some(host) = args.enforce.iter().find(|host| !args.hosts.contains(host)) {
        return Err(Failure::refused(
            format!("`--enforce {host}` names no `--host`"),
            "spell both alike",
        ));
    }
    let installation = Installation {
        bin_dir: args.bin_dir,
        hosts_dir: args.hosts_dir,
        hosts: args.hosts,
        enforce: args.enforce,
        log_in: args.log_in,
        peer_mirror: args.peer_mirror,
        ca_file: connection.cacert.clone(),
        watch: args.watch,
    };
    if args.remove {
        installer::uninstall(&installation, args.kubelet_config.as_deref()).await
    } else {
        installer::install(&installation, connection).await
    }
}
