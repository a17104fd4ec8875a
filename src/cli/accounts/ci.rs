//! `roadstead ci`: manages CI identities, which let CI jobs log in with their own OIDC tokens.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use crate::api::types::{Ci, NewAccount};
use crate::cli::accounts::arguments::{GRANTS_HELP, LimitArgs, NewAccountArgs};
use crate::cli::accounts::session::{Session, new_account};
use crate::cli::connection::Connection;
use crate::cli::input;
use crate::cli::output::{self, Format};
use crate::client::Failure;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a CI identity
    ///
    /// Grants permissions to CI jobs whose OpenID Connect (OIDC) token matches the issuer, audience and
    /// claims. A job logs in as user `oidc` with its token as the password. No secret is stored.
    #[command(after_help = format!("{GRANTS_HELP}\n  pull-namespace\n              For a Kubernetes service account: with apps/*, pull from apps/NAMESPACE/*\n\nExamples:\n  roadstead ci add forge --issuer https://ci.example.com --audience registry.example.com \\\n    \
        --claim repository=acme/app --session 1h --grant 'acme/app:pull,push'"))]
    Add {
        /// CI identity name (a-z, A-Z, 0-9 and . _ @ + -)
        name: String,
        /// Require this issuer in the token's `iss` claim
        #[arg(long, value_name = "URL")]
        issuer: String,
        /// Require this audience in the token's `aud` claim
        #[arg(long)]
        audience: String,
        /// Require this claim in the token; * matches any text (repeatable; all claims must match)
        #[arg(long = "claim", value_name = "NAME=VALUE", required = true)]
        claims: Vec<String>,
        /// Read the issuer's keys from a JSON Web Key Set file, if they cannot be fetched from the issuer
        #[arg(long, value_name = "FILE")]
        jwks: Option<PathBuf>,
        /// Keep a login valid for this long even if its CI token expires, for example 1h (at most 6h)
        #[arg(long, value_name = "TIME", value_parser = output::duration)]
        session: Option<Duration>,
        #[command(flatten)]
        new: NewAccountArgs,
    },
    /// Limit a CI identity to networks
    #[command(
        after_help = "Examples:\n  roadstead ci limit NAME --from 10.0.0.0/8,2001:db8::/32\n  roadstead ci limit NAME --from any"
    )]
    Limit(LimitArgs),
    /// List CI identities
    List,
    /// Delete a CI identity
    Remove {
        /// CI identity name
        name: String,
    },
}

pub async fn run(command: Command, connection: Connection, format: Format) -> Result<(), Failure> {
    let session = Session::open(connection, format)?;
    match command {
        Command::Add {
            name,
            issuer,
            audience,
            claims,
            jwks,
            session: length,
            new,
        } => {
            let jwks = input::read_optional_file(jwks.as_deref())?;
            if jwks.as_ref().is_some_and(|text| text.trim().is_empty()) {
                let next_step = "write the issuer's JSON Web Key Set to it, or omit `--jwks`";
                return Err(Failure::refused("the `--jwks` file is empty", next_step));
            }
            let ci = Ci {
                issuer,
                audience,
                claims: parse_claims(&claims)?,
                jwks,
            };
            let rest = NewAccount {
                ci: Some(ci),
                ..NewAccount::default()
            };
            let mut body = new_account("ci", new, rest);
            body.session_seconds = length.map(|length| length.as_secs());
            let message = format!(
                "Jobs of {name} can now log in as user oidc with their token as the password."
            );
            session.add(&name, body, &message).await
        }
        Command::Limit(args) => session.limit(args).await,
        Command::List => session.list("ci").await,
        Command::Remove { name } => session.remove("ci", &name, "is no longer trusted").await,
    }
}

/// Parses `--claim NAME=VALUE` arguments. Fails if a name appears more than once.
pub fn parse_claims(args: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    let mut claims = BTreeMap::new();
    for arg in args {
        let Some((name, value)) = arg.split_once('=') else {
            let next_step = "use the form `--claim repository=acme/app`";
            return Err(Failure::refused(
                format!("invalid claim {arg:?}: expected NAME=VALUE"),
                next_step,
            ));
        };
        if claims.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Failure::refused(
                format!("claim {name} is specified more than once"),
                "specify each claim only once",
            ));
        }
    }
    Ok(claims)
}
