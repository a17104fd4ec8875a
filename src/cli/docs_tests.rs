//! Keeps the docs consistent with the command line.
//!
//! `ROADSTEAD_BLESS=1 cargo test --lib docs_tests` regenerates the CLI reference, the table of
//! policy keys, the list of conditions and the JSON Schema of `apply`.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory};
use regex::Regex;

use crate::api::types::PolicySpec;
use crate::cli::command::Cli;
use crate::cli::help::{GROUPS, REGION_GROUPS};
use crate::model::conditions::{Audience, Code, Severity, codes};
use crate::model::service::Availability;
use crate::util::generated_files;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn root_command() -> Command {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    root
}

fn assert_generated(page: &str, generate: impl FnOnce(&str) -> String) {
    generated_files::assert_generated(page, "--lib docs_tests", generate);
}

fn table_cell(text: &str) -> String {
    text.split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
        .replace('|', "\\|")
}

/// Escapes the characters that Markdown would read as emphasis or HTML, except in code spans.
fn markdown(text: impl ToString) -> String {
    let text = text.to_string();
    let escape = |(i, part): (usize, &str)| match i % 2 {
        0 => part.replace('*', "\\*").replace('<', "&lt;"),
        _ => part.to_owned(),
    };
    text.split('`')
        .enumerate()
        .map(escape)
        .collect::<Vec<_>>()
        .join("`")
}

fn argument_row(arg: &Arg) -> String {
    let mut names: Vec<String> = arg
        .get_short()
        .map(|short| format!("-{short}"))
        .into_iter()
        .collect();
    let longs = arg.get_long_and_visible_aliases().unwrap_or_default();
    names.extend(longs.iter().map(|long| format!("--{long}")));
    let mut name = names.join(", ");
    let help = arg.get_long_help().or(arg.get_help());
    let help = markdown(help.unwrap_or_else(|| panic!("{arg} has no help")));
    let mut text = format!("{}.", help.trim_end_matches('.'));
    if arg.get_action().takes_values() {
        name = format!(
            "{name} {}",
            arg.get_value_names().unwrap_or_default().join(" ")
        );
        let possible = arg.get_possible_values();
        let possible = possible.iter().map(|value| value.get_name().to_owned());
        let defaults = arg
            .get_default_values()
            .iter()
            .map(|value| value.display().to_string());
        for (label, values) in [
            ("Values", possible.collect::<Vec<_>>()),
            ("Default", defaults.collect()),
        ] {
            if values.iter().any(|value| !value.is_empty()) {
                text += &format!(" {label}: `{}`.", values.join("`, `"));
            }
        }
    }
    if let Some(variable) = arg.get_env() {
        text += &format!(" Environment: `{}`.", variable.display());
    }
    format!("| `{}` | {} |\n", table_cell(&name), table_cell(&text))
}

fn argument_table<'a>(arguments: impl Iterator<Item = &'a Arg>) -> String {
    let visible = arguments
        .filter(|arg| !arg.is_hide_set() && !["help", "version"].contains(&arg.get_id().as_str()));
    let rows: String = visible.map(argument_row).collect();
    if rows.is_empty() {
        return rows;
    }
    format!("\n| Argument | Description |\n|---|---|\n{rows}")
}

fn command_section(command: &Command, parent: &str, depth: usize) -> String {
    let name = format!("{parent} {}", command.get_name());
    let about = command.get_long_about().or(command.get_about());
    let about = markdown(about.unwrap_or_else(|| panic!("{name} has no help")));
    let mut text = format!(
        "\n{} {name}\n\n{}.\n",
        "#".repeat(depth),
        about.trim_end_matches('.')
    );
    let aliases: Vec<&str> = command.get_visible_aliases().collect();
    if !aliases.is_empty() {
        text += &format!("\nAliases: `{}`\n", aliases.join("`, `"));
    }
    let usage = command.clone().render_usage().to_string();
    let usage = usage
        .trim_start_matches("Usage: ")
        .replace("\n       ", "\n");
    text += &format!("\n```text\n{usage}\n```\n");
    text += &argument_table(command.get_arguments().filter(|arg| !arg.is_global_set()));
    if let Some(notes) = command.get_after_help() {
        text += &format!("\n```text\n{}\n```\n", notes.to_string().trim_end());
    }
    for child in command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
    {
        text += &command_section(child, &name, depth + 1);
    }
    text
}

const CLI_INTRODUCTION: &str = "\
# CLI reference

This page is generated from the same definitions as `roadstead --help`.

| Exit code | Meaning |
|---|---|
| 0 | The command succeeded |
| 1 | The command failed or timed out, its target does not exist, or a deletion was denied |
| 2 | The arguments are invalid, or the request was rejected for another reason |
| 3 | No server responded |
| 4 | A drill could not confirm that its fault was removed |

With `--output json`, a command prints its result as JSON, or one JSON error on stderr.

| Topic | Commands |
|---|---|
";

#[test]
fn cli_reference_is_current() {
    let root = root_command();
    let (mut index, mut sections) = (String::new(), String::new());
    for (heading, names) in GROUPS {
        let links: Vec<String> = names
            .iter()
            .map(|name| format!("[{name}](#roadstead-{name})"))
            .collect();
        index += &format!(
            "| {} | {} |\n",
            heading.trim_end_matches(" commands"),
            links.join(", ")
        );
        sections += &format!("\n## {heading}\n");
        for name in *names {
            sections += &command_section(root.find_subcommand(name).unwrap(), "roadstead", 3);
        }
    }
    let global = argument_table(root.get_arguments());
    assert_generated("docs/reference/cli.md", |_| {
        format!("{CLI_INTRODUCTION}{index}\n## Global options\n{global}{sections}")
    });
}

#[test]
fn apply_schema_is_current() {
    let schema = schemars::schema_for!(crate::api::types::Configuration);
    let text = serde_json::to_string_pretty(&schema).unwrap();
    assert_generated("docs/reference/apply.schema.json", |_| format!("{text}\n"));
}

#[test]
fn every_command_is_in_one_group() {
    let root = root_command();
    for (parent, groups) in [
        (&root, GROUPS),
        (root.find_subcommand("region").unwrap(), REGION_GROUPS),
    ] {
        let visible = parent
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> = groups
            .iter()
            .flat_map(|(_, names)| names.iter().copied())
            .collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(commands, grouped);
    }
}

#[test]
fn policy_key_table_is_current() {
    const BEGIN: &str = "<!-- BEGIN policy keys -->\n";
    const END: &str = "<!-- END policy keys -->";
    let mut table = "| Key | Values | Default | Description |\n|---|---|---|---|\n".to_owned();
    for (key, help) in PolicySpec::documented_keys() {
        let (values, description) = (markdown(help.values), markdown(help.description));
        table += &format!(
            "| `{key}` | {values} | `{}` | {description} |\n",
            help.default
        );
    }
    assert_generated("docs/reference/policies.md", |page| {
        let (before, rest) = page.split_once(BEGIN).unwrap();
        let (_, after) = rest.split_once(END).unwrap();
        format!("{before}{BEGIN}{table}{END}{after}")
    });
}

/// Returns the first subcommand or flag in `words` that does not exist.
fn unknown_word<'a>(root: &Command, words: &'a str) -> Option<&'a str> {
    let mut command = root;
    let mut expects_subcommand = true;
    for word in words.split_whitespace() {
        let word = word.trim_matches(['[', ']', ',', '.', ':']);
        if let Some(flag) = word.strip_prefix("--") {
            let flag = flag.split('=').next().unwrap();
            let mut long_flags = command.get_arguments().flat_map(|arg| {
                arg.get_long()
                    .into_iter()
                    .chain(arg.get_all_aliases().unwrap_or_default())
            });
            if !flag.contains('{') && !long_flags.any(|long| long == flag) {
                return Some(word);
            }
        } else if expects_subcommand && let Some(child) = command.find_subcommand(word) {
            command = child;
            continue;
        } else if expects_subcommand
            && command.is_subcommand_required_set()
            && word != "help"
            && word.starts_with(|c: char| c.is_ascii_lowercase())
            && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
        {
            return Some(word);
        }
        expects_subcommand = false;
    }
    None
}

fn files_under(path: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(path) else {
        return vec![path.to_owned()];
    };
    entries
        .flat_map(|entry| files_under(&entry.unwrap().path()))
        .collect()
}

#[test]
fn every_command_in_docs_and_messages_exists() {
    // The state machine stores an error text that names this nonexistent command, and stored text
    // cannot change. Users see a corrected message.
    const STORED_INVALID_COMMAND: &str = "image holds";
    let root = root_command();
    let mention = Regex::new(
        r#"(?m)(?:^ *|[`"'(]|\$ |sudo |[:|&] |-- |\\n *)roadstead ([a-z](?:[^`"|;&#)\\\n]|\\\n)*)"#,
    )
    .unwrap();
    let files = ["README.md", "docs", "helm", "image", "src"]
        .map(|path| files_under(&Path::new(ROOT).join(path)));
    let (mut count, mut broken) = (0, Vec::new());
    for file in files.concat() {
        let name = file.strip_prefix(ROOT).unwrap().display().to_string();
        let text = fs::read_to_string(&file).unwrap_or_default();
        if name.starts_with("docs/evidence") || name.contains("tests") {
            continue;
        }
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for captures in mention.captures_iter(text) {
            count += 1;
            let words = captures[1].replace("\\\n", " ").replace(" -->", "");
            let is_stored_text =
                words == STORED_INVALID_COMMAND && name == "src/state/machine/refusal.rs";
            if let Some(word) = unknown_word(&root, &words).filter(|_| !is_stored_text) {
                broken.push(format!("{name}: `{word}` in `roadstead {words}`"));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(count > 500, "only {count} commands were found");
}

#[test]
fn unknown_subcommands_and_flags_are_detected() {
    let root = root_command();
    for (words, unknown) in [
        ("image holds", Some("holds")),
        ("images", Some("images")),
        ("status --wait", Some("--wait")),
        ("region add r2 --server URL --nope=1", Some("--nope=1")),
        ("robot list -o json", None),
        ("import old.example.com --only app", None),
        ("hold COMMAND", None),
    ] {
        assert_eq!(unknown_word(&root, words), unknown, "{words}");
    }
}

/// Returns the name, severity and condition code of each of the chart's alerts that has a code.
fn alerts_with_codes() -> Vec<[String; 3]> {
    let rules =
        fs::read_to_string(Path::new(ROOT).join("helm/roadstead/files/alerts.yaml")).unwrap();
    let pattern = Regex::new(r"(?s)^(\w+)\n.*?labels: \{severity: (\w+), code: (\w+)\}").unwrap();
    let alerts = rules
        .split("  - alert: ")
        .filter_map(|rule| pattern.captures(rule));
    alerts.map(|it| it.extract().1.map(str::to_owned)).collect()
}

fn condition_section(code: &Code, alerts: &[[String; 3]]) -> String {
    let own = alerts.iter().filter(|[.., it]| it == code.name);
    let own = Vec::from_iter(own.map(|[name, severity, _]| match severity.as_str() {
        "critical" => format!("`{name}` (pages)"),
        _ => format!("`{name}`"),
    }));
    let mut facts = vec![format!("Severity: {}", code.severity.as_str())];
    for (requests, effect) in [("Pulls", code.pulls), ("Pushes", code.pushes)] {
        facts.extend(
            (effect != Availability::Yes).then(|| format!("{requests}: {}", effect.as_str())),
        );
    }
    facts.extend((code.audience == Audience::Admins).then(|| "Visible to: `*:admin`".to_owned()));
    facts.push(match code.severity {
        Severity::Notice => "Alert: none".to_owned(),
        _ if own.is_empty() => "Alert: `RoadsteadCondition`".to_owned(),
        _ => format!("Alert: {}", own.join(", ")),
    });
    format!(
        "\n### `{}`\n\n{}\n\n{} See [the guide](../{}).\n\n{}.\n",
        code.name,
        markdown(code.meaning),
        markdown(code.next_step),
        code.guide,
        facts.join(". ")
    )
}

#[test]
fn reference_of_conditions_is_current() {
    const MARKER: &str =
        "<!-- The rest of this page is generated from src/model/conditions/codes.rs. -->\n";
    let alerts = alerts_with_codes();
    for [alert, _, code] in &alerts {
        assert!(
            codes::all().any(|it| it.name == code),
            "{alert} has the unknown code {code}"
        );
    }
    assert_generated("docs/reference/conditions.md", |current| {
        let (introduction, _) = current.split_once(MARKER).unwrap();
        let mut page = format!("{introduction}{MARKER}\n| Cause | Conditions |\n|---|---|\n");
        for cause in BTreeSet::from_iter(codes::all().filter_map(|it| it.cause)) {
            let same = codes::all().filter(|it| it.cause == Some(cause));
            let links = Vec::from_iter(same.map(|it| format!("[`{0}`](#{0})", it.name)));
            page += &format!("| `{cause}` | {} |\n", links.join(", "));
        }
        for (heading, group) in codes::GROUPS {
            page += &format!("\n## {heading}\n");
            page.extend(group.iter().map(|code| condition_section(code, &alerts)));
        }
        page
    });
}

#[test]
fn every_alert_links_to_the_reference_of_conditions() {
    let rules =
        fs::read_to_string(Path::new(ROOT).join("helm/roadstead/files/alerts.yaml")).unwrap();
    for rule in rules.split("  - alert: ").skip(1) {
        let link = rule.split_once("runbook: docs/reference/conditions.md#");
        let anchor = link
            .and_then(|(_, rest)| rest.lines().next())
            .unwrap_or_default();
        let is_known = ["causes", "{{ $labels.code }}"].contains(&anchor)
            || codes::all().any(|it| it.name == anchor);
        assert!(is_known, "{rule}");
    }
}
