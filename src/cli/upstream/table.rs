//! Formats the output of the `roadstead upstream` commands.
//!
//! An upstream is a remote registry whose images this cluster fetches on demand and caches under a
//! repository prefix. An open upstream is used during a migration: its prefix also accepts pushes.
//! A pin exempts an image from eviction. An `Allowance` is a region's rate limit at the upstream,
//! with `left` of `most` pulls remaining, and `trouble` is the last error.

use std::collections::BTreeMap;

use crate::api::types::{Allowance, Upstream, UpstreamErrors, UpstreamTest};
use crate::cli::output;
use crate::model::upstream::StepResult;

/// Describes a new upstream. `test_error` is the reason why its connection test failed, if it did.
pub(super) fn render_added(added: &Upstream, test_error: Option<&str>) -> String {
    let warning = test_error
        .map(|test_error| format!("warning: {test_error}\n"))
        .unwrap_or_default();
    if added.open {
        let arguments = format!("{} {}", added.address, added.prefix);
        return format!(
            "missing images are fetched from {} on first pull, and pushes to the same repositories are accepted\n\
             {warning}to copy the remaining images and remove the upstream: roadstead import finish {}\n",
            added.registry,
            arguments.trim_end()
        );
    }
    let example = match added.registry.as_str() {
        "docker.io" => "library/busybox",
        _ => "REPOSITORY",
    };
    let mut text = format!(
        "images from {} are now cached under {}/; for example, pull {}/{example}\n",
        added.registry, added.prefix, added.prefix
    );
    text.push_str(&warning);
    text.push_str(&format!("undo: roadstead upstream remove {}\n", added.name));
    text
}

/// Formats the steps of a test, and a verdict that claims only what they have shown.
pub(super) fn render_test(report: &UpstreamTest) -> String {
    let has_passed = |name: &str| {
        report
            .steps
            .iter()
            .any(|it| it.step == name && it.result == StepResult::Passed)
    };
    let verdict = match &report.why {
        Some(_) => "failed the test",
        None if has_passed("layer") => "is available, and serves pulls",
        None => "is available, but a pull was not tested",
    };
    let rows = report.steps.iter().map(|it| {
        vec![
            it.step.clone(),
            it.result.label().to_owned(),
            it.detail.clone(),
        ]
    });
    let steps = match report.steps.is_empty() {
        true => String::new(),
        false => output::table(&["STEP", "RESULT", "DETAIL"], Vec::from_iter(rows)),
    };
    format!("{steps}upstream {} {verdict}\n", report.name)
}

/// Formats the number of pulls left in each region's rate limit at the upstream.
fn pulls_left(rate_limits: &[Allowance]) -> String {
    let describe =
        |limit: &Allowance| format!("{}: {} of {}", limit.region, limit.left, limit.most);
    match rate_limits {
        [] => "-".to_owned(),
        limits => limits.iter().map(describe).collect::<Vec<_>>().join(", "),
    }
}

/// Formats the age and size limits of the upstream's cache.
fn cache_limits(upstream: &Upstream) -> String {
    let days = upstream
        .keep_seconds
        .map(|seconds| format!("{} d", seconds.div_ceil(86_400)));
    let size = upstream.max_bytes.map(output::bytes);
    let limits: Vec<String> = days.into_iter().chain(size).collect();
    if limits.is_empty() {
        "none".to_owned()
    } else {
        limits.join(", ")
    }
}

/// Joins `items` with spaces. An empty list restricts nothing, and is shown as `all`.
fn list_or_all(items: &[String]) -> String {
    match items {
        [] => "all".to_owned(),
        _ => items.join(" "),
    }
}

/// Formats each error of the upstream with the regions that have it. Without `regions`, only the
/// error of the responding region is known.
fn last_errors(upstream: &Upstream, regions: &[UpstreamErrors]) -> Option<String> {
    if regions.is_empty() {
        return upstream.trouble.clone();
    }
    let mut regions_by_error = BTreeMap::<&str, Vec<&str>>::new();
    for UpstreamErrors { region, errors } in regions {
        if let Some(error) = errors
            .as_ref()
            .and_then(|errors| errors.get(&upstream.name))
        {
            regions_by_error
                .entry(error.as_str())
                .or_default()
                .push(region.as_str());
        }
    }
    let errors = regions_by_error.iter();
    let errors =
        Vec::from_iter(errors.map(|(error, names)| format!("{}: {error}", names.join(", "))));
    (!errors.is_empty()).then(|| errors.join("; "))
}

/// Like [`render`], and says if the server has reported only its own errors.
pub(super) fn render_list(upstreams: &[Upstream], regions: &[UpstreamErrors]) -> String {
    let mut text = render(upstreams, regions);
    if regions.is_empty() {
        text += "LAST ERROR covers only the responding region, which runs an earlier release\n";
    }
    text
}

/// Formats the table of upstreams, followed by a table of their pinned images.
pub(super) fn render(upstreams: &[Upstream], regions: &[UpstreamErrors]) -> String {
    let user = |upstream: &Upstream| match (upstream.ecr, upstream.user.as_deref()) {
        _ if upstream.acr => "node identity (ACR)".to_owned(),
        (true, key) => format!("{} (ECR)", key.unwrap_or("node identity")),
        (false, user) => output::or_dash(user),
    };
    let mut text = output::Columns::of(upstreams)
        .column("NAME", |upstream| &upstream.name)
        .column("REGISTRY", |upstream| &upstream.registry)
        .column("PREFIX", |upstream| format!("{}/", upstream.prefix))
        .column("USER", user)
        .column("ALLOWED", |upstream| list_or_all(&upstream.allow))
        .column("CACHE LIMITS", cache_limits)
        .column("PULLS LEFT", |upstream| pulls_left(&upstream.allowances))
        .optional("LAST ERROR", |upstream| last_errors(upstream, regions))
        .render();
    for unknown in regions.iter().filter(|region| region.errors.is_none()) {
        text += &format!(
            "the errors of region {} are unknown, because it did not respond or runs an earlier \
             release; see `roadstead status`\n",
            unknown.region
        );
    }
    for it in upstreams.iter().filter(|it| it.running.cache_running) {
        text += &format!(
            "{} caches running images for {}\n",
            it.name,
            it.running.clone().effective_platforms().join(", ")
        );
    }
    for it in upstreams.iter().filter(|it| !it.token_hosts.is_empty()) {
        text += &format!(
            "{} also sends its credentials to {}\n",
            it.name,
            it.token_hosts.join(", ")
        );
    }
    let pins = upstreams.iter().flat_map(|upstream| {
        upstream.pins.iter().map(|pin| {
            let platforms = list_or_all(&pin.platforms);
            let image = format!("{}/{}", upstream.prefix, pin.image);
            vec![image.trim_start_matches('/').to_owned(), platforms]
        })
    });
    let pins: Vec<Vec<String>> = pins.collect();
    if !pins.is_empty() {
        text.push('\n');
        text.push_str(&output::table(&["PINNED", "PLATFORMS"], pins));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::types::UpstreamPin;

    fn hub() -> Upstream {
        Upstream {
            name: "hub".to_owned(),
            registry: "docker.io".to_owned(),
            address: "https://registry-1.docker.io".to_owned(),
            prefix: "hub".to_owned(),
            mirrors: Vec::new(),
            user: None,
            allow: vec!["library/*".to_owned()],
            tag_age_seconds: None,
            needs_login: false,
            keep_seconds: Some(30 * 86_400),
            max_bytes: Some(500 << 30),
            has_ca: false,
            open: false,
            ecr: false,
            ecr_region: None,
            ecr_endpoint: None,
            trouble: None,
            allowances: vec![Allowance {
                region: "eu".to_owned(),
                left: 76,
                most: 100,
                window_seconds: 21600,
                at_ms: 0,
            }],
            pins: vec![UpstreamPin {
                image: "library/nginx:1.29".to_owned(),
                platforms: Vec::new(),
            }],
            running: Default::default(),
            token_hosts: Vec::new(),
            acr: false,
        }
    }

    #[test]
    fn renders_the_errors_of_all_regions() {
        let regions = serde_json::json!([
            {"region": "r1", "errors": {"other": "refused"}},
            {"region": "r2", "errors": {"hub": "timeout"}},
            {"region": "r3", "errors": {"hub": "timeout"}},
            {"region": "r4", "errors": null},
        ]);
        let regions: Vec<UpstreamErrors> = serde_json::from_value(regions).unwrap();
        let text = render(&[hub()], &regions);
        assert!(
            text.contains("r2, r3: timeout") && !text.contains("refused"),
            "{text}"
        );
        assert!(
            text.contains("the errors of region r4 are unknown"),
            "{text}"
        );
        assert!(render_list(&[hub()], &[]).contains("only the responding region"));
    }

    #[test]
    fn renders_limits_and_pins() {
        let hub = hub();
        let text = render(std::slice::from_ref(&hub), &[]);
        let row = text.lines().nth(1).unwrap();
        let words: Vec<&str> = row.split_whitespace().collect();
        let expected = "hub docker.io hub/ - library/* 30 d, 500 GiB eu: 76 of 100 -";
        assert_eq!(words.join(" "), expected);
        assert!(text.contains("hub/library/nginx:1.29  all"), "{text}");
        assert!(render_added(&hub, None).contains("pull hub/library/busybox"));
        let open = render_added(&Upstream { open: true, ..hub }, Some("no TLS"));
        assert!(open.contains("no TLS"), "{open}");
        assert!(
            open.ends_with("import finish https://registry-1.docker.io hub\n"),
            "{open}"
        );
    }
}
