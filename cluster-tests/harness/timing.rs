//! Makes tests tolerate a slow or busy machine, on which debug nodes can starve for seconds.

use std::time::Duration;

use super::is_long_run;

/// The tests whose nodes keep the production timers, by the start of their path.
const PRODUCTION_TIMERS: &[&str] = &[
    "consensus::",
    "partial::",
    "regions::",
    "released::rolling_upgrade::",
    // Needs nodes that report no test override.
    "access::clocks::",
];
/// A follower then campaigns after 3.5 s of silence, and a heartbeat may take 600 ms. A push still
/// outlasts an election.
const SLOW_ELECTIONS: (&str, &str) = ("ROADSTEAD_TEST__ELECTION_TIMEOUT", "3000");
const DEADLINE_FACTOR: u32 = 3;

/// Returns the variable that slows down elections, if the calling test belongs to `cargo test` and
/// its subject is not failover.
pub fn election_override() -> Option<(&'static str, &'static str)> {
    // The test runner names each test's thread after the test's path.
    let thread = std::thread::current();
    let test = thread.name().filter(|name| name.contains("::"))?;
    let is_exempt = PRODUCTION_TIMERS.iter().any(|path| test.starts_with(path));
    let is_default_run = env!("CARGO_CRATE_NAME") == "cluster" && !is_long_run();
    (is_default_run && !is_exempt).then_some(SLOW_ELECTIONS)
}

/// Extends the time after which a wait fails, except in a long run, which has the machine to itself.
pub fn deadline(timeout: Duration) -> Duration {
    if is_long_run() {
        timeout
    } else {
        timeout * DEADLINE_FACTOR
    }
}
