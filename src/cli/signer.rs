//! `roadstead signer`: manages keyless Sigstore signers.

use std::path::PathBuf;

use crate::api::endpoints::{DeleteSigner, ListSigners, PutSigner};
use crate::api::types::{SignerChange, SignerList};
use crate::cli::accounts::path_segment;
use crate::cli::input;
use crate::cli::output::{Columns, Format, approximate_duration};
use crate::cli::policy::confirm_closing;
use crate::client::{Client, Failure};
use crate::model::policy::{Prefix, is_under};
use crate::util::clock::wall_ms;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add or update a signer
    ///
    /// A new signer needs a prefix, a trusted root, an issuer and an identity. If the signer already exists,
    /// omitted options keep their current values.
    #[command(after_help = "Examples:
  roadstead signer add release --prefix acme --trusted-root trusted_root.json \\
    --issuer https://token.actions.githubusercontent.com \\
    --identity 'https://github.com/acme/*' --source-repository 'https://github.com/acme/*'")]
    Add(AddArgs),
    /// List signers
    List,
    /// Remove a signer
    Remove {
        /// Signer name
        name: String,
        /// Skip the confirmation if `unsigned=refuse` depends on this signer alone
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct AddArgs {
    /// Signer name
    name: String,
    /// Trust the signer for the repositories under this prefix, or `*` for all
    #[arg(long)]
    prefix: Option<String>,
    /// Verify signatures against this Sigstore trusted_root.json
    #[arg(long, value_name = "FILE")]
    trusted_root: Option<PathBuf>,
    /// Require this OIDC issuer
    #[arg(long, value_name = "URL")]
    issuer: Option<String>,
    /// Require this workflow URL or email address; `*` matches any text
    #[arg(long, value_name = "PATTERN")]
    identity: Option<String>,
    /// Require a build from this repository URL; mandatory for GitHub Actions
    #[arg(long, value_name = "PATTERN")]
    source_repository: Option<String>,
    /// Also accept a SLSA provenance attestation, such as GitHub's
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    provenance: Option<bool>,
    /// Skip the confirmation if a new `--prefix` leaves `unsigned=refuse` without a trusted key or signer
    #[arg(long)]
    yes: bool,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Add(args) => {
            let change = SignerChange {
                trusted_root: input::read_optional_file(args.trusted_root.as_deref())?,
                prefix: args.prefix,
                issuer: args.issuer,
                identity: args.identity,
                source_repository: args.source_repository,
                provenance: args.provenance,
            };
            let old = client.send(ListSigners {}).await?;
            if let Some(Ok(prefix)) = change.prefix.as_deref().map(Prefix::from_input) {
                let mut closed = old
                    .sole_signer_of
                    .get(&args.name)
                    .cloned()
                    .unwrap_or_default();
                closed.retain(|other| !is_under(other, prefix.as_str()));
                if !args.yes && !confirm_closing(&client, &closed)? {
                    return Ok(());
                }
            }
            let request = PutSigner {
                name: path_segment(&args.name)?,
                body: change,
            };
            let new = client.send(request).await?.value;
            let settings = ["prefix", "issuer", "identity", "source_repository"];
            format.note_replaced(
                &old.signers.get(&args.name),
                &new.signers.get(&args.name),
                &settings,
            );
            format.show(&new, render)
        }
        Command::List => format.show(&client.send(ListSigners {}).await?, render),
        Command::Remove { name, yes } => {
            if !yes {
                let mut list = client.send(ListSigners {}).await?;
                let closed = list.sole_signer_of.remove(&name).unwrap_or_default();
                if !confirm_closing(&client, &closed)? {
                    return Ok(());
                }
            }
            let request = DeleteSigner {
                name: path_segment(&name)?,
            };
            let removed = client.send(request).await?.value;
            format.show(&removed, |_| format!("removed signer {name}\n"))
        }
    }
}

fn render(list: &SignerList) -> String {
    Columns::of(&Vec::from_iter(&list.signers))
        .column("NAME", |(name, _)| name)
        .column("PREFIX", |(_, it)| &it.prefix)
        .column("ISSUER", |(_, it)| &it.issuer)
        .column("IDENTITY", |(_, it)| &it.identity)
        .column("SOURCE REPOSITORY", |(_, it)| &it.source_repository)
        .column("PROVENANCE", |(_, it)| it.provenance)
        .column("ROOT", |(_, it)| format!("{:.19}", it.trusted_root.text()))
        .optional("ROOT AGE", |(name, _)| {
            let age_ms = wall_ms().saturating_sub(*list.newest_authority_ms.get(*name)?);
            Some(approximate_duration(age_ms / 1000))
        })
        .render()
}
