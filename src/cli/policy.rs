//! `roadstead policy`: shows and changes the cluster-wide policies of repository prefixes.
//!
//! The server validates keys and values, so that the rules are defined in one place.
//!
//! A policy is a set of `KEY=VALUE` settings, such as the replica count (`copies`) or tag retention
//! (`keep`). A repository's effective value for a key comes from the longest prefix that sets it.

use std::time::Duration;

use serde_json::Value;

use crate::api::endpoints::{GetPolicy, ListPolicies, SetPolicy, UnsetPolicy};
use crate::api::types::{
    DeletionPreview, Policies, PolicyAt, PolicyChange, PolicyKeysQuery, PolicyPreviewQuery,
    PolicySpec, PolicyValue, PolicyValues,
};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};
use crate::model::policy::{Findings, Key, Prefix, Signers};
use crate::util::input_file;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A change of `keep` evaluates every tag under the prefix.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);

const PREFIX_HELP: &str = "\
Prefixes:
  *         All repositories (quote it in the shell)
  team      The repositories team, team/app and team/app/x, but not teams
  team/*    The same as team
For each key, the longest prefix that sets it applies. Quotas are the exception: a push must fit
the quotas of all its parent prefixes.";

/// Returns the help on prefixes and keys.
fn keys_help() -> String {
    let mut text = format!("{PREFIX_HELP}\n\nKeys:");
    for (key, help) in PolicySpec::documented_keys() {
        text += &format!(
            "\n  {key}\n      {}\n      Values: {} (default: {})",
            help.description, help.values, help.default
        );
    }
    text
}

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Show policies
    ///
    /// Without PREFIX, lists the keys set on each prefix. With PREFIX, shows the effective value of
    /// every key and the prefix that sets it.
    #[command(after_help = format!("{PREFIX_HELP}\n\nExamples:\n  \
        roadstead policy show\n  \
        roadstead policy show team/app"))]
    #[command(aliases = ["list", "ls"])]
    Show {
        /// Repository name, repository prefix, or '*' for all repositories
        prefix: Option<String>,
    },
    /// Set policy keys for all repositories under a prefix, in every region
    #[command(after_help = format!("{}\n\nExamples:\n  \
        roadstead policy set team copies=3 'immutable=v*'\n  \
        roadstead policy set team 'keep=v*,*:newest=10' --dry-run", keys_help()))]
    Set {
        /// Repository prefix, or '*' for all repositories
        prefix: String,
        /// Policy keys and their new values, for example copies=3
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
        /// Show the effects, such as the tags and images that would be deleted, without changing the policy
        #[arg(long)]
        dry_run: bool,
        /// Confirm a change that leaves `unsigned=refuse` without a trusted key or signer, and skip the prompt
        /// that a terminal gets before repositories become public
        #[arg(long)]
        yes: bool,
    },
    /// Remove policy keys from a prefix
    ///
    /// Each key then inherits its value from a shorter prefix or from the cluster default.
    #[command(after_help = "`roadstead policy set --help` lists the keys.\n\n\
        Examples:\n  roadstead policy unset team copies immutable")]
    Unset {
        /// Repository prefix that the keys were set on
        prefix: String,
        /// Policy keys to remove
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        /// Show the effects, such as the tags and images that would be deleted, without changing the policy
        #[arg(long)]
        dry_run: bool,
        /// Confirm a change that leaves `unsigned=refuse` without a trusted key or signer, and skip the prompt
        /// that a terminal gets before repositories become public
        #[arg(long)]
        yes: bool,
    },
}

pub async fn run(command: Command, client: Client, format: Format) -> Result<(), Failure> {
    match command {
        Command::Show { prefix: None } => {
            let client = client.with_timeout(READ_TIMEOUT);
            let response = client.send(ListPolicies {}).await?;
            format.show(&response, render_policies)
        }
        Command::Show {
            prefix: Some(prefix),
        } => {
            let client = client.with_timeout(READ_TIMEOUT);
            let request = GetPolicy {
                prefix: parse_prefix(&prefix)?,
                query: PolicyPreviewQuery::default(),
            };
            let response = client.send(request).await?;
            format.show(&response, render_effective)
        }
        Command::Set {
            prefix,
            settings,
            dry_run,
            yes,
        } => {
            let prefix = parse_prefix(&prefix)?;
            let body = pairs(&settings)?;
            let client = client.with_timeout(CHANGE_TIMEOUT);
            let pairs = body
                .iter()
                .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
            let pairs = Vec::from_iter(pairs);
            if dry_run {
                let change = preview(&client, &prefix, setting, pairs);
                return format.show(&change.await?, render_preview);
            }
            if !yes && !is_confirmed(&client, &prefix, setting, pairs).await? {
                return Ok(());
            }
            let change = client.send(SetPolicy { prefix, body });
            format.show(&change.await?, render_change)
        }
        Command::Unset {
            prefix,
            keys,
            dry_run,
            yes,
        } => {
            let client = client.with_timeout(CHANGE_TIMEOUT);
            let prefix = parse_prefix(&prefix)?;
            if dry_run {
                let change = preview(&client, &prefix, unsetting, keys);
                return format.show(&change.await?, render_preview);
            }
            if !yes && !is_confirmed(&client, &prefix, unsetting, keys.clone()).await? {
                return Ok(());
            }
            let keys = keys.iter().map(|key| url_safe_key(key));
            let query = PolicyKeysQuery {
                key: keys.collect::<Result<_, _>>()?,
            };
            let change = client.send(UnsetPolicy { prefix, query });
            format.show(&change.await?, render_change)
        }
    }
}

/// On a terminal, shows the warnings about a change of anonymous access, and asks for confirmation.
async fn is_exposure_confirmed(
    client: &Client,
    prefix: &str,
    action: Action,
    mut values: Vec<String>,
) -> Result<bool, Failure> {
    let keys = [Key::Visibility.as_str(), "anonymous-from"];
    values.retain(|value| keys.contains(&value.split('=').next().unwrap_or_default()));
    let only_restricts = values.iter().all(|value| value == "visibility=private");
    if only_restricts || !output::is_interactive() {
        return Ok(true);
    }
    let change = preview(client, prefix, action, values).await?;
    for line in warnings(&change) {
        output::eprint(&format!("{line}\n"));
    }
    let question = "Change who can pull without a login?";
    output::confirm(client.cluster(), question, change.warnings.is_empty())
}

/// Asks for confirmation if a change makes repositories public, or refuses every pull from a prefix.
async fn is_confirmed(
    client: &Client,
    prefix: &str,
    action: Action,
    mut values: Vec<String>,
) -> Result<bool, Failure> {
    if !is_exposure_confirmed(client, prefix, action, values.clone()).await? {
        return Ok(false);
    }
    // The other keys do not affect the result, and can be expensive to preview.
    let keys = [Key::Unsigned, Key::SignedBy].map(Key::as_str);
    values.retain(|value| keys.contains(&value.split('=').next().unwrap_or_default()));
    if values.is_empty() {
        return Ok(true);
    }
    let change = preview(client, prefix, action, values).await?;
    confirm_closing(client, &change.closed_prefixes)
}

/// Asks whether to leave `prefixes` with `unsigned=refuse` and without trust, unless there are none.
pub(super) fn confirm_closing(client: &Client, prefixes: &[String]) -> Result<bool, Failure> {
    if prefixes.is_empty() {
        return Ok(true);
    }
    output::eprint(&format!(
        "warning: the change refuses every pull from {}, because unsigned=refuse then has no trusted key or signer\n",
        prefixes.join(", ")
    ));
    output::confirm(client.cluster(), "Refuse these pulls?", false)
}

/// Builds the query that previews a change: [`setting`] or [`unsetting`].
type Action = fn(Vec<String>) -> PolicyPreviewQuery;

fn setting(set: Vec<String>) -> PolicyPreviewQuery {
    PolicyPreviewQuery {
        set,
        unset: Vec::new(),
    }
}

fn unsetting(unset: Vec<String>) -> PolicyPreviewQuery {
    PolicyPreviewQuery {
        set: Vec::new(),
        unset,
    }
}

/// Requests the effect of a change without applying it.
async fn preview(
    client: &Client,
    prefix: &str,
    action: Action,
    values: Vec<String>,
) -> Result<PolicyChange, Failure> {
    let request = GetPolicy {
        prefix: prefix.to_owned(),
        query: action(values),
    };
    client.send(request).await?.preview.ok_or_else(|| {
        let message = "this server does not support `--dry-run`; nothing was changed";
        Failure::refused(message, "upgrade the server")
    })
}

/// Validates `prefix` and returns its normal form.
fn parse_prefix(prefix: &str) -> Result<String, Failure> {
    let prefix = Prefix::from_input(prefix).map_err(|error| {
        let next_step = "use a prefix such as team or team/app, or '*' in quotes";
        Failure::refused(format!("{error}"), next_step)
    })?;
    Ok(prefix.to_string())
}

/// Returns `key` if it can be placed in a URL without escaping.
fn url_safe_key(key: &str) -> Result<String, Failure> {
    let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if !key.is_empty() && key.bytes().all(is_allowed) {
        return Ok(key.to_owned());
    }
    Err(Failure::refused(
        format!("invalid policy key {key:?}"),
        "pass only the key name, for example: roadstead policy unset team sparse",
    ))
}

/// Reads the public keys for `signed-by=@FILE`. They are parsed locally so that a private key is
/// never sent to the server by mistake.
fn keys(file: &str) -> Result<String, Failure> {
    let path = crate::node::config::local_path(file).map_err(|reason| {
        Failure::refused(format!("{file}: {reason}"), "download the key file first")
    })?;
    let text = input_file::read_to_string(path)
        .map_err(|error| Failure::failed(&format!("read {file}"), &error))?;
    let signers: Signers = text.parse().map_err(|error| {
        let next_step =
            "pass a public key file, for example: roadstead policy set hub signed-by=@cosign.pub";
        Failure::refused(format!("{file}: {error}"), next_step)
    })?;
    Ok(signers.to_string())
}

/// Parses `KEY=VALUE` arguments into a request body, and rejects duplicate keys.
fn pairs(settings: &[String]) -> Result<PolicyValues, Failure> {
    let mut body = PolicyValues::new();
    for setting in settings {
        let Some((key, value)) = setting.split_once('=') else {
            return Err(Failure::refused(
                format!("invalid setting {setting:?}: expected KEY=VALUE"),
                "use a setting such as sparse=allow; `roadstead policy set --help` lists the keys",
            ));
        };
        let value = match value.strip_prefix('@') {
            Some(file) if key == Key::SignedBy.as_str() => keys(file)?,
            _ => value.to_owned(),
        };
        if body.insert(key.to_owned(), value.into()).is_some() {
            return Err(Failure::refused(
                format!("duplicate policy key {key}"),
                "specify each key only once",
            ));
        }
    }
    Ok(body)
}

/// Formats a value as it is written on the command line, without JSON quotes.
fn text(key: &str, value: &Value) -> String {
    match value {
        Value::String(text) if key == Key::Findings.as_str() => Findings::label(text).to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// Formats policy values as space-separated `KEY=VALUE` pairs.
fn settings(values: &PolicyValues) -> String {
    let pair = |(key, value): (&String, &Value)| format!("{key}={}", text(key, value));
    values.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Returns the prefix that sets `value`, or `default`.
fn source(value: &PolicyValue) -> &str {
    value.from.as_deref().unwrap_or("default")
}

fn render_policies(response: &Policies) -> String {
    let mut rows = vec![vec!["(default)".to_owned(), settings(&response.defaults)]];
    for policy in &response.policies {
        rows.push(vec![policy.prefix.clone(), settings(&policy.set)]);
    }
    output::table(&["PREFIX", "SETTINGS"], rows)
        + "\nshow the effective policy: roadstead policy show REPOSITORY\n"
        + &output::staleness_warning(response.staleness_ms)
}

fn render_effective(response: &PolicyAt) -> String {
    let rows = response.effective.iter().map(|(key, value)| {
        vec![
            key.clone(),
            text(key, &value.value),
            source(value).to_owned(),
        ]
    });
    output::table(&["KEY", "VALUE", "SOURCE"], rows.collect())
        + &output::staleness_warning(response.staleness_ms)
}

/// Returns the lines that summarize a change's deletions. `verb` is `will` or `would`.
fn deletion_counts(deletions: &DeletionPreview, verb: &str) -> Vec<String> {
    let total = deletions.total_tags;
    let tags = deletions
        .tags
        .map(|n| format!("{n} of {total} tags {verb} be deleted"));
    let untagged = deletions
        .untagged
        .map(|n| format!("untagged images that {verb} expire: {n}"));
    let expiring = (deletions.expiring_tags > 0)
        .then(|| format!("tags that {verb} expire later: {}", deletions.expiring_tags));
    [tags, expiring, untagged].into_iter().flatten().collect()
}

/// Returns the line that says that automatic runs skip the deletions, if they do.
fn skip_notice(change: &PolicyChange) -> Option<String> {
    let is_skipped = change.deletions.as_ref()?.needs_confirmation;
    is_skipped.then(|| {
        format!(
            "automatic runs skip this deletion, because it is too large or the rule looks like a mistake\n\
             once the right rule is set, confirm it with `roadstead retention run {}`",
            output::quoted(&change.prefix)
        )
    })
}

/// Returns one line for each warning about the change.
fn warnings(change: &PolicyChange) -> impl Iterator<Item = String> {
    let warnings = change.warnings.iter();
    warnings.map(|text| format!("warning: {text}"))
}

fn render_preview(change: &PolicyChange) -> String {
    let mut lines = Vec::new();
    if let Some(deletions) = &change.deletions {
        let rows = deletions.items.iter().map(|item| {
            let due = item.due_at_ms.map_or("now".to_owned(), output::time);
            vec![item.reference.clone(), due]
        });
        let later = deletions
            .kept
            .iter()
            .filter_map(|tag| Some(vec![tag.reference.clone(), output::time(tag.until_ms?)]));
        let rows = Vec::from_iter(rows.chain(later));
        let unlisted = (deletions.items.len() + deletions.expiring_tags).saturating_sub(rows.len());
        if !rows.is_empty() {
            lines.push(output::table(&["WOULD DELETE", "DUE"], rows));
        }
        if unlisted > 0 {
            lines.push(format!("{unlisted} tags that expire last are not listed"));
        }
        lines.extend(deletion_counts(deletions, "would"));
    }
    lines.extend(warnings(change).chain(skip_notice(change)));
    lines.push("dry run: the policy was not changed\n".to_owned());
    lines.join("\n")
}

/// Describes an applied change, followed by the commands that undo it.
fn render_change(change: &PolicyChange) -> String {
    let (before, after) = (&change.before, &change.set);
    let prefix = output::quoted(&change.prefix);
    let changed = change
        .effective
        .iter()
        .filter(|(key, _)| before.get(*key) != after.get(*key));
    let mut lines = Vec::new();
    let mut undo: Vec<String> = Vec::new();
    let (mut set_args, mut unset_args) = (String::new(), String::new());
    for (key, value) in changed {
        let line = if after.contains_key(key) {
            let replaced = before
                .get(key)
                .map(|old| format!(" (was {})", text(key, old)));
            format!(
                "{}: {key}={}{}",
                change.prefix,
                text(key, &value.value),
                replaced.unwrap_or_default()
            )
        } else {
            format!(
                "{}: {key} is no longer set; the effective value is {key}={} (source: {})",
                change.prefix,
                text(key, &value.value),
                source(value)
            )
        };
        lines.push(line);
        match before.get(key) {
            Some(value) => {
                set_args.push(' ');
                set_args.push_str(&output::quoted(&format!("{key}={}", text(key, value))));
            }
            None => unset_args.push_str(&format!(" {key}")),
        }
    }
    if lines.is_empty() {
        lines.push(format!("{}: nothing changed", change.prefix));
    }
    if let Some(deletions) = &change.deletions {
        let is_automatic = !deletions.needs_confirmation;
        lines.extend(deletion_counts(
            deletions,
            if is_automatic { "will" } else { "would" },
        ));
        if let Some(time) = deletions
            .first_run_at_ms
            .filter(|_| is_automatic)
            .map(output::time)
        {
            lines.push(format!("first automatic run: not before {time} UTC"));
        }
        if deletions.tags > Some(0) || deletions.expiring_tags > 0 {
            lines.push(format!(
                "review: roadstead retention plan {prefix} --expiring"
            ));
        }
    }
    lines.extend(warnings(change).chain(skip_notice(change)));
    if !set_args.is_empty() {
        undo.push(format!("roadstead policy set {prefix}{set_args}"));
    }
    if !unset_args.is_empty() {
        undo.push(format!("roadstead policy unset {prefix}{unset_args}"));
    }
    if !undo.is_empty() {
        lines.push(format!("undo: {}", undo.join(" && ")));
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn change(before: Value, set: Value, effective: Value) -> PolicyChange {
        serde_json::from_value(json!({
            "prefix": "*", "before": before, "set": set, "effective": effective, "warnings": ["look"],
        }))
        .unwrap()
    }

    #[test]
    fn renders_change_with_undo_command() {
        let effective = json!({
            "ack": {"value": 2, "from": null},
            "immutable": {"value": "v*", "from": "*"},
            "sparse": {"value": "refuse", "from": "*"},
        });
        let text = render_change(&change(
            json!({"ack": 1, "immutable": "r?", "sparse": "refuse"}),
            json!({"immutable": "v*", "sparse": "refuse"}),
            effective.clone(),
        ));
        assert_eq!(
            text,
            "*: ack is no longer set; the effective value is ack=2 (source: default)\n\
             *: immutable=v* (was r?)\n\
             warning: look\n\
             undo: roadstead policy set '*' ack=1 'immutable=r?'\n"
        );
        let text = render_change(&change(json!({}), json!({"sparse": "refuse"}), effective));
        assert_eq!(
            text,
            "*: sparse=refuse\nwarning: look\nundo: roadstead policy unset '*' sparse\n"
        );
    }

    #[test]
    fn tables_show_source_of_each_value() {
        let all: Policies = serde_json::from_value(json!({
            "defaults": {"ack": 2, "sparse": "refuse"},
            "policies": [{"prefix": "team", "set": {"sparse": "allow"}}],
            "staleness_ms": null,
        }))
        .unwrap();
        let text = render_policies(&all);
        let table =
            "PREFIX     SETTINGS\n(default)  ack=2 sparse=refuse\nteam       sparse=allow\n";
        assert!(text.starts_with(table), "{text}");
        let one: PolicyAt = serde_json::from_value(json!({
            "prefix": "team/app", "set": {},
            "effective": {"ack": {"value": 2, "from": null}, "sparse": {"value": "allow", "from": "team"}},
            "staleness_ms": 4000,
        }))
        .unwrap();
        let text = render_effective(&one);
        let table = "KEY     VALUE  SOURCE\nack     2      default\nsparse  allow  team\n";
        assert!(text.starts_with(table));
        assert!(text.contains("leader for 4 s"), "{text}");
    }

    #[test]
    fn rejects_invalid_prefixes_keys_and_settings() {
        assert_eq!(parse_prefix("team/*").ok(), parse_prefix("team").ok());
        for bad in ["*/*", "/*", "team/*/*", "team/", "Team", "a?b", ""] {
            assert!(parse_prefix(bad).is_err(), "{bad}");
        }
        assert!(url_safe_key("a&b").is_err() && url_safe_key("sparse=allow").is_err());
        assert!(pairs(&["sparse".to_owned()]).is_err());
        assert!(pairs(&["ack=1".to_owned(), "ack=2".to_owned()]).is_err());
    }
}
