//! `roadstead retention`: previews and applies tag retention rules, and translates the rules of
//! other registries.
//!
//! The rules are the value of a prefix's `keep` policy, and a tag that no rule keeps is due for
//! deletion. In a plan, `going` counts those tags, and `is_much` means that automatic runs skip
//! them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use crate::api::endpoints::{ExpireUntagged, GetPolicy, PlanRetention, RunRetention};
use crate::api::types::{
    Expire, ExpireImages, ExpireTag, Expired, PolicyPreviewQuery, RetentionOf, RetentionPlan,
    RetentionTag, UntaggedImage,
};
use crate::cli::output::Format;
use crate::cli::{input, output};
use crate::client::{Client, Failure, Progress};
use crate::transfer::translate::{render as render_translation, rules as translate};
use crate::util::bulk::{MAX_ITEMS_IN_FLIGHT, run_steps};
use crate::util::locks::Locked;

/// Allows for a plan that evaluates every tag under the prefix.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A full request runs alone, so the requests for one repository never overlap.
const TAGS_PER_REQUEST: usize = MAX_ITEMS_IN_FLIGHT;

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Preview tag retention
    ///
    /// Shows which rule keeps each tag and when the tag expires, and lists the untagged images. Nothing is deleted.
    #[command(
        after_help = "Examples:\n  roadstead retention plan team\n  roadstead retention plan '*' --expiring"
    )]
    Plan {
        /// Repository prefix, or '*' for all repositories
        prefix: String,
        /// Show only the tags that are due for deletion
        #[arg(long, visible_alias = "expiring")]
        going: bool,
    },
    /// Delete tags that no retention rule keeps
    ///
    /// Also deletes the untagged images that an `untagged` policy has made due. Lists both and asks for confirmation. To preview the result, use `roadstead retention plan`.
    #[command(after_help = "Examples:\n  roadstead retention run team")]
    Run {
        /// Repository prefix, or '*' for all repositories
        prefix: String,
        /// Skip the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
    /// Translate Harbor, ECR, GitLab or zot retention rules
    ///
    /// Prints the equivalent `roadstead policy set` commands and lists any differences in behavior.
    #[command(after_help = "Examples:\n  roadstead retention translate lifecycle-policy.json")]
    Translate {
        /// JSON file that contains the rules
        file: PathBuf,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    match command {
        Command::Plan { prefix, going } => {
            let mut response = client.send(PlanRetention { prefix }).await?;
            if going {
                retain_expiring(&mut response);
            }
            format.show(&response, render)
        }
        Command::Run { prefix, yes } => {
            let mut response = client.send(PlanRetention { prefix }).await?;
            retain_expiring(&mut response);
            // This run is the confirmation that the plan would ask for.
            response.is_much = false;
            if format == Format::Table {
                output::print(&render(&response))?;
            }
            let permanent = repositories_without_recycle_bin(&client, &response).await?;
            if format == Format::Table {
                for repository in &permanent {
                    output::print(&format!(
                        "warning: {repository} has bin=none, so its images cannot be undeleted\n"
                    ))?;
                }
            }
            if response.going == 0 && response.untagged.is_empty()
                || !output::confirm(client.cluster(), "Delete these tags and images?", yes)?
            {
                return Ok(());
            }
            let mut results = apply_plan(&client, &response).await?;
            results.extend(delete_untagged(&client, &response).await?);
            format.show(&results, |results| render_results(results, &permanent))
        }
        Command::Translate { file } => {
            let text = input::read_file(&file)?;
            let response = translate(&text).map_err(|reason| {
                let next_step = "pass a Harbor retention policy, an ECR lifecycle policy, a \
                                 GitLab cleanup policy or a zot configuration, as JSON";
                Failure::refused(format!("{}: {reason}", file.display()), next_step)
            })?;
            format.show(&response, render_translation)
        }
    }
}

/// Returns the plan's repositories in which deletions are permanent.
async fn repositories_without_recycle_bin(
    client: &Client,
    plan: &RetentionPlan,
) -> Result<Vec<String>, Failure> {
    let with_tags = plan.repositories.iter().map(|it| &it.repository);
    let with_images = plan.untagged.iter().map(|it| &it.repository);
    let mut steps = Vec::new();
    for repository in BTreeSet::from_iter(with_tags.chain(with_images)) {
        steps.push((1, async move {
            let prefix = repository.clone();
            let query = PolicyPreviewQuery::default();
            let policy = client.send(GetPolicy { prefix, query }).await?;
            let bin = policy.effective.get("bin");
            let is_permanent = bin.is_some_and(|bin| bin.value == "none");
            Ok::<_, Failure>(is_permanent.then(|| repository.clone()))
        }));
    }
    let mut permanent = Vec::new();
    for result in run_steps(steps).await {
        permanent.extend(result?);
    }
    Ok(permanent)
}

/// Reduces a preview to the tags and images that are due.
fn retain_expiring(plan: &mut RetentionPlan) {
    plan.untagged.retain(|image| image.seconds_left == Some(0));
    for repository in &mut plan.repositories {
        repository.tags.retain(|tag| tag.rule.is_none());
    }
    plan.repositories
        .retain(|repository| !repository.tags.is_empty());
}

/// Returns how many items a request for `count` deletions counts as in [`run_steps`].
fn step_items(plan: &RetentionPlan, count: usize) -> usize {
    match plan.allows_concurrent_runs {
        true => count,
        false => MAX_ITEMS_IN_FLIGHT,
    }
}

/// Deletes the tags in `plan` in batches. The server skips tags that changed since the plan.
async fn apply_plan(client: &Client, plan: &RetentionPlan) -> Result<Vec<Expired>, Failure> {
    let progress = Mutex::new((Progress::new("retention"), 0_usize));
    let report = |count: usize| {
        let mut guard = progress.locked();
        let (line, deleted) = &mut *guard;
        *deleted += count;
        line.update(&format!("deleted {deleted} of {} tags", plan.going));
    };
    let mut steps = Vec::new();
    for repository in &plan.repositories {
        for batch in repository.tags.chunks(TAGS_PER_REQUEST) {
            let tag = |tag: &RetentionTag| ExpireTag {
                tag: tag.tag.clone(),
                index: tag.index,
                pulled_at_ms: tag.pulled_at_ms,
            };
            let body = Expire {
                keep: repository.keep.clone(),
                tags: batch.iter().map(tag).collect(),
            };
            let prefix = repository.repository.clone();
            let report = &report;
            steps.push((step_items(plan, batch.len()), async move {
                let expired = client.send(RunRetention { prefix, body }).await?;
                report(expired.tags.len());
                Ok::<_, Failure>(expired)
            }));
        }
    }
    let results = run_steps(steps).await;
    progress.locked().0.finish();
    results.into_iter().collect()
}

/// Splits the untagged images of `plan` into requests, each with its items for [`run_steps`].
///
/// A request runs alone if one of its images is also due in another repository. Only the last of
/// these deletions removes the signature tags, which a request can report only if it knows the order.
fn untagged_batches(plan: &RetentionPlan) -> Vec<(usize, &[UntaggedImage])> {
    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    for image in &plan.untagged {
        *occurrences.entry(&image.digest).or_default() += 1;
    }
    let is_shared = |image: &UntaggedImage| occurrences[image.digest.as_str()] > 1;
    let mut batches = Vec::new();
    for images in plan.untagged.chunk_by(|a, b| a.repository == b.repository) {
        for batch in images.chunks(TAGS_PER_REQUEST) {
            let items = match batch.iter().any(is_shared) {
                true => MAX_ITEMS_IN_FLIGHT,
                false => step_items(plan, batch.len()),
            };
            batches.push((items, batch));
        }
    }
    batches
}

async fn delete_untagged(client: &Client, plan: &RetentionPlan) -> Result<Vec<Expired>, Failure> {
    let mut steps = Vec::new();
    for (items, batch) in untagged_batches(plan) {
        let body = ExpireImages {
            digests: batch.iter().map(|it| it.digest.clone()).collect(),
        };
        let name = batch[0].repository.clone();
        steps.push((items, client.send(ExpireUntagged { name, body })));
    }
    run_steps(steps).await.into_iter().collect()
}

fn render_untagged(images: &[UntaggedImage]) -> String {
    let mut rows = Vec::new();
    for image in images {
        let expires = match image.seconds_left {
            None => "never".to_owned(),
            Some(0) => "now".to_owned(),
            Some(seconds) => format!("in {}", output::approximate_duration(seconds)),
        };
        rows.push(vec![
            format!("{}@{}", image.repository, image.digest),
            expires,
        ]);
        for tag in &image.tags {
            let name = format!("  {}:{tag}", image.repository);
            rows.push(vec![name, "with its image".to_owned()]);
        }
    }
    let mut text = format!("\n{}", output::table(&["UNTAGGED IMAGE", "EXPIRES"], rows));
    if images.iter().any(|image| image.seconds_left != Some(0)) {
        text += "\nthe `untagged` policy sets their expiry; to delete one now: roadstead image delete IMAGE\n";
    }
    text
}

fn render(plan: &RetentionPlan) -> String {
    let untagged = &plan.untagged;
    let row = |entry: &RetentionOf, tag: &RetentionTag| {
        let expires = match (&tag.rule, tag.until_ms) {
            (None, _) => "now".to_owned(),
            (Some(_), until) => output::or_dash(until.map(output::time)),
        };
        vec![
            format!("{}:{}", entry.repository, tag.tag),
            output::or_dash(tag.rule.as_ref()),
            expires,
        ]
    };
    let repositories = plan.repositories.iter();
    let rows = repositories.flat_map(|entry| entry.tags.iter().map(move |tag| row(entry, tag)));
    let mut text = output::table(&["TAG", "KEPT BY", "EXPIRES"], rows.collect());
    text += &format!(
        "\n{} of {} tags are due for deletion\n",
        plan.going, plan.tags
    );
    if plan.is_much {
        text += &format!(
            "automatic runs skip this deletion, because it is too large or the rule looks like a mistake\n\
             to confirm it: roadstead retention run '{}'\n",
            plan.prefix
        );
    }
    if !untagged.is_empty() {
        text += &render_untagged(untagged);
    }
    text
}

/// Summarizes the deletions. `permanent` lists the repositories that have no recycle bin.
fn render_results(results: &[Expired], permanent: &[String]) -> String {
    let tags: usize = results.iter().map(|entry| entry.tags.len()).sum();
    let manifests: usize = results.iter().map(|entry| entry.manifests).sum();
    let skipped: usize = results.iter().map(|entry| entry.left.len()).sum();
    let mut text = format!("deleted: {tags} tag(s), {manifests} manifest(s)\n");
    if skipped > 0 {
        text += &format!(
            "kept {skipped} tag(s) because the repository changed after the plan was made\n"
        );
    }
    if results
        .iter()
        .any(|entry| !entry.tags.is_empty() && !permanent.contains(&entry.repository))
    {
        text += "to restore a tag: roadstead undelete REPOSITORY:TAG\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a plan as release 0.8.0 sends it. Two of its repositories have the same image.
    fn plan_of_previous_release() -> RetentionPlan {
        let images = [("a", "1"), ("a", "2"), ("b", "3"), ("c", "3"), ("d", "4")];
        let untagged = images.map(|(repository, digest)| {
            json!({"repository": repository, "digest": digest, "seconds_left": 0})
        });
        let plan = json!({
            "prefix": "*", "repositories": [], "tags": 0, "going": 0, "is_much": false,
            "untagged": untagged,
        });
        serde_json::from_value(plan).unwrap()
    }

    fn batch_items(plan: &RetentionPlan) -> Vec<usize> {
        Vec::from_iter(untagged_batches(plan).into_iter().map(|(items, _)| items))
    }

    #[test]
    fn requests_to_the_previous_release_run_alone() {
        let plan = plan_of_previous_release();
        assert_eq!(step_items(&plan, 3), MAX_ITEMS_IN_FLIGHT);
        assert_eq!(batch_items(&plan), [MAX_ITEMS_IN_FLIGHT; 4]);
    }

    #[test]
    fn deletions_of_the_same_untagged_image_run_alone() {
        let mut plan = plan_of_previous_release();
        plan.allows_concurrent_runs = true;
        let alone = MAX_ITEMS_IN_FLIGHT;
        assert_eq!(batch_items(&plan), [2, alone, alone, 1]);
    }
}
