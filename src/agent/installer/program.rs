//! The installer's loops, which keep the files current and publish what the node observes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};

use crate::agent::connector::Connector;
use crate::agent::containerd::RuntimeConfig;
use crate::agent::failover::{Failover, PROBE_INTERVAL};
use crate::agent::installer::installation::Installation;
use crate::agent::installer::node_token::NodeToken;
use crate::agent::kubernetes::lease::Lease;
use crate::agent::node_files::Routes;
use crate::agent::observation::Observation;
use crate::client::{Failure, eprint, print};
use crate::util::input_file;

const RESTORE_INTERVAL: Duration = Duration::from_secs(60);
const OBSERVATION_INTERVAL: Duration = Duration::from_secs(15);
/// An unchanged observation is written again this rarely, in case its Lease was deleted.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(600);

fn terminate_signal() -> Result<Signal, Failure> {
    signal(SignalKind::terminate()).map_err(|error| Failure::failed("handle signals", &error))
}

/// Removes the installed files. With `watch`, it then waits, because a DaemonSet's Pod must not exit.
pub async fn uninstall(
    installation: &Installation,
    kubelet_config: Option<&Path>,
) -> Result<(), Failure> {
    let mut terminate = terminate_signal()?;
    installation.remove(kubelet_config)?;
    print("the installed files are removed\n")?;
    if installation.watch {
        terminate.recv().await;
    }
    Ok(())
}

/// Installs the files, and with `watch` keeps them current until SIGTERM.
pub async fn install(
    installation: &Installation,
    connector: &dyn Connector,
) -> Result<(), Failure> {
    let mut terminate = terminate_signal()?;
    installation.check_log_in(&connector.servers()?)?;
    // The observations and the token have loops of their own, so that a slow API server cannot delay
    // a failover.
    let lease = Lease::own();
    let installed = Notify::new();
    let token = installation.node_token();
    let token = token.as_ref();
    let keep_token = async {
        match token {
            Some(token) => token.keep_current(connector).await,
            None => std::future::pending().await,
        }
    };
    let result = tokio::select! {
        biased;
        result = keep_installed(installation, connector, token, &mut terminate, &installed) => result,
        never = keep_observing(installation, connector, token, lease.as_ref(), &installed) => match never {},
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
        eprint(&format!(
            "warning: failed to publish this node's state for the reporter: {error:#}\n"
        ));
    }
    result.is_ok()
}

/// Publishes what this node observes once the files are `installed`, if the agent chart runs the
/// installer. A failure only leaves the node unknown to the reporter.
async fn keep_observing(
    installation: &Installation,
    connector: &dyn Connector,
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
        if let (Ok(http), Ok(servers)) = (connector.runtime_http(), connector.servers()) {
            let inspection = installation.inspect();
            let mut observation = Observation::make(inspection.summary(), &http, &servers).await;
            observation.releases = inspection.releases();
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
    installation: &Installation,
    connector: &dyn Connector,
    token: Option<&NodeToken>,
    terminate: &mut Signal,
    installed: &Notify,
) -> Result<(), Failure> {
    let mut failover = Failover::new(connector.servers()?);
    let is_probing =
        installation.watch && installation.hosts_dir.is_some() && failover.order().len() > 1;
    let read = |path: &PathBuf| {
        input_file::read(path).map_err(|error| Failure::file("read", path, &error))
    };
    let (mut http, mut restore_at, mut written) = (None, Instant::now(), None);
    let mut warnings = Vec::new();
    loop {
        let (started, previous) = (Instant::now(), failover.order());
        let is_due = started >= restore_at;
        if is_due {
            let earlier = std::mem::replace(&mut warnings, installation.warnings());
            for warning in warnings.iter().filter(|text| !earlier.contains(text)) {
                eprint(&format!("warning: {warning}\n"));
            }
            // The CA may have been rotated.
            http = is_probing.then(|| connector.unpooled_http()).transpose()?;
            restore_at = started + RESTORE_INTERVAL;
        }
        if let Some(http) = &http {
            failover.probe(http).await;
        }
        let servers = failover.order();
        if servers != previous {
            eprint(&format!(
                "health checks changed the order to {}\n",
                servers.join(", ")
            ));
        }
        let authorization = token.and_then(NodeToken::header);
        if is_due || servers != previous || authorization != written {
            let ca = installation.ca_file.as_ref().map(read).transpose()?;
            installation.install(&Routes { servers, ca }, authorization.as_deref())?;
            written = authorization;
            installed.notify_one();
        }
        if !installation.watch
            || timeout_at(started + PROBE_INTERVAL, terminate.recv())
                .await
                .is_ok()
        {
            return Ok(());
        }
    }
}
