//! `roadstead secrets`: encrypts the stored secrets, and shows which keys they need.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::endpoints::{EncryptSecrets, GetSecrets};
use crate::api::types::{NodeKeys, Secrets};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::stopped_loops::warn_of_stopped_loops;
use crate::client::{Client, Failure, Progress};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Covers a restart or an election.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// Covers a snapshot of a large registry.
const ERASE_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Encrypt all stored secrets with the first key in secrets.key_file
    ///
    /// Starts only if every node has that key. Succeeds once every node has erased its earlier copies of
    /// the secrets. If the command is interrupted, run it again.
    Encrypt {
        /// Skip the confirmation prompt that a terminal gets
        #[arg(long)]
        yes: bool,
    },
    /// Show which keys are needed, and which keys each node has
    Status,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    if matches!(command, Command::Encrypt { yes: false }) && output::is_interactive() {
        let question = "Every node and every new backup will need the first key of the key file. Encrypt the secrets?";
        if !output::confirm(client.cluster(), question, false)? {
            return Ok(());
        }
    }
    match command {
        Command::Status => format.show(&client.send(GetSecrets {}).await?, render),
        Command::Encrypt { .. } => format.show(&encrypt(&client).await?, |secrets| {
            render(secrets)
                + "\nEarlier backups, and stores that `roadstead recover` has saved, are \
                   unchanged: they contain the secrets in\nplain text, or need their earlier key. \
                   Take a new backup now, and keep the key file apart from it.\n"
        }),
    }
}

async fn encrypt(client: &Client) -> Result<Secrets, Failure> {
    warn_of_stopped_loops(client).await;
    let (started_at, mut progress) = (Instant::now(), Progress::new("secrets encrypt"));
    let mut all_responded_at = started_at;
    loop {
        let deadline = Instant::now() + OUTAGE_TIMEOUT;
        let secrets = client.poll(EncryptSecrets {}, deadline).await?.value;
        if secrets.is_finished {
            progress.finish();
            return Ok(secrets);
        }
        let pending = Vec::from_iter(secrets.nodes.iter().filter(|node| !node.is_erased));
        if pending.iter().all(|node| node.keys.is_some()) {
            all_responded_at = Instant::now();
        }
        let regions = Vec::from_iter(pending.iter().map(|node| node.region.as_str())).join(", ");
        if all_responded_at.elapsed() > OUTAGE_TIMEOUT || started_at.elapsed() > ERASE_TIMEOUT {
            return Err(Failure::pending(
                format!(
                    "the secrets are encrypted, but these regions may still have earlier copies: {regions}"
                ),
                "keep all keys; start or remove those regions, or check their logs, and run the command again",
            ));
        }
        if !regions.is_empty() {
            progress.update(&format!(
                "waiting until earlier copies are erased in {regions}"
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn render(secrets: &Secrets) -> String {
    let mut text = match &secrets.key {
        None => "the secrets are not encrypted; set secrets.key_file on every node, then run \
                 `roadstead secrets encrypt`\n"
            .to_owned(),
        Some(key) if secrets.is_finished => format!("the secrets are encrypted with key {key}\n"),
        Some(key) => format!(
            "the secrets are encrypted with key {key}, but earlier copies may remain; run \
             `roadstead secrets encrypt`\n"
        ),
    };
    if secrets.key.is_some() {
        text += &format!("needed keys: {}\n", secrets.needed_keys.join(", "));
    }
    for node in &secrets.nodes {
        let lacks = |key: &&String| node.keys.as_ref().is_some_and(|keys| !keys.contains(key));
        let missing = secrets.needed_keys.iter().filter(lacks);
        text.extend(missing.map(|key| {
            format!(
                "warning: the key file in region {} lacks the needed key {key}\n",
                node.region
            )
        }));
    }
    let keys = |node: &NodeKeys| match &node.keys {
        None => "no response".to_owned(),
        Some(keys) if keys.is_empty() => "none".to_owned(),
        Some(keys) => keys.join(" "),
    };
    let table = output::Columns::of(&secrets.nodes)
        .column("REGION", |node| &node.region)
        .column("NODE", |node| &node.node)
        .column("KEYS, IN FILE ORDER", keys)
        .optional("EARLIER COPIES", |node| {
            secrets.key.as_ref().map(|_| {
                if node.is_erased {
                    "erased"
                } else {
                    "may remain"
                }
            })
        });
    text + "\n" + &table.render()
}
