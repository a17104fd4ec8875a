//! The command tree, and what runs it.

use super::accounts::ci;
use super::accounts::group;
use super::accounts::key;
use super::accounts::provider;
use super::accounts::token;
use super::accounts::user;
use super::audit;
use super::backup;
use super::backup::recover;
use super::certs;
use super::config;
use super::connection::Connection;
use super::dev;
use super::drill;
use super::gc;
use super::harbor;
use super::images::image;
use super::images::repo;
use super::images::risk;
use super::keeping::bin;
use super::keeping::history;
use super::keeping::hold;
use super::keeping::retention;
use super::keeping::usage;
use super::login;
use super::maintenance;
use super::manual;
use super::output;
use super::output::Failure;
use super::output::Format;
use super::output::report;
use super::policy;
use super::region;
use super::scanner;
use super::scrub;
use super::selftest;
use super::serve;
use super::status;
use super::transfer;
use super::upgrade;
use super::upstream;
use super::verify;
use super::webhook;
use clap::CommandFactory;
use clap::Parser;
use clap::Subcommand;
use clap::error::ErrorKind;
use futures_util::future::LocalBoxFuture;
use std::ffi::OsString;
use std::process::ExitCode;

/// A container registry that lives in several regions at once.
#[derive(Debug, Parser)]
#[command(
    name = "roadstead",
    version,
    max_term_width = 100,
    arg_required_else_help = true
)]
pub struct Cli {
    /// How results and errors are written
    #[arg(
        short,
        long,
        value_enum,
        global = true,
        default_value = "table",
        value_name = "FORMAT"
    )]
    output: Format,
    #[command(flatten)]
    connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster of several regions on this machine, to try things
    Dev(dev::Args),
    /// Run one node
    Serve(Box<serve::Args>),
    /// How the cluster is: who leads, what can be lost, what is missing
    Status(status::Args),
    /// Images: which regions have one, and bringing it to some
    #[command(subcommand)]
    Image(image::Command),
    /// Repositories, and what is in one
    #[command(subcommand)]
    Repo(repo::Command),
    /// What a tag was, and going back to that
    #[command(subcommand)]
    Tag(history::Command),
    /// Have back what was deleted, with all that belonged to it
    Undelete(history::Undelete),
    /// What was deleted and can be had back
    #[command(subcommand)]
    Bin(bin::Command),
    /// Rules that keep tags (`policy set PREFIX keep=…`): what they keep, and what goes
    #[command(subcommand)]
    Retention(retention::Command),
    /// Images that nothing deletes before a date
    #[command(subcommand)]
    Hold(hold::Command),
    /// How much there is under each prefix, and of which quota
    Usage(usage::Args),
    /// Which tags stop being pullable if a region is lost now
    Risk(risk::Args),
    /// What counts for which repositories: copies, immutable tags
    #[command(subcommand)]
    Policy(policy::Command),
    /// Images of other registries that are kept here, as a pull-through cache
    #[command(subcommand)]
    Upstream(upstream::Command),
    /// Bring images here from another registry, a directory or an archive; run it again, and it goes on
    Import(transfer::Import),
    /// Take over what Harbor's projects allow: their members, robots and rules
    Harbor(harbor::Args),
    /// Copy images from here to another registry, a directory or an archive
    Export(transfer::Export),
    /// What import and export have done, and how far those are that run
    Transfers,
    /// Keep a credential for the servers of --server, where docker and podman find it too
    Login(login::Args),
    /// Forget the credential for the servers of --server
    Logout,
    /// Who you are to the server, and what you may do
    Whoami,
    /// Garbage: what nobody names any more, and when it goes
    #[command(subcommand)]
    Gc(gc::Command),
    /// Backups: the metadata and the blobs of a cluster in a directory, and a cluster from one
    #[command(subcommand)]
    Backup(backup::Command),
    /// Go on from what is left when a majority of the voters is lost for good
    #[command(subcommand)]
    Recover(recover::Command),
    /// Reading all blobs again: what went bad, and what is made good
    #[command(subcommand)]
    Scrub(scrub::Command),
    /// Users: people with a name and a password
    #[command(subcommand)]
    User(user::Command),
    /// Robot tokens: machines with a name and a random secret
    #[command(subcommand)]
    Token(token::Command),
    /// Access keys: act as a user, without the password
    #[command(subcommand)]
    Key(key::Command),
    /// CI systems whose own tokens are taken
    #[command(subcommand)]
    Ci(ci::Command),
    /// Groups: users that share grants
    #[command(subcommand)]
    Group(group::Command),
    /// Where people sign in with an account of their company (OpenID Connect)
    #[command(subcommand)]
    Provider(provider::Command),
    /// Receivers that are told when images are pushed, deleted, or whole in a region
    #[command(subcommand)]
    Webhook(webhook::Command),
    /// Scanners that look for weaknesses in images (`policy set PREFIX findings=high` keeps such images from being pulled)
    #[command(subcommand)]
    Scanner(scanner::Command),
    /// Who did what, at the region that answers
    Audit(audit::Args),
    /// The keys that short-lived tokens are signed with
    #[command(subcommand)]
    SigningKey(audit::SigningKey),
    /// Regions of the cluster, and how they come and go
    #[command(subcommand)]
    Region(region::Command),
    /// Drills: what happens when a region is gone, tried and measured
    #[command(subcommand)]
    Drill(drill::Command),
    /// Take a region out of service for a while, one at a time
    #[command(subcommand)]
    Maintenance(maintenance::Command),
    /// Certificates by which nodes know each other
    #[command(subcommand)]
    Certs(certs::Command),
    /// Which release every node runs, and ending an upgrade
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    /// Compare what the nodes have: their state, or their files
    Verify(verify::Args),
    /// Push a tiny image, pull it back, delete it
    Selftest,
    /// Look at a configuration before it is used
    #[command(subcommand)]
    Config(config::Command),
    /// Print the version
    Version,
    /// Print the completions for a shell
    Completions { shell: clap_complete::Shell },
    /// Write the manual pages into a directory
    #[command(hide = true)]
    Manual(manual::Args),
}

/// What the process does, and how it ends.
pub fn main() -> ExitCode {
    if let Err(failure) = dev::end_with_parent() {
        return report(&failure, Format::Table);
    }
    let arguments: Vec<OsString> = std::env::args_os().collect();
    let cli = match Cli::try_parse_from(&arguments) {
        Ok(cli) => cli,
        Err(error) => return wrong_usage(&error, &arguments),
    };
    let format = cli.output;
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report(&failure, format),
    }
}

fn wrong_usage(error: &clap::Error, arguments: &[OsString]) -> ExitCode {
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if is_help || !wants_json(arguments) {
        // Nothing can be said when even stderr is gone.
        let _ = error.print();
        return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
    }
    let message = error.to_string();
    let message = message.trim().trim_start_matches("error: ").to_owned();
    let failure = Failure::refused(message, "`roadstead help` shows the commands");
    report(&failure, Format::Json)
}

/// Whether JSON was asked for, on a command line that could not be parsed.
fn wants_json(arguments: &[OsString]) -> bool {
    let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    words
        .iter()
        .any(|word| matches!(*word, "-ojson" | "-o=json" | "--output=json"))
        || words
            .windows(2)
            .any(|pair| matches!(pair[0], "-o" | "--output") && pair[1] == "json")
}

fn run(cli: Cli) -> Result<(), Failure> {
    let (format, connection) = (cli.output, cli.connection);
    // In a box: the runtime is compiled for one future, not for that of each command.
    let work: LocalBoxFuture<'static, Result<(), Failure>> = match cli.command {
        Command::Serve(mut args) => {
            args.data_dir = connection.data_dir;
            return serve::run(*args);
        }
        Command::Logout => return login::logout(&connection),
        Command::Config(command) => return config::run(command, format),
        Command::Version => return version(format),
        Command::Completions { shell } => return completions(shell),
        Command::Manual(args) => return manual::run(&args, Cli::command()),
        Command::Dev(mut args) => {
            args.data_dir = connection.data_dir.unwrap_or(args.data_dir);
            Box::pin(dev::run(args, format))
        }
        Command::Login(args) => Box::pin(login::login(args, connection, format)),
        Command::Whoami => Box::pin(login::whoami(connection, format)),
        Command::User(command) => Box::pin(user::run(command, connection, format)),
        Command::Token(command) => Box::pin(token::run(command, connection, format)),
        Command::Key(command) => Box::pin(key::run(command, connection, format)),
        Command::Ci(command) => Box::pin(ci::run(command, connection, format)),
        Command::Group(command) => Box::pin(group::run(command, connection, format)),
        Command::Provider(command) => Box::pin(provider::run(command, connection, format)),
        Command::Webhook(command) => Box::pin(webhook::run(command, connection.open()?, format)),
        Command::Scanner(command) => Box::pin(scanner::run(command, connection.open()?, format)),
        Command::Audit(args) => Box::pin(audit::run(args, connection.open()?, format)),
        Command::SigningKey(command) => {
            Box::pin(audit::signing_key(command, connection.open()?, format))
        }
        Command::Status(args) => Box::pin(status::run(args, connection.open()?, format)),
        Command::Image(command) => Box::pin(image::run(command, connection.open()?, format)),
        Command::Repo(command) => Box::pin(repo::run(command, connection.open()?, format)),
        Command::Tag(command) => Box::pin(history::run(command, connection.open()?, format)),
        Command::Undelete(args) => Box::pin(history::undelete(args, connection.open()?, format)),
        Command::Bin(command) => Box::pin(bin::run(command, connection.open()?, format)),
        Command::Retention(command) => {
            Box::pin(retention::run(command, connection.open()?, format))
        }
        Command::Hold(command) => Box::pin(hold::run(command, connection.open()?, format)),
        Command::Usage(args) => Box::pin(usage::run(args, connection.open()?, format)),
        Command::Risk(args) => Box::pin(risk::run(args, connection.open()?, format)),
        Command::Gc(command) => Box::pin(gc::run(command, connection.open()?, format)),
        Command::Backup(command) => Box::pin(backup::run(command, connection, format)),
        Command::Recover(command) => Box::pin(recover::run(command, connection, format)),
        Command::Scrub(command) => Box::pin(scrub::run(command, connection.open()?, format)),
        Command::Policy(command) => Box::pin(policy::run(command, connection.open()?, format)),
        Command::Upstream(command) => Box::pin(upstream::run(command, connection.open()?, format)),
        Command::Import(args) => Box::pin(transfer::import(args, connection, format)),
        Command::Harbor(args) => Box::pin(harbor::run(args, connection.open()?, format)),
        Command::Export(args) => Box::pin(transfer::export(args, connection.open()?, format)),
        Command::Transfers => Box::pin(transfer::list(connection.open()?, format)),
        Command::Region(command) => Box::pin(region::run(command, connection.open()?, format)),
        Command::Drill(command) => Box::pin(drill::run(command, connection, format)),
        Command::Maintenance(command) => {
            Box::pin(maintenance::run(command, connection.open()?, format))
        }
        Command::Certs(command) => Box::pin(certs::run(command, format)),
        Command::Upgrade(command) => Box::pin(upgrade::run(command, connection.open()?, format)),
        Command::Verify(args) => Box::pin(verify::run(args, connection.open()?, format)),
        Command::Selftest => Box::pin(selftest::run(connection.open()?, format)),
    };
    on_one_thread(work)
}

/// Also what `dev` needs: its children end with the thread that started them.
fn on_one_thread(work: LocalBoxFuture<'static, Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::failed("start the runtime", &error))?;
    runtime.block_on(work)
}

fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut text = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "roadstead", &mut text);
    output::print(&String::from_utf8_lossy(&text))
}

fn version(format: Format) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    // Set by whoever builds a release; a plain build need not have the repository.
    let commit = option_env!("ROADSTEAD_COMMIT");
    let answer = serde_json::json!({"version": version, "commit": commit});
    format.show(&answer, |_| match commit {
        Some(commit) => format!("roadstead {version} ({commit})\n"),
        None => format!("roadstead {version}\n"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_tree_is_consistent() {
        Cli::command().debug_assert();
    }

    /// A word of a subcommand with the id of an option of all commands would be taken for that option.
    #[test]
    fn no_word_of_a_command_is_taken_for_an_option_of_all() {
        fn check(command: &clap::Command, of_all: &[String]) {
            for argument in command.get_arguments() {
                let id = argument.get_id().to_string();
                let is_one = of_all.contains(&id) && !argument.is_global_set();
                assert!(!is_one, "{id} of {}", command.get_name());
            }
            command
                .get_subcommands()
                .for_each(|inner| check(inner, of_all));
        }
        let all = Cli::command();
        let of_all = all
            .get_arguments()
            .filter(|argument| argument.is_global_set());
        let of_all: Vec<String> = of_all
            .map(|argument| argument.get_id().to_string())
            .collect();
        assert!(of_all.contains(&"user".to_owned()), "{of_all:?}");
        check(&all, &of_all);
    }

    #[test]
    fn options_may_stand_before_and_after_the_command() {
        for words in [
            ["roadstead", "-o", "json", "status", "--server", "http://a"],
            ["roadstead", "status", "--server", "http://a", "-o", "json"],
        ] {
            let cli = Cli::try_parse_from(words).unwrap();
            assert_eq!(cli.output, Format::Json);
            assert_eq!(cli.connection.server, ["http://a"]);
        }
        let local = ["roadstead", "token", "list", "--data-dir", "d"];
        let connection = Cli::try_parse_from(local).unwrap().connection;
        assert!(
            connection.registries().is_err(),
            "a socket's name is no registry's"
        );
        let cli = Cli::try_parse_from(["roadstead", "dev", "kill", "r1", "--data-dir", "d"]);
        assert!(cli.is_ok(), "{cli:?}");
        assert!(Cli::try_parse_from(["roadstead", "dev", "--regions", "8"]).is_err());
        assert!(Cli::try_parse_from(["roadstead", "verify"]).is_err());
    }

    #[test]
    fn wrong_usage_is_told_in_json_when_json_was_asked_for() {
        let words = |text: &str| text.split(' ').map(OsString::from).collect::<Vec<_>>();
        assert!(wants_json(&words("roadstead stats -o json")));
        assert!(wants_json(&words("roadstead --output=json stats")));
        assert!(!wants_json(&words("roadstead stats -o table")));
    }
}
