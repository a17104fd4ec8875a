//! `roadstead completions`: generates a shell's completion script.

use clap::builder::PossibleValuesParser;
use clap::{Arg, Command, ValueHint};
use clap_complete::Shell;

use crate::api::types::PolicySpec;
use crate::cli::paths::takes_path;

/// Bash would add a space after `KEY=`.
const BASH_WRAPPER: &str = r#"_roadstead_with_keys() {
    _roadstead "$@"
    if [[ ${#COMPREPLY[@]} -eq 1 && ${COMPREPLY[0]} == *= ]]; then
        compopt -o nospace
    fi
}

"#;

/// Returns the script for the command tree `root`.
pub fn script(shell: Shell, root: Command) -> String {
    let keys = Vec::from_iter(PolicySpec::documented_keys().map(|(key, _)| key.to_owned()));
    let settings = Vec::from_iter(keys.iter().map(|key| format!("{key}=")));
    let offer = |command: Command, id: &str, values: &[String]| {
        // The parser needs static strings, and the process exits after it has printed the script.
        let values = PossibleValuesParser::new(values.iter().map(|it| &*it.clone().leak()));
        command.mut_args(|it| {
            if it.get_id() == id {
                it.value_parser(values.clone())
            } else {
                it
            }
        })
    };
    let mut root = without_file_names(root).mut_subcommand("policy", |policy| {
        policy
            .mut_subcommand("set", |set| offer(set, "settings", &settings))
            .mut_subcommand("unset", |unset| offer(unset, "keys", &keys))
    });
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut root, "roadstead", &mut text);
    let (text, keys, settings) = (
        String::from_utf8_lossy(&text),
        keys.join(" "),
        settings.join(" "),
    );
    match shell {
        Shell::Bash => {
            BASH_WRAPPER.to_owned()
                + &text.replace(
                    "complete -F _roadstead ",
                    "complete -F _roadstead_with_keys ",
                )
        }
        Shell::Zsh => text.replace(
            &format!("({settings})"),
            &format!("{{compadd -S \"\" {settings}}}"),
        ),
        // The generator for fish omits positional arguments.
        Shell::Fish => {
            let line = |verb: &str, words: &str| {
                format!(
                    "complete -c roadstead -n '__fish_roadstead_using_subcommand policy; and __fish_seen_subcommand_from {verb}' -f -a '{words}'\n"
                )
            };
            text.into_owned() + &line("set", &settings) + &line("unset", &keys)
        }
        _ => text.into_owned(),
    }
}

/// Stops the options that take no path from completing file names.
fn without_file_names(command: Command) -> Command {
    let hint = |argument: Arg| {
        let is_text = !argument.is_positional()
            && argument.get_action().takes_values()
            && !takes_path(&argument);
        match is_text {
            true => argument.value_hint(ValueHint::Other),
            false => argument,
        }
    };
    command.mut_args(hint).mut_subcommands(without_file_names)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::command::Cli;

    #[test]
    fn bash_completes_policy_keys_and_only_the_right_file_names() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(
            dir.path().join("script"),
            script(Shell::Bash, Cli::command()),
        )
        .unwrap();
        for (line, expected) in [
            ("policy set team froz", "frozen="),
            ("policy unset team froz", "frozen"),
            ("drill run region-down --region scr", "scr"),
            ("status --cacert scr", "script"),
        ] {
            let program = format!(
                ". ./script; COMP_WORDS=(roadstead {line}); COMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))
                _roadstead_with_keys roadstead ${{COMP_WORDS[-1]}} ${{COMP_WORDS[-2]}}; echo ${{COMPREPLY[@]}}"
            );
            let mut bash = std::process::Command::new("bash");
            let output = bash
                .args(["-c", &program])
                .current_dir(&dir)
                .output()
                .unwrap();
            assert_eq!(
                String::from_utf8_lossy(&output.stdout).trim(),
                expected,
                "{line}"
            );
        }
    }
}
