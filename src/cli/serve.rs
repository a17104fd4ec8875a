//! `roadstead serve`: builds the configuration and runs a node until it is shut down.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::time::Instant;

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit, umask,
};

use crate::cli::config::invalid_config;
use crate::cli::kubernetes::pod_config;
use crate::cli::restart::restart;
use crate::client::{Failure, error_chain};
use crate::model::topology::{RegionName, Role};
use crate::node;
use crate::node::config::{
    Config, Draft, JoinTokenSource, Problem, Profile, likely_mistakes, startup_problems,
};
use crate::util::traces::Traces;
use crate::util::{input_file, log_writer, telemetry};

/// How long the exit waits for threads that are still busy after shutdown, such as on a hung disk.
const BLOCKED_THREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Each option overrides the key of the same name in the configuration file.
#[derive(Debug, Default, clap::Args)]
#[command(after_help = "Examples:
  roadstead serve --config /etc/roadstead/roadstead.toml
  roadstead serve --data-dir /var/lib/roadstead --region r1 --bootstrap")]
pub struct Args {
    /// Read the configuration from this TOML file
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The data directory of this node, set from the global `--data-dir` option.
    #[arg(skip)]
    pub data_dir: Option<PathBuf>,
    /// Set the region of this node
    #[arg(long, value_name = "REGION")]
    region: Option<RegionName>,
    /// Listen for registry clients on this address [default: 127.0.0.1:5000]
    #[arg(long, value_name = "ADDRESS")]
    registry_listen: Option<String>,
    /// Serve the registry over TLS with this certificate (PEM)
    #[arg(long, value_name = "FILE", requires = "registry_key")]
    registry_cert: Option<String>,
    /// Use this private key (PEM) for `--registry-cert`
    #[arg(long, value_name = "FILE", requires = "registry_cert")]
    registry_key: Option<String>,
    /// Listen for other nodes on this address [default: 127.0.0.1:5010]
    #[arg(long, value_name = "ADDRESS")]
    peer_listen: Option<String>,
    /// Advertise this address to other nodes [default: the `--peer-listen` address]
    #[arg(long, value_name = "HOST:PORT")]
    peer_advertise: Option<String>,
    /// Serve health checks and metrics on this address [default: 127.0.0.1:5020]
    #[arg(long, value_name = "ADDRESS")]
    ops_listen: Option<String>,
    /// Create a new cluster; use this on the first node only
    #[arg(long)]
    bootstrap: bool,
    /// With `--bootstrap`, create a new cluster even if this region may belong to an existing one
    #[arg(long)]
    force_new_cluster: bool,
    /// Join the cluster through this peer address (repeatable). With `--bootstrap`, check this peer
    /// for an existing cluster before creating one
    #[arg(long, value_name = "HOST:PORT")]
    join: Vec<String>,
    /// Join the cluster with this token from `roadstead region add`, and obtain a node certificate
    #[arg(long, value_name = "TOKEN", hide_env_values = true)]
    join_token: Option<String>,
    /// Set the role of this node [default: voter]
    #[arg(long, value_enum)]
    role: Option<Role>,
    /// Tune Raft timing for the round-trip time between voters [default: continental]
    #[arg(long, value_enum, value_name = "PROFILE")]
    raft_profile: Option<Profile>,
    /// Use the blobs that another node left in this data directory or bucket prefix. A joining node does so by
    /// itself for a removed member. Blobs of another cluster are kept until `region reclaim-blobs`
    #[arg(long)]
    adopt_blobs: bool,
    /// Disable authentication; anyone who can reach the registry has full access
    #[arg(long)]
    no_auth: bool,
    /// Run as a node of `roadstead dev`: secrets need no key, and every local user can join the cluster
    #[arg(long, env = "ROADSTEAD_DEV_NODE")]
    dev: bool,
}

pub fn run(args: Args) -> Result<(), Failure> {
    let config = configure(args, std::env::vars_os())?;
    refuse_foreign_directory(&config.data_dir)?;
    harden_process();
    let traces = config.traces.as_deref();
    let traces = traces.map(|collector| Traces::to(collector, config.region.as_ref()));
    let traces = traces.transpose().map_err(|error| {
        let message = format!("failed to set up trace export: {error}");
        Failure::refused(
            message,
            "fix or remove `collector` in the [traces] section of the configuration",
        )
    })?;
    telemetry::log_to_stderr(&config.log.level, config.log.json, traces.as_ref())
        .map_err(|error| Failure::failed("start the logging thread", &error))?;
    for mistake in likely_mistakes(&config) {
        tracing::warn!("{mistake}");
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| Failure::failed("start the runtime", &error))?;
    let started_at = Instant::now();
    let result = runtime.block_on(node::run(config.clone()));
    let repairable = result.as_ref().err().filter(|error| error.needs_restart());
    if let Some(error) = repairable {
        tracing::warn!(%error, "restarting to repair the metadata store; check the disk");
    }
    if let Some(traces) = traces {
        traces.stop();
    }
    // A task that was waiting for a hung disk would report the teardown of its runtime as an error,
    // or panic at its next timer. The node has already stopped, so neither is a fault.
    log_writer::close();
    std::panic::set_hook(Box::new(|_| {}));
    runtime.shutdown_timeout(BLOCKED_THREAD_TIMEOUT);
    if repairable.is_some() {
        restart(started_at.elapsed());
    }
    result.map_err(|error| {
        let message = error_chain(&error);
        if let Some(error) = error.key_error() {
            let next_step = "set secrets.key_file to a file with the cluster's keys; if they are \
                             lost, see \"Lost key\" in docs/operate/secrets.md";
            Failure::refused(error.to_string(), next_step)
        } else if error.is_refusal() {
            Failure::refused(message, error.next_step_for(&config))
        } else {
            Failure::other(message, error.next_step_for(&config))
        }
    })
}

/// Refuses to run as root on the data of another user, who could not read the new files.
fn refuse_foreign_directory(data_dir: &Path) -> Result<(), Failure> {
    let owner = |path: &Path| std::fs::metadata(path).ok().map(|it| it.uid());
    // A node that waits to join or to rejoin has no metadata yet, but has created its lock file.
    let user = ["meta", "lock"]
        .iter()
        .find_map(|it| owner(&data_dir.join(it)));
    let (Some(uid @ 1..), true) = (
        user.or_else(|| owner(data_dir)),
        rustix::process::geteuid().is_root(),
    ) else {
        return Ok(());
    };
    // Some file systems give every file to one user.
    let probe = data_dir.join("owner.probe");
    let new_owner = std::fs::create_dir(&probe)
        .ok()
        .and_then(|()| owner(&probe));
    let _ = std::fs::remove_dir(probe);
    if new_owner == Some(uid) {
        return Ok(());
    }
    Err(Failure::refused(
        format!(
            "{} belongs to user {uid}, who could not use it after a run as root",
            data_dir.display()
        ),
        format!(
            "put the options in the configuration file and start the service, or run the command with `sudo -u '#{uid}'`; if the node is meant to run as root, give the directory to root with `chown -R`"
        ),
    ))
}

/// Keeps secrets private. Disables core dumps and tracing by other processes of the same user,
/// because memory holds keys and passwords, and makes all new files accessible only to this user.
fn harden_process() {
    umask(Mode::RWXG | Mode::RWXO);
    let zero_limit = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    let limit_result = setrlimit(Resource::Core, zero_limit);
    let dumpable_result = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    for error in [limit_result.err(), dumpable_result.err()]
        .into_iter()
        .flatten()
    {
        tracing::warn!(%error, "failed to disable core dumps");
    }
}

/// Builds the configuration. Flags override the environment, which overrides the file.
fn configure(
    args: Args,
    environment: impl Iterator<Item = (std::ffi::OsString, std::ffi::OsString)>,
) -> Result<Config, Failure> {
    let source = args
        .config
        .as_ref()
        .map_or("command line".to_owned(), |f| f.display().to_string());
    let mut draft = Draft::default();
    let mut problems = Vec::new();
    if let Some(path) = &args.config {
        let content = input_file::read(path).map_err(|error| {
            let message = format!(
                "failed to read the configuration file {}: {error}",
                path.display()
            );
            Failure::refused(message, "check that the file exists and is readable")
        })?;
        problems.extend(draft.add_file(path, &pod_config::resolve(&content)));
    }
    problems.extend(draft.add_environment(environment));
    let (no_auth, is_dev) = (args.no_auth, args.dev);
    problems.extend(args.apply_to(&mut draft));
    if !problems.is_empty() {
        return Err(invalid_config(&problems));
    }
    let mut config = draft
        .check(&source)
        .map_err(|problems| invalid_config(&problems))?;
    // `accounts` enables authentication.
    config.accounts = !no_auth;
    config.is_dev = is_dev;
    config.allow_unencrypted |= is_dev;
    let blockers = startup_problems(&config);
    if !blockers.is_empty() {
        return Err(Failure::refused(
            blockers.join("\n"),
            "nodes on different machines need certificates to authenticate each other; see docs/install/tls.md",
        ));
    }
    Ok(config)
}

impl Args {
    /// Applies the flags to `draft`, and returns a problem for each invalid value.
    fn apply_to(self, draft: &mut Draft) -> Vec<Problem> {
        draft.region = self.region.or(draft.region.take());
        draft.role = self.role.or(draft.role);
        draft.profile = self.raft_profile.or(draft.profile);
        // `--bootstrap` or `--join` overrides both of these keys from the file.
        if self.bootstrap || !self.join.is_empty() {
            (draft.bootstrap, draft.join) = (Some(self.bootstrap), None);
        }
        if self.force_new_cluster {
            draft.force_new_cluster = Some(true);
        }
        if self.adopt_blobs {
            draft.adopt_blobs = Some(true);
        }
        if let Some(token) = self.join_token {
            // `Word` is the token itself, as opposed to a file that contains it.
            draft.join_token = Some(JoinTokenSource::Word(token));
        }
        let join = Some(self.join)
            .filter(|join| !join.is_empty())
            .map(|join| join.join(","));
        let data_dir = self.data_dir.map(|dir| dir.display().to_string());
        [
            ("--data-dir", "node", "data_dir", data_dir),
            (
                "--registry-listen",
                "registry",
                "listen",
                self.registry_listen,
            ),
            ("--registry-cert", "registry", "cert", self.registry_cert),
            ("--registry-key", "registry", "key", self.registry_key),
            ("--peer-listen", "peer", "listen", self.peer_listen),
            ("--peer-advertise", "peer", "advertise", self.peer_advertise),
            ("--ops-listen", "ops", "listen", self.ops_listen),
            ("--join", "cluster", "join", join),
        ]
        .into_iter()
        .filter_map(|(option, section, key, value)| {
            let message = draft.set_text(section, key, value?).err()?;
            Some(Problem {
                // Where the invalid value came from.
                place: option.to_owned(),
                message,
            })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::config::JoinMode;

    fn args(dir: &std::path::Path) -> Args {
        Args {
            data_dir: Some(dir.to_owned()),
            region: Some("r1".parse().unwrap()),
            bootstrap: true,
            adopt_blobs: false,
            no_auth: true,
            ..Args::default()
        }
    }

    #[test]
    fn only_an_error_in_the_peer_key_advises_moving_it() {
        let dir = tempfile::tempdir().unwrap();
        let config = configure(args(dir.path()), std::iter::empty()).unwrap();
        std::fs::create_dir(dir.path().join("peer")).unwrap();
        std::fs::write(dir.path().join("peer/key.pem"), "").unwrap();
        for (file, is_advised) in [("peer/key.pem", true), ("registry.key", false)] {
            let path = dir.path().join(file);
            let error = node::NodeError::Certificate(crate::net::certs::FileError::NoKey { path });
            assert_eq!(error.next_step_for(&config).contains("sudo mv"), is_advised);
        }
    }

    fn error_message(args: Args) -> String {
        let failure = configure(args, std::iter::empty()).unwrap_err();
        failure.message().to_owned()
    }

    #[test]
    fn flags_override_file_and_environment() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(
            &file,
            "[cluster]\nbootstrap = true\n[ops]\nlisten = \":1\"\n",
        )
        .unwrap();
        let variables = [
            ("ROADSTEAD_OPS__LISTEN", ":2"),
            ("ROADSTEAD_RAFT__PROFILE", "local"),
        ];
        let args = Args {
            config: Some(file),
            bootstrap: false,
            join: vec!["a:1".to_owned(), "b:2".to_owned()],
            ops_listen: Some(":3".to_owned()),
            ..args(&dir.path().join("data"))
        };
        let environment = variables.into_iter().map(|(k, v)| (k.into(), v.into()));
        let config = configure(args, environment).unwrap();
        assert_eq!(
            // How the node enters the cluster: by bootstrapping or by joining.
            config.entrance,
            JoinMode::Join(vec!["a:1".to_owned(), "b:2".to_owned()])
        );
        assert_eq!(config.ops_listen.port(), 3);
        assert_eq!(config.profile, Profile::Local);
    }

    #[test]
    fn rejects_unsafe_or_invalid_options() {
        let dir = tempfile::tempdir().unwrap();
        let public = Args {
            peer_listen: Some("192.0.2.1:5010".to_owned()),
            bootstrap: false,
            join: vec!["a:1".to_owned()],
            ..args(dir.path())
        };
        assert!(error_message(public).contains("has no certificate"));
        let mut without_cluster = args(dir.path());
        without_cluster.bootstrap = false;
        assert!(error_message(without_cluster).contains("neither"));
        let mut invalid_address = args(dir.path());
        invalid_address.ops_listen = Some("nowhere".to_owned());
        assert!(error_message(invalid_address).contains("--ops-listen"));
    }
}
