//! `roadstead audit` shows the audit log. `roadstead signing-key` lists and rotates the keys
//! that sign tokens.

use std::time::Duration;

use crate::api::endpoints::{GetAuditLog, ListSigningKeys, RotateSigningKey};
use crate::api::types::{AuditLog, AuditLogQuery, KeyRotationQuery, SigningKeys};
use crate::audit::{Event, MAX_EVENTS, Outcome};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  roadstead audit
  roadstead audit --since 24h --outcome denied")]
pub struct Args {
    /// Show events newer than this, for example 30m or 24h
    #[arg(long, value_parser = output::duration, default_value = "1h", value_name = "TIME")]
    since: Duration,
    /// Show only events with this outcome
    #[arg(long, value_name = "OUTCOME", value_parser = ["done", "denied", "failed"])]
    outcome: Option<String>,
    /// Merge the logs of all nodes, which is also the default
    #[arg(long = "all-nodes")]
    _all_nodes: bool,
}

#[derive(Debug, clap::Subcommand)]
pub enum SigningKey {
    /// List token signing keys
    List,
    /// Create a new signing key
    ///
    /// New tokens are signed with the new key. Existing tokens stay valid unless you pass `--drop-old`.
    Rotate {
        /// Reject tokens signed with the old keys immediately, for example after a leak; all users must log in again
        #[arg(long)]
        drop_old: bool,
    },
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Done => "done",
        Outcome::Denied => "denied",
        Outcome::Failed => "failed",
    }
}

/// Prints the merged audit logs of all nodes, and names each node that did not respond.
pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    // A node of the previous release merges the logs only on request.
    let query = AuditLogQuery {
        since_seconds: Some(args.since.as_secs()),
        all_nodes: Some(true),
    };
    let mut log = client.send(GetAuditLog { query }).await?;
    if log.events.len() >= MAX_EVENTS {
        eprintln!(
            "warning: older events of this period may be missing, because a region returns only \
             its newest {MAX_EVENTS} pushes and {MAX_EVENTS} other events; the files in `audit/` \
             of its data directory are not limited to these"
        );
    }
    log.events.retain(|event| {
        args.outcome
            .as_deref()
            .is_none_or(|wanted| wanted == outcome_name(event.outcome))
    });
    format.show(&log, render)?;
    for gap in log.gaps.iter().flatten() {
        output::eprint(&format!("warning: {gap}\n"));
    }
    Ok(())
}

fn render(log: &AuditLog) -> String {
    let time = |event: &Event| event.at.get(..19).unwrap_or(&event.at).replace('T', " ");
    let index = |event: &Event| event.index.map_or(String::new(), |index| index.to_string());
    let table = output::Columns::of(&log.events)
        .column("TIME (UTC)", time)
        .column("REGION", |event| &event.region)
        .column("ACTOR", |event| match &event.subject {
            Some(subject) => format!("{} ({subject})", event.who),
            None => event.who.clone(),
        })
        .optional("SOURCE", |event| event.from.as_ref())
        .column("ACTION", |event| &event.action)
        .column("TARGET", |event| &event.target)
        .column("OUTCOME", |event| outcome_name(event.outcome))
        .column("INDEX", index)
        .column("DETAIL", |event| &event.detail)
        .render();
    let regions = log.regions.as_deref().unwrap_or_default().join(", ");
    format!("{table}{} event(s) from {regions}\n", log.events.len())
}

/// Runs a `signing-key` subcommand and prints the resulting list of keys.
pub async fn run_signing_key(
    command: SigningKey,
    client: Client,
    format: Format,
) -> Result<(), Failure> {
    let keys = match command {
        SigningKey::List => client.send(ListSigningKeys {}).await?,
        SigningKey::Rotate { drop_old } => {
            let query = KeyRotationQuery { drop_old };
            client.send(RotateSigningKey { query }).await?
        }
    };
    format.show(&keys, render_keys)
}

fn render_keys(keys: &SigningKeys) -> String {
    let rows = keys.keys.iter().map(|key| {
        let state = key.retired_at_ms.map_or("active".to_owned(), |at| {
            format!("retired {}", output::time(at))
        });
        vec![key.kid.clone(), output::time(key.created_at_ms), state]
    });
    output::table(&["KEY", "CREATED (UTC)", "STATE"], rows.collect())
}
