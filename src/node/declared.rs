//! Follows what the configuration says about the membership, so that the status can compare the two.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::consensus::Metadata;
use crate::model::service::Declared;
use crate::model::topology::Role;
use crate::node::config::{Config, Draft, ListedNode};
use crate::util::disk_io::may_block;
use crate::util::input_file;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const REREAD_INTERVAL: Duration = Duration::from_secs(2);
/// A longer list of region names is not compared, because it must fit in the header of a status response.
const MAX_LIST_BYTES: usize = 1500;

/// Reads the configuration file that has `cluster.regions` again. Without one, sets nothing.
fn reread(config: &Config) -> Result<Draft, String> {
    let mut draft = Draft::default();
    if let Some(path) = &config.listed_nodes_file
        && let Ok(content) = may_block(|| input_file::read(path))
        && let Some(problem) = draft.add_file(path, &content).first()
    {
        return Err(format!("waiting for a valid configuration file: {problem}"));
    }
    Ok(draft)
}

/// Returns the nodes that `draft` lists, or else those from the start.
fn listed_in<'a>(draft: &'a Draft, config: &'a Config) -> &'a [ListedNode] {
    match draft.listed_nodes.as_slice() {
        [] => &config.listed_nodes,
        nodes => nodes,
    }
}

/// Returns the nodes that the configuration file lists now, or else those from the start.
pub(super) fn reread_nodes(config: &Config) -> Result<Vec<ListedNode>, String> {
    Ok(listed_in(&reread(config)?, config).to_vec())
}

/// Keeps the role and the region list in this node's report current, so that an edit of the file
/// needs no restart. The node was started with `role`.
pub(super) fn start_reporting(config: &Config, role: Role, metadata: &Metadata, tasks: &Tasks) {
    let role_in = |draft: &Draft| draft.role.unwrap_or(Role::Voter);
    // A flag or a variable overrides the file.
    let follows_file = reread(config).is_ok_and(|draft| role_in(&draft) == role);
    let config = config.clone();
    let metadata = metadata.clone();
    let watch = Loop::restarting(tasks, "region-list").starting_now();
    watch.every_sync(REREAD_INTERVAL, move || {
        // The last valid file still applies.
        if let Ok(draft) = reread(&config) {
            let listed = listed_in(&draft, &config).iter();
            let mut regions = BTreeSet::from_iter(listed.map(|node| node.region.to_string()));
            if regions.iter().map(|name| name.len() + 3).sum::<usize>() > MAX_LIST_BYTES {
                regions.clear();
            }
            let is_read = !draft.listed_nodes.is_empty();
            metadata.findings().latest().report.declared = Declared {
                role: Some(match follows_file && is_read {
                    true => role_in(&draft),
                    false => role,
                }),
                regions,
            };
        }
        Ok(())
    });
}
