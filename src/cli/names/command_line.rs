//! Finds the names on a command line, even invalid ones, and replaces them.

use std::ffi::OsString;

use clap::builder::ValueParser;
use clap::{ArgMatches, Command};

use crate::api::types::may_contain_token;
use crate::cli::names::shape::Shape;
use crate::cli::names::table::{NAME_ARGUMENTS, Role};
use crate::cli::output::quoted;

/// One value of an argument that takes names.
#[derive(Clone, Debug, PartialEq)]
pub struct NameArgument {
    pub text: String,
    pub shape: Shape,
    pub role: Role,
}

/// A command line that is valid, except perhaps for its names.
#[derive(Clone)]
pub struct CommandLine {
    pub arguments: Vec<OsString>,
    pub matches: ArgMatches,
    /// Builds the command tree.
    tree: fn() -> Command,
}

/// Makes the argument `id` of the subcommand at `path` accept any text.
fn relax(command: Command, path: &[&str], id: &str) -> Command {
    match path {
        [name, rest @ ..] => command.mut_subcommand(name, |it| relax(it, rest, id)),
        [] => command.mut_args(|it| match it.get_id() == id {
            true => it.value_parser(ValueParser::string()),
            false => it,
        }),
    }
}

impl CommandLine {
    pub fn parse(tree: fn() -> Command, arguments: Vec<OsString>) -> Option<CommandLine> {
        let relaxed = NAME_ARGUMENTS.iter().fold(tree(), |root, (path, id, ..)| {
            relax(root, &Vec::from_iter(path.split(' ')), id)
        });
        let matches = relaxed.try_get_matches_from(&arguments).ok()?;
        Some(CommandLine {
            arguments,
            matches,
            tree,
        })
    }

    pub fn names(&self) -> Vec<NameArgument> {
        let (mut path, mut matches) = (Vec::new(), &self.matches);
        while let Some((name, nested)) = matches.subcommand() {
            path.push(name);
            matches = nested;
        }
        let path = path.join(" ");
        let listed = NAME_ARGUMENTS.iter().filter(|it| it.0 == path);
        let values = listed.flat_map(|&(_, id, shape, role)| {
            let texts = matches
                .get_many::<String>(id)
                .into_iter()
                .flatten()
                .cloned();
            texts.map(move |text| NameArgument { text, shape, role })
        });
        values.collect()
    }

    /// Replaces the name at `position` in [`Self::names`].
    pub fn replace(&mut self, position: usize, text: &str) {
        let old = self.names().swap_remove(position).text;
        // Other arguments can have the same text, so only the parser knows which one is the name.
        let replaced = self.arguments.iter().enumerate().find_map(|(i, argument)| {
            let option = argument.to_str()?.strip_suffix(&old)?;
            let mut arguments = self.arguments.clone();
            arguments[i] = format!("{option}{text}").into();
            let line = CommandLine::parse(self.tree, arguments)?;
            (line.names().get(position)?.text == text).then_some(line)
        });
        if let Some(replaced) = replaced {
            *self = replaced;
        }
    }

    /// Formats the command for a suggestion, without secrets. It omits `--yes`, because nobody has
    /// reviewed what the command does with the corrected name.
    pub fn suggest(&self) -> String {
        let value = |id: &str| {
            self.matches
                .get_raw(id)?
                .next()?
                .to_str()
                .filter(|it| !it.is_empty())
        };
        let redact = |argument: &OsString| {
            let mut text = argument.to_string_lossy().into_owned();
            if let Some(user) = value("user") {
                text = text.replace(user, user.split(':').next().unwrap_or_default());
            }
            if let Some(token) = value("token") {
                text = text.replace(token, "TOKEN");
            }
            let is_secret =
                text.starts_with("http") && !text.contains(',') && may_contain_token(&text);
            if is_secret {
                "URL".to_owned()
            } else {
                quoted(&text)
            }
        };
        let words = self.arguments.iter().skip(1).filter(|it| *it != "--yes");
        format!("roadstead {}", Vec::from_iter(words.map(redact)).join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command::command_tree;

    #[test]
    fn replaces_only_the_name_and_hides_secrets() {
        for (line, position, expected) in [
            (
                "user ungrant a a -u ann:secret",
                0,
                "user ungrant a 'b/*' -u ann",
            ),
            (
                "robot add a --grant a --grant=a --token=secret",
                1,
                "robot add a --grant a '--grant=b/*' --token=TOKEN",
            ),
            ("repo delete r:1/a --yes", 0, "repo delete 'b/*'"),
            (
                "webhook add a https://h/?key=1 --prefix a",
                0,
                "webhook add a URL --prefix 'b/*'",
            ),
        ] {
            let arguments = ["roadstead"]
                .into_iter()
                .chain(line.split(' '))
                .map(OsString::from);
            let mut line = CommandLine::parse(command_tree, arguments.collect()).unwrap();
            line.replace(position, "b/*");
            assert_eq!(line.suggest(), format!("roadstead {expected}"));
        }
    }
}
