//! `roadstead recover salvage`: keeps what is readable of a damaged metadata store.

use std::path::Path;

use crate::cli::backup::report::{render_images, render_precautions};
use crate::cli::backup::restore::with_data_dir;
use crate::cli::output::Format;
use crate::client::Failure;
use crate::node::backup::recover::salvage::{Report, salvage};

pub async fn run(data_dir: &Path, replace: bool, format: Format) -> Result<(), Failure> {
    let report = with_data_dir(data_dir, Box::pin(salvage(data_dir, replace))).await?;
    format.show(&report, render)?;
    if replace {
        return Ok(());
    }
    Err(Failure::refused(
        "confirmation required: the metadata store was not replaced",
        "review the losses, then run the command again with `--i-accept-loss`",
    ))
}

fn render(report: &Report) -> String {
    let mut text = render_images(&report.images);
    text += &format!("{} tag(s) are kept\n", report.tags);
    text.extend(report.lost.iter().map(|loss| format!("lost: {loss}\n")));
    if report.lost.is_empty() {
        text += "no replicated metadata is lost\n";
    } else {
        text += "warning: a lost change may have deleted an image, revoked access or restricted a policy; review accounts and policies, and repeat such changes\n";
    }
    if report.orphans > 0 {
        text += &format!(
            "warning: {} manifest(s) have lost their repository and tags, and are kept in {}\n",
            report.orphans, report.orphans_in
        );
    }
    if !report.made_private.is_empty() {
        text += &format!(
            "warning: a policy may be lost, so these prefixes no longer allow anonymous pulls: {}; review them, then run `roadstead policy set PREFIX` with `visibility=public` or `anonymous-from`\n",
            report.made_private.join(", ")
        );
    }
    if !report.excluded.is_empty() {
        text += &format!(
            "warning: {} must join again as new nodes; if one of them can be started, recover from it instead\n",
            report.excluded.join(", ")
        );
    }
    if let Some(kept) = &report.kept {
        text += &format!(
            "{} is salvaged; the damaged store is saved in {kept}\nnext: start the node as before, and push the lost images again\n{}",
            report.region,
            render_precautions(&report.precautions)
        );
    }
    text
}
