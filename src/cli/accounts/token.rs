//! `roadstead robot`: manages robot accounts, which authenticate with a generated secret.

use std::time::Duration;

use crate::api::endpoints::ExtendAccount;
use crate::api::types::{ConsentQuery, NewExpiry};
use crate::cli::accounts::arguments::{
    GRANTS_HELP, GrantArgs, LimitArgs, NewAccountArgs, RotateArgs,
};
use crate::cli::accounts::session::{Grantee, Session, new_account, path_segment};
use crate::cli::connection::Connection;
use crate::cli::output::{self, Format};
use crate::client::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a robot account
    ///
    /// The account gets a random secret, which is shown only once.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  \
        roadstead robot create ci --grant 'acme/*:pull,push' --expires 90d\n  \
        roadstead robot create cluster-7 --grant 'acme/*:pull' --docker-config > pull.json"))]
    Create {
        /// Robot account name (a-z, A-Z, 0-9 and . _ @ + -)
        name: String,
        #[command(flatten)]
        new: NewAccountArgs,
        /// Print the credentials as a Docker config.json for the `--server` addresses, for use with Docker,
        /// Podman or Kubernetes
        #[arg(long)]
        docker_config: bool,
    },
    /// Replace the secret of a robot account
    #[command(after_help = "Examples:\n  roadstead robot rotate ci --keep-old 24h --expires 90d")]
    Rotate(RotateArgs),
    /// Postpone the expiry of a robot account, and keep its secret
    #[command(after_help = "Examples:\n  roadstead robot extend ci --expires 90d")]
    Extend {
        /// Robot account name
        name: String,
        /// Set the time from now until expiry, for example 90d
        #[arg(long, value_name = "TIME", value_parser = output::duration)]
        expires: Duration,
        /// Also extend a robot account whose secret came from a prefix administrator
        #[arg(long)]
        consent: bool,
    },
    /// Limit a robot account to networks
    #[command(
        after_help = "Examples:\n  roadstead robot limit NAME --from 10.0.0.0/8,2001:db8::/32\n  roadstead robot limit NAME --from any"
    )]
    Limit(LimitArgs),
    /// List robot accounts with their grants and last use
    List,
    /// Delete a robot account
    ///
    /// The account's secret stops working immediately in all connected regions. To remove only a grant, use `roadstead
    /// robot ungrant`.
    #[command(after_help = "Examples:\n  roadstead robot remove ci")]
    Remove {
        /// Name of the robot account to delete
        name: String,
    },
    /// Grant permissions to a robot account or CI identity
    ///
    /// Replaces any existing grant for the same pattern.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  roadstead robot grant ci 'shared/*:pull'"))]
    Grant(GrantArgs),
    /// Remove a grant from a robot account
    ///
    /// To delete the account, use `roadstead robot remove`.
    #[command(after_help = "Examples:\n  roadstead robot ungrant ci 'shared/*'")]
    Ungrant {
        /// Robot account name
        name: String,
        /// Pattern of the grant to remove, for example 'acme/*'
        pattern: String,
    },
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let session = Session::open(connection, format)?;
    match command {
        Command::Create {
            name,
            new,
            docker_config,
        } => {
            let body = new_account("token", new, Default::default());
            session.add_with_secret(&name, body, docker_config).await
        }
        Command::Rotate(rotate) => session.rotate("token", &rotate).await,
        Command::Extend {
            name,
            expires,
            consent,
        } => {
            let name = path_segment(&name)?;
            let expires_in_seconds = expires.as_secs();
            let left = output::approximate_duration(expires_in_seconds);
            let message = format!(
                "{name} now expires in {left}, at {}.",
                output::date_after(expires)
            );
            let query = ConsentQuery { consent };
            let body = NewExpiry { expires_in_seconds };
            session
                .change(ExtendAccount { name, query, body }, &message)
                .await
        }
        Command::Limit(args) => session.limit(args).await,
        Command::List => session.list("token").await,
        Command::Remove { name } => {
            let message = match name.as_str() {
                "installer" => {
                    "was deleted and can no longer be used. If cluster.admin_token_file is set, remove that setting or replace the secret in the file"
                }
                _ => "was deleted and can no longer be used",
            };
            session.remove("token", &name, message).await
        }
        Command::Grant(grant) => session.grant_to_account(&grant).await,
        Command::Ungrant { name, pattern } => {
            session.revoke(Grantee::Account, &name, &pattern).await
        }
    }
}
