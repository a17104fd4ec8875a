//! `roadstead image delete` and `roadstead repo delete`: preview a deletion, confirm it, and print
//! its undo command.

use std::time::Duration;

use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::api::endpoints::DeleteImages;
use crate::api::types::{DELETION_REFUSED, DeleteReport, DeleteRequest, WithUsers};
use crate::cli::images::risk::{current_impact, render_awaited, render_images};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure, error_chain};
use crate::model::oci::RepositoryName;

/// Allows for a server that holds a delete during a leader election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// Deleting a large repository takes many log entries.
const DELETION_TIMEOUT: Duration = Duration::from_secs(1800);
/// The error code of a request for which the caller lacks a permission.
const DENIED: &str = "DENIED";

/// The purpose of a deletion request.
enum Step {
    Preview,
    /// Executes the previewed plan that has this fingerprint.
    ExecutePreview(String),
    /// Deletes without a preview, so that the server makes only one plan.
    Execute,
}

#[derive(Debug, clap::Args)]
pub struct DeleteArgs {
    /// List the tags and manifests that would be deleted
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

/// Previews the deletion of `name`, which is an image or a repository, and executes it once the
/// user has confirmed it. With `--yes`, deletes immediately and lists the items afterward.
pub async fn run(
    client: &Client,
    name: &str,
    args: &DeleteArgs,
    format: Format,
) -> Result<(), Failure> {
    let executor = client.clone().with_timeout(DELETION_TIMEOUT);
    let show_result = |report: &WithUsers<DeleteReport>| {
        format.show(report, |report| render_result(name, &report.response))
    };
    if args.yes {
        let report = request(&executor, name, Step::Execute).await?;
        show_preview(&report, format)?;
        return show_result(&report);
    }
    let preview = request(client, name, Step::Preview).await?;
    show_preview(&preview, format)?;
    if args.dry_run {
        return format.show(&preview, |_| "dry run: nothing was deleted\n".to_owned());
    }
    if !output::confirm(client.cluster(), "Delete these items?", false)? {
        return Ok(());
    }
    let step = Step::ExecutePreview(preview.response.plan);
    show_result(&request(&executor, name, step).await?)
}

/// Shows what a deletion removes, whether that is permanent, and which clusters use it.
fn show_preview(preview: &WithUsers<DeleteReport>, format: Format) -> Result<(), Failure> {
    if format == Format::Table {
        output::print(&render_preview(&preview.response))?;
    }
    let consequence = "after the deletion, Pods that need it cannot start on new nodes";
    warn_if_in_use(preview, consequence);
    Ok(())
}

/// Deletes the images that need a lost blob, once the user has confirmed their list.
pub async fn give_up(client: Client, args: &DeleteArgs, format: Format) -> Result<(), Failure> {
    let client = &client.with_timeout(DELETION_TIMEOUT);
    let listed = current_impact(client).await?;
    let show = |deleted: bool, text: &str| {
        let report = serde_json::json!({"images": listed.incomplete_images, "deleted": deleted});
        format.show(&report, |_| format!("{text}\n"))
    };
    if let Some(awaited) = &listed.awaited {
        output::eprint(&render_awaited(awaited));
        return show(
            false,
            "no image is known to be lost, so nothing was deleted",
        );
    } else if listed.incomplete_images.is_empty() {
        return show(false, "no image is incomplete");
    }
    if format == Format::Table {
        let images = render_images(&listed.incomplete_images);
        output::print(&format!("incomplete images:\n{images}\n"))?;
    }
    for name in listed.incomplete_images.keys() {
        match request(client, name, Step::Preview).await {
            Ok(preview) => show_preview(&preview, format)?,
            Err(failure) if format == Format::Table => {
                output::print(&format!(
                    "{name} is protected for now: {}\n",
                    failure.message()
                ))?;
            }
            Err(_) => {}
        }
    }
    if args.dry_run {
        return show(false, "dry run: nothing was deleted");
    }
    if !output::confirm(client.cluster(), "Delete these images?", args.yes)? {
        return Ok(());
    }
    // Each round lists the images again, because one may have been repaired meanwhile. Several
    // rounds may be needed, because a platform can be deleted only after its index.
    loop {
        let current = current_impact(client).await?.incomplete_images;
        let (mut has_deleted, mut refusal) = (false, None);
        for name in current
            .keys()
            .filter(|name| listed.incomplete_images.contains_key(*name))
        {
            match request(client, name, Step::Execute).await {
                Ok(report) => {
                    has_deleted = true;
                    if format == Format::Table {
                        output::print(&format!(
                            "\n{name}{}",
                            render_result(name, &report.response)
                        ))?;
                    }
                }
                Err(failure) => refusal = Some(failure),
            }
        }
        match refusal {
            _ if has_deleted => {}
            Some(failure) => {
                return Err(failure.with_next_step(format!(
                    "{} incomplete image(s) remain, and `--dry-run` says why; lift their \
                     protection, and run this command again",
                    current.len()
                )));
            }
            None if current.is_empty() => return show(true, "no image is incomplete now"),
            None => {
                return show(
                    true,
                    "deleted, but more images are incomplete; run this command again",
                );
            }
        }
    }
}

/// Names the clusters that use the items of a deletion.
pub fn warn_if_in_use<T>(items: &WithUsers<T>, consequence: &str) {
    if let Some(clusters) = items.clusters() {
        output::eprint(&format!(
            "warning: this is in use in {clusters}; {consequence}\n"
        ));
    }
}

/// Sends one request for the deletion of `name`.
async fn request(
    client: &Client,
    name: &str,
    step: Step,
) -> Result<WithUsers<DeleteReport>, Failure> {
    let (dry_run, plan) = match step {
        Step::Preview => (true, None),
        Step::ExecutePreview(plan) => (false, Some(plan)),
        Step::Execute => (false, None),
    };
    let is_previewed = plan.is_some();
    let body = DeleteRequest {
        name: name.to_owned(),
        dry_run,
        plan,
    };
    client.send(DeleteImages { body }).await.map_err(|failure| {
        let is_denied = match failure.api_code() {
            Some(DELETION_REFUSED) => true,
            Some(DENIED) => !dry_run,
            _ => is_previewed,
        };
        // Exit code 1 for a denied deletion is part of the compatibility promise.
        if failure.is_refused() && is_denied {
            let error = failure.body().error;
            Failure::other(error.message, error.next)
        } else {
            failure
        }
    })
}

fn render_preview(report: &DeleteReport) -> String {
    let tags = report.tags.iter().map(|tag| ("tag", tag));
    let rows = tags.chain(report.manifests.iter().map(|digest| ("manifest", digest)));
    let rows = rows.map(|(kind, name)| vec![kind.to_owned(), name.clone()]);
    let note = if report.permanent {
        "these manifests bypass the recycle bin and cannot be undeleted".to_owned()
    } else if !report.manifests.is_empty() {
        "deleted manifests are moved to the recycle bin".to_owned()
    } else if report.remaining_tags.is_empty() {
        "the manifest is kept: it is part of another image".to_owned()
    } else {
        format!(
            "the image is kept: it is also tagged {}",
            report.remaining_tags.join(", ")
        )
    };
    let table = output::table(&["TYPE", "NAME"], rows.collect());
    format!(
        "to be deleted from {}:\n\n{table}\n{note}\n",
        report.repository
    )
}

fn render_result(name: &str, report: &DeleteReport) -> String {
    let undo = if report.permanent {
        String::new()
    } else if name.contains(':') && !name.contains('@') {
        format!("undo: roadstead undelete {name}\n")
    } else {
        format!("undo: roadstead undelete {name} --since {}\n", report.since)
    };
    format!(
        "\ndeleted: {} tag(s), {} manifest(s)\n{undo}",
        report.tags.len(),
        report.manifests.len()
    )
}

/// Deletes a tag or manifest through the OCI distribution API, without a preview. Succeeds if it no
/// longer exists.
pub async fn delete_reference(
    client: &Client,
    repository: &RepositoryName,
    reference: &str,
) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for server in client.responsive_first() {
        let url = format!("{server}/v2/{repository}/manifests/{reference}");
        let request = client
            .request(Method::DELETE, &url)
            .timeout(REQUEST_TIMEOUT);
        let response = match request.send().await {
            Ok(response) => response,
            Err(error) => {
                errors.push(format!("{server}: {}", error_chain(&error)));
                continue;
            }
        };
        let status = response.status();
        if matches!(status, StatusCode::ACCEPTED | StatusCode::NOT_FOUND) {
            return Ok(());
        }
        let body: Value = response.json().await.unwrap_or_default();
        let reason = body["errors"][0]["message"].as_str();
        let reason = reason.map_or_else(|| status.to_string(), str::to_owned);
        return Err(Failure::other(
            format!("failed to delete {reference} from {repository}: {reason}"),
            "earlier deletions remain in effect; list the remaining tags with `roadstead repo show`",
        ));
    }
    Err(Failure::no_server(
        format!("no server responded: {}", errors.join("; ")),
        "try again; earlier deletions remain in effect",
    ))
}
