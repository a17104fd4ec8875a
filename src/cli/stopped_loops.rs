//! Warns a command that is about to wait for background work that the work may have stopped.

use std::time::Duration;

use crate::api::types::Status;
use crate::cli::connection::Client;
use crate::cli::output;
use crate::util::loop_panics::AfterPanic;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the status's reasons about loops that have stopped after a panic. Prints nothing if the
/// status is unavailable, because the command's own requests report that.
pub(super) async fn warn_of_stopped_loops(client: &Client) {
    let client = client.clone().with_timeout(REQUEST_TIMEOUT).quiet();
    let Ok(status) = client.get::<Status>("/api/v1/status").await else {
        return;
    };
    let phrase = AfterPanic::Stopped.phrase();
    for reason in status.reasons.iter().filter(|it| it.contains(phrase)) {
        output::eprint(&format!(
            "warning: this command may not finish, because {reason}\n"
        ));
    }
}
