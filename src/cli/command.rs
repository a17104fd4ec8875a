//! The top-level command tree and the dispatch to each subcommand.

use clap::{CommandFactory, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;

use crate::cli::accounts::{ci, group, key, provider, token, user};
use crate::cli::backup::recover;
use crate::cli::connection::{Connection, Refresh, with_refresh};
use crate::cli::images::{image, repo, risk};
use crate::cli::kubernetes::{credential_provider, in_use};
use crate::cli::lifecycle::{history, hold, recycle_bin, retention, usage};
use crate::cli::output::Format;
use crate::cli::{
    apply, audit, backup, certs, completions, config, dev, drill, gc, harbor, help, jobs, login,
    maintenance, manual, output, paths, policy, region, scanner, scrub, secrets, selftest, serve,
    signer, status, transfer, upgrade, upstream, verbs, verify, webhook,
};
use crate::client::Failure;

/// A geo-replicated container registry.
#[derive(Debug, Parser)]
#[command(
    name = "roadstead",
    version,
    max_term_width = 100,
    arg_required_else_help = true
)]
pub struct Cli {
    /// Set the output format for results and errors
    #[arg(
        short,
        long,
        value_enum,
        global = true,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub(super) output: Format,
    #[command(flatten)]
    pub(super) connection: Connection,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a local multi-region cluster for testing
    Dev(dev::Args),
    /// Run a registry node
    ///
    /// Command-line options override environment variables and the configuration file.
    Serve(Box<serve::Args>),
    /// Show cluster health, leader and failure tolerance
    Status(status::Args),
    /// Show background jobs with their last success and last error
    #[command(after_help = "Examples:
  roadstead jobs
  roadstead jobs -o json")]
    Jobs,
    /// List, inspect, copy, block and delete images
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead image list team/app
  roadstead image where team/app:v1
  roadstead image wait team/app:v1 --regions r2,r3")]
    Image(image::Command),
    /// List, inspect and delete repositories
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead repo list
  roadstead repo show team/app
  roadstead repo delete team/app --dry-run")]
    Repo(repo::Command),
    /// Show a tag's history or roll it back
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead tag history team/app:main
  roadstead tag rollback team/app:main --to 1")]
    Tag(history::Command),
    /// Restore a deleted tag, image or repository
    Undelete(history::Undelete),
    /// List or empty the recycle bin
    ///
    /// Use `roadstead undelete` to restore an item from the recycle bin.
    #[command(subcommand, name = "recycle-bin")]
    #[command(after_help = "Examples:
  roadstead recycle-bin list team/app
  roadstead recycle-bin empty team/app")]
    Bin(recycle_bin::Command),
    /// Preview and apply tag retention rules
    ///
    /// Define the rules with `roadstead policy set PREFIX keep=RULES`.
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead policy set team 'keep=v*,*:newest=10'
  roadstead retention plan team
  roadstead retention run team")]
    Retention(retention::Command),
    /// Manage legal holds that protect images from deletion
    #[command(subcommand, visible_alias = "legal-hold")]
    #[command(after_help = "Examples:
  roadstead hold set team/app:v1 --until 2030-12-31
  roadstead hold list
  roadstead hold end team/app:v1")]
    Hold(hold::Command),
    /// Protect the images that Kubernetes clusters use from automatic deletion
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead in-use report prod -f pods.json
  roadstead in-use list")]
    InUse(in_use::Command),
    /// Give the kubelet a Pod's service account token to pull with
    ///
    /// The kubelet runs this command as an image credential provider. The token is returned only for the
    /// listed hosts.
    #[command(after_help = "Examples:
  roadstead credential-provider --host registry.example.com < request.json")]
    CredentialProvider(credential_provider::Args),
    /// Show storage and quota usage by prefix
    Usage(usage::Args),
    /// Show which tags cannot be pulled if a region fails
    Risk(risk::Args),
    /// Manage repository policies, such as replication, retention and quotas
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead policy set team copies=3 'immutable=v*'
  roadstead policy show team/app
  roadstead policy unset team copies")]
    Policy(policy::Command),
    /// Manage the identities whose keyless Sigstore signatures are trusted
    ///
    /// To block pulls of other images, run `roadstead policy set PREFIX unsigned=refuse`.
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead signer list
  roadstead signer add release --trusted-root trusted_root.json")]
    Signer(signer::Command),
    /// Manage pull-through caches of upstream registries
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead upstream add hub docker.io
  roadstead upstream test hub
  roadstead upstream client containerd hub")]
    Upstream(upstream::Command),
    /// Apply a YAML file that declares accounts, policies and integrations
    ///
    /// Validates the file, shows the changes and asks for confirmation, then applies them in one
    /// transaction. In a declared object, omitted settings are reset to their defaults, except for secrets
    /// and a few safety settings, such as network rules. To create a file from the current configuration, use `roadstead dump`.
    #[command(after_help = "Examples:
  roadstead apply -f registry.yaml --dry-run
  roadstead apply -f registry.yaml --prune --yes")]
    Apply(apply::Args),
    /// Print the cluster's accounts, policies and integrations as YAML
    ///
    /// The output is valid input for `roadstead apply`. Secrets are replaced by references to environment
    /// variables. SSO users and access keys are omitted.
    #[command(after_help = "Examples:
  roadstead dump > registry.yaml")]
    Dump,
    /// Import images from a registry, directory or archive
    ///
    /// To resume an interrupted import, run the same command again.
    Import(transfer::Import),
    /// Migrate project members, robot accounts and rules from Harbor
    ///
    /// To copy the images, use `roadstead import`.
    Harbor(harbor::Args),
    /// Export images to a registry, directory or archive
    Export(transfer::Export),
    /// Show the progress and results of imports and exports
    Transfers(transfer::ListArgs),
    /// Manage imports and exports that the cluster runs on a schedule
    #[command(subcommand)]
    Replication(transfer::rules::Command),
    /// Log in to a registry
    ///
    /// Stores credentials for each address in the Docker configuration, so Docker and Podman are logged in
    /// too. The cluster can also become the default for later commands.
    Login(login::Args),
    /// Log out of a registry
    ///
    /// Removes the stored credentials for each address. Logging out of the default cluster also forgets it.
    Logout(login::HostArg),
    /// Show the current cluster, account and permissions
    Whoami,
    /// Manage garbage collection of unreferenced blobs
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead gc plan
  roadstead gc run")]
    Gc(gc::Command),
    /// Create, list, verify and restore cluster backups
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead backup create /backups/registry
  roadstead backup verify /backups/registry
  roadstead backup restore /backups/registry --data-dir /var/lib/roadstead \\
    --region r1 --peer-advertise r1.example.com:5010")]
    Backup(backup::Command),
    /// Recover a cluster after permanent loss of quorum
    ///
    /// If one node survives, stop it and run this command there with `--data-dir`. It prints the plan and the
    /// incomplete images, and asks for confirmation. If several survive, use `collect`, `plan` and `apply`.
    #[command(after_help = "Examples:
  roadstead recover --lost r2,r3 --data-dir /var/lib/roadstead
  roadstead recover collect ./r1-state --data-dir /var/lib/roadstead
  roadstead recover plan ./recovery --from ./r1-state --lost r2,r3
  roadstead recover apply ./recovery --data-dir /var/lib/roadstead --i-accept-loss")]
    Recover(recover::Args),
    /// Check blob integrity and repair corrupt replicas
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead scrub run --region r1
  roadstead scrub report")]
    Scrub(scrub::Command),
    /// Manage user accounts
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead user add ann --grant 'acme/*:pull,push'
  roadstead user list
  roadstead user ungrant ann 'acme/*'")]
    User(user::Command),
    /// Manage robot accounts and their secrets
    #[command(subcommand, name = "robot")]
    #[command(after_help = "Examples:
  roadstead robot create ci --grant 'acme/*:pull,push' --expires 90d
  roadstead robot rotate ci --keep-old 24h
  roadstead robot remove ci")]
    Token(token::Command),
    /// Manage personal access keys for users
    #[command(subcommand, name = "access-key")]
    #[command(after_help = "Examples:
  roadstead access-key create laptop --expires 30d
  roadstead access-key list
  roadstead access-key remove laptop")]
    Key(key::Command),
    /// Manage CI identities, which let CI jobs log in with OIDC tokens
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead ci add github --issuer https://token.actions.githubusercontent.com \\
    --audience registry.example.com --claim repository=acme/app --session 1h --grant 'acme/app:pull,push'
  roadstead ci list")]
    Ci(ci::Command),
    /// Manage groups of users that share permissions
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead group add devs --grant 'acme/*:pull,push'
  roadstead group join devs ann
  roadstead group list")]
    Group(group::Command),
    /// Manage identity providers for single sign-on (OIDC, LDAP)
    #[command(subcommand, name = "sso", visible_alias = "provider")]
    #[command(after_help = "Examples:
  roadstead sso add corp --issuer https://login.example.com --client-id roadstead \\
    --client-secret-stdin < secret.txt
  roadstead sso test corp
  roadstead login --provider corp")]
    Provider(provider::Command),
    /// Manage webhooks for push, delete and replication events
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead webhook add deploy https://hooks.example.com/registry --prefix team --events push
  roadstead webhook list
  roadstead webhook replay deploy --from 42")]
    Webhook(webhook::Command),
    /// Manage vulnerability scanners
    ///
    /// To block pulls of vulnerable images, run `roadstead policy set PREFIX findings=high`.
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead scanner add trivy http://trivy-adapter:8080
  roadstead image findings team/app:v1
  roadstead policy set team findings=high")]
    Scanner(scanner::Command),
    /// Show the audit log
    ///
    /// Merges the logs of all nodes, and names each node that did not respond.
    Audit(audit::Args),
    /// List and rotate the keys that sign short-lived tokens
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead signing-key list
  roadstead signing-key rotate")]
    SigningKey(audit::SigningKey),
    /// Encrypt the stored secrets, and rotate their key
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead secrets encrypt
  roadstead secrets status")]
    Secrets(secrets::Command),
    /// Add, inspect, drain and remove regions
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead region list
  roadstead region add r4 --peer-advertise r4.example.com:5010
  roadstead region remove r2 --dry-run")]
    Region(region::Command),
    /// Run failure drills and measure their impact on clients
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead drill list
  roadstead drill plan leader-move
  roadstead drill run leader-move --server https://r1.example.com,https://r2.example.com")]
    Drill(drill::Command),
    /// Take a region out of service temporarily
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead maintenance start r2 --for 2h
  roadstead maintenance show
  roadstead maintenance end")]
    Maintenance(maintenance::Command),
    /// Issue and check TLS certificates for nodes
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead certs init-ca --out ./ca
  roadstead certs issue --ca ./ca --region r1 --out ./r1
  roadstead certs check --config /etc/roadstead/roadstead.toml")]
    Certs(certs::Command),
    /// Show node versions and finalize an upgrade
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead upgrade show
  roadstead upgrade finalize")]
    Upgrade(upgrade::Command),
    /// Check the consistency of metadata or blob files
    Verify(verify::Args),
    /// Test the registry by pushing, pulling and deleting a small image
    #[command(after_help = "Examples:
  roadstead selftest --server https://registry.example.com")]
    Selftest,
    /// Validate and inspect node configuration
    #[command(subcommand)]
    #[command(after_help = "Examples:
  roadstead config sample > roadstead.toml
  roadstead config check roadstead.toml
  roadstead config show roadstead.toml")]
    Config(config::Command),
    /// Print the version
    Version,
    /// Generate a shell completion script
    #[command(after_help = "Examples:
  roadstead completions bash > ~/.local/share/bash-completion/completions/roadstead")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory
    #[command(hide = true)]
    Manual(manual::Args),
}

/// Returns the command tree that parses the command line.
pub(super) fn command_tree() -> clap::Command {
    verbs::with_aliases(paths::refuse_urls(help::grouped(Cli::command())))
}

/// Runs the subcommand.
pub(super) fn run(cli: Cli) -> Result<(), Failure> {
    let (format, connection) = (cli.output, cli.connection);
    let refresh = match &cli.command {
        Command::Drill(drill::Command::Run { .. } | drill::Command::Plan { .. })
        | Command::Selftest => Refresh::Before,
        Command::Region(_) | Command::Status(_) => Refresh::After,
        _ => Refresh::Periodic,
    };
    let shared_connection = connection.clone();
    // Boxing the future avoids compiling a copy of `block_on` for every command.
    let future: LocalBoxFuture<'static, Result<(), Failure>> = match cli.command {
        Command::Serve(mut args) => {
            args.data_dir = connection.data_dir;
            return serve::run(*args);
        }
        Command::Logout(host) => return login::logout(host, connection),
        Command::Config(command) => return config::run(command, format),
        Command::Version => return version(format),
        Command::Completions { shell } => {
            return output::print(&completions::script(shell, Cli::command()));
        }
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
            Box::pin(audit::run_signing_key(command, connection.open()?, format))
        }
        Command::Secrets(command) => Box::pin(secrets::run(command, connection.open()?, format)),
        Command::Status(args) => Box::pin(status::run(args, connection, format)),
        Command::Jobs => Box::pin(jobs::run(connection.open()?, format)),
        Command::Image(command) => Box::pin(image::run(command, connection.open()?, format)),
        Command::Repo(command) => Box::pin(repo::run(command, connection.open()?, format)),
        Command::Tag(command) => Box::pin(history::run(command, connection.open()?, format)),
        Command::Undelete(args) => Box::pin(history::undelete(args, connection.open()?, format)),
        Command::Bin(command) => Box::pin(recycle_bin::run(command, connection.open()?, format)),
        Command::Retention(command) => {
            Box::pin(retention::run(command, connection.open()?, format))
        }
        Command::Hold(command) => Box::pin(hold::run(command, connection.open()?, format)),
        Command::InUse(command) => Box::pin(in_use::run(command, connection, format)),
        Command::CredentialProvider(args) => {
            Box::pin(credential_provider::run(args, connection, format))
        }
        Command::Usage(args) => Box::pin(usage::run(args, connection.open()?, format)),
        Command::Risk(args) => Box::pin(risk::run(args, connection.open()?, format)),
        Command::Gc(command) => Box::pin(gc::run(command, connection.open()?, format)),
        Command::Backup(command) => Box::pin(backup::run(command, connection, format)),
        Command::Recover(command) => Box::pin(recover::run(command, connection, format)),
        Command::Scrub(command) => Box::pin(scrub::run(command, connection.open()?, format)),
        Command::Policy(command) => Box::pin(policy::run(command, connection.open()?, format)),
        Command::Upstream(command) => Box::pin(upstream::run(command, connection, format)),
        Command::Apply(args) => Box::pin(apply::apply(args, connection.open()?, format)),
        Command::Signer(command) => Box::pin(signer::run(command, connection.open()?, format)),
        Command::Dump => Box::pin(apply::dump(connection.open()?, format)),
        Command::Import(args) => Box::pin(transfer::import(args, connection, format)),
        Command::Harbor(args) => Box::pin(harbor::run(args, connection.open()?, format)),
        Command::Export(args) => Box::pin(transfer::export(args, connection.open()?, format)),
        Command::Transfers(args) => Box::pin(transfer::list(args, connection.open()?, format)),
        Command::Replication(command) => {
            Box::pin(transfer::rules::run(command, connection.open()?, format))
        }
        Command::Region(command) => Box::pin(region::run(command, connection.open()?, format)),
        Command::Drill(command) => Box::pin(drill::run(command, connection, format)),
        Command::Maintenance(command) => {
            Box::pin(maintenance::run(command, connection.open()?, format))
        }
        Command::Certs(command) => Box::pin(certs::run(command, format)),
        Command::Upgrade(command) => Box::pin(upgrade::run(command, connection.open()?, format)),
        Command::Verify(args) => Box::pin(verify::run(args, connection.open()?, format)),
        Command::Selftest => {
            Box::pin(async move { selftest::run(connection.open()?, format).await })
        }
    };
    block_on_current_thread(Box::pin(with_refresh(shared_connection, refresh, future)))
}

/// Runs a command's future on a single-threaded runtime.
///
/// `roadstead dev` relies on this, because its child processes are killed when the thread that
/// spawned them exits.
pub(super) fn block_on_current_thread<T>(
    future: LocalBoxFuture<'static, Result<T, Failure>>,
) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::failed("start the runtime", &error))?;
    runtime.block_on(future)
}

fn version(format: Format) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    // Only release builds set this variable. Other builds may not have a Git checkout.
    let commit = option_env!("ROADSTEAD_COMMIT");
    let version_info = serde_json::json!({"version": version, "commit": commit});
    format.show(&version_info, |_| match commit {
        Some(commit) => format!("roadstead {version} ({commit})\n"),
        None => format!("roadstead {version}\n"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_tree_is_consistent() {
        command_tree().debug_assert();
    }

    #[test]
    fn removed_names_are_rejected() {
        let parse = |line: &str| command_tree().try_get_matches_from(line.split(' '));
        for (removed, current) in [
            ("token list", "robot list"),
            ("key list", "access-key list"),
            ("bin list", "recycle-bin list"),
            ("robot revoke ci", "robot remove ci"),
            ("access-key revoke laptop", "access-key remove laptop"),
            ("user revoke ann team/*", "user ungrant ann team/*"),
            ("group revoke devs team/*", "group ungrant devs team/*"),
        ] {
            let error = parse(&format!("roadstead {removed}")).unwrap_err();
            let expected = clap::error::ErrorKind::InvalidSubcommand;
            assert_eq!(error.kind(), expected, "{removed}");
            parse(&format!("roadstead {current}")).unwrap();
        }
    }

    /// Clap would confuse a subcommand's argument with a global option that has the same ID.
    #[test]
    fn argument_ids_do_not_collide_with_global_options() {
        fn check(command: &clap::Command, global_ids: &[String]) {
            for argument in command.get_arguments() {
                let id = argument.get_id().to_string();
                let collides = global_ids.contains(&id) && !argument.is_global_set();
                assert!(!collides, "{id} of {}", command.get_name());
            }
            command
                .get_subcommands()
                .for_each(|subcommand| check(subcommand, global_ids));
        }
        let root = Cli::command();
        let global_ids = root
            .get_arguments()
            .filter(|argument| argument.is_global_set());
        let global_ids: Vec<String> = global_ids
            .map(|argument| argument.get_id().to_string())
            .collect();
        assert!(global_ids.contains(&"user".to_owned()), "{global_ids:?}");
        check(&root, &global_ids);
    }

    #[test]
    fn accepts_global_options_before_and_after_subcommand() {
        for args in [
            ["roadstead", "-o", "json", "status", "--server", "http://a"],
            ["roadstead", "status", "--server", "http://a", "-o", "json"],
        ] {
            let cli = Cli::try_parse_from(args).unwrap();
            assert_eq!(cli.output, Format::Json);
            assert_eq!(cli.connection.server, ["http://a"]);
        }
        let local = ["roadstead", "robot", "list", "--data-dir", "d"];
        let connection = Cli::try_parse_from(local).unwrap().connection;
        assert!(
            connection.registries().is_err(),
            "a local socket cannot be used as a registry address"
        );
        let cli = Cli::try_parse_from(["roadstead", "dev", "kill", "r1", "--data-dir", "d"]);
        assert!(cli.is_ok(), "{cli:?}");
        assert!(Cli::try_parse_from(["roadstead", "dev", "--regions", "13"]).is_err());
        assert!(Cli::try_parse_from(["roadstead", "verify"]).is_err());
    }
}
