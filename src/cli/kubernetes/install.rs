//! `roadstead credential-provider install`: writes the provider and containerd's `hosts.toml` to a
//! node.

use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::agent::failover::{Failover, PROBE_INTERVAL};
use crate::agent::host::Host;
use crate::agent::lease::Lease;
use crate::agent::node_files::{
    Routes, RuntimeConfig, installed_authorization, remove_unlisted, replace, warnings,
};
use crate::agent::observation::Observation;
use crate::cli::connection::Connection;
use crate::cli::kubernetes::node_token::NodeToken;
use crate::cli::kubernetes::setup::PROVIDER_NAME;
use crate::cli::{input, output};
use crate::client::Failure;
use crate::util::input_file;

const RESTORE_INTERVAL: Duration = Duration::from_secs(60);
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(15);
/// An unchanged observation is written again this rarely, in case its Lease was deleted.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("directories").required(true).multiple(true))]
pub struct Args {
    /// Copy this program to the kubelet's directory of credential providers
    #[arg(long, group = "directories", value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// Write hosts.toml files to containerd's `config_path`
    #[arg(long, group = "directories", value_name = "DIR", requires = "hosts")]
    hosts_dir: Option<PathBuf>,
    /// Send pulls from this host to the `--server` addresses, in their order (repeatable)
    #[arg(long = "host", value_name = "HOST")]
    hosts: Vec<Host>,
    /// Never fall back to this `--host`, which would bypass the pull policies (repeatable)
    #[arg(long, value_name = "HOST")]
    enforce: Vec<Host>,
    /// Inside the agent chart's Pod, log in to the `--server` addresses for pulls from this `--host`, with a
    /// token of the Pod's service account. The first `--host` is its audience (repeatable)
    #[arg(long, value_name = "HOST", requires_all = ["watch", "hosts_dir"])]
    log_in: Vec<Host>,
    /// Try this peer-to-peer mirror first, for content but not for tags
    #[arg(long, value_name = "URL")]
    peer_mirror: Option<reqwest::Url>,
    /// Keep running: move failed `--server` addresses to the end, and restore changed or deleted files
    #[arg(long)]
    watch: bool,
    /// Remove the installed files instead
    #[arg(long)]
    remove: bool,
    /// With `--remove`, delete the provider unless this credential provider configuration names it
    #[arg(long, requires = "remove", value_name = "FILE")]
    kubelet_config: Option<PathBuf>,
}

impl Args {
    /// The kubelet does not start without a provider that its configuration names.
    fn remove(&self) -> Result<(), Failure> {
        if let Some(root) = self.hosts_dir.as_ref().filter(|root| root.exists()) {
            remove_unlisted(root, &[]).map_err(|error| Failure::file("clean", root, &error))?;
        }
        if let Some(binary) = self
            .bin_dir
            .as_ref()
            .map(|dir| dir.join(PROVIDER_NAME))
            .filter(|binary| binary.exists())
        {
            let config = input::read_optional_file(self.kubelet_config.as_deref())?;
            if config.is_none_or(|text| {
                text.contains(PROVIDER_NAME) || !text.contains("CredentialProviderConfig")
            }) {
                return Err(Failure::refused(
                    format!(
                        "kept {}, because the kubelet's configuration may still name it",
                        binary.display()
                    ),
                    "remove the provider from that file, restart the kubelet, and pass the file with `--kubelet-config`",
                ));
            }
            fs::remove_file(&binary).map_err(|error| Failure::file("remove", &binary, &error))?;
        }
        output::print("the installed files are removed\n")
    }

    /// Refuses a `--log-in` that would expose the token, or hide the Pods' own credentials.
    fn check_log_in(&self, servers: &[String]) -> Result<(), Failure> {
        if let Some(host) = self
            .log_in
            .iter()
            .find(|host| !self.hosts.iter().skip(1).any(|it| it == *host))
        {
            return Err(Failure::refused(
                format!("`--log-in {host}` names no `--host` of another registry"),
                "pass Roadstead's own name as the first `--host`, and spell the others alike",
            ));
        }
        match servers.iter().find(|it| !it.starts_with("https://")) {
            Some(server) if !self.log_in.is_empty() => Err(Failure::refused(
                format!("`--log-in` would send the node's token to {server} without TLS"),
                "use https addresses",
            )),
            _ => Ok(()),
        }
    }

    /// Returns the keeper of the node's token, if `--log-in` needs one.
    fn node_token(&self) -> Option<NodeToken> {
        let root = self
            .hosts_dir
            .as_ref()
            .filter(|_| !self.log_in.is_empty())?;
        let mut dirs = self.log_in.iter().map(|host| root.join(host.as_str()));
        let installed = dirs.find_map(|dir| installed_authorization(&dir));
        Some(NodeToken::new(self.hosts.first()?.as_str(), installed))
    }

    /// Installs as much as possible, and returns the first failure. `authorization` is the header for
    /// the hosts of `--log-in`.
    fn install(&self, routes: &Routes, authorization: Option<&str>) -> Result<(), Failure> {
        let mut results = Vec::new();
        if let Some(dir) = &self.bin_dir {
            let copy = || {
                replace(
                    &dir.join(PROVIDER_NAME),
                    &fs::read(std::env::current_exe()?)?,
                    0o755,
                )
            };
            results.push((dir.clone(), copy()));
        }
        if let Some(root) = &self.hosts_dir {
            for dir in self
                .hosts
                .iter()
                .flat_map(Host::spellings)
                .map(|host| root.join(host))
            {
                let is_among = |hosts: &[Host]| {
                    let name = dir.file_name().unwrap_or_default();
                    hosts
                        .iter()
                        .any(|host| name.eq_ignore_ascii_case(host.as_str()))
                };
                let peer_mirror = self.peer_mirror.as_ref().map(reqwest::Url::as_str);
                let authorization = authorization.filter(|_| is_among(&self.log_in));
                let written =
                    routes.write(&dir, is_among(&self.enforce), peer_mirror, authorization);
                results.push((dir.clone(), written));
            }
            results.push((root.clone(), remove_unlisted(root, &self.hosts)));
        }
        let check = |(dir, result): (PathBuf, io::Result<()>)| {
            result.map_err(|error| Failure::file("install into", &dir, &error))
        };
        results.into_iter().try_for_each(check)
    }
}

pub async fn run(args: &Args, connection: &Connection) -> Result<(), Failure> {
    if !args.remove && args.hosts_dir.is_some() && connection.server.is_empty() {
        let next_step = "list them in failover order with `--server URL,URL`";
        return Err(Failure::refused(
            "`--hosts-dir` needs the addresses of the regions",
            next_step,
        ));
    }
    if let Some(host) = args.enforce.iter().find(|host| !args.hosts.contains(host)) {
        return Err(Failure::refused(
            format!("`--enforce {host}` names no `--host`"),
            "spell both alike",
        ));
    }
    let mut terminate = signal(SignalKind::terminate())
        .map_err(|error| Failure::failed("handle signals", &error))?;
    if args.remove {
        args.remove()?;
        if args.watch {
            terminate.recv().await;
        }
        return Ok(());
    }
    args.check_log_in(&connection.servers()?)?;
    for warning in args.hosts_dir.iter().flat_map(|root| warnings(root)) {
        output::eprint(&format!("warning: {warning}\n"));
    }
    // The observations and the token have loops of their own, so that a slow API server cannot delay
    // a failover.
    let (lease, installed, token) = (Lease::own(), Notify::new(), args.node_token());
    let token = token.as_ref();
    let keep_token = async {
        match token {
            Some(token) => token.keep_current(connection).await,
            None => std::future::pending().await,
        }
    };
    let result = tokio::select! {
        biased;
        result = keep_installed(args, connection, token, &mut terminate, &installed) => result,
        never = keep_observing(args, connection, token, lease.as_ref(), &installed) => match never {},
        never = keep_token => match never {},
    };
    if let (Err(_), Some(lease)) = (&result, lease) {
        // The restarted Pod is ready for a moment, so its last observation must not remain.
        let failed = Observation {
            config: RuntimeConfig::NotInstalled,
            ..Observation::default()
        };
        publish(&lease, &failed).await;
    }
    result
}

/// Returns whether the Lease has the observation.
async fn publish(lease: &Lease, observation: &Observation) -> bool {
    let result = lease.publish(observation).await;
    if let Err(error) = &result {
        output::eprint(&format!(
            "warning: failed to publish this node's state for the reporter: {error:#}\n"
        ));
    }
    result.is_ok()
}

/// Publishes what this node observes once the files are `installed`, if the agent chart runs the
/// installer. A failure only leaves the node unknown to the reporter.
async fn keep_observing(
    args: &Args,
    connection: &Connection,
    token: Option<&NodeToken>,
    lease: Option<&Lease>,
    installed: &Notify,
) -> ! {
    let Some(lease) = lease else {
        std::future::pending::<!>().await
    };
    installed.notified().await;
    // Without the state of its token, the node would look like one that does not log in.
    while token.is_some_and(|it| it.state().is_none()) {
        sleep(PROBE_INTERVAL).await;
    }
    let mut published: Option<(Observation, Instant)> = None;
    loop {
        if let (Ok(http), Ok(servers)) = (connection.runtime_http(), connection.servers()) {
            let config = args.hosts_dir.as_deref().map(RuntimeConfig::beside);
            let mut observation =
                Observation::make(config.unwrap_or_default(), &http, &servers).await;
            observation.login = token.and_then(NodeToken::state);
            let is_current = |(last, at): &(Observation, Instant)| {
                *last == observation && at.elapsed() < REPUBLISH_INTERVAL
            };
            if !published.as_ref().is_some_and(is_current) && publish(lease, &observation).await {
                published = Some((observation, Instant::now()));
            }
        }
        sleep(OBSERVATION_INTERVAL).await;
    }
}

/// Installs the files, and with `--watch` keeps them current until `terminate` arrives.
async fn keep_installed(
    args: &Args,
    connection: &Connection,
    token: Option<&NodeToken>,
    terminate: &mut Signal,
    installed: &Notify,
) -> Result<(), Failure> {
    let mut failover = Failover::new(connection.servers()?);
    let is_probing = args.watch && args.hosts_dir.is_some() && failover.order().len() > 1;
    let read = |path: &PathBuf| {
        input_file::read(path).map_err(|error| Failure::file("read", path, &error))
    };
    let (mut http, mut restore_at, mut written) = (None, Instant::now(), None);
    loop {
        let (started, previous) = (Instant::now(), failover.order());
        let is_due = started >= restore_at;
        if is_due {
            // The CA may have been rotated.
            http = is_probing.then(|| connection.unpooled_http()).transpose()?;
            restore_at = started + RESTORE_INTERVAL;
        }
        if let Some(http) = &http {
            failover.probe(http).await;
        }
        let servers = failover.order();
        if servers != previous {
            output::eprint(&format!(
                "health checks changed the order to {}\n",
                servers.join(", ")
            ));
        }
        let authorization = token.and_then(NodeToken::header);
        if is_due || servers != previous || authorization != written {
            let ca = connection.cacert.as_ref().map(read).transpose()?;
            args.install(&Routes { servers, ca }, authorization.as_deref())?;
            written = authorization;
            installed.notify_one();
        }
        if !args.watch
            || timeout_at(started + PROBE_INTERVAL, terminate.recv())
                .await
                .is_ok()
        {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_regions_in_order_and_leaves_other_files_alone() {
        let root = tempfile::tempdir().unwrap();
        let file = |path: &str| root.path().join(path);
        for (path, content) in [
            ("a.example/own.crt", "own"),
            ("b.example/hosts.toml", "theirs"),
            ("d.example/hosts.toml", "theirs"),
        ] {
            fs::create_dir_all(file(path).parent().unwrap()).unwrap();
            fs::write(file(path), content).unwrap();
        }
        let routes = Routes {
            servers: vec!["https://z.example".into(), "https://y.example".into()],
            ca: Some(b"ca".to_vec()),
        };
        let install = |hosts: &[&str]| {
            let args = Args {
                hosts_dir: Some(root.path().to_owned()),
                hosts: hosts.iter().map(|host| host.parse().unwrap()).collect(),
                ..Args::default()
            };
            args.install(&routes, None)
        };
        let failure = install(&["b.example", "a.example", "c.example"]).unwrap_err();
        assert!(
            failure.message().contains("another source"),
            "{}",
            failure.message()
        );
        let text = fs::read_to_string(file("a.example/hosts.toml")).unwrap();
        assert!(text.find("z.example").unwrap() < text.find("y.example").unwrap());
        assert_eq!(
            text.matches(r#"ca = ["own.crt","roadstead-ca.pem"]"#)
                .count(),
            3
        );
        assert!(file("c.example/hosts.toml").exists());
        install(&["a.example"]).unwrap();
        assert_eq!(fs::read_dir(file("c.example")).unwrap().count(), 0);
        for path in ["b.example/hosts.toml", "d.example/hosts.toml"] {
            assert_eq!(fs::read_to_string(file(path)).unwrap(), "theirs");
        }
    }

    #[test]
    fn only_the_files_of_the_mirrors_have_the_token_and_only_root_reads_them() {
        use std::os::unix::fs::PermissionsExt;
        let root = tempfile::tempdir().unwrap();
        let args = |log_in: &str| Args {
            hosts_dir: Some(root.path().to_owned()),
            hosts: ["own.example", "acr.example"]
                .map(|it| it.parse().unwrap())
                .into(),
            log_in: vec![log_in.parse().unwrap()],
            ..Args::default()
        };
        let routes = Routes {
            servers: vec!["https://r1.example".into()],
            ca: None,
        };
        let file = |host: &str| root.path().join(host).join("hosts.toml");
        let state = |host: &str| {
            let mode = fs::metadata(file(host)).unwrap().permissions().mode() & 0o777;
            (installed_authorization(&root.path().join(host)), mode)
        };
        for _ in 0..2 {
            args("acr.example")
                .install(&routes, Some("Basic a"))
                .unwrap();
            assert_eq!(state("own.example"), (None, 0o644));
            assert_eq!(state("acr.example"), (Some("Basic a".to_owned()), 0o600));
            fs::set_permissions(file("acr.example"), fs::Permissions::from_mode(0o644)).unwrap();
        }
        args("acr.example").install(&routes, None).unwrap();
        assert_eq!(state("acr.example"), (None, 0o644));

        assert!(args("acr.example").check_log_in(&routes.servers).is_ok());
        assert!(
            args("acr.example")
                .check_log_in(&["http://r1.example".into()])
                .is_err()
        );
        for host in ["own.example", "other.example"] {
            assert!(args(host).check_log_in(&routes.servers).is_err(), "{host}");
        }
    }

    #[test]
    fn warns_about_the_directory_and_removes_only_an_unused_provider() {
        let root = tempfile::tempdir().unwrap();
        let file = |path: &str| root.path().join(path);
        let mut args = Args {
            hosts_dir: Some(file("certs.d")),
            hosts: vec!["My.example".parse().unwrap()],
            kubelet_config: Some(file("kubelet")),
            ..Args::default()
        };
        args.install(
            &Routes {
                servers: Vec::new(),
                ca: None,
            },
            None,
        )
        .unwrap();
        let installed = || {
            [
                "certs.d/My.example/hosts.toml",
                "certs.d/my.example/hosts.toml",
                "bin/roadstead",
            ]
            .map(|path| file(path).exists())
        };
        for (path, text, count) in [
            ("bin/roadstead", String::new(), 1),
            (
                "config.toml",
                format!("  config_path = {:?}", file("certs.d")),
                0,
            ),
            ("certs.d/_default/hosts.toml", String::new(), 1),
        ] {
            replace(&file(path), text.as_bytes(), 0o644).unwrap();
            assert_eq!(
                (warnings(&file("certs.d")).len(), installed()),
                (count, [true; 3])
            );
        }
        args.bin_dir = Some(file("bin"));
        for (config, is_kept) in [
            ("KubeletConfiguration", true),
            ("CredentialProviderConfig roadstead", true),
            ("CredentialProviderConfig", false),
        ] {
            fs::write(file("kubelet"), config).unwrap();
            assert_eq!(
                (args.remove().is_err(), installed()),
                (is_kept, [false, false, is_kept])
            );
        }
    }
}
