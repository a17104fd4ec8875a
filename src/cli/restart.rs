//! Restarts `roadstead serve` in place, so that a node repairs its files without a service manager.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// Passes the number of consecutive restarts to the next process.
const COUNT_VARIABLE: &str = "RESTARTS_OF_ROADSTEAD";
const MAX_CONSECUTIVE_RESTARTS: u32 = 3;
/// Damage that is found after this uptime is taken to be new.
const STABLE_UPTIME: Duration = Duration::from_secs(600);

/// Replaces the process with a new run of the same command. Returns if that fails, or if restarts
/// have not helped.
pub(super) fn restart(uptime: Duration) {
    let count = std::env::var(COUNT_VARIABLE)
        .ok()
        .and_then(|count| count.parse().ok());
    let count: u32 = count.filter(|_| uptime < STABLE_UPTIME).unwrap_or(0);
    let mut arguments = std::env::args_os();
    // Not `/proc/self/exe`, which would change the name of the process.
    if let (Ok(program), Some(name), true) = (
        std::env::current_exe(),
        arguments.next(),
        count < MAX_CONSECUTIVE_RESTARTS,
    ) {
        let _ = Command::new(program)
            .arg0(name)
            .args(arguments)
            .env(COUNT_VARIABLE, (count + 1).to_string())
            .exec();
    }
}
