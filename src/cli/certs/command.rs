//! Arguments and dispatch for the `roadstead certs` subcommands.

use std::path::PathBuf;

use crate::cli::certs::check;
use crate::cli::certs::issue::{DAY, init_ca, issue};
use crate::cli::output::Format;
use crate::client::Failure;
use crate::model::topology::RegionName;
use crate::net::certs::SubjectNames;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a certificate authority (CA)
    ///
    /// Writes ca.pem and ca-key.pem. Every node needs ca.pem. Store ca-key.pem securely, and do not copy it
    /// to any node.
    #[command(after_help = "Examples:\n  roadstead certs init-ca --out ./ca")]
    InitCa {
        /// Write ca.pem and ca-key.pem to this directory
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Issue a certificate for a node
    ///
    /// Writes ca.pem, cert.pem and key.pem for the `[peer]` section of the node's configuration.
    #[command(after_help = "Examples:\n  roadstead certs issue --ca ./ca --region r1 --out ./r1")]
    Issue {
        /// Read ca.pem and ca-key.pem from this directory
        #[arg(long, value_name = "DIR")]
        ca: PathBuf,
        /// Issue the certificate for a node in this region
        #[arg(long)]
        region: RegionName,
        /// Add a DNS name or IP address as a subject alternative name (repeatable)
        #[arg(long, value_name = "NAME")]
        san: Vec<String>,
        /// Set the validity period, in days
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
        /// Write the files to this directory, replacing any existing certificate
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Check certificates and show their names and expiry dates
    ///
    /// Exits with code 1 if a certificate is invalid or expires within 7 days.
    #[command(after_help = "Examples:\n  \
        roadstead certs check --config roadstead.toml --connect r2.example.com:5010\n  \
        roadstead certs check --ca r1/ca.pem --cert r1/cert.pem --key r1/key.pem")]
    Check(check::Args),
}

pub async fn run(command: Command, format: Format) -> Result<(), Failure> {
    match command {
        Command::InitCa { out } => init_ca(&out, format),
        Command::Issue {
            ca,
            region,
            san,
            days,
            out,
        } => {
            let names = SubjectNames {
                region,
                extra: san,
                // Not bound to one node, so the certificate is valid for any node of the region.
                bound: None,
            };
            issue(&ca, &names, DAY * days, &out, format)
        }
        Command::Check(args) => check::run(args, format).await,
    }
}
