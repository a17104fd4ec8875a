//! Rejects a URL in any argument that takes a local path. Otherwise `s3://bucket/x` would name a
//! directory `s3:`.
//!
//! The parser is applied to the whole command tree, so a new argument needs no attribute. An
//! argument that accepts some URLs needs its own type, and a value name other than those in
//! [`PATH_VALUE_NAMES`].

use std::any::TypeId;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, StringValueParser, TypedValueParser};
use clap::{Arg, Command};

use crate::node::config::local_path;

/// Value names that mark a `String` argument as a path.
const PATH_VALUE_NAMES: [&str; 3] = ["FILE", "DIR", "PATH"];

/// Makes every path argument of `command` and its subcommands refuse URLs.
pub fn refuse_urls(command: Command) -> Command {
    command
        .mut_args(with_path_parser)
        .mut_subcommands(refuse_urls)
}

/// Returns whether the value of `argument` is a local path.
pub fn takes_path(argument: &Arg) -> bool {
    has_path_value_name(argument)
        || argument.get_value_parser().type_id() == TypeId::of::<PathBuf>()
}

fn has_path_value_name(argument: &Arg) -> bool {
    let mut names = argument.get_value_names().unwrap_or_default().iter();
    names.any(|name| PATH_VALUE_NAMES.contains(&name.as_str()))
}

fn with_path_parser(argument: Arg) -> Arg {
    let value_type = argument.get_value_parser().type_id();
    if value_type == TypeId::of::<PathBuf>() {
        let check = |path: PathBuf| local_path(&path.to_string_lossy()).map(|_| path);
        argument.value_parser(PathBufValueParser::new().try_map(check))
    } else if value_type == TypeId::of::<String>() && has_path_value_name(&argument) {
        let check = |path: String| local_path(&path).map(|_| path);
        argument.value_parser(StringValueParser::new().try_map(check))
    } else {
        argument
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command::command_tree;

    /// Asserts that every path argument rejects URLs, and returns the number of arguments checked.
    fn check_path_arguments(command: &Command) -> usize {
        let mut checked = 0;
        for argument in command.get_arguments().filter(|it| takes_path(it)) {
            let accepts = |value: &str| {
                let probe_argument =
                    Arg::new("value").value_parser(argument.get_value_parser().clone());
                let probe = Command::new("probe").arg(probe_argument);
                probe.try_get_matches_from(["probe", value]).is_ok()
            };
            let name = format!("{} of {}", argument.get_id(), command.get_name());
            assert!(!accepts("ftp://host/file"), "{name} accepts a URL");
            assert!(accepts("/var/file"), "{name} refuses a path");
            checked += 1;
        }
        let in_subcommands = command.get_subcommands().map(check_path_arguments);
        checked + in_subcommands.sum::<usize>()
    }

    #[test]
    fn every_path_argument_refuses_urls() {
        assert!(check_path_arguments(&command_tree()) > 25);
    }

    #[test]
    fn the_error_names_the_argument_and_the_reason() {
        let args = ["roadstead", "certs", "init-ca", "--out", "s3://bucket/ca"];
        let error = command_tree().try_get_matches_from(args).unwrap_err();
        let error = error.to_string();
        assert!(error.contains("--out"), "{error}");
        assert!(error.contains("must be a local path"), "{error}");
    }
}
