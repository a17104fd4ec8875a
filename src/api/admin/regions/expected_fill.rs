//! Predicts how much of the registry a new data region receives.

use std::io;

use crate::api::types::{CopiesLimit, ExpectedFill};
use crate::model::policy::{ALL_COPIES, Prefix};
use crate::model::topology::RegionName;
use crate::state::View;

pub(super) fn expected_fill(view: &View, region: &RegionName) -> io::Result<ExpectedFill> {
    let (bytes, total_bytes) = view.bytes_for_new_region(region)?;
    let mut nodes = view.nodes()?;
    nodes.retain(|node| node.keeps_blobs() && !node.draining);
    let mut prefixes = vec![Prefix::All];
    for (name, settings) in view.policies()? {
        let prefix: Prefix = name.parse().map_err(io::Error::other)?;
        if settings.copies.is_some() && prefix != Prefix::All {
            prefixes.push(prefix);
        }
    }
    let mut limits = Vec::new();
    for prefix in prefixes {
        let policy = view.policy(&prefix)?;
        let copies = policy.copies.value;
        let allowed = policy.regions.value;
        let others = nodes.iter().filter(|node| allowed.has(&node.region));
        let regions = others.count() as u32 + 1;
        if allowed.has(region) && copies != ALL_COPIES && copies < regions {
            limits.push(CopiesLimit {
                prefix: prefix.as_str().to_owned(),
                copies,
                regions,
            });
        }
    }
    Ok(ExpectedFill {
        bytes,
        total_bytes,
        limits,
        supports_all: view.has_safe_defaults()?,
    })
}
