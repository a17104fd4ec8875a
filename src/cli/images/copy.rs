//! `roadstead image copy`: copies an image to another repository or tag, inside the cluster.

use std::time::Duration;

use crate::api::endpoints::CreateCopy;
use crate::api::types::{CopiedImage, CopyImage};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::oci::ImageName;

/// Exceeds the time after which the server reports that a copy is not finished yet.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, clap::Args)]
pub struct CopyArgs {
    /// Image to copy, as REPO:TAG or REPO@DIGEST
    source: ImageName,
    /// Destination, as REPO:TAG, or as REPO to use the source's tag
    destination: String,
    /// Copy the image even if the source's pull policies block it (requires admin on the source)
    #[arg(long)]
    allow_blocked: bool,
    /// Stop waiting for layers to be fetched or replicated after this time
    #[arg(long, value_parser = output::duration, default_value = "1h", value_name = "TIME")]
    pub timeout: Duration,
}

/// Sends one copy request. Repeating it continues an unfinished copy.
pub async fn request(client: &Client, args: &CopyArgs) -> Result<CopiedImage, Failure> {
    let body = CopyImage {
        source: args.source.to_string(),
        destination: args.destination.clone(),
        allow_blocked: args.allow_blocked,
    };
    let client = client.clone().with_timeout(REQUEST_TIMEOUT);
    client.send(CreateCopy { body }).await
}

pub fn show(copied: &CopiedImage, args: &CopyArgs, format: Format) -> Result<(), Failure> {
    format.show(copied, |copied| render(copied, &args.source))
}

fn render(copied: &CopiedImage, source: &ImageName) -> String {
    let destination = match &copied.tag {
        Some(tag) => format!("{}:{tag}", copied.repository),
        None => format!("{}@{}", copied.repository, copied.digest),
    };
    let mut text = if copied.changed {
        format!("copied {source} to {destination}\n")
    } else {
        format!("{destination} is already up to date\n")
    };
    text += &format!("digest: {}\n", copied.digest);
    if let Some(previous) = &copied.previous
        && *previous != copied.digest
    {
        text += &format!("replaced: {previous}\n");
    }
    text += &format!(
        "manifests: {}, attachments: {}\n",
        copied.manifests, copied.attachments
    );
    for warning in &copied.warnings {
        text += &format!("warning: {warning}\n");
    }
    text
}
