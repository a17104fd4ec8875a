//! The faults of two voters with an arbiter. The learner has the second replica and log that a push
//! needs while one voter is down, and holds read leases that a new leader must wait out.

use std::time::Duration;

use roadstead::model::proto::peer::v1::{ArbiterState, ArbiterStatus};
use tokio::time::{Instant, sleep};

use super::traffic::SharedLedger;
use super::world::{Failure, POLL_INTERVAL, World};
use super::{Fault, PROGRESS_TIMEOUT, wait_for_pushes};

const VOTERS: [&str; 2] = ["r1", "r2"];
/// Long enough for a restarted voter to check the store and to campaign.
const CAMPAIGN_TIME: Duration = Duration::from_secs(6);

fn partner_of(voter: &str) -> &'static str {
    VOTERS[usize::from(voter == VOTERS[0])]
}

fn random_network_fault(node: &'static str) -> Fault {
    match fastrand::u8(..3) {
        0 => Fault::Partition(node),
        1 => Fault::DropInbound(node),
        _ => Fault::DropOutbound(node),
    }
}

/// Returns the node's view of the arbiter, which is empty while the node is down.
async fn status(world: &World, node: &'static str) -> ArbiterStatus {
    let status = world.run_on(node, |metadata| async move { metadata.arbiter_status() });
    status.await.flatten().unwrap_or_default()
}

/// Waits until the statuses of the two voters satisfy `condition`.
async fn wait_for_voters(
    world: &World,
    expectation: &str,
    condition: impl Fn(&[ArbiterStatus]) -> bool,
) -> Result<(), Failure> {
    let deadline = Instant::now() + PROGRESS_TIMEOUT;
    loop {
        let mut statuses = Vec::new();
        for voter in VOTERS {
            statuses.push(status(world, voter).await);
        }
        if condition(&statuses) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("timed out waiting until {expectation}: {statuses:?}").into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until every node accepts pushes, and either voter could take over.
async fn wait_until_ready(world: &World, ledger: &SharedLedger) -> Result<(), Failure> {
    wait_for_pushes(ledger, world.layout.nodes(), "the time after a fault").await;
    let is_ready = |status: &ArbiterStatus| {
        status.state() == ArbiterState::Usable
            && status.is_boot_applied
            && world.bucket.is_released(status.object)
    };
    let are_ready = |statuses: &[ArbiterStatus]| statuses.iter().all(is_ready);
    wait_for_voters(world, "either voter can fail", are_ready).await
}

/// Injects `fault`, and waits until the other voter and the learner accept pushes.
async fn fail_over(world: &World, ledger: &SharedLedger, fault: Fault) {
    tracing::info!(?fault, "a fault begins");
    fault.inject(world);
    let others = world.others(fault.node());
    // The first push may have been committed before the fault.
    for _ in 0..2 {
        wait_for_pushes(ledger, &others, &format!("{fault:?}")).await;
    }
    sleep(Duration::from_millis(fastrand::u64(..2000))).await;
}

/// Injects faults into the voters and the arbiter.
pub async fn run_rounds(world: &World, ledger: &SharedLedger) -> Result<(), Failure> {
    wait_until_ready(world, ledger).await?;
    let first = world.leader().await;
    let second = partner_of(first);
    fail_over(world, ledger, Fault::PowerLoss(first)).await;

    // The first voter lacks the writes that the second made alone, so it must not take over.
    Fault::PowerLoss(second).inject(world);
    Fault::PowerLoss(first).heal(world);
    let deadline = Instant::now() + CAMPAIGN_TIME;
    while Instant::now() < deadline {
        let is_alone = status(world, first).await.is_alone;
        assert!(!is_alone, "{first} took over from the holder {second}");
        sleep(POLL_INTERVAL).await;
    }
    Fault::PowerLoss(second).heal(world);

    wait_until_ready(world, ledger).await?;
    fail_over(world, ledger, Fault::PowerLoss(second)).await;
    Fault::PowerLoss(second).heal(world);

    // Only the follower reaches the arbiter, while the old leader keeps running.
    wait_until_ready(world, ledger).await?;
    let fault = random_network_fault(world.leader().await);
    world.bucket.cut_off(&[fault.node()]);
    fail_over(world, ledger, fault).await;
    fault.heal(world);
    world.bucket.cut_off(&[]);

    // Both voters reach the arbiter, and either may win it.
    wait_until_ready(world, ledger).await?;
    let fault = random_network_fault(VOTERS[fastrand::usize(..VOTERS.len())]);
    tracing::info!(?fault, "a fault begins");
    fault.inject(world);
    let has_winner = |statuses: &[ArbiterStatus]| statuses.iter().any(|status| status.is_alone);
    wait_for_voters(world, "a voter is alone", has_winner).await?;
    sleep(Duration::from_millis(fastrand::u64(2000..5000))).await;

    // Two working voters do not need the arbiter, even while one of them holds it.
    world.bucket.cut_off(&VOTERS);
    fault.heal(world);
    wait_for_pushes(ledger, world.layout.nodes(), "an outage of the arbiter").await;
    world.bucket.cut_off(&[]);
    wait_until_ready(world, ledger).await
}
