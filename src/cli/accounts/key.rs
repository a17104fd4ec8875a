//! `roadstead access-key`: manages access keys, which authenticate as a user in place of the password.

use crate::api::types::NewAccount;
use crate::cli::accounts::arguments::{GRANTS_HELP, LimitArgs, NewAccountArgs, RotateArgs};
use crate::cli::accounts::session::{Session, new_account};
use crate::cli::connection::Connection;
use crate::cli::output::Format;
use crate::client::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create an access key
    ///
    /// An access key authenticates as its user, in place of the password. The key has all of the user's
    /// permissions unless you limit them with `--grant`. The secret is shown only once.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  \
        roadstead access-key create\n  \
        roadstead access-key create ann-cluster --grant 'acme/*:pull' --docker-config > pull.json"))]
    Create {
        /// Access key name [default: a random name]
        name: Option<String>,
        /// Create the key for this user [default: the current user]
        #[arg(long = "for", visible_alias = "owner", value_name = "USER")]
        owner: Option<String>,
        #[command(flatten)]
        new: NewAccountArgs,
        /// Print the credentials as a Docker config.json for the `--server` addresses, for use with Docker,
        /// Podman or Kubernetes
        #[arg(long)]
        docker_config: bool,
    },
    /// Replace the secret of an access key
    #[command(after_help = "Examples:\n  roadstead access-key rotate ann-cluster --keep-old 24h")]
    Rotate(RotateArgs),
    /// Limit an access key to networks
    #[command(
        after_help = "Examples:\n  roadstead access-key limit NAME --from 10.0.0.0/8,2001:db8::/32\n  roadstead access-key limit NAME --from any"
    )]
    Limit(LimitArgs),
    /// List access keys and their owners
    List,
    /// Delete an access key
    ///
    /// The key stops working immediately in all connected regions. The user that owns it is not affected.
    Remove {
        /// Access key name
        name: String,
    },
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let session = Session::open(connection, format)?;
    match command {
        Command::Create {
            name,
            owner,
            new,
            docker_config,
        } => {
            let name =
                name.unwrap_or_else(|| format!("key-{}", hex::encode(rand::random::<[u8; 6]>())));
            let rest = NewAccount {
                owner,
                ..NewAccount::default()
            };
            let body = new_account("key", new, rest);
            session.add_with_secret(&name, body, docker_config).await
        }
        Command::Rotate(rotate) => session.rotate("key", &rotate).await,
        Command::Limit(args) => session.limit(args).await,
        Command::List => session.list("key").await,
        Command::Remove { name } => {
            session
                .remove("key", &name, "was deleted and can no longer be used")
                .await
        }
    }
}
