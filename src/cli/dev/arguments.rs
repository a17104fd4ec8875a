//! Command-line arguments of `roadstead dev`.

use std::path::PathBuf;
use std::time::Duration;

use crate::cli::connection::DEV_DIR;
use crate::cli::output;

pub const MAX_REGIONS: u16 = 12;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  roadstead dev
  roadstead dev --fresh --regions 5 --rtt 80ms
  roadstead dev --fresh --regions 2 --arbiter
  roadstead dev kill r1")]
pub struct Args {
    /// Set the number of regions, from 1 to 12. Those after the seventh are learners [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(MAX_REGIONS)), value_name = "COUNT")]
    pub regions: Option<u16>,
    /// Set the registry port of the first region [default: 5000].
    ///
    /// The other regions use the next ports. Each region also uses its registry port plus 10 for peers, plus
    /// 20 for health checks and metrics, and plus 30 for the `--rtt` proxy. The eleventh region starts at
    /// this port plus 40.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_490), value_name = "PORT")]
    pub base_port: Option<u16>,
    /// The data directory of the cluster, set from the global `--data-dir` option.
    #[arg(skip = PathBuf::from(DEV_DIR))]
    pub data_dir: PathBuf,
    /// Delete the data from previous runs before starting
    #[arg(long)]
    pub fresh: bool,
    /// Simulate this round-trip time between regions, for example 80ms [default: none]
    #[arg(long, value_parser = output::duration, value_name = "TIME")]
    pub rtt: Option<Duration>,
    /// Run two regions that fail over through an arbiter in the data directory
    ///
    /// Also sets the policy `on-unmet=accept`, so that pushes continue with one replica.
    #[arg(long)]
    pub arbiter: bool,
    /// Enable authentication
    #[arg(long)]
    pub auth: bool,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the regions and their processes
    Status,
    /// Kill a region to simulate a power failure
    ///
    /// The region stays down until you run `roadstead dev start`.
    #[command(after_help = "Examples:\n  roadstead dev kill r1")]
    Kill {
        /// Region name, for example r1
        region: String,
    },
    /// Start a region that is down
    #[command(after_help = "Examples:\n  roadstead dev start r1")]
    Start {
        /// Region name, for example r1
        region: String,
    },
}
