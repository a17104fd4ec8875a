//! Extracts the CLI's compatibility surface from `--help`: one line for each command, option, value
//! or requirement that a script can rely on.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use regex::regex;

use crate::harness::cluster::node_binary;
use crate::harness::images::run_checked;

/// Marks a line that states a required argument or option. Later releases may remove such lines,
/// but must not add them to existing commands.
pub const NEEDS: &str = " needs ";
const NEEDS_ONE_OF: &str = "needs one of several options";

/// The facts about each command, such as `--role VALUE`, `--role = voter` or `needs argument 1`.
type Commands = BTreeMap<String, BTreeSet<String>>;

/// Lines such as `region add --role VALUE`. A fact that applies to every command also has a
/// wildcard line, such as `* --server VALUE`.
pub struct CliSurface {
    pub all: BTreeSet<String>,
    /// The same lines, without those that a wildcard line covers.
    pub compact: BTreeSet<String>,
}

impl CliSurface {
    /// Returns whether `requirement` is a choice that includes an option which the release required.
    pub fn relaxes(&self, requirement: &str, released: &BTreeSet<&str>) -> bool {
        let Some(command) = requirement.strip_suffix(NEEDS_ONE_OF) else {
            return false;
        };
        let prefix = format!("{command}needs ");
        let mut required = released
            .iter()
            .filter_map(|line| line.strip_prefix(&prefix));
        required.any(|option| {
            self.all
                .contains(&format!("{command}{option} is an alternative"))
        })
    }
}

pub fn lines() -> CliSurface {
    let mut commands = Commands::new();
    add_command(&[], &mut commands);
    let is_global = |line: &String| commands.values().all(|lines| lines.contains(line));
    let (mut all, mut compact) = (BTreeSet::new(), BTreeSet::new());
    for (command, lines) in &commands {
        all.insert(command.clone());
        compact.insert(command.clone());
        for line in lines {
            let qualified = format!("{command} {line}");
            all.insert(qualified.clone());
            if is_global(line) {
                all.insert(format!("* {line}"));
                compact.insert(format!("* {line}"));
            } else {
                compact.insert(qualified);
            }
        }
    }
    CliSurface { all, compact }
}

/// Parses the help of the command `path` and, recursively, of its subcommands.
fn add_command(path: &[String], commands: &mut Commands) {
    let mut command = Command::new(node_binary());
    command.args(path).arg("--help").env_clear();
    let help = run_checked(&mut command);
    let mut lines = BTreeSet::new();
    options(&help, &mut lines);
    usage(&help, &mut lines);
    let name = [&["roadstead".to_owned()], path].concat().join(" ");
    commands.insert(name, lines);
    let subcommand = regex!("^  ([a-z][a-z-]*)(  .*)?$");
    let headings = help
        .lines()
        .filter(|line| *line == "Commands:" || line.ends_with(" commands:"));
    // A description can wrap onto further lines.
    let listed = Vec::from_iter(headings.flat_map(|heading| section(&help, heading)))
        .join("\n")
        .replace("\n   ", " ");
    let aliases = regex!(r"\[alias(?:es)?:([^\]]*)\]");
    for help_line in listed.lines() {
        if let Some(captures) = subcommand.captures(help_line)
            && &captures[1] != "help"
        {
            let others = aliases
                .captures(help_line)
                .map_or("", |found| found.extract::<1>().1[0]);
            // The help no longer lists these aliases.
            let hidden = match &captures[1] {
                "create" => Some("add"),
                "remove" => Some("delete"),
                _ => None,
            };
            for name in others
                .split_terminator(',')
                .chain([&captures[1]])
                .chain(hidden)
            {
                add_command(&[path, &[name.trim().to_owned()]].concat(), commands);
            }
        }
    }
}

fn section<'a>(help: &'a str, heading: &str) -> Vec<&'a str> {
    let below = help.lines().skip_while(|line| *line != heading).skip(1);
    let is_in_section = |line: &&str| line.is_empty() || line.starts_with(' ');
    below.take_while(is_in_section).collect()
}

fn options(help: &str, lines: &mut BTreeSet<String>) {
    let mut line = |line: &str| lines.insert(line.to_owned());
    let option = regex!(r"^ {2,6}(?:(-\w), )?(--[a-z][a-z-]*)( <|\[?=)?");
    let mut options: Vec<(String, String)> = Vec::new();
    let headings = ["Options:", "Connection options:"];
    for help_line in headings.iter().flat_map(|heading| section(help, heading)) {
        if let Some(captures) = option.captures(help_line) {
            let name = captures[2].to_owned();
            if let Some(short_flag) = captures.get(1) {
                line(short_flag.as_str());
            }
            line(&name);
            if captures.get(3).is_some() {
                line(&format!("{name} VALUE"));
            }
            options.push((name, String::new()));
        }
        if let Some((_, text)) = options.last_mut() {
            *text += &format!("{}\n", help_line.trim());
        }
    }
    let choice = regex!(r"\[possible values: ([^\]]*)\]");
    let described = regex!(r"(?m)^- ([a-z][a-z-]*)(?::|$)");
    let variable = regex!(r"\[env: ([A-Z_]+)");
    for (name, text) in &options {
        let one_line = text.replace('\n', " ");
        if let Some(captures) = choice.captures(&one_line) {
            for token in captures[1].split(',') {
                line(&format!("{name} = {}", token.trim()));
            }
        }
        for captures in described.captures_iter(text) {
            line(&format!("{name} = {}", &captures[1]));
        }
        if let Some(captures) = variable.captures(&one_line) {
            line(&format!("{name} from {}", &captures[1]));
        }
    }
}

fn usage(help: &str, lines: &mut BTreeSet<String>) {
    let mut line = |line: &str| lines.insert(line.to_owned());
    let usage = help.lines().find_map(|line| line.strip_prefix("Usage: "));
    let usage = usage.expect("each command has its usage");
    let argument_pattern = regex!(r"[<\[]([A-Z_]+)[>\]](\.\.\.)?");
    let optional_pattern = regex!(r"\[[^\]]*\](\.\.\.)?");
    let with_value = regex!(r"(--[a-z-]+) <[A-Z:_]+>");
    let flags = with_value.replace_all(usage, "$1").into_owned();
    let arguments = |usage: &str| {
        let names = argument_pattern.captures_iter(usage);
        let names = names.filter(|captures| !["OPTIONS", "COMMAND"].contains(&&captures[1]));
        names.count()
    };
    for n in 1..=arguments(&flags) {
        line(&format!("argument {n}"));
    }
    let required = optional_pattern.replace_all(&flags, "").into_owned();
    for n in 1..=arguments(&required) {
        line(&format!("needs argument {n}"));
    }
    for token in required.split(' ') {
        if token.starts_with("--") {
            line(&format!("needs {token}"));
        }
        if token.starts_with("<-") {
            line(NEEDS_ONE_OF);
            for option in token.trim_matches(['<', '>']).split('|') {
                line(&format!("{option} is an alternative"));
            }
        }
    }
}
