//! Ensures that the region processes exit with `roadstead dev`, even if it is killed.
//!
//! The kernel sends the parent-death signal when the *thread* that spawned a child exits. Children
//! must therefore be spawned from the main thread.

use crate::client::Failure;

/// The environment variable that passes the PID of `roadstead dev` to its children.
pub const PARENT_PID_ENV_VAR: &str = "ROADSTEAD_DEV_PARENT";

/// Asks the kernel to kill this process when its parent exits. Does nothing unless the process was
/// started by `roadstead dev`.
///
/// Must be called before any other thread is started.
pub fn exit_with_parent() -> Result<(), Failure> {
    let Some(parent) = std::env::var_os(PARENT_PID_ENV_VAR) else {
        return Ok(());
    };
    let kill = Some(rustix::process::Signal::KILL);
    rustix::process::set_parent_process_death_signal(kill)
        .map_err(|error| Failure::failed("set the parent-death signal", &error))?;
    // The parent may have exited before the signal was set up.
    let actual = rustix::process::getppid().map(|pid| pid.as_raw_nonzero().get().to_string());
    if actual.is_some_and(|actual| parent == *actual) {
        return Ok(());
    }
    Err(Failure::other(
        format!("the `roadstead dev` that started this process has exited ({PARENT_PID_ENV_VAR})"),
        "run `roadstead dev` again",
    ))
}
