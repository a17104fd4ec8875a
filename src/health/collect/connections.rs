//! Makes every node test a new connection to every other one, and collects the results.

use std::io;
use std::time::Duration;

use futures_util::future::join_all;

use crate::health::collect::sources::Sources;
use crate::health::types::{ConnectionCheck, ConnectionResult, TestedConnection};
use crate::model::topology::NodeId;
use crate::net::peers::extension::TestedPeers;
use crate::state::query::NodeInfo;

/// The peers that a node has tested, each with its error, or the reason why it has tested none.
type Tested = Result<TestedPeers, String>;

impl Sources {
    /// Runs the tests now. The nodes also keep the results for their status.
    pub async fn check_connections(&self) -> io::Result<ConnectionCheck> {
        let mut nodes = self.metadata.view().nodes()?;
        nodes.sort_by(|a, b| a.region.cmp(&b.region));
        let results = join_all(nodes.iter().map(|node| self.test_from(node.id))).await;
        let all = || nodes.iter().zip(&results);
        let connections = all().flat_map(|from| {
            let others = all().filter(move |(to, _)| to.id != from.0.id);
            others.map(move |to| describe(from, to))
        });
        Ok(ConnectionCheck {
            connections: connections.collect(),
        })
    }

    async fn test_from(&self, node: NodeId) -> Tested {
        let peers = &self.peers;
        if node == peers.identity().node() {
            return Ok(peers.test_new_connections(Duration::ZERO).await);
        }
        if !peers.may_be_reachable(node) {
            return Err("is unreachable".to_owned());
        }
        match peers.request_connection_check(node).await {
            Ok(Some(tested)) => Ok(tested),
            Ok(None) => Err("runs a release without this test".to_owned()),
            Err(error) => Err(format!("did not return its results: {error}")),
        }
    }
}

fn describe(
    (from, tested): (&NodeInfo, &Tested),
    (to, reverse): (&NodeInfo, &Tested),
) -> TestedConnection {
    let (from, id, to) = (from.region.to_string(), to.id.0, to.region.to_string());
    let found = tested
        .as_ref()
        .map(|it| it.iter().find(|(peer, _)| *peer == id));
    let (result, reason) = match found {
        Ok(Some((_, None))) => (ConnectionResult::Passed, None),
        Ok(Some((_, error))) => (ConnectionResult::Failed, error.clone()),
        // The destination has returned its own results, so it is running.
        Ok(None) if reverse.is_ok() => (
            ConnectionResult::Failed,
            Some(format!("{to} is running, but {from} cannot reach it")),
        ),
        Ok(None) => (
            ConnectionResult::NotTested,
            Some(format!("{to} is unreachable from {from}")),
        ),
        Err(reason) => (
            ConnectionResult::NotTested,
            Some(format!("{from} {reason}")),
        ),
    };
    TestedConnection {
        from,
        to,
        result,
        reason,
    }
}
