//! `roadstead login`, `logout` and `whoami`: manage the stored credentials and show the account
//! that they belong to.

use std::io::IsTerminal;

use crate::api::types::{Grant, WhoAmI};
use crate::cli::connection::{Connection, Credential, docker_config, prompt_password};
use crate::cli::login::credentials::{store_credentials, who_am_i};
use crate::cli::login::device_flow;
use crate::cli::output::{Failure, Format};
use crate::cli::{input, output};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  roadstead login --server registry.example.com --user ann
  roadstead login --server registry.example.com --user ci --password-stdin < secret.txt
  roadstead login --server registry.example.com --provider corp")]
pub struct Args {
    /// Log in through this identity provider, using a browser on any machine. To list the providers, request
    /// /api/v1/sign-in from the registry
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
}

/// Verifies the credentials with the server, then stores them in the Docker configuration.
pub async fn login(args: Args, connection: Connection, format: Format) -> Result<(), Failure> {
    if connection.data_dir.is_some() {
        return Err(Failure::refused(
            "cannot log in with `--data-dir`: local access needs no credentials",
            "use `--server URL` instead, or run commands with `--data-dir` without logging in",
        ));
    }
    let servers = connection.servers()?;
    if let Some(provider) = args.provider {
        return device_flow::sign_in(&provider, connection, &servers, format).await;
    }
    let (name, secret) = match connection.credential()? {
        Credential::User { name, password } => (name, password),
        Credential::Token(_) => {
            return Err(Failure::refused(
                "cannot store a token without its account name",
                "use `--user NAME` and enter the token as the password",
            ));
        }
        Credential::None => {
            let name = prompt_username()?;
            let secret = prompt_password("Password: ")?;
            (name, secret)
        }
    };
    let client = connection.open_as(Credential::User {
        name: name.clone(),
        password: secret.clone(),
    })?;
    let identity = who_am_i(client).await?;
    store_credentials(&servers, &name, &secret, &identity, format)
}

fn prompt_username() -> Result<String, Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::refused(
            "a username is required, but stdin is not a terminal",
            "specify the account with `--user NAME`",
        ));
    }
    output::eprint("Username: ");
    Ok(input::read_line("the username")?.trim().to_owned())
}

/// Removes the stored credentials for each server.
pub fn logout(connection: &Connection) -> Result<(), Failure> {
    for server in connection.servers()? {
        output::print(&if docker_config::erase(&server)? {
            format!("Removed the credentials for {server}.\n")
        } else {
            format!("No credentials are stored for {server}.\n")
        })?;
    }
    Ok(())
}

/// Formats grants as a space-separated list of `PATTERN:RIGHTS`, each with its expiry, if any.
pub fn grants(grants: &[Grant]) -> String {
    let format_grant = |grant: &Grant| {
        let text = format!("{}:{}", grant.pattern, grant.rights.join(","));
        match grant.expires_at_ms {
            Some(at) => format!("{text} (until {})", output::time(at)),
            None => text,
        }
    };
    let grants: Vec<String> = grants.iter().map(format_grant).collect();
    grants.join(" ")
}

pub async fn whoami(connection: Connection, format: Format) -> Result<(), Failure> {
    let identity = who_am_i(connection.open()?).await?;
    format.show(&identity, render)
}

fn render(identity: &WhoAmI) -> String {
    let row = |label: &str, text: String, fallback: &str| {
        let text = if text.is_empty() { fallback } else { &text };
        vec![label.to_owned(), text.to_owned()]
    };
    let kind = identity.kind.clone().unwrap_or_default();
    let rows = vec![
        row("kind", kind, "no account"),
        row("permissions", grants(&identity.permissions), "-"),
        row("grants", grants(&identity.grants), "no direct grants"),
        row("groups", identity.groups.join(" "), "none"),
        row("administers", identity.administers.join(" "), "none"),
    ];
    output::table(&["name", &identity.name], rows)
}
