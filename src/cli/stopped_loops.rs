//! Warns a command that is about to wait for background work that the work may have stopped.

use std::time::Duration;

use crate::api::endpoints::GetStatus;
use crate::cli::output;
use crate::client::Client;
use crate::model::conditions::codes;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints the status's reasons about loops that have stopped after a panic. Prints nothing if the
/// status is unavailable, because the command's own requests report that.
pub(super) async fn warn_of_stopped_loops(client: &Client) {
    let client = client.clone().with_timeout(REQUEST_TIMEOUT).quiet();
    let Ok(report) = client.send(GetStatus {}).await else {
        return;
    };
    let conditions = report.conditions.iter().flatten();
    for stopped in conditions.filter(|it| codes::LOOP_PANICKED.matches(it) && it.is_failure()) {
        output::eprint(&format!(
            "warning: this command may not finish, because {}\n",
            stopped.message
        ));
    }
}
