//! A replication policy of Harbor as the command that does the same. What differs is said in a remark behind it; for a
//! filter that has no counterpart there is only the remark.

use crate::cli::output::quoted;
use serde_json::Value;

const MOST_GLOBS: usize = 1000;

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// `team/{a,b}/**` is `team/a/*` and `team/b/*`.
fn globs(pattern: &str) -> Result<Vec<String>, String> {
    let mut done = Vec::new();
    let mut left = vec![if pattern.is_empty() { "*" } else { pattern }.replace("**", "*")];
    while let Some(glob) = left.pop() {
        let braces = glob
            .split_once('}')
            .and_then(|(before, after)| Some((before.rsplit_once('{')?, after)));
        match braces {
            Some(((before, inner), after)) if done.len() < MOST_GLOBS => {
                left.extend(inner.rsplit(',').map(|one| format!("{before}{one}{after}")));
            }
            _ if glob.contains(['{', '}', '[', '\\', ',', ':']) => {
                return Err(format!("the pattern {pattern:?}"));
            }
            _ => done.push(glob),
        }
    }
    Ok(done)
}

/// `--only` and `--except`; else the filter that has no counterpart.
fn choice(policy: &Value) -> Result<String, String> {
    let (mut names, mut tags, mut except) = (globs("")?, None, String::new());
    for filter in policy["filters"].as_array().into_iter().flatten() {
        let value = &filter["value"];
        match text(&filter["type"]) {
            _ if value == "" || value.as_array().is_some_and(Vec::is_empty) => {}
            "name" => names = globs(text(value))?,
            "tag" if filter["decoration"] == "excludes" => {
                let left_out = format!("*:{}", globs(text(value))?.join(",*:"));
                except = format!(" --except {}", quoted(&left_out));
            }
            "tag" => tags = Some(globs(text(value))?),
            "resource" if value == "artifact" => {}
            // Its labels are in its database, and not in the images.
            kind => return Err(format!("the filter {kind:?} on {value}")),
        }
    }
    if let Some(tags) = tags {
        let with = |name| tags.iter().map(move |tag| format!("{name}:{tag}"));
        names = names.iter().flat_map(with).collect();
    }
    Ok(format!("--only {}{except}", quoted(&names.join(","))))
}

pub fn command(policy: &Value) -> String {
    let choice = match choice(policy) {
        Ok(choice) => choice,
        Err(what) => {
            return format!("{what} has no counterpart: choose its images with --only or --label");
        }
    };
    let namespace = text(&policy["dest_namespace"]);
    let url = |side: &str| match text(&policy[side]["type"]) {
        // It has the address of the web site.
        "docker-hub" => "docker.io",
        _ => text(&policy[side]["url"]).trim_end_matches('/'),
    };
    let is_pull = policy["src_registry"]["id"]
        .as_u64()
        .is_some_and(|id| id > 0);
    let places = match (is_pull, namespace) {
        (true, "") => format!("import {}", quoted(url("src_registry"))),
        (true, _) => format!(
            "import {} {}",
            quoted(url("src_registry")),
            quoted(namespace)
        ),
        (false, "") => format!("export {}", quoted(url("dest_registry"))),
        (false, _) => format!(
            "export {}",
            quoted(&format!("{}/{namespace}", url("dest_registry")))
        ),
    };
    let mut words = vec![format!("roadstead {places} {choice}")];
    match policy["dest_namespace_replace_count"].as_u64() {
        _ if namespace.is_empty() => {}
        Some(0) => {}
        Some(parts) => words.push(format!("--flatten {parts}")),
        None => words.push("--flatten all".to_owned()),
    }
    let speed = policy["speed"].as_u64().filter(|speed| *speed > 0);
    words.extend(speed.map(|speed| format!("--rate {speed}KiB")));
    let trigger = text(&policy["trigger"]["type"]);
    let cron = format!(
        "# there at {}",
        policy["trigger"]["trigger_settings"]["cron"]
    );
    let mut filters = policy["filters"].as_array().into_iter().flatten();
    let has_star = filters
        .any(|it| it["type"] == "name" && text(&it["value"]).replace("**", "").contains('*'));
    let more = [
        (policy["override"] == true, "--overwrite"),
        (
            ["scheduled", "event_based"].contains(&trigger),
            "--every 5m",
        ),
        (trigger == "scheduled", &cron),
        (has_star, "# here a * also goes across a /"),
        (
            policy["replicate_deletion"] == true,
            "# deletes are not passed on",
        ),
        (policy["enabled"] == false, "# switched off there"),
    ];
    words.extend(
        more.iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, word)| (*word).to_owned()),
    );
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_policy_keeps_its_filters_and_its_names_or_says_what_it_cannot() {
        let other = json!({"id": 3, "url": "https://other.example/"});
        for (policy, said) in [
            (
                json!({"src_registry": other, "dest_namespace": "base", "dest_namespace_replace_count": -1,
                    "override": true, "speed": 512, "filters": [{"type": "name", "value": "library/{nginx,redis}"},
                    {"type": "tag", "decoration": "excludes", "value": "{dev-*,tmp}"}]}),
                "roadstead import https://other.example base --only library/nginx,library/redis \
                 --except '*:dev-*,*:tmp' --flatten all --rate 512KiB --overwrite",
            ),
            (
                json!({"dest_registry": other, "dest_namespace": "a;b", "dest_namespace_replace_count": 1, "speed": -1,
                    "replicate_deletion": true, "trigger": {"type": "event_based"}}),
                "roadstead export 'https://other.example/a;b' --only '*' --flatten 1 --every 5m # deletes are not passed on",
            ),
            (
                json!({"dest_registry": other, "filters": [{"type": "label", "value": ["ok"]}]}),
                r#"the filter "label" on ["ok"] has no counterpart: choose its images with --only or --label"#,
            ),
            (
                json!({"dest_registry": other, "filters": [{"type": "tag", "value": "v[0-9]"}]}),
                r#"the pattern "v[0-9]" has no counterpart: choose its images with --only or --label"#,
            ),
        ] {
            assert_eq!(command(&policy), said);
        }
    }
}
