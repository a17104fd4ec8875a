//! Formats the effect of a membership change on the cluster's failure tolerance.
//!
//! Failure tolerance is the number of Raft voters whose loss the cluster survives. Data regions are
//! those that store blobs.

use crate::api::types::{RegionChanged, Tolerance};
use crate::cli::output::Format;
use crate::client::Failure;

/// Prints `headline`, the change in failure tolerance, and the next step for the user.
pub fn show_change(
    changed: &RegionChanged,
    headline: &str,
    next_step: &str,
    format: Format,
) -> Result<(), Failure> {
    format.show(changed, |changed| {
        format!(
            "{headline}{}
{next_step}
",
            render_tolerance(&changed.tolerance)
        )
    })
}

/// Formats the voters, quorum, failure tolerance and data regions before and after a change,
/// followed by any warnings.
pub fn render_tolerance(tolerance: &Tolerance) -> String {
    let rows = [
        ("voters", &tolerance.voters),
        ("quorum", &tolerance.quorum),
        ("failure tolerance", &tolerance.failure_tolerance),
        ("data regions", &tolerance.data_regions),
    ];
    let mut text = String::new();
    for (label, change) in rows {
        text += &format!("  {label:<19} {} -> {}\n", change.before, change.after);
    }
    for warning in &tolerance.warnings {
        text += &format!("warning: {warning}\n");
    }
    text
}
