//! `roadstead user`: manages user accounts, their passwords, grants and identity provider links.
//!
//! A grant gives permissions on the repositories that match a pattern, as in `acme/*:pull,push`.

use std::io::IsTerminal;
use std::path::PathBuf;

use secrecy::{ExposeSecret, SecretString};

use crate::api::endpoints::{LinkAccount, SetPassword, UnlinkAccount};
use crate::api::types::{NewAccount, NewPassword, ProviderOfAccount};
use crate::cli::accounts::arguments::{GRANTS_HELP, GrantArgs, LimitArgs, NewAccountArgs};
use crate::cli::accounts::htpasswd;
use crate::cli::accounts::session::{Session, new_account, path_segment};
use crate::cli::connection::{Connection, password_from_stdin, prompt_password};
use crate::cli::output::Format;
use crate::client::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a user
    ///
    /// Prompts for the new password unless `--new-password-stdin` is set.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  \
        roadstead user add ann --grant 'acme/*:pull,push'\n  \
        roadstead user add bob --group devs --new-password-stdin < password.txt"))]
    Add {
        /// User name (a-z, A-Z, 0-9 and . _ @ + -)
        name: String,
        #[command(flatten)]
        new: NewAccountArgs,
        /// Add the user to this group (repeatable)
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
        /// Read the new password from stdin (one line; follows the `--password-stdin` line if both are used)
        #[arg(long)]
        new_password_stdin: bool,
    },
    /// Import users and their passwords from another registry's htpasswd file
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  roadstead user import htpasswd --grant 'acme/*:pull,push' --dry-run"))]
    Import {
        /// Path to the htpasswd file
        file: PathBuf,
        #[command(flatten)]
        new: NewAccountArgs,
        /// List the users that would be imported, without creating them
        #[arg(long)]
        dry_run: bool,
    },
    /// Limit a user to networks
    #[command(
        after_help = "Examples:\n  roadstead user limit NAME --from 10.0.0.0/8,2001:db8::/32\n  roadstead user limit NAME --from any"
    )]
    Limit(LimitArgs),
    /// List users and their grants
    List,
    /// Delete a user
    ///
    /// Also deletes the user's access keys. Takes effect immediately in all connected regions.
    Remove {
        /// Name of the user to delete
        name: String,
    },
    /// Change a user's password
    ///
    /// Sessions and short-lived tokens obtained with the old password stop working.
    #[command(after_help = "Examples:\n  \
        roadstead user password ann\n  \
        roadstead user password ann --new-password-stdin < password.txt")]
    Password {
        /// User name
        name: String,
        /// Read the new password from stdin (one line; follows the `--password-stdin` line if both are used)
        #[arg(long)]
        new_password_stdin: bool,
    },
    /// Grant permissions to a user
    ///
    /// Replaces any existing grant for the same pattern.
    #[command(after_help = format!("{GRANTS_HELP}\n\nExamples:\n  roadstead user grant ann 'shared/*:pull' --expires 30d"))]
    Grant(GrantArgs),
    /// Remove a grant from a user
    ///
    /// To delete the user, use `roadstead user remove`.
    #[command(after_help = "Examples:\n  roadstead user ungrant ann 'acme/*'")]
    Ungrant {
        /// User name
        name: String,
        /// Pattern of the grant to remove, for example 'acme/*'
        pattern: String,
    },
    /// Link a user to an identity provider
    ///
    /// The linked person gets the account and all of its permissions. OpenID Connect requires `--subject`.
    /// Without it, the LDAP user with this name is linked.
    #[command(after_help = "Examples:\n  roadstead user link ann corp --subject 248289761001")]
    Link {
        /// User name
        name: String,
        /// Identity provider name
        provider: String,
        /// Link the person with this ID: the `sub` claim, or the LDAP entry's UUID
        #[arg(long, value_name = "ID")]
        subject: Option<String>,
    },
    /// Unlink a user from its identity provider
    Unlink {
        /// User name
        name: String,
    },
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let session = Session::open(connection, format)?;
    match command {
        Command::Add {
            name,
            new,
            groups,
            new_password_stdin,
        } => {
            let password = read_new_password(new_password_stdin)?;
            let rest = NewAccount {
                password: Some(password.expose_secret().to_owned()),
                groups,
                ..NewAccount::default()
            };
            let body = new_account("user", new, rest);
            let message = format!("User {name} was created and can log in to all regions.");
            session.add(&name, body, &message).await
        }
        Command::Import { file, new, dry_run } => {
            htpasswd::import(&session, &file, &new, dry_run).await?;
            format.note_expiry("each imported user", new.expires);
            Ok(())
        }
        Command::Limit(args) => session.limit(args).await,
        Command::List => session.list("user").await,
        Command::Remove { name } => {
            session
                .remove("user", &name, "was deleted and logged out of all sessions")
                .await
        }
        Command::Password {
            name,
            new_password_stdin,
        } => {
            let password = read_new_password(new_password_stdin)?;
            let body = NewPassword {
                password: password.expose_secret().to_owned(),
            };
            let name = path_segment(&name)?;
            let message = format!("Password changed for {name}.");
            session.change(SetPassword { name, body }, &message).await
        }
        Command::Grant(grant) => session.grant_to_account(&grant).await,
        Command::Ungrant { name, pattern } => session.revoke_from_user(&name, &pattern).await,
        Command::Link {
            name,
            provider,
            subject,
        } => {
            let message = match &subject {
                Some(subject) => format!("{name} was linked to subject {subject} of {provider}."),
                None => format!(
                    "The LDAP user {name} of {provider} gets this account at the next login."
                ),
            };
            let name = path_segment(&name)?;
            let body = ProviderOfAccount { provider, subject };
            session.change(LinkAccount { name, body }, &message).await
        }
        Command::Unlink { name } => {
            let name = path_segment(&name)?;
            let message = format!("{name} was unlinked and can now log in only with a password.");
            session.change(UnlinkAccount { name }, &message).await
        }
    }
}

/// Reads a new password from stdin, or prompts for it twice on the terminal.
fn read_new_password(from_stdin: bool) -> Result<SecretString, Failure> {
    if from_stdin {
        return password_from_stdin("the new password");
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::refused(
            "cannot prompt for the new password: stdin is not a terminal",
            "pass the password on stdin with `--new-password-stdin`",
        ));
    }
    let first = prompt_password("New password: ")?;
    let second = prompt_password("Confirm password: ")?;
    if first.expose_secret() == second.expose_secret() {
        Ok(first)
    } else {
        Err(Failure::refused(
            "the passwords do not match",
            "type the same password twice",
        ))
    }
}
