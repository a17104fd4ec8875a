//! Decides what to do about each name of a command.
//!
//! A command that only reads gets the normalized name. A change keeps its literal name, unless the user
//! accepts a correction on a terminal, because scripts may depend on that name.

use crate::cli::names::command_line::{CommandLine, NameArgument};
use crate::cli::names::coverage::Coverage;
use crate::cli::names::shape::Shape;
use crate::cli::names::table::Role;
use crate::cli::output::{self, Format};
use crate::client::{Client, Failure};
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
    let (mut names, mut deferred) = (Vec::new(), Vec::new());
    for (position, argument) in line.names().into_iter().enumerate() {
        let Some(name) = Name::look_up(client, position, argument, format).await? else {
            continue;
        };
        if name.replaced.is_some() {
            line.replace(position, &name.coverage.text);
        }
        if name.is_remarked_on_first(format) {
            print(&name.remarks(format));
        } else {
            deferred.extend(name.remarks(format));
        }
        names.push(name);
    }
    Ok(Checked {
        hint: hint(&line, &names),
        remarks: deferred,
        line,
    })
}

/// One name of a command, and what it covers in the cluster.
struct Name {
    position: usize,
    role: Role,
    coverage: Coverage,
    /// The text that the user typed, if the command gets the normalized name instead.
    replaced: Option<String>,
}

impl Name {
    /// Looks up an argument, and normalizes it if its role allows that. Returns `None` if it is no name.
    async fn look_up(
        client: &Client,
        position: usize,
        NameArgument { text, shape, role }: NameArgument,
        format: Format,
    ) -> Result<Option<Name>, Failure> {
        let Some(mut coverage) = Coverage::of(client, shape, &text).await else {
            return Ok(None);
        };
        // An import needs no access to the admin API.
        if role != Role::Destination
            && let Err(failure) = &coverage.found
            && failure.is_refused()
        {
            return Err(Failure::from_body(failure.body()));
        }
        let mut replaced = None;
        if let Some(normalized) = coverage.normalized()
            && should_replace(&coverage, role, &normalized, format)?
            && let Some(replacement) = Coverage::of(client, shape, &normalized).await
        {
            (coverage, replaced) = (replacement, Some(text));
        }
        Ok(Some(Name {
            position,
            role,
            coverage,
            replaced,
        }))
    }

    fn is_valid(&self) -> bool {
        self.coverage.shape.accepts(&self.coverage.text)
    }

    /// Returns the lines to print about the name, unless the command fails.
    fn remarks(&self, format: Format) -> Vec<String> {
        // A program needs to know only of a name that is wrong or matches nothing.
        if format == Format::Json && self.is_valid() && !self.coverage.is_missing() {
            return Vec::new();
        }
        let note = |typed| format!("note: using {} instead of {typed}", self.coverage.text);
        let notes = self.replaced.iter().map(note);
        notes.chain(remark(&self.coverage, self.role)).collect()
    }

    /// Returns whether the remarks come before the command runs, so that they precede a confirmation.
    /// With JSON they never do, because a failure must be the only output on stderr.
    fn is_remarked_on_first(&self, format: Format) -> bool {
        format == Format::Table
            && self.role != Role::Target
            && self.is_valid()
            && self.coverage.found.is_ok()
    }

    /// Returns whether this name can be the reason for a failure of the command.
    fn may_cause_failure(&self) -> bool {
        !self.is_valid()
            || matches!(self.role, Role::Read | Role::Target | Role::Removal)
            || self.coverage.has_own_host()
    }
}

/// Returns the next step if the command fails: the reason, and the command with corrected names.
fn hint(line: &CommandLine, names: &[Name]) -> Option<String> {
    let suspects = || names.iter().filter(|name| name.may_cause_failure());
    let reason = suspects().find_map(|name| explain(&name.coverage, name.role));
    let corrections = suspects().filter_map(|it| Some((it.position, it.coverage.correction()?)));
    let corrections = Vec::from_iter(corrections);
    if corrections.is_empty() {
        return reason;
    }
    let mut corrected = line.clone();
    for (position, text) in &corrections {
        corrected.replace(*position, text);
    }
    let reason = reason.map_or(String::new(), |reason| format!("{reason}; "));
    Some(format!("{reason}did you mean: {}", corrected.suggest()))
}

fn print(remarks: &[String]) {
    for text in remarks {
        output::eprint(&format!("{text}\n"));
    }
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
                print(&self.remarks);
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
