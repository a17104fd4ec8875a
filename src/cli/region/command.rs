//! Defines and dispatches the subcommands of `roadstead region`. Commands that change the
//! membership print their effect on failure tolerance.
//!
//! Draining a region recreates its replicas in other regions, and stops it from accepting pushes
//! after a grace period.

use std::time::Duration;

use crate::api::endpoints::{
    PutRegionRole, ReclaimBlobs, RemoveStandby, ResumeRegion, SetRemote, UnsetRemote,
};
use crate::api::types::{ReclaimQuery, RoleRequest};
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::region::tolerance::show_change;
use crate::cli::region::{add, end_wait, list, location, move_blobs, prefer, remove, replace};
use crate::client::{Client, Failure};
use crate::model::topology::{NodeId, RegionName, Role};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List regions with their role, state and operations in progress
    List,
    /// Show the details of a region
    Show {
        /// Region name
        region: RegionName,
    },
    /// Create a join token for a new region
    ///
    /// Shows the effect on failure tolerance and prints the command that starts the new node.
    #[command(after_help = "Examples:\n  \
        roadstead region add r2 --peer-advertise 192.0.2.2:5010\n  \
        roadstead region add r3 --role witness --dry-run")]
    Add(add::Args),
    /// Create a join token for a standby node
    ///
    /// The region must store its blobs in object storage. Prints the command that starts a standby node.
    #[command(
        after_help = "Examples:\n  roadstead region add-node r1 --peer-advertise 192.0.2.11:5010"
    )]
    AddNode(add::NodeArgs),
    /// Permanently remove a standby node from the cluster
    RemoveNode {
        /// Region name
        region: RegionName,
        /// Node ID, as shown by `roadstead region show`
        node: NodeId,
        /// Skip the confirmation prompt that a terminal gets
        #[arg(long)]
        yes: bool,
    },
    /// Cancel the pending joins of a region
    ///
    /// Revokes the join tokens, and rejects nodes that have a certificate but have not joined. Members keep
    /// running and can restart.
    CancelAdd {
        /// Region name
        region: RegionName,
        /// Skip the prompt that a terminal gets for a region that awaits its replacement
        #[arg(long)]
        yes: bool,
    },
    /// Let a new region pass its health checks before its first fill is complete
    ///
    /// A new region fails the load balancer's health checks until it has the running and the recently used
    /// images. After this command, it gets clients immediately, and fetches the blobs that it lacks from other
    /// regions when they are pulled.
    #[command(after_help = "Examples:\n  roadstead region end-wait r4")]
    EndWait {
        /// Region name
        region: RegionName,
    },
    /// Drain a region
    ///
    /// Recreates the region's replicas in other regions. The region keeps serving pulls, but rejects pushes
    /// after the `--grace` period.
    #[command(after_help = "Examples:\n  roadstead region drain r2 --wait")]
    Drain {
        /// Region name
        region: RegionName,
        /// Keep accepting pushes for this long
        #[arg(long, value_parser = output::duration, default_value = "10m", value_name = "TIME")]
        grace: Duration,
        /// Wait until the drain is complete
        #[arg(long)]
        wait: bool,
    },
    /// Cancel the drain of a region
    #[command(visible_alias = "cancel-drain")]
    Resume {
        /// Region name
        region: RegionName,
    },
    /// Permanently remove a region from the cluster
    ///
    /// Drains the region first, and copies any blobs that only this region stores to other regions.
    #[command(after_help = "Examples:\n  \
        roadstead region remove r2 --dry-run\n  \
        roadstead region remove r2")]
    Remove(remove::Args),
    /// Replace a failed region with a new node
    ///
    /// Lists the losses, removes the region's nodes, and lets a new node join with the same name, role and
    /// settings. Refuses a region that responds.
    #[command(after_help = "Examples:\n  roadstead region replace r3")]
    Replace(replace::Args),
    /// Move a region's blobs to object storage or back to local disk
    ///
    /// The region keeps serving requests during the move. To cancel a move that is in progress, move the blobs
    /// back to their source. To resume waiting for a move, run the same command again.
    #[command(after_help = "Examples:\n  \
        roadstead region move-blobs r1 s3://my-bucket/r1\n  \
        roadstead region move-blobs r1 disk")]
    MoveBlobs(move_blobs::Args),
    /// Let a region delete the blobs that another cluster wrote to its store
    ///
    /// Releases adopted blobs, and reclaims a bucket prefix that another cluster has claimed.
    /// Stop the other cluster first. Garbage collection then deletes every blob in the store that
    /// this cluster does not reference, so never run this on a copy of a cluster.
    #[command(after_help = "Examples:\n  roadstead region reclaim-blobs r1")]
    ReclaimBlobs {
        /// Also release the blobs that the region has adopted from another cluster
        #[arg(long)]
        delete_adopted: bool,
        /// Skip the confirmation prompt that a terminal gets
        #[arg(long)]
        yes: bool,
        /// Region name
        region: RegionName,
    },
    /// Show or set the preferred leader region
    #[command(visible_alias = "prefer-leader")]
    #[command(after_help = "Examples:\n  \
        roadstead region prefer r1\n  \
        roadstead region prefer --none")]
    Prefer(prefer::Args),
    /// Set a region's location on the console map
    #[command(visible_alias = "set-location")]
    #[command(after_help = "Examples:\n  \
        roadstead region place r1 frankfurt\n  \
        roadstead region place r1 50.1,8.7")]
    Place(location::Args),
    /// Promote a region from learner (non-voting) to voter
    Promote {
        /// Region name
        region: RegionName,
    },
    /// Make a learner remote, so that its distance slows no other region
    ///
    /// Moves the region's replicas to other regions. It then only caches blobs, writes no longer wait for it,
    /// and it confirms each manifest read with the leader.
    #[command(after_help = "Examples:\n  \
        roadstead region remote r4\n  \
        roadstead region remote r4 --off")]
    Remote {
        /// Region name
        region: RegionName,
        /// Make the region an ordinary learner again
        #[arg(long)]
        off: bool,
    },
    /// Demote a region from voter to learner (non-voting)
    Demote {
        /// Region name
        region: RegionName,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::List => list::list(&client, format).await,
        Command::Show { region } => list::show(&client, &region, format).await,
        Command::Add(args) => add::run(args, &client, format).await,
        Command::AddNode(args) => add::run(args.into(), &client, format).await,
        Command::RemoveNode { region, node, yes } => {
            let question = format!("Remove standby {node} from {region}? It can never return.");
            if output::is_interactive() && !output::confirm(client.cluster(), &question, yes)? {
                return Ok(());
            }

            let request = RemoveStandby {
                name: region.to_string(),
                node: node.to_string(),
            };
            let changed = client.send(request).await?;
            let next_step = "the node's data directory can no longer be used; empty it (on Kubernetes, delete the \
                Pod's PersistentVolumeClaims) before you add the node again";
            let headline = format!("removing node {node} from {region}\n");
            show_change(&changed, &headline, next_step, format)
        }
        Command::CancelAdd { region, yes } => add::cancel(&region, yes, &client, format).await,
        Command::EndWait { region } => end_wait::run(&region, &client, format).await,
        Command::Drain {
            region,
            grace,
            wait,
        } => {
            let changed = remove::drain(&client, &region, grace).await?;
            if wait {
                for warning in &changed.tolerance.warnings {
                    output::eprint(&format!("warning: {warning}\n"));
                }
                remove::wait_until_drained(&client, &region).await?;
            }
            show_change(
                &changed,
                &format!("{region} is draining\n"),
                &format!(
                    "check progress with `roadstead region show {region}`, or cancel with `roadstead region resume {region}`"
                ),
                format,
            )
        }
        Command::Resume { region } => {
            let name = region.to_string();
            let changed = client.send(ResumeRegion { name }).await?;
            let next_step = "run `roadstead status` to see when the region's replicas count again";
            let headline = format!("{region} is no longer draining\n");
            show_change(&changed, &headline, next_step, format)
        }
        Command::Remove(args) => remove::run(args, &client, format).await,
        Command::Replace(args) => replace::run(args, &client, format).await,
        Command::MoveBlobs(args) => move_blobs::run(args, &client, format).await,
        Command::ReclaimBlobs {
            region,
            delete_adopted,
            yes,
        } => {
            let question = format!(
                "{region} will delete the blobs in its store that this cluster does not need, even if another cluster does. Continue?"
            );
            if output::is_interactive() && !output::confirm(client.cluster(), &question, yes)? {
                return Ok(());
            }

            let request = ReclaimBlobs {
                name: region.to_string(),
                query: ReclaimQuery { delete_adopted },
            };
            let reclaimed = client.send(request).await?;
            format.show(&reclaimed, |reclaimed| {
                format!(
                    "{} owns its blob store, and deletion will resume\n\
                     next: run `roadstead verify --blobs` to check for missing blobs\n",
                    reclaimed.region
                )
            })
        }
        Command::Prefer(args) => prefer::run(args, &client, format).await,
        Command::Place(args) => location::run(args, &client, format).await,
        Command::Remote { region, off } => {
            let name = region.to_string();
            let (changed, state) = if off {
                (client.send(UnsetRemote { name }).await?, "no longer remote")
            } else {
                (client.send(SetRemote { name }).await?, "becoming remote")
            };
            let next_step = "check progress with `roadstead status`";
            show_change(
                &changed,
                &format!("{region} is {state}\n"),
                next_step,
                format,
            )
        }
        Command::Promote { region } => set_role(&client, &region, Role::Voter, format).await,
        Command::Demote { region } => set_role(&client, &region, Role::Learner, format).await,
    }
}

async fn set_role(
    client: &Client,
    region: &RegionName,
    role: Role,
    format: Format,
) -> Result<(), Failure> {
    let name = region.to_string();
    let body = RoleRequest {
        role,
        dry_run: false,
    };
    let changed = client.send(PutRegionRole { name, body }).await?;
    let next_step = "check progress with `roadstead region list`";
    let headline = format!("{region} is becoming a {role}\n");
    show_change(&changed, &headline, next_step, format)
}
