//! Renders the failover paths for `in-use list`.

use crate::api::types::Report;
use crate::cli::output;
use crate::model::units::approximate_duration;
use crate::util::terminal::escape_line;

/// Renders the table of clusters by regions, and the failed probes.
pub fn render(reports: &[Report]) -> String {
    let clusters = Vec::from_iter(
        reports
            .iter()
            .filter_map(|report| Some((&report.name, report.paths.as_ref()?))),
    );
    let Some((_, first)) = clusters.first() else {
        return String::new();
    };
    let mut table = output::Columns::of(&clusters).column("CLUSTER", |(name, _)| name);
    for region in first.regions.keys() {
        table = table.optional(region, |(_, paths)| paths.regions.get(region));
    }
    let mut text = format!(
        "\n{}",
        table
            .column("FALLBACK", |(_, paths)| paths.fallback.label())
            .render()
    );
    for (name, paths) in &clusters {
        if let Some(login) = paths
            .node_login
            .as_ref()
            .filter(|it| it.lifetime_seconds > 0)
        {
            text += &format!(
                "{name}: the nodes log in to the mirror with tokens that last {}\n",
                approximate_duration(login.lifetime_seconds)
            );
        }
        for warning in &paths.warnings {
            text += &format!("warning: {name}: {}\n", escape_line(warning));
        }
        for probe in &paths.probes {
            if let Some(error) = &probe.error {
                text += &format!(
                    "warning: {name} cannot pull from {}: {}\n",
                    escape_line(&probe.address),
                    escape_line(error)
                );
            }
        }
    }
    text
}
