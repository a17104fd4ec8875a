//! Reads the probes of the paths from Kubernetes clusters to the regions.

use std::io;

use crate::model::consumer::{Consumer, PathRecord};
use crate::state::keys;
use crate::state::query::view::View;

impl View {
    /// Returns the last probes of the report `name`, whatever their age.
    pub(crate) fn path_record(&self, name: &str) -> io::Result<PathRecord> {
        Ok(self.get(keys::consumer_paths(name))?.unwrap_or_default())
    }

    /// Returns every cluster that has a report, in name order.
    pub(crate) fn consumers(&self, now_ms: u64) -> io::Result<Vec<Consumer>> {
        let lineage = self.cluster()?.map(|cluster| cluster.lineage);
        let mut consumers = Vec::new();
        for (name, report) in self.in_use_reports()? {
            let paths = self.path_record(&name)?;
            let is_current = Some(&paths.lineage) == lineage.as_ref()
                && now_ms.abs_diff(paths.probed_at_ms) <= report.overdue_after_ms;
            let PathRecord { probes, nodes, .. } = if is_current {
                paths
            } else {
                PathRecord::default()
            };
            consumers.push(Consumer {
                name,
                probes,
                nodes,
            });
        }
        Ok(consumers)
    }
}
