//! `roadstead status --check-connections`: tests a new connection between each pair of nodes, and to
//! each region's registry address.

use std::time::Duration;

use crate::api::endpoints::CheckConnections;
use crate::api::types::{ConnectionCheck, ConnectionResult, TestedAddress, TestedConnection};
use crate::cli::output;
use crate::cli::output::Format;
use crate::client::{Client, Failure};

/// Longer than the nodes take to give up on a connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

pub(super) async fn run(client: Client, format: Format) -> Result<(), Failure> {
    let client = client.with_timeout(REQUEST_TIMEOUT);
    let check = client.send(CheckConnections {}).await?;
    format.show(&check, render)?;
    // An address that was not tested may be closed to the other regions on purpose.
    let failed_addresses = count_addresses(&check, ConnectionResult::Failed);
    match [ConnectionResult::Failed, ConnectionResult::NotTested].map(|it| count(&check, it)) {
        [0, _] if failed_addresses > 0 => Err(Failure::other(
            format!("{failed_addresses} request(s) to a registry address failed"),
            "check the firewall, the load balancer, the DNS record and the certificate of the address",
        )),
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

fn count_addresses(check: &ConnectionCheck, result: ConnectionResult) -> usize {
    let all = check.addresses.iter();
    all.filter(|it| it.result == result).count()
}

fn label(result: ConnectionResult) -> &'static str {
    match result {
        ConnectionResult::Passed => "passed",
        ConnectionResult::Failed => "failed",
        ConnectionResult::NotTested => "not tested",
    }
}

fn render(check: &ConnectionCheck) -> String {
    render_connections(check) + &render_addresses(check)
}

/// Formats the requests to registry addresses that did not pass, and the number of those that did.
fn render_addresses(check: &ConnectionCheck) -> String {
    let passed = count_addresses(check, ConnectionResult::Passed);
    let total = check.addresses.len();
    let summary = format!("{passed} of {total} requests to registry addresses passed\n");
    let others = check.addresses.iter();
    let others: Vec<&TestedAddress> = others
        .filter(|it| it.result != ConnectionResult::Passed)
        .collect();
    if others.is_empty() {
        return if total == 0 { String::new() } else { summary };
    }
    let table = output::Columns::of(&others)
        .column("FROM", |it| &it.from)
        .column("ADDRESS", |it| &it.url)
        .column("RESULT", |it| label(it.result))
        .optional("REASON", |it| it.reason.as_ref())
        .render();
    format!("\n{table}\n{summary}")
}

/// Formats the connections that did not pass, and the number of those that did.
fn render_connections(check: &ConnectionCheck) -> String {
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
        .column("RESULT", |it| label(it.result))
        .optional("REASON", |it| it.reason.as_ref())
        .render();
    format!("{table}\n{summary}")
}
