//! `roadstead region replace`: removes a failed region's nodes, and lets a new one join in their place.
//! The command can be repeated after an interruption.

use serde::Serialize;

use crate::api::endpoints::{CreateJoinToken, PrepareReplacement, PreviewReplacement};
use crate::api::types::JoinTokenRequest;
use crate::cli::output;
use crate::cli::output::Format;
use crate::cli::region::{add, remove};
use crate::client::{Client, Failure};
use crate::model::topology::{RegionName, Role};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Region name
    region: RegionName,
    /// Show the losses, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    region: &'a str,
    role: Role,
    replaced: bool,
    lost_blobs: u64,
    lost_tags: Vec<String>,
    /// The command that starts the new node, if it needs a join token.
    command: Option<Vec<String>>,
}

pub async fn run(args: Args, client: &Client, format: Format) -> Result<(), Failure> {
    let region = &args.region;
    let name = || region.to_string();
    let plan = client.send(PreviewReplacement { name: name() }).await?;
    let mut report = Report {
        region: region.as_str(),
        role: plan.role,
        replaced: false,
        lost_blobs: 0,
        lost_tags: Vec::new(),
        command: None,
    };
    if plan.is_member {
        let removal = remove::plan(client, region, true).await?;
        if let Some(reason) = removal.refused {
            return Err(Failure::refused(
                reason,
                "start the other regions; if most voters are permanently lost, see `roadstead recover --help`",
            ));
        }
        (report.lost_blobs, report.lost_tags) =
            (removal.lost_blobs, remove::lost_tags(client, region).await?);
        if format == Format::Table {
            output::print(&render_plan(&report))?;
        }
        if !args.dry_run {
            if !output::confirm(
                client.cluster(),
                &format!("Replace {region}? Its old nodes can never return."),
                args.yes,
            )? {
                return Ok(());
            }
            // The region may have returned while the prompt was open.
            client.send(PrepareReplacement { name: name() }).await?;
            let removed = remove::force(client, region, &removal).await;
            removed.map_err(|failure| {
                failure.with_next_step("check `roadstead status`, and run this command again")
            })?;
        }
    }
    if args.dry_run {
        return format.show(&report, |_| "nothing was changed\n".to_owned());
    }
    if plan.needs_approval {
        let body = JoinTokenRequest {
            role: Some(plan.role),
            ..JoinTokenRequest::default()
        };
        let invitation = client.send(CreateJoinToken { name: name(), body }).await?;
        report.command =
            add::serve_command(&invitation, "/var/lib/roadstead", add::ADDRESS_PLACEHOLDER)
                .filter(|_| plan.needs_token);
    }
    report.replaced = true;
    format.show(&report, |report| {
        let how = match &report.command {
            Some(command) => format!("the join token in this command:\n\n{}", command.join(" ")),
            None => "its usual configuration; a node that is already waiting joins now".to_owned(),
        };
        format!(
            "{region} can join again\nnext: within 24 hours, start its new node without the old \
             metadata, on its old blobs if they still exist, and with {how}\n"
        )
    })
}

fn render_plan(report: &Report) -> String {
    let mut text = format!(
        "{} does not respond, and will be replaced by a new {}\n",
        report.region, report.role
    );
    if report.lost_blobs == 0 && report.lost_tags.is_empty() {
        text += "no image is lost\n";
    } else {
        // A tag can be unpullable through an earlier loss, in which case no blob is lost now.
        if report.lost_blobs > 0 {
            text += &format!(
                "{} blob(s) are lost, unless the new node starts on the old blob directory or bucket prefix\n",
                report.lost_blobs
            );
        }
        if !report.lost_tags.is_empty() {
            text += "these tags need blobs that no other region stores; import them if the new node lacks those too:\n";
            text.extend(report.lost_tags.iter().map(|tag| format!("  {tag}\n")));
        }
    }
    text + "the region counts as down until its new node joins\n"
}
