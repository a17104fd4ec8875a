//! Translates a Harbor replication policy into the equivalent `import` or `export` command.
//!
//! Invariant: the command never selects an image that the policy would not. A policy with an
//! unsupported filter is therefore rejected entirely.

use serde_json::Value;

use crate::cli::output::quoted;
use crate::cli::transfer::Job;
use crate::model::oci::RepositoryName;
use crate::transfer::translate::patterns;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Translates the filters into `--only` and `--except`. The error names an unsupported filter.
fn filter_args(policy: &Value) -> Result<Vec<String>, String> {
    let (mut names, mut tags, mut except) = (None, None, Vec::new());
    for filter in policy["filters"].as_array().into_iter().flatten() {
        let value = &filter["value"];
        match text(&filter["type"]) {
            _ if value == "" || value.as_array().is_some_and(Vec::is_empty) => {}
            "name" if names.is_none() => names = Some(patterns::translate_names(text(value))?),
            "tag" if filter["decoration"] == "excludes" => {
                let excluded = patterns::translate_tags(text(value))?.join(",*:");
                except.extend(["--except".to_owned(), format!("*:{excluded}")]);
            }
            "tag" if tags.is_none() => tags = Some(patterns::translate_tags(text(value))?),
            "resource" if value == "artifact" => {}
            // Includes label filters: Harbor stores labels in its database, not in the images.
            kind => return Err(format!("the filter {kind:?} on {value}")),
        }
    }
    let mut names = names.unwrap_or_else(|| vec!["*".to_owned()]);
    if let Some(tags) = tags {
        let with_tags = |name| tags.iter().map(move |tag| format!("{name}:{tag}"));
        names = names.iter().flat_map(with_tags).collect();
    }
    Ok([vec!["--only".to_owned(), names.join(",")], except].concat())
}

/// Returns the subcommand with its source and destination arguments, validated so that they cannot
/// be mistaken for a file or an option.
fn endpoint_args(policy: &Value, namespace: &str) -> Result<Vec<String>, String> {
    let is_pull = policy["src_registry"]["id"].as_u64() > Some(0);
    let remote = &policy[if is_pull {
        "src_registry"
    } else {
        "dest_registry"
    }];
    let address = match text(&remote["type"]) {
        // Harbor stores the address of the website, not of the registry.
        "docker-hub" => "https://docker.io",
        _ => text(&remote["url"]).trim_end_matches('/'),
    };
    if !matches!(address.split_once("://"), Some(("http" | "https", host)) if !host.contains('/')) {
        return Err(format!("{address:?} is not a valid registry address"));
    }
    if !namespace.is_empty() && namespace.parse::<RepositoryName>().is_err() {
        return Err(format!("invalid destination namespace {namespace:?}"));
    }
    Ok(match (is_pull, namespace) {
        (true, "") => vec!["import".into(), address.into()],
        (true, _) => vec!["import".into(), address.into(), namespace.into()],
        (false, "") => vec!["export".into(), address.into()],
        (false, _) => vec!["export".into(), format!("{address}/{namespace}")],
    })
}

/// Returns the arguments for a single run, or the reason that the policy is unsupported.
pub fn run_args(policy: &Value) -> Result<Vec<String>, String> {
    let namespace = text(&policy["dest_namespace"]);
    let mut args = endpoint_args(policy, namespace)?;
    let hint = "is not supported; select the images with `--only` or `--label` instead";
    args.extend(filter_args(policy).map_err(|filter| format!("{filter} {hint}"))?);
    match policy["dest_namespace_replace_count"].as_u64() {
        _ if namespace.is_empty() => {}
        Some(0) => {}
        Some(parts) => args.extend(["--flatten".into(), parts.to_string()]),
        None => args.extend(["--flatten".into(), "all".into()]),
    }
    if let Some(speed @ 1..) = policy["speed"].as_u64() {
        args.extend(["--rate".into(), format!("{speed}KiB")]);
    }
    args.push(
        if policy["override"] == true {
            "--overwrite"
        } else {
            "--only-new"
        }
        .into(),
    );
    Ok(args)
}

/// Returns the `--cron` or `--every` option, or nothing for a manually triggered policy.
pub fn schedule(policy: &Value) -> Vec<String> {
    let trigger = &policy["trigger"];
    match text(&trigger["type"]) {
        "scheduled" => vec![
            "--cron".into(),
            text(&trigger["trigger_settings"]["cron"]).into(),
        ],
        "event_based" => vec!["--every".into(), "5m".into()],
        _ => Vec::new(),
    }
}

/// Returns the policy as a shell command, with trailing comments on how it differs from Harbor, or
/// the reason that the policy is unsupported.
pub fn command(policy: &Value) -> Result<String, String> {
    let args = [run_args(policy)?, schedule(policy)].concat();
    Job::from_args(&args)?;
    let args: Vec<String> = args.iter().map(quoted).collect();
    let mut line = format!("roadstead {}", args.join(" "));
    // Older Harbor releases call this field `deletion`.
    if policy["replicate_deletion"] == true || policy["deletion"] == true {
        line.push_str(" # deletions are not replicated");
    }
    if !is_enabled(policy) {
        line.push_str(" # disabled in Harbor");
    }
    Ok(line)
}

/// Returns whether the policy is enabled. A missing field counts as disabled.
pub fn is_enabled(policy: &Value) -> bool {
    policy["enabled"] == true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn translates_policy_or_explains_why_not() {
        let remote = json!({"id": 3, "url": "https://other.example/"});
        for (policy, expected) in [
            (
                json!({"src_registry": remote, "dest_namespace": "base", "dest_namespace_replace_count": -1,
                    "enabled": true, "override": true, "speed": 512, "filters": [{"type": "name", "value": "library/{nginx,redis}"},
                    {"type": "tag", "decoration": "excludes", "value": "{dev-*,tmp}"}]}),
                "roadstead import https://other.example base --only library/nginx,library/redis \
                 --except '*:dev-*,*:tmp' --flatten all --rate 512KiB --overwrite",
            ),
            (
                json!({"dest_registry": remote, "dest_namespace": "ours", "dest_namespace_replace_count": 1, "speed": -1,
                    "replicate_deletion": true, "trigger": {"type": "event_based"}}),
                "roadstead export https://other.example/ours --only '*' --flatten 1 --only-new --every 5m \
                 # deletions are not replicated # disabled in Harbor",
            ),
            (
                json!({"dest_registry": remote, "trigger": {"type": "event_based"}, "enabled": true,
                    "filters": [{"type": "name", "value": "team/**"}, {"type": "tag", "value": "v*"}]}),
                "roadstead export https://other.example --only 'team/*:v*' --only-new --every 5m",
            ),
            (
                json!({"src_registry": remote, "dest_namespace": "--link"}),
                r#"invalid destination namespace "--link""#,
            ),
            (
                json!({"dest_registry": {"url": "/etc"}}),
                r#""/etc" is not a valid registry address"#,
            ),
            (
                json!({"dest_registry": remote, "filters": [{"type": "label", "value": ["ok"]}]}),
                r#"the filter "label" on ["ok"] is not supported; select the images with `--only` or `--label` instead"#,
            ),
            (
                json!({"dest_registry": remote, "filters": [{"type": "tag", "value": "v[0-9]"}], "enabled": true,
                    "trigger": {"type": "scheduled", "trigger_settings": {"cron": "0 0 2 * * *"}}}),
                "roadstead export https://other.example --only '*:^v[0-9]$' --only-new --cron '0 0 2 * * *'",
            ),
        ] {
            assert_eq!(command(&policy).unwrap_or_else(|reason| reason), expected);
        }
    }
}
