//! Error conversion and output shared by the backup and recovery commands.

use crate::client::{Failure, error_chain};
use crate::node::backup::{Error, ImageList, Precautions};

/// The maximum number of digests that a report lists individually.
const MAX_LISTED_DIGESTS: usize = 10;

/// Converts a backup error into a CLI failure with a suggested next step.
pub fn failure(error: &Error) -> Failure {
    if error.is_refusal() {
        Failure::refused(error_chain(error), error.next_step())
    } else {
        Failure::other(error_chain(error), error.next_step())
    }
}

/// Like [`failure`], for commands that write no data directory and can simply be run again.
pub fn location_failure(error: Error) -> Failure {
    match error {
        Error::Io { .. } => Failure::other(error_chain(&error), "fix the cause, then try again"),
        error => failure(&error),
    }
}

/// Renders the first few digests, one per line after `label`, and a count of the remainder.
pub fn render_digests(label: &str, digests: &[String]) -> String {
    let mut text = String::new();
    for digest in digests.iter().take(MAX_LISTED_DIGESTS) {
        text += &format!("{label} {digest}\n");
    }
    if digests.len() > MAX_LISTED_DIGESTS {
        text += &format!("{label}: {} more\n", digests.len() - MAX_LISTED_DIGESTS);
    }
    text
}

/// Renders the counts of complete and incomplete images, and the first incomplete ones.
pub fn render_images(images: &ImageList) -> String {
    let mut text = format!(
        "complete images    {}\nincomplete images  {}\nthe full list is in {}\n",
        images.complete, images.incomplete, images.list
    );
    for line in &images.first_incomplete {
        text += &format!("{line}\n");
    }
    text
}

/// Describes what a restored or recovered cluster waits for, and the command that ends each wait.
pub fn render_precautions(precautions: &Precautions) -> String {
    let mut text = String::new();
    if !precautions.awaited_regions.is_empty() {
        text += &format!(
            "`ack` still counts {}, so pushes that need them fail until enough regions have joined\n  \
             to accept pushes with one replica meanwhile: roadstead policy set '*' on-unmet=accept\n  \
             to give up a region that will not return: roadstead region cancel-add REGION\n",
            precautions.awaited_regions.join(", ")
        );
    }
    for name in &precautions.paused_rules {
        text += &format!(
            "replication rule {name} is paused until you run `roadstead replication set {name} --paused=false`\n"
        );
    }
    for name in &precautions.paused_webhooks {
        text +=
            &format!("webhook {name} is paused until you run `roadstead webhook resume {name}`\n");
    }
    text + "garbage collection is paused until you run `roadstead gc resume`\n"
}
