//! `roadstead scanner`: manages vulnerability scanners.
//!
//! The server calls a scanner through its HTTP adapter, and the scanner pulls the images from this
//! registry. In a test result, `why` is the error, or `None` if the test passed.

use std::path::PathBuf;

use crate::api::endpoints::{DeleteScanner, GetScanner, ListScanners, PutScanner, TestScanner};
use crate::api::types::{Scanner, ScannerRequest};
use crate::cli::accounts::path_segment;
use crate::cli::connection::optional_secret;
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Failure};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Add or update a vulnerability scanner
    ///
    /// If the scanner already exists, omitted options keep their current values.
    #[command(
        after_help = "Examples:\n  roadstead scanner add trivy http://trivy-adapter:8080 --prefix team"
    )]
    Add {
        /// Scanner name
        name: String,
        /// Scanner adapter URL, for example http://trivy-adapter:8080
        url: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List scanners with their queue length and last error
    List,
    /// Test the connection to a scanner
    Test {
        /// Scanner name
        name: String,
    },
    /// Remove a scanner
    ///
    /// Its results no longer count for the `findings` policy. Attached reports and SBOMs are kept.
    Remove {
        /// Scanner name
        name: String,
    },
}

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// Scan only repositories under this prefix [default: all repositories]
    #[arg(long)]
    prefix: Option<String>,
    /// Make the scanner pull only from this registry URL; "" restores the default [default: the address
    /// this command connects to, with other regions as a fallback]
    #[arg(long, value_name = "URL")]
    registry: Option<String>,
    /// Read the adapter's Authorization header value from stdin (one line; follows the `--password-stdin`
    /// line if both are used)
    #[arg(long)]
    authorization_stdin: bool,
    /// Verify the scanner with these CA certificates (PEM) instead of the system trust store
    #[arg(long, value_name = "FILE")]
    scanner_cacert: Option<PathBuf>,
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Add {
            name,
            url,
            settings,
        } => {
            let description = "the Authorization header value";
            let body = ScannerRequest {
                url: Some(url),
                prefix: settings.prefix,
                registry: settings.registry,
                authorization: optional_secret(settings.authorization_stdin, description)?,
                ca: input::read_optional_ca(settings.scanner_cacert.as_deref())?,
            };
            let name = path_segment(&name)?;
            let old = client.find(GetScanner { name: name.clone() }).await?;
            let undo = match old {
                Some(_) => String::new(),
                None => format!("undo: roadstead scanner remove {name}\n"),
            };
            let request = PutScanner {
                name: name.clone(),
                body,
            };
            let added = client.send(request).await?.value;
            format.note_replaced(&old, &added, &["url", "prefix", "registry"]);
            // The scanner is added even if it is unreachable now.
            let test_result = client.send(TestScanner { name }).await;
            let test_error = test_result.ok().and_then(|test_result| test_result.why);
            format.show(&added, |added| {
                let warning = test_error.map_or(String::new(), |test_error| format!("warning: {test_error}\n"));
                format!(
                    "{} will scan existing and new images, pulling them from {}\n{warning}view scan results: roadstead image findings IMAGE\n{undo}",
                    added.name, added.registry
                )
            })
        }
        Command::List => {
            let scanners = client.send(ListScanners {}).await?;
            format.show(&scanners, |scanners| match scanners.scanners.as_slice() {
                [] => "no scanners are configured; see `roadstead scanner add --help`\n".to_owned(),
                scanners => render(scanners),
            })
        }
        Command::Test { name } => {
            let name = path_segment(&name)?;
            let test_result = client.send(TestScanner { name }).await?;
            format.show(&test_result, |test_result| match &test_result.scanner {
                Some(scanner) => format!("{} is reachable: {scanner}\n", test_result.name),
                None => String::new(),
            })?;
            match test_result.why {
                None => Ok(()),
                Some(test_error) => Err(Failure::refused(
                    test_error,
                    "check the scanner and its adapter URL; existing scan results still apply",
                )),
            }
        }
        Command::Remove { name } => {
            let request = DeleteScanner {
                name: path_segment(&name)?,
            };
            let changed = client.send(request).await?.value;
            format.show(&changed, |_| format!("removed scanner {name}\n"))
        }
    }
}

fn render(scanners: &[Scanner]) -> String {
    let state = |scanner: &Scanner| match &scanner.status {
        None => "unknown",
        Some(status) if !status.reachable => "unreachable",
        Some(status) if status.failing => "failing",
        Some(status) if status.old_database_at_ms.is_some() => "outdated",
        Some(_) => "ok",
    };
    let table = output::Columns::of(scanners)
        .column("NAME", |scanner| &scanner.name)
        .column("ADAPTER", |scanner| &scanner.url)
        .column("PREFIX", |scanner| &scanner.prefix)
        .column("PULLS FROM", |scanner| &scanner.registry)
        .optional("ACCOUNT", |scanner| scanner.account.as_deref())
        .column("STATE", state)
        .optional("QUEUED", |scanner| Some(scanner.status.as_ref()?.queued))
        .optional("FAILED", |scanner| Some(scanner.status.as_ref()?.failed))
        .render();
    let errors = scanners.iter().filter_map(|scanner| {
        let status = scanner.status.as_ref()?;
        let time = output::time(status.last_error_at_ms?);
        let (name, error) = (&scanner.name, status.last_error.as_ref()?);
        Some(format!("last error of {name} at {time}: {error}\n"))
    });
    let warnings = scanners.iter().filter_map(|scanner| {
        let time = output::time(scanner.status.as_ref()?.old_database_at_ms?);
        Some(format!(
            "warning: the vulnerability database of {} dates from {time}; check that the scanner can download updates\n",
            scanner.name
        ))
    });
    table + &warnings.chain(errors).collect::<String>()
}
