//! `roadstead risk`: shows which pulls and pushes fail now, and which would fail without a region.
//!
//! `unmet_pushes` are pushes that were accepted with too few replicas and are still
//! under-replicated. `blobs_short` is the number of blobs affected.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::endpoints::{GetRisk, GetUpstream, RiskQuery};
use crate::api::types::{AwaitedImages, Blocked, Impact, LOSS_REMEDY, RegionRisk, Risk, UnmetPush};
use crate::cli::images::tags::REQUEST_TIMEOUT;
use crate::cli::kubernetes::coverage::UpstreamRisk;
use crate::cli::kubernetes::in_use;
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::consumer::Reach;
use crate::model::topology::RegionName;
use crate::model::validation::check_name;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  roadstead risk\n  roadstead risk --lose r2")]
pub struct Args {
    /// List the tags that cannot be pulled if this region fails [default: a summary for every region]
    #[arg(long, value_name = "REGION")]
    lose: Option<RegionName>,
    /// List the images in use that are at risk if this upstream registry fails
    #[arg(long, value_name = "NAME", conflicts_with = "lose", value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    lose_upstream: Option<String>,
}

pub async fn run(args: Args, client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(4 * REQUEST_TIMEOUT);
    if let Some(name) = args.lose_upstream {
        let upstream = client.send(GetUpstream { name }).await?;
        return format.show(
            &UpstreamRisk::of(upstream, in_use::list(&client, None).await?),
            UpstreamRisk::render,
        );
    }
    let lose = args.lose.as_ref().map(RegionName::to_string);
    let query = RiskQuery { lose };
    let report = client.send(GetRisk { query }).await?;
    format.show(&report, render)
}

/// Lists the reported images that depend on a region, or only counts them.
fn render_in_use(loss: &RegionRisk, is_listed: bool) -> String {
    let (Some(found), region) = (&loss.unpullable_in_use, &loss.lose) else {
        return String::new();
    };
    let warning = format!(
        "\nwarning: {} image reference(s) in use could not be pulled without {region}",
        found.count
    );
    if !is_listed {
        return format!("{warning}; to list them: roadstead risk --lose {region}\n");
    }
    let images = Vec::from_iter(&found.images);
    let table = output::Columns::of(&images)
        .column("IMAGE", |(image, _)| image)
        .column("USED IN", |(_, clusters)| {
            Vec::from_iter((*clusters).clone()).join(",")
        });
    format!(
        "{warning}; to replicate them, report with `--warm REGION`, if their `regions` policy allows another region\n\n{}",
        table.render()
    )
}

/// Lists the pulls and pushes that fail `when`, with at most `max_tags` tags.
fn render_impact(when: &str, impact: &Impact, max_tags: usize) -> String {
    let (mut text, tags) = (String::new(), &impact.unpullable_tags);
    if !tags.is_empty() || impact.truncated {
        let more = if impact.truncated { " or more" } else { "" };
        text += &format!(
            "warning: {}{more} tag(s) cannot be pulled {when}\n",
            tags.len()
        );
        text.extend(tags.iter().take(max_tags).map(|tag| format!("  {tag}\n")));
    }
    if !impact.incomplete_images.is_empty() {
        text += &format!("warning: these images need blobs that no region has; {LOSS_REMEDY}\n");
        text += &render_images(&impact.incomplete_images);
    }
    text.extend(impact.awaited.as_ref().map(render_awaited));
    if let Some(found) = &impact.unpullable_in_use {
        text += &format!(
            "warning: {} image reference(s) in use cannot be pulled {when}\n",
            found.count
        );
    }
    text + &render_blocked(when, &impact.blocked)
}

/// Lists images that are given as `REPOSITORY@DIGEST` with their tags.
pub fn render_images(images: &BTreeMap<String, Vec<String>>) -> String {
    let line = |(image, tags): (&String, &Vec<String>)| match tags.join(",").as_str() {
        "" => format!("  {image}  (untagged)\n"),
        tags => format!("  {image}  {tags}\n"),
    };
    images.iter().map(line).collect()
}

pub(super) fn render_awaited(awaited: &AwaitedImages) -> String {
    format!(
        "warning: these images are unavailable until {} has joined and checked its files, and may be intact there\n{}",
        awaited.regions.join(", "),
        render_images(&awaited.images)
    )
}

/// Returns the pulls and pushes that fail now.
pub async fn current_impact(client: &Client) -> Result<Impact, Failure> {
    let query = RiskQuery::default();
    Ok(match client.send(GetRisk { query }).await? {
        Risk::All { now, .. } => now,
        Risk::One(_) => Impact::default(),
    })
}

fn render_blocked(when: &str, blocked: &Blocked) -> String {
    let mut warnings = Vec::new();
    for (requests, prefixes) in [
        ("pushes to", &blocked.blocked_pushes),
        ("pulls by tag from", &blocked.blocked_tag_reads),
    ] {
        if !prefixes.is_empty() {
            warnings.push(format!(
                "{requests} {} fail {when}",
                Vec::from_iter(prefixes.clone()).join(", ")
            ));
        }
    }
    for (region, causes) in &blocked.blocked_pulls {
        warnings.push(format!("pulls from region {region} fail {when} ({causes})"));
    }
    for kind in BTreeSet::from_iter(blocked.consumers.values()) {
        let matching = blocked.consumers.iter().filter(|(_, reach)| *reach == kind);
        let names = Vec::from_iter(matching.map(|(name, _)| name.as_str())).join(", ");
        warnings.extend(kind.warning(&format!("Kubernetes cluster(s) {names}"), when));
    }
    warnings
        .iter()
        .map(|warning| format!("warning: {warning}\n"))
        .collect()
}

/// Returns the table cell `value`, or `unknown` if the responding node cannot know the region's pushes.
fn unless_unknown(region: &RegionRisk, value: String) -> String {
    if region.unknown {
        "unknown".to_owned()
    } else {
        value
    }
}

fn render(risk: &Risk) -> String {
    let (regions, now) = match risk {
        Risk::All { regions, now, .. } => (regions.as_slice(), Some(now)),
        Risk::One(region) => (std::slice::from_ref(region), region.now.as_ref()),
    };
    let tags = |region: &RegionRisk| {
        let more = if region.truncated { " or more" } else { "" };
        unless_unknown(region, format!("{}{more}", region.unpullable_tags.len()))
    };
    let mut text = output::Columns::of(regions)
        .column("LOST REGION", |region| &region.lose)
        .column("UNPULLABLE TAGS", tags)
        .column("SINGLE-REPLICA BLOBS", |region| {
            unless_unknown(region, region.single_copy_blobs.to_string())
        })
        .column("BYTES", |region| {
            unless_unknown(region, output::bytes(region.single_copy_bytes))
        })
        .render();
    let is_at_risk = |region: &&RegionRisk| !region.unpullable_tags.is_empty() || region.truncated;
    if let Risk::One(region) = risk
        && !region.unpullable_tags.is_empty()
    {
        text += &format!("\n{}\n", region.unpullable_tags.join("\n"));
    }
    if let Risk::All { unmet_pushes, .. } = risk
        && !unmet_pushes.is_empty()
    {
        text += "\npushes that were accepted while too few regions could store them, and are still under-replicated:\n";
        for push in unmet_pushes {
            let UnmetPush {
                repository,
                digest,
                blobs_short,
            } = push;
            text += &format!("  {repository}@{digest}, {blobs_short} blob(s)\n");
        }
    }
    let stops_pulls = regions.iter().any(|loss| {
        let mut consumers = loss.blocked.consumers.values();
        !loss.blocked.blocked_tag_reads.is_empty()
            || !loss.blocked.blocked_pulls.is_empty()
            || consumers.any(|reach| *reach == Reach::None)
    });
    let hint = match (risk, regions.iter().find(is_at_risk)) {
        _ if now.is_some_and(|now| !now.unpullable_tags.is_empty()) => {
            "to make the tags below pullable, restore a region that stores them, or import them"
                .to_owned()
        }
        (_, None) if matches!(risk, Risk::One(loss) if !loss.unavailable.is_empty()) => {
            "losing this region makes no further tag unpullable".to_owned()
        }
        (_, None) if stops_pulls => {
            "every tag is stored in another region, but some pulls would fail".to_owned()
        }
        (_, None) => "all tags remain pullable if any one listed region is lost".to_owned(),
        (_, Some(region)) if region.unknown && region.unpullable_tags.is_empty() => {
            format!("for a complete report, run this command in {}", region.lose)
        }
        (Risk::All { .. }, Some(region)) => {
            format!(
                "to list the affected tags: roadstead risk --lose {}",
                region.lose
            )
        }
        (Risk::One(_), Some(_)) => {
            "to replicate one image to another region: roadstead image pin IMAGE --regions REGION; \
             for a whole prefix, raise `copies`, which `roadstead policy show REPOSITORY` shows"
                .to_owned()
        }
    };
    let staleness_ms = regions
        .iter()
        .filter_map(|region| region.staleness_ms)
        .max();
    text += &format!("\n{hint}\n");
    if let Some(arbiter) = now.and_then(|now| now.arbiter.as_ref()) {
        text += &format!("arbiter: {arbiter}\n");
    }
    for loss in regions.iter().filter(|loss| loss.unknown) {
        text += &format!(
            "warning: the impact of losing {} is unknown, because it may have accepted pushes that the responding node has not seen\n",
            loss.lose
        );
    }
    text.extend(now.map(|now| render_impact("now", now, usize::MAX)));
    for loss in regions {
        let mut blocked = loss.blocked.clone();
        blocked
            .blocked_pulls
            .retain(|name, _| now.is_none_or(|now| !now.blocked.blocked_pulls.contains_key(name)));
        blocked.consumers.retain(|name, reach| {
            now.is_none_or(|now| now.blocked.consumers.get(name) != Some(reach))
        });
        text += &render_blocked(&format!("without {}", loss.lose), &blocked);
    }
    if let Risk::All { shared_stores, .. } = risk {
        for loss in shared_stores {
            let (store, regions) = (&loss.store, loss.regions.join(", "));
            let impact = render_impact("without that store", &loss.impact, 0);
            let verdict = if impact.is_empty() {
                "; its loss stops no pull or push"
            } else {
                ""
            };
            text += &format!("\nregions {regions} share {store}{verdict}\n{impact}");
        }
    }
    for region in BTreeSet::from_iter(regions.iter().flat_map(|loss| &loss.unavailable)) {
        text += &format!(
            "warning: {region} is already unavailable; to list the tags that only it stores: roadstead risk --lose {region}\n"
        );
    }
    text.extend(
        regions
            .iter()
            .map(|loss| render_in_use(loss, matches!(risk, Risk::One(_)))),
    );
    text + &output::staleness_warning(staleness_ms)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn region(name: &str, tags: &[&str]) -> serde_json::Value {
        json!({
            "lose": name, "unpullable_tags": tags, "truncated": false,
            "single_copy_blobs": tags.len(), "single_copy_bytes": 2048, "staleness_ms": null,
        })
    }

    #[test]
    fn names_the_tags_and_pushes_that_fail_already() {
        let now =
            json!({"unpullable_tags": ["a/b:v1"], "truncated": false, "blocked_pushes": ["eu"]});
        let report = json!({"regions": [region("r1", &[])], "now": now});
        let text = render(&serde_json::from_value(report).unwrap());
        assert!(!text.contains("all tags remain"), "{text}");
        assert!(
            text.ends_with("pulled now\n  a/b:v1\nwarning: pushes to eu fail now\n"),
            "{text}"
        );
    }

    #[test]
    fn names_the_holder_of_the_arbiter() {
        let arbiter = json!({"location": null, "state": "held", "holder": "r2", "problem": null});
        let now = json!({"unpullable_tags": [], "truncated": false, "arbiter": arbiter});
        let report = json!({"regions": [region("r1", &[])], "now": now});
        let text = render(&serde_json::from_value(report).unwrap());
        assert!(text.contains("\narbiter: held by r2; "), "{text}");
    }

    #[test]
    fn shows_no_number_for_a_region_with_unseen_pushes() {
        let mut holder = region("r2", &[]);
        holder["unknown"] = json!(true);
        holder["truncated"] = json!(true);
        for report in [json!({"regions": [region("r1", &[]), holder]}), holder] {
            let text = render(&serde_json::from_value(report).unwrap());
            let row = text.lines().find(|line| line.starts_with("r2")).unwrap();
            let cells = Vec::from_iter(row.split_whitespace());
            assert_eq!(cells, ["r2", "unknown", "unknown", "unknown"]);
            assert!(text.contains("losing r2 is unknown"), "{text}");
            assert!(!text.contains("all tags remain"), "{text}");
        }
    }

    #[test]
    fn gives_no_all_clear_while_another_region_is_unavailable() {
        let mut loss = region("r1", &[]);
        loss["unavailable"] = json!(["r3"]);
        let text = render(&serde_json::from_value(loss).unwrap());
        assert!(!text.contains("all tags remain"), "{text}");
        assert!(text.contains("r3 is already unavailable"), "{text}");
    }

    #[test]
    fn lists_tags_for_one_region_and_counts_for_all() {
        let one: Risk = serde_json::from_value(region("r1", &["a/b:v1"])).unwrap();
        let text = render(&one);
        assert!(
            text.contains("\na/b:v1\n") && text.contains("image pin"),
            "{text}"
        );
        let all = json!({"regions": [region("r1", &["a/b:v1"]), region("r2", &[])]});
        let mut all: Risk = serde_json::from_value(all).unwrap();
        assert!(matches!(all, Risk::All { .. }));
        let text = render(&all);
        assert!(!text.contains("a/b:v1"), "{text}");
        assert!(
            text.ends_with("to list the affected tags: roadstead risk --lose r1\n"),
            "{text}"
        );
        if let Risk::All { unmet_pushes, .. } = &mut all {
            unmet_pushes.push(UnmetPush {
                repository: "a/b".to_owned(),
                digest: "sha256:0".to_owned(),
                blobs_short: 2,
            });
        }
        let text = render(&all);
        assert!(text.contains("  a/b@sha256:0, 2 blob(s)\n"), "{text}");
    }
}
