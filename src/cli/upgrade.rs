//! `roadstead upgrade`: shows the release of each node, and finalizes an upgrade by raising the
//! cluster version.
//!
//! The cluster version selects the data formats and features that all nodes use. It can be raised
//! only when every node supports the new version.

use crate::api::endpoints::{FinalizeUpgrade, GetUpgrade};
use crate::api::types::{FinalizeQuery, NodeRelease, Upgrade};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::util::terminal::escape_line;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show the cluster version and the release of each node
    Show,
    /// Raise the cluster version to enable the features of the new release
    ///
    /// After this step, nodes cannot be downgraded to the previous release.
    Finalize {
        /// Skip the prompt, and accept the changes that `upgrade show` lists
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let upgrade = match command {
        Command::Show => client.send(GetUpgrade {}).await?,
        Command::Finalize { mut yes } => {
            if output::is_interactive()
                && !yes
                && let plan = client.send(GetUpgrade {}).await?
                && let Some(version) = plan.can_raise_to
            {
                let question = format!(
                    "{}Raise the cluster version from {} to {version}? No node can be downgraded afterward.",
                    list_changes(&plan),
                    plan.cluster_version
                );
                if !output::confirm(client.cluster(), &question, false)? {
                    return Ok(());
                }
                yes = !plan.changes.is_empty();
            }
            let query = FinalizeQuery { yes };
            client.send(FinalizeUpgrade { query }).await?
        }
    };
    format.show(&upgrade, render)
}

/// Returns a line for each effect of finalizing that needs a confirmation.
fn list_changes(upgrade: &Upgrade) -> String {
    let line = |change: &String| format!("needs confirmation: {}\n", escape_line(change));
    upgrade.changes.iter().map(line).collect()
}

fn render(upgrade: &Upgrade) -> String {
    let max_version = |node: &NodeRelease| {
        // `reads` is the highest cluster version that the node supports.
        node.reads
            .map_or("no response".to_owned(), |v| v.to_string())
    };
    let table = output::Columns::of(&upgrade.nodes)
        .column("REGION", |node| &node.region)
        .column("NODE", |node| &node.node)
        .column("RELEASE", |node| &node.release)
        .column("MAX CLUSTER VERSION", max_version)
        .render();
    let mut text = format!("cluster version {}\n\n{table}", upgrade.cluster_version);
    for obstacle in &upgrade.obstacles {
        text += &format!("\ncannot finalize yet: {obstacle}");
    }
    for note in &upgrade.notes {
        text += &format!("\nnote: {}", escape_line(note));
    }
    match upgrade.can_raise_to {
        Some(version) => {
            text += &format!(
                "\n{}all nodes support cluster version {version}; run `roadstead upgrade finalize` to enable it\n",
                list_changes(upgrade)
            )
        }
        None if upgrade.obstacles.is_empty() => text += "\nthe upgrade is finalized\n",
        None => text += "\n",
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_next_upgrade_step() {
        let mut upgrade = Upgrade {
            cluster_version: 4,
            can_raise_to: Some(5),
            obstacles: Vec::new(),
            changes: vec!["upstream corp will need a login".to_owned()],
            notes: vec!["finalizing sets copies=3".to_owned()],
            nodes: vec![NodeRelease {
                region: "r1".to_owned(),
                node: "1".to_owned(),
                release: "0.2.0".to_owned(),
                reads: None,
            }],
        };
        let text = render(&upgrade);
        assert!(text.starts_with("cluster version 4\n\nREGION"), "{text}");
        assert!(
            text.contains("no response") && text.contains("upgrade finalize"),
            "{text}"
        );
        assert!(
            text.contains("\nneeds confirmation: upstream corp"),
            "{text}"
        );
        upgrade.can_raise_to = None;
        assert!(render(&upgrade).contains("\nnote: finalizing sets copies=3\n"));
        assert!(render(&upgrade).ends_with("the upgrade is finalized\n"));
        upgrade.obstacles = vec!["region r1 does not answer".to_owned()];
        let text = render(&upgrade);
        assert!(text.contains("cannot finalize yet: region r1"), "{text}");
    }
}
