//! The process entry point: parses the command line, runs the command, and reports its failure.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::FromArgMatches;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::agent::rollout_hook;
use crate::cli::command::{Cli, block_on_current_thread, command_tree, run};
use crate::cli::connection::Connection;
use crate::cli::dev;
use crate::cli::names::{self, CommandLine};
use crate::cli::output::{Format, report};
use crate::client::Failure;

/// Parses the command line, runs the command, and returns the process exit code.
pub fn main() -> ExitCode {
    if let Err(failure) = dev::exit_with_parent() {
        return report(&failure, Format::Table);
    }
    let arguments: Vec<OsString> = std::env::args_os().collect();
    if let Some(line) = CommandLine::parse(command_tree, arguments.clone())
        && !line.names().is_empty()
        && let Ok(connection) = Connection::from_arg_matches(&line.matches)
        && let Some(&format) = line.matches.get_one::<Format>("output")
    {
        return exit_code(run_with_names(line, connection, format), format);
    }
    let cli = match parse(&arguments) {
        Ok(cli) => cli,
        Err(error) => return report_usage_error(&error, &arguments),
    };
    let format = cli.output;
    let result = match std::env::var(rollout_hook::VARIABLE) {
        // A variable selects the hook, because an older image would reject an unknown command.
        Ok(release) => block_on_current_thread(Box::pin(async move {
            rollout_hook::run(release, &cli.connection).await
        })),
        Err(_) => match std::env::var(rollout_hook::guard::VARIABLE) {
            Ok(members) => block_on_current_thread(Box::pin(rollout_hook::guard::run(members)))
                .and_then(|()| run(cli)),
            Err(_) => run(cli),
        },
    };
    exit_code(result, format)
}

fn parse(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = command_tree().try_get_matches_from(arguments);
    Cli::from_arg_matches(&matches.map_err(|error| suggest_by_meaning(error, arguments))?)
}

/// Suggests the command that an unknown one means. By its spelling, clap would answer `user revoke`
/// with `user remove`, which deletes the user.
fn suggest_by_meaning(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let has_grants = |argument: &OsString| argument == "user" || argument == "group";
    let meant = match unknown.as_str() {
        "revoke" if arguments.iter().any(has_grants) => "ungrant",
        "token" => "robot",
        "key" => "access-key",
        "bin" => "recycle-bin",
        _ => return error,
    };
    let meant = ContextValue::String(meant.to_owned());
    error.insert(ContextKind::SuggestedSubcommand, meant);
    error
}

fn exit_code(result: Result<(), Failure>, format: Format) -> ExitCode {
    result.map_or_else(|failure| report(&failure, format), |()| ExitCode::SUCCESS)
}

/// Checks the names of a command with the cluster, and runs it.
fn run_with_names(
    line: CommandLine,
    connection: Connection,
    format: Format,
) -> Result<(), Failure> {
    let client = connection.clone().open();
    // The command reports an invalid name before it reports that it cannot connect.
    let Ok(client) = client else {
        return parse(&line.arguments)
            .map_err(|error| invalid_name(&error))
            .and(client.map(drop));
    };
    let checked = block_on_current_thread(Box::pin(async move {
        names::check(line, &client, format).await
    }))?;
    let cli = parse(&checked.line.arguments).map_err(|error| invalid_name(&error));
    // This connection has the password that the user has typed.
    checked.finish(cli.and_then(|mut cli| {
        cli.connection = connection;
        run(cli)
    }))
}

fn invalid_name(error: &clap::Error) -> Failure {
    let message = error.to_string();
    let message = message.lines().next().unwrap_or_default();
    Failure::refused(
        message.trim_start_matches("error: "),
        "run the command with `--help` for examples",
    )
}

/// Prints clap's help or usage error and returns the exit code. Errors honor `-o json`.
fn report_usage_error(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if is_help || !wants_json(arguments) {
        // If stderr is closed, there is nowhere to report the error.
        let _ = error.print();
        return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
    }
    let message = error.to_string();
    let message = message.trim().trim_start_matches("error: ").to_owned();
    let failure = Failure::refused(message, "run `roadstead help` to list the commands");
    report(&failure, Format::Json)
}

/// Returns whether a command line that clap could not parse requests JSON output.
fn wants_json(arguments: &[OsString]) -> bool {
    let args: Vec<&str> = arguments.iter().filter_map(|arg| arg.to_str()).collect();
    args.iter()
        .any(|arg| matches!(*arg, "-ojson" | "-o=json" | "--output=json"))
        || args
            .windows(2)
            .any(|pair| matches!(pair[0], "-o" | "--output") && pair[1] == "json")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_command_suggests_the_one_with_its_meaning() {
        for (line, meant) in [
            ("roadstead user revoke ann team/*", "ungrant"),
            ("roadstead group revoke devs team/*", "ungrant"),
            ("roadstead robot revoke ci", "remove"),
            ("roadstead token list", "robot"),
        ] {
            let arguments = Vec::from_iter(line.split(' ').map(OsString::from));
            let error = parse(&arguments).map(drop).unwrap_err().to_string();
            assert!(error.contains(&format!("exists: '{meant}'")), "{error}");
        }
    }

    #[test]
    fn detects_json_output_in_invalid_command_line() {
        let args = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert!(wants_json(&args("roadstead stats -o json")));
        assert!(wants_json(&args("roadstead --output=json stats")));
        assert!(!wants_json(&args("roadstead stats -o table")));
    }
}
