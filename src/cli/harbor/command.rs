//! The main `roadstead harbor` command: reads Harbor's configuration, shows the migration plan and
//! applies it after confirmation.
//!
//! Each step of the plan names an item (`what`) and its new value (`to`). Only steps in the state
//! `new` are applied.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::json;

use crate::api::endpoints::{
    CreateAccount, CreateGroup, ListAccounts, ListGroups, ListPolicies, SetPolicy,
};
use crate::api::types::{GrantOf, NewAccount, NewGroup, PolicyValues};
use crate::cli::connection::{RemoteRegistryArgs, normalize_server_url};
use crate::cli::harbor::client::HarborClient;
use crate::cli::harbor::replicate::ReplicateArgs;
use crate::cli::harbor::replication;
use crate::cli::harbor::secrets;
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Failure, Progress};
use crate::transfer::translate::harbor_plan::{Change, Step, steps};
use crate::util::clock::wall_ms;

const AFTER_HELP: &str = "\
Examples:
  roadstead harbor harbor.example.com --registry-user admin --secrets secrets.csv --dry-run
  roadstead harbor harbor.example.com --registry-user admin --secrets secrets.csv

Harbor's API does not expose passwords or robot account secrets. To keep existing logins and pull
secrets working, export them from Harbor's database and pass the file to `--secrets`:

  psql --csv registry > secrets.csv -c \"
    select username as name, password as hash, salt, password_version as version
    from harbor_user where password <> ''
    union all select name, secret, salt, 'sha256' from robot\"";

#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Address of the Harbor server, for example harbor.example.com
    #[arg(required = true)]
    address: Option<String>,
    /// Import password hashes and robot account secrets from a CSV export of Harbor's database
    #[arg(long, value_name = "FILE")]
    secrets: Option<PathBuf>,
    /// Show the planned changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    login: RemoteRegistryArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run Harbor's replication policies on this cluster
    ///
    /// This cluster takes Harbor's place as the source or target. Each policy runs once, unless you pass `--scheduled`.
    Replicate(ReplicateArgs),
}

pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    if let Some(Command::Replicate(replicate)) = args.command {
        return replicate.run(client, format).await;
    }
    let secrets = match &args.secrets {
        None => BTreeMap::new(),
        Some(file) => secrets::parse(&input::read_file(file)?).map_err(|reason| {
            let next_step = "create the file with the query shown in `roadstead harbor --help`";
            Failure::refused(format!("{}: {reason}", file.display()), next_step)
        })?,
    };
    let harbor = HarborClient::new(
        &normalize_server_url(&args.address.unwrap_or_default())?,
        &args.login,
    )?;
    let mut progress = Progress::new("harbor");
    let snapshot = harbor.snapshot(|project| progress.update(project)).await;
    progress.finish();
    let mut steps = steps(&snapshot?, &secrets, wall_ms() / 1000, replication::command);
    skip_existing(&client, &mut steps).await?;
    if args.dry_run || format == Format::Table {
        format.show(&steps, |steps| render(steps))?;
    }
    if args.dry_run
        || !output::confirm(
            client.cluster(),
            "Apply the changes marked \"new\"?",
            args.yes,
        )?
    {
        return Ok(());
    }
    let mut failed: Vec<Change> = Vec::new();
    for step in steps.iter_mut().filter(|step| step.state == "new") {
        // Without its exceptions, a retention policy would delete tags that Harbor keeps.
        if failed
            .iter()
            .any(|change| change.is_exception_to(&step.change))
        {
            step.state =
                "not set: failed to set the retention policy of a nested prefix".to_owned();
            failed.push(step.change.clone());
            continue;
        }
        step.state = match apply_change(&client, &step.change).await {
            Ok(()) => "set".to_owned(),
            Err(failure) => {
                failed.push(step.change.clone());
                format!("not set: {}", failure.body().error.message)
            }
        };
    }
    format.show(&steps, |steps| render(steps))?;
    match failed.len() {
        0 => Ok(()),
        failed => Err(Failure::other(
            format!("failed to apply {failed} change(s)"),
            "fix the errors and run the command again; existing accounts, groups and policies are not changed",
        )),
    }
}

/// Marks the steps whose account, group or policy already exists, so that local changes are kept.
async fn skip_existing(client: &Client, steps: &mut [Step]) -> Result<(), Failure> {
    let accounts = client.send(ListAccounts {}).await?;
    let groups = client.send(ListGroups {}).await?;
    let policies = client.send(ListPolicies {}).await?;
    for step in steps {
        let exists = match &step.change {
            Change::User { name, .. } => accounts
                .accounts
                .iter()
                .any(|existing| existing.name == *name),
            Change::Group { name, .. } => {
                groups.groups.iter().any(|existing| existing.name == *name)
            }
            Change::Policy { prefix, key, .. } => policies
                .policies
                .iter()
                .any(|existing| existing.prefix == *prefix && existing.set.contains_key(*key)),
            Change::Manual => false,
        };
        if exists {
            step.state = "already exists, unchanged".to_owned();
        }
    }
    Ok(())
}

fn to_api_grants(grants: &[String]) -> Vec<GrantOf> {
    let grant = |grant: &String| GrantOf {
        grant: grant.clone(),
        expires_in_seconds: None,
    };
    grants.iter().map(grant).collect()
}

/// Applies one change through the admin API.
async fn apply_change(client: &Client, change: &Change) -> Result<(), Failure> {
    match change {
        Change::Policy { prefix, key, value } => {
            let prefix = prefix.clone();
            let body = PolicyValues::from([(key.to_string(), json!(value))]);
            client.send(SetPolicy { prefix, body }).await?;
        }
        Change::User {
            name,
            grants,
            hash,
            expires_in_seconds,
        } => {
            let body = NewAccount {
                kind: "user".to_owned(),
                password_hash: Some(hash.clone()),
                grants: to_api_grants(grants),
                expires_in_seconds: *expires_in_seconds,
                ..NewAccount::default()
            };
            let name = name.clone();
            client.send(CreateAccount { name, body }).await?;
        }
        Change::Group { name, grants } => {
            let body = NewGroup {
                grants: to_api_grants(grants),
            };
            let name = name.clone();
            client.send(CreateGroup { name, body }).await?;
        }
        Change::Manual => {}
    }
    Ok(())
}

fn render(steps: &[Step]) -> String {
    output::Columns::of(steps)
        .column("ITEM", |step| &step.what)
        .column("STATE", |step| &step.state)
        .column("DETAILS", |step| &step.to)
        .render()
}
