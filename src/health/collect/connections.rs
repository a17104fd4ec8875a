//! Makes every node test a new connection to every other one, and the registry addresses that it
//! checks, and collects the results.

use std::io;

use futures_util::future::join_all;

use crate::health::addresses::{Address, Skipped};
use crate::health::collect::gather::gather;
use crate::health::collect::sources::Sources;
use crate::health::inputs::StatusInputs;
use crate::health::types::{ConnectionCheck, ConnectionResult, TestedAddress, TestedConnection};
use crate::model::addresses::AddressKey;
use crate::model::topology::NodeId;
use crate::net::peers::reports::ConnectionTests;
use crate::state::query::NodeInfo;

/// A node that was asked to run the tests.
struct Tester {
    id: NodeId,
    region: String,
    /// Its results, or the sentence that says why there are none.
    tests: Result<ConnectionTests, String>,
}

/// The result of one test, with the reason unless it passed.
#[derive(Debug, PartialEq)]
enum Outcome {
    Passed,
    Failed(String),
    NotTested(String),
}

impl Outcome {
    fn into_fields(self) -> (ConnectionResult, Option<String>) {
        match self {
            Outcome::Passed => (ConnectionResult::Passed, None),
            Outcome::Failed(reason) => (ConnectionResult::Failed, Some(reason)),
            Outcome::NotTested(reason) => (ConnectionResult::NotTested, Some(reason)),
        }
    }
}

impl Sources {
    /// Runs the tests of the connections between the nodes now. The nodes also keep the results for
    /// their status.
    pub async fn check_connections(&self) -> io::Result<ConnectionCheck> {
        let testers = self.run_tests(false).await?;
        Ok(ConnectionCheck {
            connections: list_connections(&testers),
            addresses: Vec::new(),
        })
    }

    /// Like [`Self::check_connections`], and also tests the regions' registry addresses.
    pub async fn check_connections_and_addresses(&self) -> io::Result<ConnectionCheck> {
        let inputs = Box::pin(gather(self, false)).await?;
        let testers = self.run_tests(true).await?;
        Ok(ConnectionCheck {
            connections: list_connections(&testers),
            addresses: list_addresses(&testers, &inputs),
        })
    }

    /// Runs the tests on all nodes concurrently, and returns the nodes in the order of their regions.
    async fn run_tests(&self, tests_addresses: bool) -> io::Result<Vec<Tester>> {
        let mut nodes = self.metadata.view().nodes()?;
        nodes.sort_by(|a, b| a.region.cmp(&b.region));
        let testers = nodes
            .iter()
            .map(|node| self.run_tests_on(node, tests_addresses));
        Ok(join_all(testers).await)
    }

    async fn run_tests_on(&self, node: &NodeInfo, tests_addresses: bool) -> Tester {
        let peers = &self.peers;
        let region = node.region.to_string();
        let tests = if node.id == peers.identity().node() {
            Ok(peers.test_connections_now(tests_addresses).await)
        } else if peers.may_be_reachable(node.id) {
            let response = peers
                .request_connection_check(node.id, tests_addresses)
                .await;
            response.map_err(|error| format!("{region} did not return its results: {error}"))
        } else {
            Err(format!("{region} is unreachable"))
        };
        Tester {
            id: node.id,
            region,
            tests,
        }
    }
}

/// Returns a row for each ordered pair of nodes.
fn list_connections(testers: &[Tester]) -> Vec<TestedConnection> {
    let mut rows = Vec::new();
    for from in testers {
        for to in testers.iter().filter(|to| to.id != from.id) {
            let (result, reason) = from.connection_outcome(to).into_fields();
            rows.push(TestedConnection {
                from: from.region.clone(),
                to: to.region.clone(),
                result,
                reason,
                is_certificate_rejected: from.is_certificate_rejected(to),
            });
        }
    }
    rows
}

/// Returns a row for each registry address and each node that checks it.
fn list_addresses(testers: &[Tester], inputs: &StatusInputs) -> Vec<TestedAddress> {
    let mut rows = Vec::new();
    for address in inputs.regional_addresses() {
        let observers = inputs.observers_of(address.region);
        let is_observer = |tester: &&Tester| observers.iter().any(|node| node.id == tester.id);
        for from in testers.iter().filter(is_observer) {
            let outcome = match skip_reason(&address) {
                Some(reason) => Outcome::NotTested(reason),
                None => from.address_outcome(address.url),
            };
            let (result, reason) = outcome.into_fields();
            rows.push(TestedAddress {
                from: from.region.clone(),
                to: address.region.to_owned(),
                url: address.url.to_owned(),
                result,
                reason,
            });
        }
    }
    rows
}

fn skip_reason(address: &Address) -> Option<String> {
    let predicate = match address.skipped? {
        Skipped::Exempt => "sets registry.check_addresses = false",
        Skipped::OutOfService => "is out of service",
        Skipped::TooMany => "has too many addresses",
    };
    Some(format!("{} {predicate}", address.region))
}

impl Tester {
    fn connection_outcome(&self, peer: &Tester) -> Outcome {
        let tests = match &self.tests {
            Ok(tests) => tests,
            Err(reason) => return Outcome::NotTested(reason.clone()),
        };
        let from = &self.region;
        let to = &peer.region;
        match tests.peers.get(&peer.id.0) {
            Some(test) => test.error.clone().map_or(Outcome::Passed, Outcome::Failed),
            // The peer has returned its own results, so it is running.
            None if peer.tests.is_ok() => {
                Outcome::Failed(format!("{to} is running, but {from} cannot reach it"))
            }
            None => Outcome::NotTested(format!("{to} is unreachable from {from}")),
        }
    }

    fn is_certificate_rejected(&self, peer: &Tester) -> bool {
        let test = self
            .tests
            .as_ref()
            .ok()
            .and_then(|tests| tests.peers.get(&peer.id.0));
        test.is_some_and(|test| test.is_certificate_rejected)
    }

    fn address_outcome(&self, url: &str) -> Outcome {
        let tests = match &self.tests {
            Ok(tests) => tests,
            Err(reason) => return Outcome::NotTested(reason.clone()),
        };
        let from = &self.region;
        let Some(observation) = tests.addresses.get(&AddressKey::of(url)) else {
            return Outcome::NotTested(format!("{from} has yet to learn this address; try again"));
        };
        let Some(problem) = observation.problem.clone() else {
            return Outcome::Passed;
        };
        if observation.failures > 0 {
            Outcome::Failed(problem)
        } else if observation.has_worked {
            Outcome::NotTested(problem)
        } else {
            Outcome::NotTested(format!("it has never worked from {from}: {problem}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::addresses::{Attempt, Observation};
    use crate::net::peers::reports::PeerTest;

    fn tester(id: u64, tests: Result<ConnectionTests, String>) -> Tester {
        Tester {
            id: NodeId(id),
            region: format!("r{id}"),
            tests,
        }
    }

    #[test]
    fn untested_peer_fails_only_if_it_is_running() {
        let results = |peer: u64, test: PeerTest| {
            Ok(ConnectionTests {
                peers: [(peer, test)].into(),
                ..ConnectionTests::default()
            })
        };
        let rejected = PeerTest {
            error: Some("expired".to_owned()),
            is_certificate_rejected: true,
        };
        let rows = list_connections(&[
            tester(1, results(2, rejected)),
            tester(2, results(3, PeerTest::default())),
            tester(3, Err("r3 is unreachable".to_owned())),
        ]);
        let outcomes = rows.iter().map(|row| {
            (
                row.result,
                row.reason.as_deref(),
                row.is_certificate_rejected,
            )
        });
        let expected = [
            (ConnectionResult::Failed, Some("expired"), true),
            (
                ConnectionResult::NotTested,
                Some("r3 is unreachable from r1"),
                false,
            ),
            (
                ConnectionResult::Failed,
                Some("r1 is running, but r2 cannot reach it"),
                false,
            ),
            (ConnectionResult::Passed, None, false),
            (
                ConnectionResult::NotTested,
                Some("r3 is unreachable"),
                false,
            ),
            (
                ConnectionResult::NotTested,
                Some("r3 is unreachable"),
                false,
            ),
        ];
        assert_eq!(Vec::from_iter(outcomes), expected);
    }

    #[test]
    fn address_fails_only_if_it_has_worked() {
        let outcome = |attempts: &[Attempt], url: &str| {
            let mut observation = Observation::default();
            for attempt in attempts {
                observation.record(attempt.clone());
            }
            let tests = ConnectionTests {
                addresses: [(AddressKey::of("https://r2"), observation)].into(),
                ..ConnectionTests::default()
            };
            tester(1, Ok(tests)).address_outcome(url)
        };
        let refused = || Attempt::Failed("refused".to_owned());
        let not_tested = |reason: &str| Outcome::NotTested(reason.to_owned());
        for (attempts, expected) in [
            (vec![Attempt::Reached], Outcome::Passed),
            (
                vec![Attempt::Reached, refused()],
                Outcome::Failed("refused".to_owned()),
            ),
            (
                vec![Attempt::Reached, Attempt::LedTo("r3".to_owned())],
                not_tested("it leads to region r3"),
            ),
            (
                vec![refused()],
                not_tested("it has never worked from r1: refused"),
            ),
        ] {
            assert_eq!(outcome(&attempts, "https://r2"), expected);
        }
        assert_eq!(
            outcome(&[], "https://new"),
            not_tested("r1 has yet to learn this address; try again")
        );
    }
}
