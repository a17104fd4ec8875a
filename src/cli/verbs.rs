//! Lets the common verbs work on every noun, through hidden aliases.

use clap::Command;

/// Each verb with its alias.
const ALIASES: [(&str, &str); 6] = [
    ("add", "create"),
    ("create", "add"),
    ("remove", "delete"),
    ("delete", "remove"),
    ("show", "get"),
    ("list", "ls"),
];

/// Adds the aliases to the subcommands of `command`, at every level, unless a name is taken.
pub fn with_aliases(mut command: Command) -> Command {
    for (verb, alias) in ALIASES {
        if command.find_subcommand(alias).is_none() {
            command = command.mut_subcommands(|it| match it.get_name() == verb {
                true => it.alias(alias),
                false => it,
            });
        }
    }
    command.mut_subcommands(with_aliases)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::command::command_tree;

    #[test]
    fn common_verbs_work_and_stay_out_of_the_help() {
        for (noun, alias, verb) in [
            ("user", "create", "add"),
            ("robot", "add", "create"),
            ("webhook", "delete", "remove"),
            ("policy", "get", "show"),
            ("image", "ls", "list"),
        ] {
            let mut noun = command_tree().find_subcommand(noun).unwrap().clone();
            assert_eq!(noun.find_subcommand(alias).unwrap().get_name(), verb);
            assert!(
                !noun
                    .render_help()
                    .to_string()
                    .contains(&format!(": {alias}]"))
            );
        }
    }

    #[test]
    fn a_verb_with_its_own_meaning_is_not_an_alias() {
        let noun = Command::new("noun").subcommands(["remove", "delete"].map(Command::new));
        let found = with_aliases(noun).find_subcommand("delete").cloned();
        assert_eq!(found.unwrap().get_name(), "delete");
    }
}
