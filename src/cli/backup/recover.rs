//! `roadstead recover`: rebuilds a cluster that has permanently lost its quorum.
//!
//! Recovery runs offline, with all surviving nodes stopped. `collect` exports the state of each
//! survivor, `plan` chooses the state to continue from, and `apply` executes the plan on each
//! survivor.
//!
//! The recovered cluster is a new lineage: a separate cluster history that nodes with the old state
//! cannot join. A witness votes but stores no blobs.

use std::path::{Path, PathBuf};

use futures_util::FutureExt;
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::sync::oneshot;

use crate::cli::backup::report::{render_images, render_precautions};
use crate::cli::backup::restore::{unless_interrupted, with_data_dir};
use crate::cli::backup::salvage;
use crate::cli::connection::Connection;
use crate::cli::output::Format;
use crate::cli::{config, output};
use crate::client::Failure;
use crate::model::topology::Role;
use crate::node::backup::recover::{Applied, ArbiterOptions, Collected, Plan};
use crate::node::backup::{ImageList, recover};
use crate::util::terminal::quoted;

#[derive(Debug, clap::Args)]
#[command(arg_required_else_help = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Declare these regions permanently lost (comma-separated)
    #[arg(long, value_delimiter = ',', value_name = "REGION")]
    lost: Vec<String>,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    arbiter: ArbiterArgs,
}

#[derive(Debug, clap::Args)]
pub struct ArbiterArgs {
    /// Find the arbiter through this node configuration; required if the cluster has an arbiter
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Continue if the arbiter is unreachable, missing or not configured. First make sure that the lost regions are
    /// stopped, because they could otherwise keep accepting writes
    #[arg(long)]
    without_arbiter: bool,
}

impl ArbiterArgs {
    fn load(&self) -> Result<ArbiterOptions, Failure> {
        let config = self.config.as_deref().map(config::read).transpose()?;
        Ok(ArbiterOptions {
            config: config.map(Box::new),
            is_optional: self.without_arbiter,
        })
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Export the state of a surviving node
    ///
    /// Stop the node, then run this command on its machine with `--data-dir` set to the node's data
    /// directory.
    #[command(
        after_help = "Examples:\n  roadstead recover collect ./r1-state --data-dir /var/lib/roadstead"
    )]
    Collect {
        /// New directory for the exported state
        #[arg(value_name = "DIR")]
        out: PathBuf,
    },
    /// Choose the surviving node to recover from
    ///
    /// Compares the state of all surviving nodes and writes a recovery plan. Fails if the cluster still has a
    /// quorum, or if a lost node responds. Every node that is not passed with `--from` counts as lost.
    #[command(
        after_help = "Examples:\n  roadstead recover plan ./recovery --from ./r1-state --lost r2,r3"
    )]
    Plan {
        /// New directory for the plan; copy it to each surviving node afterward
        #[arg(value_name = "DIR")]
        out: PathBuf,
        /// Read the output of `roadstead recover collect` from this directory (repeat for each surviving node)
        #[arg(long, required = true, value_name = "DIR")]
        from: Vec<PathBuf>,
        /// Declare these regions permanently lost (comma-separated); list every region without a surviving node
        #[arg(long, value_delimiter = ',', value_name = "REGION")]
        lost: Vec<String>,
    },
    /// Apply a recovery plan to a surviving node's data directory
    ///
    /// Run this command on each surviving node, with the node stopped and `--data-dir` set. The first node in
    /// the plan starts a new lineage (cluster history), and the other nodes are prepared to join it.
    #[command(
        after_help = "Examples:\n  roadstead recover apply ./recovery --data-dir /var/lib/roadstead --i-accept-loss"
    )]
    Apply {
        /// Plan directory
        #[arg(value_name = "DIR")]
        plan: PathBuf,
        /// Confirm that the cluster continues without the data that is stored only in the lost regions
        #[arg(long)]
        i_accept_loss: bool,
        #[command(flatten)]
        arbiter: ArbiterArgs,
    },
    /// Undo a recovery on one node
    ///
    /// Stop every node, then run this command on each one with `--data-dir` set. A node that the recovery
    /// excluded can start again, and a surviving node returns to its saved state. Deletes nothing.
    #[command(
        after_help = "Examples:\n  roadstead recover reinstate 3fa85f64 --data-dir /var/lib/roadstead"
    )]
    Reinstate {
        /// Lineage from before the recovery, as in the name of `meta.of-lineage-…` on a surviving node
        lineage: String,
        /// Continue even if the recovered cluster has accepted pushes that the saved state lacks
        #[arg(long)]
        i_accept_loss: bool,
    },
    /// Write the images of a stopped node as a backup
    ///
    /// Works on a node that was removed or excluded, with `--data-dir` set. Export several nodes to the same
    /// directory to combine their blobs.
    #[command(
        after_help = "Examples:\n  roadstead recover export ./rescued --data-dir /var/lib/roadstead"
    )]
    Export {
        /// Backup directory
        #[arg(value_name = "DIR")]
        out: PathBuf,
    },
    /// Keep everything that is readable in a node's corrupt metadata store
    ///
    /// For a cluster's only or last node, which must be stopped, with `--data-dir` set. Lists what is lost.
    /// Replaces the store only with `--i-accept-loss`, and keeps the corrupt one.
    #[command(after_help = "Examples:\n  roadstead recover salvage --data-dir /var/lib/roadstead")]
    Salvage {
        /// Replace the store, and continue without the unreadable metadata
        #[arg(long)]
        i_accept_loss: bool,
    },
}

#[derive(serde::Serialize)]
struct AppliedReport {
    #[serde(flatten)]
    applied: Applied,
    /// The node's role in the new lineage.
    role: Role,
}

pub async fn run(args: Args, connection: Connection, format: Format) -> Result<(), Failure> {
    // The exported state contains cluster secrets, so only the owner may access the files.
    umask(Mode::RWXG | Mode::RWXO);
    let Some(command) = args.command else {
        return Box::pin(run_alone(
            &args,
            &existing_data_dir(connection.data_dir)?,
            format,
        ))
        .await;
    };
    let has_arbiter_option = args.arbiter.config.is_some() || args.arbiter.without_arbiter;
    if args.yes || !args.lost.is_empty() || has_arbiter_option {
        return Err(Failure::refused(
            "`--config`, `--without-arbiter`, `--lost` and `--yes` cannot come before a subcommand",
            "see `roadstead recover --help`",
        ));
    }
    match command {
        Command::Collect { out } => {
            let data_dir = existing_data_dir(connection.data_dir)?;
            let collected = with_data_dir(&data_dir, recover::collect(&data_dir, &out)).await?;
            format.show(&collected, |collected| render_collected(collected, &out))
        }
        Command::Plan { out, from, lost } => {
            let plan = unless_interrupted(recover::create_plan(&out, &from, &lost)).await?;
            warn(&recover::plan_warnings(&out));
            format.show(&plan, |plan| render_plan(plan, &out))
        }
        Command::Apply {
            plan,
            i_accept_loss,
            arbiter,
        } => {
            let shown = recover::plan_warnings(&plan);
            warn(&shown);
            if !i_accept_loss {
                return Err(Failure::refused(
                    "confirmation required: the cluster continues without the data that is stored only in the lost regions, or that the plan drops",
                    "review the plan, then run the command again with `--i-accept-loss`",
                ));
            }
            let data_dir = existing_data_dir(connection.data_dir)?;
            let arbiter = arbiter.load()?;
            let mut confirm = |_: &Plan, warnings: &[String], _: &ImageList| {
                warn(warnings.strip_prefix(&shown[..]).unwrap_or(warnings));
                std::future::ready(true).boxed()
            };
            let applied = recover::apply(&plan, &data_dir, &arbiter, &mut confirm);
            let (applied, role) = with_data_dir(&data_dir, applied).await?;
            let report = AppliedReport { applied, role };
            format.show(&report, |report| render_applied(report, &data_dir))
        }
        Command::Reinstate {
            lineage,
            i_accept_loss,
        } => {
            let data_dir = existing_data_dir(connection.data_dir)?;
            let node = Box::pin(recover::reinstate(&data_dir, &lineage, i_accept_loss));
            format.show(&with_data_dir(&data_dir, node).await?, |node| {
                let unchosen = node.unchosen.iter().map(|id| {
                    format!(
                        "warning: the node was already in this lineage, so nothing was undone; \
                         to switch to the saved one: roadstead recover reinstate {id}\n"
                    )
                });
                let kept = node.kept.iter().map(|path| format!("saved {path}\n"));
                format!(
                    "{} can start in lineage {}, unless its members have removed it\n{}\
                     warning: repeat the revocations of secrets and grants that were made in the \
                     other lineage\n\
                     next: reinstate the other nodes, then start all of them\n",
                    node.region,
                    node.lineage,
                    String::from_iter(kept.chain(unchosen))
                )
            })
        }
        Command::Salvage { i_accept_loss } => {
            salvage::run(
                &existing_data_dir(connection.data_dir)?,
                i_accept_loss,
                format,
            )
            .await
        }
        Command::Export { out } => {
            let data_dir = existing_data_dir(connection.data_dir)?;
            let manifest = Box::pin(recover::export(&data_dir, &out));
            format.show(&with_data_dir(&data_dir, manifest).await?, |manifest| {
                format!(
                    "backup at log index {} written to {} (contains cluster secrets)\nblobs    {} \
                     ({})\nmissing  {}\nnext: export other nodes here if blobs are missing, then \
                     run `roadstead backup restore` with a new address\n",
                    manifest.index,
                    out.display(),
                    manifest.blobs.blobs,
                    output::bytes(manifest.blobs.bytes),
                    manifest.missing.len(),
                )
            })
        }
    }
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::eprint(&format!("warning: {warning}\n"));
    }
}

async fn run_alone(args: &Args, data_dir: &Path, format: Format) -> Result<(), Failure> {
    let arbiter = args.arbiter.load()?;
    let mut old_lineage = String::new();
    let mut confirm = |plan: &Plan, warnings: &[String], images: &ImageList| {
        old_lineage.clone_from(&plan.old_lineage);
        let is_shown = format != Format::Table
            || output::print(&(describe_plan(plan) + &render_images(images))).is_ok();
        warn(warnings);
        let (answer, answered) = oneshot::channel();
        let (node, is_confirmed) = (format!("the node in {}", data_dir.display()), args.yes);
        // Ctrl-C must be handled during the prompt, and the exit does not wait for this thread.
        std::thread::spawn(move || {
            let ask = || output::confirm(&node, "Continue with these losses?", is_confirmed);
            let _ = answer.send(is_shown && ask().unwrap_or(false));
        });
        answered.map(|answer| answer.unwrap_or(false)).boxed()
    };
    let applied = with_data_dir(
        data_dir,
        recover::recover_alone(data_dir, &args.lost, &arbiter, &mut confirm),
    )
    .await?;
    format.show(
        &AppliedReport {
            applied,
            role: Role::Voter,
        },
        |report| {
            format!(
                "{} is recovered\nto undo this: roadstead recover reinstate {old_lineage:.8} \
                 --data-dir {}\nnext: start the node as before, then new nodes for the lost \
                 regions\n{}",
                report.applied.region,
                quoted(data_dir),
                render_precautions(&report.applied.precautions)
            )
        },
    )
}

/// Returns the data directory if it exists, so that a mistyped path does not create a new one.
fn existing_data_dir(data_dir: Option<PathBuf>) -> Result<PathBuf, Failure> {
    data_dir.filter(|dir| dir.is_dir()).ok_or_else(|| {
        Failure::refused(
            "the node's data directory was not specified or does not exist",
            "run the command on the node's machine with `--data-dir DIR`",
        )
    })
}

fn render_collected(collected: &Collected, out: &Path) -> String {
    let members = collected.members.iter();
    let mut members: Vec<&str> = members.map(|member| member.region.as_str()).collect();
    members.dedup();
    format!(
        "the log of {} ends at index {}, term {}\nmembers   {}\nblobs     {} ({})\nstate written to {} (contains cluster secrets); do not start the node until the plan is applied\nnext: roadstead recover plan PLAN --from {} --lost R,…   with one --from for each surviving node\n",
        collected.region,
        collected.last.index,
        collected.last.term,
        members.join(", "),
        collected.blobs.blobs,
        output::bytes(collected.blobs.bytes),
        out.display(),
        out.display(),
    )
}

fn describe_plan(plan: &Plan) -> String {
    // The peer address tells apart the nodes of one region.
    let survivors = || std::iter::once(&plan.first).chain(&plan.others);
    let label = |region: &str, peer: &str| {
        let regions = survivors().map(|survivor| &survivor.region);
        let regions = regions.chain(plan.lost.iter().map(|member| &member.region));
        match regions.filter(|other| *other == region).count() {
            1 => region.to_owned(),
            _ => format!("{region} at {peer}"),
        }
    };
    let others = plan.others.iter();
    let others: Vec<String> = others.map(|node| label(&node.region, &node.peer)).collect();
    let lost = plan.lost.iter();
    let lost: Vec<String> = lost.map(|node| label(&node.region, &node.peer)).collect();
    let mut text = format!(
        "{} will start lineage {} from the state of {}\nthe log ends at index {}, term {}{}\n",
        label(&plan.first.region, &plan.first.peer),
        plan.new_lineage,
        plan.newest,
        plan.end.index,
        plan.end.term,
        if lost.is_empty() {
            String::new()
        } else {
            format!(
                "; any later changes existed only in the lost regions, and their number is unknown\npermanently lost  {}",
                lost.join(", ")
            )
        },
    );
    if !others.is_empty() {
        text += &format!("must rejoin       {}\n", others.join(", "));
    }
    if plan.arbiter.is_some() {
        let first = &plan.first.region;
        text += &format!("arbiter           will be retired by {first}, with `--config FILE`\n");
    }
    text
}

fn render_plan(plan: &Plan, out: &Path) -> String {
    describe_plan(plan)
        + &format!(
            "next: copy {} to each surviving node and run: roadstead recover apply PLAN --data-dir DIR --i-accept-loss\n",
            out.display()
        )
}

fn render_applied(AppliedReport { applied, role }: &AppliedReport, data_dir: &Path) -> String {
    let (region, dir) = (&applied.region, data_dir.display());
    // `kept` lists the paths to which the node's old directories were moved.
    let kept = applied.kept.join(", ");
    match &applied.images {
        Some(list) => format!(
            "{region} is the first region of lineage {}; its previous state is saved in {kept}\n{}next: start the node as before: roadstead serve --region {region} --data-dir {dir} …\n{}",
            applied.lineage,
            render_images(list),
            render_precautions(&applied.precautions),
        ),
        None => format!(
            "{region} is ready to join lineage {}; its previous state is saved in {kept}\nnext: {}\n",
            applied.lineage,
            rejoin_step(region, *role, &applied.first_region, data_dir),
        ),
    }
}

/// Returns the instruction with which a survivor joins the lineage that region `first` starts.
fn rejoin_step(region: &str, role: Role, first: &str, data_dir: &Path) -> String {
    let add = match role {
        Role::Standby => format!("add-node {region}"),
        Role::Voter => format!("add {region}"),
        role => format!("add {region} --role {role}"),
    };
    let first = if role == Role::Standby {
        let cache = data_dir.join("blobs");
        format!(
            "its blob cache is emptied (move the contents of {} elsewhere) and the active node of {region}",
            cache.display()
        )
    } else {
        first.to_owned()
    };
    format!(
        "once {first} is up, start this node as before; without cluster.regions, first run `roadstead region {add}` there, and use its join token"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejoin_step_matches_role() {
        for (role, command) in [
            (Role::Voter, "region add r2`"),
            (Role::Learner, "region add r2 --role learner`"),
            (Role::Witness, "region add r2 --role witness`"),
            (Role::Standby, "region add-node r2`"),
        ] {
            let step = rejoin_step("r2", role, "r1", Path::new("/data"));
            assert!(step.contains(command), "{step}");
            assert_eq!(
                step.contains("/data/blobs"),
                role == Role::Standby,
                "{step}"
            );
        }
    }
}
