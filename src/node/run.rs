//! The main loop of `roadstead serve`: starts a node, enters its cluster, and shuts down on a
//! signal or a fatal error.

use std::io;

use futures_util::FutureExt;
use tokio::signal::unix::{SignalKind, signal};

use crate::node::config::Config;
use crate::node::error::NodeError;
use crate::node::lifecycle::{Node, stop_tasks};
use crate::util::tasks::Tasks;

/// Runs a node until the process receives SIGTERM or SIGINT, or a fatal error occurs.
pub async fn run(config: Config) -> Result<(), NodeError> {
    let shutdown = stop_signal().map_err(NodeError::Serve)?;
    let mut shutdown = std::pin::pin!(shutdown);
    let tasks = Tasks::new();
    let started = tokio::select! {
        started = Node::start(config, tasks.clone()) => started,
        () = &mut shutdown => {
            stop_tasks(&tasks).await;
            return Ok(());
        }
    };
    let node = started?;
    let entered = tokio::select! {
        entered = node.enter_cluster() => entered,
        damaged = node.wait_for_damage() => Err(damaged),
        () = &mut shutdown => {
            node.stop().await;
            return Ok(());
        }
    };
    let result = match entered {
        Err(error) => Err(error),
        Ok(()) => {
            // A node can learn of its removal while it waits for the migration.
            let jobs = node.start_jobs().then(|()| std::future::pending());
            tokio::select! {
                () = &mut shutdown => Ok(()),
                error = node.wait_for_fatal_error() => Err(error),
                result = jobs => result,
            }
        }
    };
    node.stop().await;
    match result {
        // A node that was told to stop meanwhile must not restart.
        Err(error) if error.needs_restart() && shutdown.now_or_never().is_some() => Ok(()),
        result => result,
    }
}

/// Returns a future that completes on the first SIGTERM or SIGINT.
fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
