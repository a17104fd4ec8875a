//! The faults of three voters that are 150 ms apart. Checks how long the loss of the leader pauses
//! requests, and that the faults of a follower cause no election.

use std::time::Duration;

use futures_util::future::join_all;
use roadstead::model::proto::state::v1 as pb;
use roadstead::model::proto::state::v1::command::Body;
use roadstead::util::budget::Budget;
use tokio::time::{Instant, sleep};

use super::traffic::SharedLedger;
use super::world::{Failure, World};
use super::{Fault, wait_for_pushes};

/// The longest time from the loss of the leader until each other region has committed a write.
const MAX_PAUSE: Duration = Duration::from_millis(3300);
/// The same for a linearizable read, whose quorum round follows the new leader's first commit.
const MAX_READ_PAUSE: Duration = Duration::from_millis(3600);
/// Long enough for a follower's first campaign, and for openraft to repeat it.
const FAULT_DURATION: Duration = Duration::from_secs(5);
/// Long enough for a node to open all its connections again.
const RECONNECT_TIME: Duration = Duration::from_secs(5);

async fn term(world: &World, node: &'static str) -> Option<u64> {
    let term = world.run_on(node, |metadata| async move { metadata.status().term });
    term.await
}

/// Injects `fault` into the leader, and checks that a single prompt election follows.
async fn lose_leader(world: &World, fault: Fault) {
    let old_term = term(world, fault.node()).await.unwrap();
    tracing::info!(?fault, "a fault begins");
    fault.inject(world);
    let lost_at = Instant::now();
    let write = |node: &'static str| {
        world.run_on(node, |metadata| async move {
            let probe = Body::Probe(pb::Probe {});
            metadata.commit(probe, Budget::default()).await.is_ok()
        })
    };
    let read = |node: &'static str| {
        world.run_on(node, |metadata| async move {
            let read = metadata.confirmed_read(Budget::default(), |_| Ok(()));
            read.await.is_ok()
        })
    };
    let others = world.others(fault.node());
    let writes = async {
        let results = join_all(others.iter().copied().map(write)).await;
        assert_eq!(results, [Some(true); 2], "{fault:?}");
        let pause = lost_at.elapsed();
        assert!(pause <= MAX_PAUSE, "{fault:?} paused writes for {pause:?}");
    };
    let reads = async {
        let results = join_all(others.iter().copied().map(read)).await;
        assert_eq!(results, [Some(true); 2], "{fault:?}");
        let pause = lost_at.elapsed();
        assert!(
            pause <= MAX_READ_PAUSE,
            "{fault:?} paused reads for {pause:?}"
        );
    };
    tokio::join!(writes, reads);
    assert_eq!(term(world, others[0]).await, Some(old_term + 1));
}

/// Injects faults into the leader, and then into a follower.
pub async fn run_rounds(world: &World, ledger: &SharedLedger) -> Result<(), Failure> {
    let nodes = world.layout.nodes();
    sleep(RECONNECT_TIME).await;
    let power_loss = Fault::PowerLoss(world.leader().await);
    lose_leader(world, power_loss).await;
    power_loss.heal(world);
    wait_for_pushes(ledger, nodes, "the time after a power loss").await;

    sleep(RECONNECT_TIME).await;
    let follower = world.leader().await;
    lose_leader(world, Fault::Partition(follower)).await;
    let survivor = world.others(follower)[0];
    let stable_term = term(world, survivor).await;
    Fault::Partition(follower).heal(world);
    wait_for_pushes(ledger, nodes, "the time after a partition").await;

    for fault in [Fault::DropInbound, Fault::DropOutbound, Fault::Partition] {
        let fault = fault(follower);
        tracing::info!(?fault, "a fault begins");
        fault.inject(world);
        sleep(FAULT_DURATION).await;
        fault.heal(world);
        wait_for_pushes(ledger, nodes, &format!("the time after {fault:?}")).await;
        assert_eq!(term(world, survivor).await, stable_term, "{fault:?}");
    }
    Ok(())
}
