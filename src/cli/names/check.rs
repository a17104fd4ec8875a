//! Decides what to do about each name of a command.
//!
//! A command that only reads gets the normalized name. A change keeps its literal name, unless the user
//! accepts a correction on a terminal, because released scripts may depend on that name.

use crate::cli::connection::Client;
use crate::cli::names::command_line::{CommandLine, NameArgument};
use crate::cli::names::coverage::Coverage;
use crate::cli::names::shape::Shape;
use crate::cli::names::table::Role;
use crate::cli::output::{self, Failure, Format};
use crate::model::access::Pattern;

/// A command that is ready to run, and what to print after it.
pub struct Checked {
    pub line: CommandLine,
    /// The lines to print if the command succeeds.
    remarks: Vec<String>,
    /// The next step if it fails.
    hint: Option<String>,
}

/// Looks up each name of `line`. Fails only if the cluster rejects the login, which the command would repeat.
pub async fn check(
    mut line: CommandLine,
    client: &Client,
    format: Format,
) -> Result<Checked, Failure> {
    let (mut remarks, mut corrections, mut hint) = (Vec::new(), Vec::new(), None);
    for (position, argument) in line.names().into_iter().enumerate() {
        let NameArgument { text, shape, role } = argument;
        let Some(mut coverage) = Coverage::of(client, shape, &text).await else {
            continue;
        };
        // An import needs no access to the admin API.
        if role != Role::Destination
            && let Err(failure) = &coverage.found
            && failure.is_refused()
        {
            return Err(Failure::from_body(failure.body()));
        }
        let mut lines = Vec::new();
        if let Some(normalized) = coverage.normalized()
            && should_replace(&coverage, role, &normalized, format)?
            && let Some(replacement) = Coverage::of(client, shape, &normalized).await
        {
            lines.push(format!("note: using {normalized} instead of {text}"));
            line.replace(position, &normalized);
            coverage = replacement;
        }
        let is_valid = shape.accepts(&coverage.text);
        lines.extend(remark(&coverage, role));
        // A program needs to know only of a name that is wrong or matches nothing.
        if format == Format::Json && is_valid && !coverage.is_missing() {
            lines.clear();
        }
        if !is_valid
            || matches!(role, Role::Read | Role::Target | Role::Removal)
            || coverage.has_own_host()
        {
            corrections.extend(coverage.correction().map(|text| (position, text)));
            hint = hint.or(explain(&coverage, role));
        }
        // A remark must precede a confirmation. With JSON, a failure is the only output on stderr.
        if format == Format::Table && role != Role::Target && is_valid && coverage.found.is_ok() {
            lines
                .iter()
                .for_each(|text| output::eprint(&format!("{text}\n")));
        } else {
            remarks.extend(lines);
        }
    }
    if !corrections.is_empty() {
        let mut corrected = line.clone();
        for (position, text) in &corrections {
            corrected.replace(*position, text);
        }
        let reason = hint.map_or(String::new(), |reason| format!("{reason}; "));
        hint = Some(format!("{reason}did you mean: {}", corrected.suggest()));
    }
    Ok(Checked {
        line,
        remarks,
        hint,
    })
}

/// Returns whether the command gets the `normalized` name. Asks about a change that would succeed
/// with the registry's host in its name.
fn should_replace(
    coverage: &Coverage,
    role: Role,
    normalized: &str,
    format: Format,
) -> Result<bool, Failure> {
    let text = &coverage.text;
    match role {
        Role::Read | Role::Filter => Ok(true),
        Role::Scope | Role::Destination
            if coverage.shape.accepts(text)
                && format == Format::Table
                && output::is_interactive() =>
        {
            output::offer(&format!(
                "{text} starts with this registry's host, which is not part of a name. Use {normalized} instead?"
            ))
        }
        _ => Ok(false),
    }
}

/// Returns what to say about the name if the command does not fail.
fn remark(coverage: &Coverage, role: Role) -> Option<String> {
    let name = coverage.shape.split(&coverage.text).0;
    if !coverage.shape.accepts(&coverage.text) {
        // A dry run, for example, may not validate the name.
        return (role == Role::Scope)
            .then(|| coverage.describe_missing("is not a valid name here"));
    }
    // The recycle bin also has repositories that no longer exist under a prefix.
    let is_one_name = matches!(coverage.name.pattern, Pattern::Only(_)) || coverage.has_own_host();
    match role {
        // A suggestion would invite the user to remove the setting from the right name too.
        Role::Removal if coverage.is_missing() => {
            Some(format!("note: {name} covers no repository"))
        }
        Role::Scope | Role::Removal => Some(coverage.describe()),
        _ if !coverage.is_missing() || coverage.name.literal() == Some(Pattern::All) => None,
        Role::Filter => {
            Some(coverage.describe_missing("matches no repository that you may pull from"))
        }
        Role::Destination if coverage.has_own_host() || coverage.shape != Shape::Prefix => {
            Some(coverage.describe_missing("is a new name"))
        }
        Role::Read | Role::Target
            if coverage.shape == Shape::Pattern
                && is_one_name
                && coverage.correction().is_some() =>
        {
            Some(coverage.describe_missing("matches no repository"))
        }
        _ => None,
    }
}

/// Returns why a command cannot use the name, if its own error does not say so.
fn explain(coverage: &Coverage, role: Role) -> Option<String> {
    let (name, shape) = (&coverage.name, coverage.shape);
    if coverage.drops_image() {
        let other = match (shape, role) {
            (Shape::Repository, Role::Target) => ", which `roadstead image delete` would delete",
            _ => "",
        };
        return Some(format!(
            "this argument applies to all images of a repository, not to one image{other}"
        ));
    }
    let pattern = coverage
        .suggestion()
        .unwrap_or_else(|| name.pattern.clone());
    match &pattern {
        Pattern::Under(prefix) if shape.render(&pattern, name).is_none() => Some(format!(
            "{prefix} is a prefix, but this argument names one repository; `roadstead usage {prefix} --all` lists them"
        )),
        _ => None,
    }
}

impl Checked {
    /// Prints the remaining remarks after a success, or adds the correction to a failure.
    pub fn finish(self, result: Result<(), Failure>) -> Result<(), Failure> {
        match (result, self.hint) {
            (Ok(()), _) => {
                self.remarks
                    .iter()
                    .for_each(|text| output::eprint(&format!("{text}\n")));
                Ok(())
            }
            (Err(failure), Some(hint)) if !failure.is_transient() => {
                let next_step = format!("{hint}\notherwise, {}", failure.body().error.next);
                Err(failure.with_next_step(next_step))
            }
            (result, _) => result,
        }
    }
}
