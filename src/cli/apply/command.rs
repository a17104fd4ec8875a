//! Runs `apply` and `dump`, and renders a plan. The server compares and applies the configuration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::api::endpoints::{ApplyConfiguration, GetConfiguration, PlanConfiguration};
use crate::api::types::{
    ConfigurationAction, ConfigurationChange, ConfigurationPlan, ConfigurationProblem,
    ConfigurationRequest, DumpQuery, FileContent, MAX_CONFIGURATION_BYTES,
};
use crate::cli::apply::coverage;
use crate::cli::apply::file::File;
use crate::cli::apply::yaml::to_yaml;
use crate::cli::images::blocks::confirm_regions;
use crate::cli::input;
use crate::cli::output::{Format, confirm, eprint, print, time};
use crate::client::{Client, Failure};
use crate::model::policy::Findings;
use crate::util::input_file;
use crate::util::terminal::escape_line;

/// Allows the server to hash the password of every declared user.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
/// The admin API's limit on a request body, less the size of a plan ID.
const MAX_REQUEST_BYTES: usize = MAX_CONFIGURATION_BYTES - 100;
const MAX_FILE_MIB: u64 = 64;
const DUMP_HEADER: &str = "# Omits secret values, access keys and SSO users.\n";

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Read the configuration from this YAML file; use `-` for standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Show the changes without making them
    #[arg(long)]
    dry_run: bool,
    /// Delete objects that `apply` created and that the file no longer declares
    #[arg(long)]
    prune: bool,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
}

fn invalid_file(path: &Path, problems: &str) -> Failure {
    let name = match path.to_str() {
        Some("-") => "the configuration".to_owned(),
        _ => path.display().to_string(),
    };
    Failure::refused(
        format!("cannot apply {name}:\n{problems}"),
        "correct the file and run the command again; nothing was changed",
    )
}

fn read(path: &Path) -> Result<File, Failure> {
    let bytes =
        input_file::read_stream(input::open_file_or_stdin(path, MAX_FILE_MIB)?, MAX_FILE_MIB)
            .map_err(|error| Failure::file("read", path, &error))?;
    let text = String::from_utf8(bytes)
        .map_err(|_| invalid_file(path, "the file is neither UTF-8 nor UTF-16"))?;
    File::parse(&text).map_err(|error| invalid_file(path, &error))
}

pub async fn apply(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    let file = read(&args.file)?;
    if file.is_blank() {
        let problem = "the file is empty; to declare nothing, write `users: {}`";
        return Err(invalid_file(&args.file, problem));
    }
    let reject = |problems: &[ConfigurationProblem]| {
        let lines: Vec<String> = problems.iter().map(|one| file.describe(one)).collect();
        invalid_file(&args.file, &lines.join("\n"))
    };
    let directory = args.file.parent().unwrap_or(Path::new(""));
    let secrets = file.read_secrets(directory);
    let mut request = ConfigurationRequest {
        configuration: file.configuration.clone(),
        secrets: secrets.map_err(|problems| reject(&problems))?,
        prune: args.prune,
        plan: None,
    };
    for (name, signer) in &mut request.configuration.signers {
        if let FileContent::Path { file } = &signer.trusted_root {
            let text = input_file::read_to_string(directory.join(file));
            signer.trusted_root = FileContent::Text(text.map_err(|error| {
                reject(&[ConfigurationProblem {
                    path: ["signers", name, "trusted_root"].map(str::to_owned).into(),
                    message: format!("failed to read {file}: {error}"),
                }])
            })?);
        }
    }
    if serde_json::to_vec(&request).is_ok_and(|body| body.len() > MAX_REQUEST_BYTES) {
        let problem = "the settings and secrets exceed 16 MiB; split the file, and apply the parts \
            without `--prune`";
        return Err(invalid_file(&args.file, problem));
    }
    let client = client.with_timeout(REQUEST_TIMEOUT);
    let body = request.clone();
    let mut plan = client.send(PlanConfiguration { body }).await?;
    if !plan.problems.is_empty() {
        return Err(reject(&plan.problems));
    }
    // A retry must fail for as long as a region lacks a block of the first attempt.
    let has_blocks = !request.configuration.blocks.is_empty();
    if plan.changes.is_empty() {
        format.show(&plan, |_| "no changes\n".to_owned())?;
        return if has_blocks && !args.dry_run {
            confirm_regions(&client).await
        } else {
            Ok(())
        };
    }
    let notes = coverage::describe(&client, &request.configuration, &mut plan).await;
    if format == Format::Table {
        eprint(&notes);
    }
    if args.dry_run {
        return format.show(&plan, |plan| {
            render_plan(plan) + "dry run: nothing was changed\n"
        });
    }
    if format != Format::Json || !args.yes {
        print(&render_plan(&plan))?;
    }
    if !confirm(client.cluster(), "Apply these changes?", args.yes)? {
        return Ok(());
    }
    request.plan = Some(plan.id.clone());
    let result = client.send(ApplyConfiguration { body: request });
    result.await.map_err(|failure| {
        if failure.is_refused() {
            return failure;
        }
        failure.with_next_step("either all changes were made or none; run the command again")
    })?;
    plan.applied = true;
    format.show(&plan, |plan| {
        format!("applied {} change(s)\n", plan.changes.len())
    })?;
    if has_blocks {
        confirm_regions(&client).await?;
    }
    Ok(())
}

pub async fn dump(client: Client, format: Format) -> Result<(), Failure> {
    let query = DumpQuery {
        ci: true,
        signers: true,
        blocks: true,
    };
    let dump = client.send(GetConfiguration { query }).await?;
    let yaml = to_yaml(dump.as_json()).map_err(|error| Failure::failed("write YAML", &error))?;
    format.show(&dump, |_| format!("{DUMP_HEADER}{yaml}"))
}

fn render_change(change: &ConfigurationChange) -> Vec<String> {
    let verb = match change.action {
        ConfigurationAction::Create => "create",
        ConfigurationAction::Update => "update",
        ConfigurationAction::Delete => "delete",
    };
    let mut lines = vec![format!("{verb} {}.{}", change.section, change.name)];
    for field in &change.fields {
        for (sign, value) in [('-', &field.before), ('+', &field.after)] {
            if let Some(value) = value {
                let value = match field.field.as_str() {
                    "findings" => &format!("{:?}", Findings::label(value.trim_matches('"'))),
                    _ => value,
                };
                lines.push(format!("  {sign} {}: {value}", field.field));
            }
        }
    }
    for deletion in &change.deletions {
        let due = deletion.due_at_ms.map(|at| format!(" after {}", time(at)));
        let (image, due) = (&deletion.reference, due.unwrap_or_default());
        lines.push(format!("  retention would delete {image}{due}"));
    }
    for warning in &change.warnings {
        lines.push(format!("  warning: {warning}"));
    }
    lines
}

fn render_plan(plan: &ConfigurationPlan) -> String {
    let mut text = String::new();
    for line in plan.changes.iter().flat_map(render_change) {
        text.push_str(&escape_line(&line));
        text.push('\n');
    }
    text
}
