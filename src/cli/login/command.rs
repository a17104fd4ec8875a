//! `roadstead login`, `logout` and `whoami`: manage the stored credentials and show the account
//! that they belong to.

use std::io::IsTerminal;

use crate::api::types::{Grant, WhoAmI};
use crate::cli::connection::{Connection, DefaultCluster, docker_config, prompt_password};
use crate::cli::login::credentials::{store_credentials, who_am_i};
use crate::cli::login::{device_flow, remember};
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Credential, Failure};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  roadstead login registry.example.com -u ann
  roadstead login registry.example.com -u ci --password-stdin --remember < secret.txt
  roadstead login registry.example.com --provider corp")]
pub struct Args {
    #[command(flatten)]
    host: HostArg,
    /// Log in through this identity provider, using a browser on any machine. To list the providers, request
    /// /api/v1/sign-in from the registry
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Make this the default cluster, with its regional addresses and `--cacert`. On a terminal, the command
    /// offers this
    #[arg(long)]
    remember: bool,
}

#[derive(Debug, clap::Args)]
pub struct HostArg {
    /// Registry address, as for `--server`
    #[arg(value_delimiter = ',', num_args = 1, action = clap::ArgAction::Set)]
    host: Vec<String>,
}

impl HostArg {
    /// Points `connection` to the host, and returns the addresses whose credentials are stored.
    fn select(self, connection: &mut Connection) -> Result<Vec<String>, Failure> {
        if !self.host.is_empty() {
            let from_environment = std::env::var("ROADSTEAD_SERVER").unwrap_or_default();
            if connection.server.join(",") != from_environment {
                return Err(Failure::refused(
                    "both HOST and `--server` are given",
                    "pass only one of them",
                ));
            }
            connection.server = self.host;
        }
        match connection.default_cluster() {
            Some(default) if connection.server.is_empty() => Ok(default.servers),
            _ => connection.servers(),
        }
    }
}

/// Verifies the credentials with the server, then stores them in the Docker configuration.
pub async fn login(args: Args, mut connection: Connection, format: Format) -> Result<(), Failure> {
    if connection.data_dir.is_some() {
        return Err(Failure::refused(
            "cannot log in with `--data-dir`: local access needs no credentials",
            "use `--server URL` instead, or run commands with `--data-dir` without logging in",
        ));
    }
    let servers = args.host.select(&mut connection)?;
    let client = match args.provider {
        Some(provider) => {
            device_flow::sign_in(&provider, connection.clone(), &servers, format).await?
        }
        None => with_password(&connection, &servers, format).await?,
    };
    remember::after_login(&connection, &client, servers.clone(), args.remember, format).await?;
    if let Some(reason) = connection.login_overridden_by(&servers) {
        output::eprint(&format!("warning: {reason}\n"));
    }
    Ok(())
}

/// Logs in with a name and a password, and returns a client that uses them.
async fn with_password(
    connection: &Connection,
    servers: &[String],
    format: Format,
) -> Result<Client, Failure> {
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
    let identity = who_am_i(client.clone()).await?;
    store_credentials(servers, &name, &secret, &identity, format)?;
    Ok(client)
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

/// Removes the stored credentials for each server, and forgets the default cluster if one of them belongs to it.
pub fn logout(host: HostArg, mut connection: Connection) -> Result<(), Failure> {
    let mut servers = host.select(&mut connection)?;
    let default = DefaultCluster::load().ok().flatten();
    // Docker stores a credential by its host, whatever the scheme.
    let is_named = |url: &String| {
        servers
            .iter()
            .any(|it| docker_config::host(it) == docker_config::host(url))
    };
    let default = default.filter(|cluster| {
        cluster
            .servers
            .iter()
            .chain(&cluster.published)
            .any(is_named)
    });
    // That login also serves the cluster's other addresses.
    for server in default.iter().flat_map(|it| &it.servers) {
        if !servers
            .iter()
            .any(|it| docker_config::host(it) == docker_config::host(server))
        {
            servers.push(server.clone());
        }
    }
    for server in servers {
        output::print(&if docker_config::erase(&server)? {
            format!("Removed the credentials for {server}.\n")
        } else {
            format!("No credentials are stored for {server}.\n")
        })?;
    }
    if let Some(default) = default {
        DefaultCluster::forget()?;
        output::print(&format!(
            "{} is no longer the default cluster.\n",
            default.servers[0]
        ))?;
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

/// The output of `whoami`.
#[derive(serde::Serialize)]
struct Identity {
    #[serde(flatten)]
    identity: WhoAmI,
    cluster: String,
}

pub async fn whoami(connection: Connection, format: Format) -> Result<(), Failure> {
    let client = connection.open()?;
    let cluster = client.cluster().to_owned();
    let identity = who_am_i(client).await?;
    format.show(&Identity { identity, cluster }, render)
}

fn render(Identity { identity, cluster }: &Identity) -> String {
    let row = |label: &str, text: String, fallback: &str| {
        let text = if text.is_empty() { fallback } else { &text };
        vec![label.to_owned(), text.to_owned()]
    };
    let kind = identity.kind.clone().unwrap_or_default();
    let rows = vec![
        row("cluster", cluster.clone(), "-"),
        row("kind", kind, "no account"),
        row("permissions", grants(&identity.permissions), "-"),
        row("grants", grants(&identity.grants), "no direct grants"),
        row("groups", identity.groups.join(" "), "none"),
        row("administers", identity.administers.join(" "), "none"),
    ];
    output::table(&["name", &identity.name], rows)
}
