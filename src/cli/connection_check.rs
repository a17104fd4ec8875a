//! `roadstead status --check-connections`: tests a new connection between each pair of nodes.

use std::time::Duration;

use reqwest::Method;

use crate::api::types::{ConnectionCheck, ConnectionResult, TestedConnection};
use crate::cli::connection::Client;
use crate::cli::output;
use crate::cli::output::{Failure, Format};

/// Longer than the nodes take to give up on a connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

pub(super) async fn run(client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    let check: ConnectionCheck = client
        .send(Method::POST, "/api/v1/connection-check", &())
        .await?;
    format.show(&check, render)?;
    match [ConnectionResult::Failed, ConnectionResult::NotTested].map(|it| count(&check, it)) {
        [0, 0] => Ok(()),
        [0, untested] => Err(Failure::other(
            format!("{untested} connection(s) could not be tested"),
            "start or upgrade the regions that the reasons name; if an unreachable one is running, \
             check the firewall in front of it",
        )),
        [failed, _] => Err(Failure::other(
            format!("{failed} new connection(s) failed"),
            "correct the firewalls, load balancers or peer certificates before any node restarts",
        )),
    }
}

fn count(check: &ConnectionCheck, result: ConnectionResult) -> usize {
    let all = check.connections.iter();
    all.filter(|it| it.result == result).count()
}

/// Formats the connections that did not pass, and the number of those that did.
fn render(check: &ConnectionCheck) -> String {
    let (passed, total) = (
        count(check, ConnectionResult::Passed),
        check.connections.len(),
    );
    if total == 0 {
        return "the cluster has only one node, so there is no connection to test\n".to_owned();
    }
    let summary = format!("{passed} of {total} new connections passed\n");
    let others = check.connections.iter();
    let others: Vec<&TestedConnection> = others
        .filter(|it| it.result != ConnectionResult::Passed)
        .collect();
    if others.is_empty() {
        return summary;
    }
    let table = output::Columns::of(&others)
        .column("FROM", |it| &it.from)
        .column("TO", |it| &it.to)
        .column("RESULT", |it| match it.result {
            ConnectionResult::Passed => "passed",
            ConnectionResult::Failed => "failed",
            ConnectionResult::NotTested => "not tested",
        })
        .optional("REASON", |it| it.reason.as_ref())
        .render();
    format!("{table}\n{summary}")
}
