//! Looks for nodes of other lineages of this cluster, and stores the outcome of meeting them.

use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::cluster::introductions::compare;
use crate::consensus::Metadata;
use crate::model::conditions::codes;
use crate::model::lineage::Decisions;
use crate::net::certs::probe_certificate;
use crate::net::peers::Connector;
use crate::net::peers::introduction::{Answer, Introducer, Question};
use crate::node::config::{Config, ListedNode};
use crate::node::declared::reread_nodes;
use crate::util::loops::Loop;
use crate::util::tasks::Tasks;

const CLAIM_INTERVAL: Duration = Duration::from_millis(500);
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);
const OLD_CLUSTER_INTERVAL: Duration = Duration::from_secs(5);
const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// Periodically sends this node's claims, and saves the decisions that it learns of.
pub(super) fn start_claiming_addresses(metadata: &Metadata, tasks: &Tasks) {
    let claims = Loop::restarting(tasks, "lineage-claims").starting_now();
    let state = (metadata.clone(), Decisions::default());
    claims.every(CLAIM_INTERVAL, state, |(metadata, saved)| {
        async { Ok(claim_once(metadata, saved).await?) }.boxed()
    });
}

async fn claim_once(metadata: &Metadata, saved: &mut Decisions) -> io::Result<()> {
    let own = metadata.standing()?;
    let decisions = metadata.identity().decisions().clone();
    if decisions != *saved {
        metadata.save_decisions(&decisions).await?;
        let warning = decisions.yielded_to.as_ref().map(|newer| {
            format!(
                "this lineage was abandoned for lineage {:.8}; disable its nodes, or stop them \
                 and choose it again with `roadstead recover reinstate {:.8}`",
                newer.lineage, own.lineage
            )
        });
        metadata
            .findings()
            .set_notice(codes::LINEAGE_ABANDONED, warning);
        *saved = decisions;
    }
    metadata.peers().claim_addresses(&own).await;
    Ok(())
}

/// Periodically compares standings with every listed node that does not respond as a member. Unlike a
/// claim, this needs neither a common CA nor a common address.
pub(super) fn start_watching_listed(
    metadata: &Metadata,
    config: &Config,
    introducer: Introducer,
    connector: Connector,
    tasks: &Tasks,
) {
    let watch = Loop::restarting(tasks, "listed-nodes").starting_now();
    let state = (metadata.clone(), config.clone(), introducer, connector);
    watch.every(
        COMPARE_INTERVAL,
        state,
        |(metadata, config, introducer, connector)| {
            ask_listed(metadata, config, introducer, connector)
                .map(Ok)
                .boxed()
        },
    );
}

async fn ask_listed(
    metadata: &Metadata,
    config: &Config,
    introducer: &Introducer,
    connector: &Connector,
) {
    let peers = metadata.peers();
    let mut listed = reread_nodes(config).unwrap_or_else(|_| config.listed_nodes.clone());
    listed.retain(|node| {
        node.address != metadata.identity().peer_address() && !peers.reaches(&node.address)
    });
    if !peers.isolation().is_active() {
        let requests = listed
            .iter()
            .map(|node| ask(metadata, introducer, connector, node));
        join_all(requests).await;
    }
}

async fn ask(
    metadata: &Metadata,
    introducer: &Introducer,
    connector: &Connector,
    node: &ListedNode,
) {
    let Ok(own) = metadata.standing() else { return };
    let target = (&node.region, node.address.as_str());
    let question = Question::Compare(own);
    if let Ok(Answer::Member(other)) = introducer
        .ask(connector, target, &question, COMPARE_TIMEOUT)
        .await
    {
        // `claim_addresses` logs a failure to read the state.
        let _ = compare(metadata, &introducer.trust, &node.region, other);
    }
}

/// Warns while a member of the cluster from before a restore responds at its old address. Sends no
/// claim, so that a test restore does not disturb production.
pub(super) fn start_watching_old_cluster(metadata: &Metadata, connector: Connector, tasks: &Tasks) {
    let (watch, state) = (
        Loop::restarting(tasks, "old-cluster"),
        (metadata.clone(), connector),
    );
    watch.every(OLD_CLUSTER_INTERVAL, state, |(metadata, connector)| {
        check_old_cluster(metadata, connector).boxed()
    });
}

async fn check_old_cluster(metadata: &Metadata, connector: &Connector) -> anyhow::Result<()> {
    let view = metadata.view();
    let (Some(restore), Some(own)) = (view.restore_record()?, metadata.identity().cluster()) else {
        return Ok(());
    };
    let nodes = view.nodes()?;
    let is_old = async |region: &str, address: &String| {
        let mut stream = (connector.0)(address.clone()).await.ok()?;
        if metadata.peers().tls().is_none() {
            // Without TLS, no certificate identifies the node. Any HTTP/2 server counts: its
            // first frame is a short SETTINGS frame, whose length starts with a zero byte.
            stream
                .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
                .await
                .ok()?;
            return Some(stream.read_u8().await.ok()? == 0);
        }
        let found = probe_certificate(stream).await.ok()?;
        Some(
            found.region.as_str() == region
                && found
                    .bound
                    .is_none_or(|it| it.cluster_id == own.cluster_id && it.lineage != own.lineage),
        )
    };
    let mut found = Vec::new();
    for (region, address) in &restore.members {
        if nodes.iter().all(|node| node.peer != *address)
            && timeout(COMPARE_TIMEOUT, is_old(region, address)).await == Ok(Some(true))
        {
            found.push(address.as_str());
        }
    }
    let warning = format!(
        "the cluster from before the restore is running ({}), and may accept pushes too; unless this restore is a test, see \"Two clusters\" in docs/operate/disaster-recovery.md",
        found.join(", ")
    );
    metadata
        .metrics()
        .old_cluster_running
        .set((!found.is_empty()).into());
    metadata.findings().set_notice(
        codes::OLD_CLUSTER_RUNNING,
        (!found.is_empty()).then_some(warning),
    );
    Ok(())
}
