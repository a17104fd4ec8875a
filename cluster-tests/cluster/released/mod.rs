//! Checks the current binary against the compatibility promises (`docs/reference/compatibility.md`).
//!
//! Each release has a fixture directory here, named after its commit. Its data is never changed or
//! deleted:
//!
//! | File | Content |
//! |---|---|
//! | `data.tar.gz`, `backup.tar.gz`, `tags.json` | a data directory, its backup and tag digests |
//! | `encrypted*` | a data directory with encrypted secrets, its key and tag digests |
//! | `killed.tar.gz`, `bucket.tar.gz` | nodes that were killed under load; see the script `record` |
//!
//! Only the previous release has its interfaces recorded, to which only additions are allowed:
//!
//! | File | Content |
//! |---|---|
//! | `commands.txt` | commands and options, from `--help` |
//! | `openapi.json` | the admin API |
//! | `metrics.txt` | metrics with their labels |
//! | `roadstead.toml` | the sample configuration of the release archive, with every key |
//! | `values.schema.json`, `agent-values.schema.json` | the values of the Helm charts |
//!
//! Record the directory once, at the release's commit:
//!
//! ```sh
//! ROADSTEAD_KEEP=$(git rev-parse --short=7 HEAD) cargo test --locked --test cluster released::
//! ```

mod commands;
mod data;
mod migration;
mod providers;
mod rolling_upgrade;
mod schema;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use regex::Regex;
use reqwest::StatusCode;
use schema::{Producer, Versions, resolved};
use serde_json::Value;

use crate::harness::client::Image;
use crate::harness::cluster::Cluster;
use crate::harness::commands::{command, output_text};
use crate::harness::images::run;
use crate::harness::released::{PREVIOUS_RELEASE, fixtures_dir};
use crate::harness::wait::eventually;

/// The routes that load balancers and metrics collectors rely on. Never remove an entry.
const ROUTES: &[(Listener, &str)] = &[
    (Listener::Registry, "/"),
    (Listener::Registry, "/v2/"),
    (Listener::Registry, "/token"),
    (Listener::Registry, "/healthz"),
    (Listener::Registry, "/healthz?for=pushes"),
    (Listener::Ops, "/livez"),
    (Listener::Ops, "/startupz"),
    (Listener::Ops, "/readyz"),
    (Listener::Ops, "/readyz?for=writes"),
    (Listener::Ops, "/metrics"),
];

/// The commands of the previous release that were removed, with their subcommands and options. Each
/// has a step in the changelog.
const REMOVED_COMMANDS: [&str; 7] = [
    "roadstead access-key revoke",
    "roadstead bin",
    "roadstead group revoke",
    "roadstead key",
    "roadstead robot revoke",
    "roadstead token",
    "roadstead user revoke",
];

#[derive(Clone, Copy, Debug)]
enum Listener {
    Registry,
    Ops,
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the directory to record fixtures in, if `ROADSTEAD_KEEP` is set.
fn recording_dir() -> Option<PathBuf> {
    let dir = fixtures_dir().join(std::env::var_os("ROADSTEAD_KEEP")?);
    std::fs::create_dir_all(&dir).unwrap();
    Some(dir)
}

/// Returns the fixture directory of each release, or none while fixtures are being recorded.
fn releases() -> Vec<PathBuf> {
    if recording_dir().is_some() {
        return Vec::new();
    }
    let entries = std::fs::read_dir(fixtures_dir()).unwrap();
    let paths = entries.map(|entry| entry.unwrap().path());
    let releases: Vec<PathBuf> = paths.filter(|path| path.is_dir()).collect();
    assert!(!releases.is_empty());
    releases
}

/// Asserts that `find_breaks` reports nothing for the previous release's version of `file`. While
/// recording, writes `current` as that file instead.
fn check_release(file: &str, current: &str, find_breaks: impl Fn(&str) -> Vec<String>) {
    if let Some(release) = recording_dir() {
        return std::fs::write(release.join(file), current).unwrap();
    }
    let released = fixtures_dir().join(PREVIOUS_RELEASE).join(file);
    let breaks = find_breaks(&std::fs::read_to_string(&released).unwrap());
    assert!(
        breaks.is_empty(),
        "incompatible with {}:\n{}",
        released.display(),
        breaks.join("\n")
    );
}

fn joined(lines: &BTreeSet<String>) -> String {
    lines.iter().map(|line| format!("{line}\n")).collect()
}

fn is_removed(line: &str) -> bool {
    let mut rests = REMOVED_COMMANDS
        .iter()
        .filter_map(|command| line.strip_prefix(command));
    rests.any(|rest| rest.is_empty() || rest.starts_with(' '))
}

#[test]
fn released_commands_and_options_still_exist() {
    let current = commands::lines();
    check_release("commands.txt", &joined(&current.compact), |released| {
        let released: BTreeSet<&str> = released.lines().collect();
        let is_requirement = |line: &str| line.contains(commands::NEEDS);
        let removed = released
            .iter()
            .filter(|line| !is_requirement(line) && !current.all.contains(**line))
            .filter(|line| !is_removed(line));
        let removed = removed.map(|line| format!("{line}: was removed"));
        let new = current
            .compact
            .iter()
            .filter(|line| is_requirement(line) && !released.contains(line.as_str()));
        let new = new.filter(|line| released.contains(line.split(commands::NEEDS).next().unwrap()));
        let new = new.filter(|line| !current.relaxes(line, &released));
        let new = new.map(|line| format!("{line}: is a new requirement"));
        removed.chain(new).collect()
    });
}

/// Uncomments the commented-out keys of a sample configuration.
fn uncomment_keys(sample: &str) -> String {
    let key = Regex::new("(?m)^# ?([a-z_]+ = )").unwrap();
    key.replace_all(sample, "$1").into_owned()
}

/// Returns the errors that `config check` reports for specific lines, ignoring file-level errors.
fn line_errors(config: &str) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("roadstead.toml");
    std::fs::write(&file, config).unwrap();
    let file = file.to_str().unwrap();
    let message = output_text(&run(&mut command(&["config", "check", file])));
    let lines = message.lines().filter_map(|line| line.split_once(file));
    let lines = lines.filter_map(|(_, message)| message.strip_prefix(':'));
    let numbered = lines.filter(|message| message.starts_with(|c: char| c.is_ascii_digit()));
    numbered.map(str::to_owned).collect()
}

#[test]
fn accepts_released_configuration_keys() {
    let sample = std::fs::read_to_string(root().join("image/roadstead.toml")).unwrap();
    check_release("roadstead.toml", &sample, |released| {
        line_errors(&uncomment_keys(released))
    });
}

/// Gets the list of valid keys from the error message for an unknown key.
#[test]
fn sample_configuration_has_every_key() {
    let sample =
        uncomment_keys(&std::fs::read_to_string(root().join("image/roadstead.toml")).unwrap());
    let sections = Regex::new(r"(?m)^\[([a-z]+)\]$").unwrap();
    let sample_sections: BTreeSet<&str> = sections
        .captures_iter(&sample)
        .map(|s| s.extract::<1>().1[0])
        .collect();
    let message = line_errors("[qqqqqqqqqqqq]\n").concat();
    let (_, all) = message.split_once("valid sections are ").unwrap();
    assert_eq!(all.split(", ").collect::<BTreeSet<_>>(), sample_sections);
    for section in sample_sections {
        let message = line_errors(&format!("[{section}]\nqqqqqqqqqqqqqqqqqqqqqqqq = 1\n")).concat();
        let (_, keys) = message
            .split_once(&format!("valid keys in [{section}] are "))
            .unwrap();
        let (_, section_text) = sample.split_once(&format!("\n[{section}]\n")).unwrap();
        let section_text = section_text.split("\n[").next().unwrap();
        for key in keys.split(", ") {
            let is_listed = section_text
                .lines()
                .any(|line| line.starts_with(&format!("{key} = ")));
            assert!(is_listed, "[{section}] {key} is not in the sample");
        }
    }
}

#[test]
fn accepts_released_chart_values() {
    check_chart_values("roadstead", "values.schema.json");
    check_chart_values("roadstead-agent", "agent-values.schema.json");
}

fn check_chart_values(chart: &str, fixture: &str) {
    let schema = root().join(format!("helm/{chart}/values.schema.json"));
    let current = std::fs::read_to_string(schema).unwrap();
    check_release(fixture, &current, |released| {
        let [released, current]: [Value; 2] =
            [released, &current].map(|text| serde_json::from_str(text).unwrap());
        let versions = Versions {
            released: &released,
            current: &current,
        };
        versions.breaking_changes(Producer::Client, "values", &released, &current)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn released_routes_fields_and_metrics_still_exist() {
    let cluster = Cluster::start_with_accounts(2, &[]).await;
    let client = cluster.client(0);
    for (listener, path) in ROUTES {
        let url = match listener {
            Listener::Registry => path.to_string(),
            Listener::Ops => format!("http://{}{path}", cluster.ops(0)),
        };
        let status = client.get(&url).await.unwrap().status();
        assert_eq!(status, StatusCode::OK, "{listener:?} {path}");
    }

    let document = client.get("/api/v1/openapi.json").await.unwrap();
    let document = document.text().await.unwrap();
    check_release("openapi.json", &document, |released| {
        let [released, current]: [Value; 2] =
            [released, &document].map(|text| serde_json::from_str(text).unwrap());
        api_breaking_changes(&Versions {
            released: &released,
            current: &current,
        })
    });

    let image = Image::small("released");
    assert_eq!(
        client.push("released/app", "v1", &image).await.unwrap(),
        201
    );
    let other = cluster.client(1);
    other.pull("released/app", "v1", &image).await.unwrap();
    let measured = || async {
        let metrics = metrics(&cluster).await;
        // The series that appear last, each after the first pass of its loop.
        let last = [
            "roadstead_round_trip_seconds{to}",
            "roadstead_expiry_timestamp_seconds{kind}",
        ];
        last.iter()
            .all(|it| metrics.contains(*it))
            .then_some(metrics)
    };
    let current = eventually("every gauge is sampled", Duration::from_secs(30), measured).await;
    check_release("metrics.txt", &joined(&current), |released| {
        let still_exists = |released: &str| {
            current
                .iter()
                .any(|current| is_superset_metric(current, released))
        };
        let removed = released.lines().filter(|metric| !still_exists(metric));
        removed
            .map(|metric| format!("{metric}: was removed"))
            .collect()
    });
}

/// Returns the metrics of all regions as `name{label,label}`, without label values.
async fn metrics(cluster: &Cluster) -> BTreeSet<String> {
    let value = Regex::new("=\"[^\"]*\"").unwrap();
    let mut metrics = BTreeSet::new();
    for i in 0..cluster.len() {
        let url = format!("http://{}/metrics", cluster.ops(i));
        let text = cluster
            .client(i)
            .get(&url)
            .await
            .unwrap()
            .text()
            .await
            .unwrap();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (metric, _) = line.rsplit_once(' ').unwrap();
            metrics.insert(value.replace_all(metric, "").into_owned());
        }
    }
    metrics
}

/// Returns whether `current` is the same metric as `released`, with at least the same labels.
fn is_superset_metric(current: &str, released: &str) -> bool {
    let parts = |metric: &str| -> (String, BTreeSet<String>) {
        let (name, labels) = metric.split_once('{').unwrap_or((metric, ""));
        let labels = labels.trim_end_matches('}').split(',');
        (
            name.to_owned(),
            labels
                .filter(|l| !l.is_empty())
                .map(str::to_owned)
                .collect(),
        )
    };
    let (current, released) = (parts(current), parts(released));
    current.0 == released.0 && released.1.is_subset(&current.1)
}

/// Returns the operations of an OpenAPI document, by path (without parameter names) and method.
fn operations(document: &Value) -> BTreeMap<(String, String), &Value> {
    let name = Regex::new(r"\{[^}]*\}").unwrap();
    let mut operations = BTreeMap::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let path = name.replace_all(path, "{}").into_owned();
        for (method, operation) in methods.as_object().unwrap() {
            operations.insert((path.clone(), method.clone()), operation);
        }
    }
    operations
}

/// Returns the breaking changes between two OpenAPI documents.
fn api_breaking_changes(versions: &Versions) -> Vec<String> {
    let current = operations(versions.current);
    let mut breaks = Vec::new();
    for (key, released) in operations(versions.released) {
        let location = format!("{} {}", key.1.to_uppercase(), key.0);
        match current.get(&key) {
            Some(current) => breaks.extend(operation_breaking_changes(
                versions, &location, released, current,
            )),
            None => breaks.push(format!("{location}: is gone")),
        }
    }
    breaks
}

fn operation_breaking_changes(
    versions: &Versions,
    location: &str,
    released: &Value,
    current: &Value,
) -> Vec<String> {
    let mut breaks = Vec::new();
    let parameters = |operation: &Value| -> BTreeMap<String, Value> {
        let all = operation["parameters"].as_array().unwrap().iter();
        let non_path = all.filter(|parameter| parameter["in"] != "path");
        let by_name = |p: &Value| (format!("{} {}", p["in"], p["name"]), p.clone());
        non_path.map(by_name).collect()
    };
    let (released_params, current_params) = (parameters(released), parameters(current));
    for (name, released) in &released_params {
        let location = format!("{location}: {name}");
        match current_params.get(name) {
            // 0.8.0 documented every query parameter as a string, whatever values it accepted.
            Some(_) if released["in"] == "query" && released["schema"]["type"] == "string" => {}
            Some(current) => {
                let (released, current) = (&released["schema"], &current["schema"]);
                breaks.extend(versions.breaking_changes(
                    Producer::Client,
                    &location,
                    released,
                    current,
                ));
            }
            None => breaks.push(format!("{location}: is gone")),
        }
    }
    for (name, current) in &current_params {
        let was_required = released_params
            .get(name)
            .is_some_and(|released| released["required"] == true);
        if current["required"] == true && !was_required {
            breaks.push(format!("{location}: {name}: has to be given now"));
        }
    }
    let body = |operation: &Value| {
        operation["requestBody"]["content"]["application/json"]["schema"].clone()
    };
    match (body(released), body(current)) {
        (Value::Null, _) if current["requestBody"]["required"] == true => {
            breaks.push(format!("{location}: needs a body now"));
        }
        (Value::Null, _) => {}
        (_, Value::Null) => breaks.push(format!("{location}: takes no body any more")),
        (released, current) => {
            let location = format!("{location}: body");
            breaks.extend(versions.breaking_changes(
                Producer::Client,
                &location,
                &released,
                &current,
            ));
        }
    }
    for (status, released) in released["responses"].as_object().unwrap() {
        let (released, current) = (
            resolved(versions.released, released),
            resolved(versions.current, &current["responses"][status]),
        );
        let location = format!("{location}: {status}");
        for (media_type, released) in released["content"].as_object().into_iter().flatten() {
            match &current["content"][media_type] {
                // The server may stop returning an error response.
                Value::Null if status != "200" => {}
                Value::Null => breaks.push(format!("{location}: no {media_type} any more")),
                current => {
                    let (released, current) = (&released["schema"], &current["schema"]);
                    breaks.extend(versions.breaking_changes(
                        Producer::Server,
                        &location,
                        released,
                        current,
                    ));
                }
            }
        }
    }
    breaks
}
