//! Checks that the URLs that all regions share, such as a load balancer's, fail over during a drill.

use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::api::types::{DrillPlan, Scenario};
use crate::cli::drill::guarantees::{Checks, seconds, within};
use crate::cli::drill::image_probe::{Attempt, Operation};
use crate::cli::drill::probe::Measurements;
use crate::model::drill_checks::Kind;

pub const NONE_RECOGNIZED: &str = "note: the failover of a shared host name is not measured; to measure it, \
    put it first in `--server`, followed by the URL of every region\n\n";
/// A name has failed over once this many consecutive attempts have succeeded in other regions. A load
/// balancer that still includes the failed region lets some of them succeed too.
const MIN_CONSECUTIVE: usize = 5;

/// Returns the requests that a load balancer must move away from the target region.
pub fn moved_by(plan: &DrillPlan) -> &'static [Operation] {
    match plan.scenario {
        Scenario::RegionDown if plan.stops_pushes => &[Operation::Pull],
        Scenario::Partition if plan.stops_pushes => &[],
        Scenario::RegionDown | Scenario::RegionDrain => &[Operation::Push, Operation::Pull],
        Scenario::Partition | Scenario::StalledDisk => &[Operation::Push],
        Scenario::LeaderMove | Scenario::BrokenLink | Scenario::SlowLink => &[],
    }
}

/// Checks that the requests which must move stopped failing or reaching the target region within
/// `limit`. That is not tested if they were served elsewhere all along.
pub fn check_failover(
    checks: &mut Checks,
    measured: &Measurements,
    plan: &DrillPlan,
    fault: &Range<Instant>,
    limit: Duration,
) {
    let region = &plan.region;
    for &operation in moved_by(plan) {
        let (kind, requests) = match operation {
            Operation::Push => (Kind::PushFailover, "pushes"),
            Operation::Pull => (Kind::PullFailover, "pulls"),
        };
        let id = kind.of(&measured.server.subject);
        // An attempt that outlasts the fault may rightly reach the region again.
        let attempts = measured.of(operation).filter(|it| it.ended < fault.end);
        let mut served = attempts.clone().filter(|it| it.error.is_none()).peekable();
        let leads_elsewhere = served.peek().is_some() && served.all(|it| it.region != *region);
        let during = Vec::from_iter(attempts.filter(|it| it.started >= fault.start));
        let is_elsewhere = |it: &&&Attempt| it.error.is_none() && it.region != *region;
        let moved = during.iter().rev().take_while(is_elsewhere).count();
        // Recent failures may come from the region, although no success did.
        if leads_elsewhere && moved >= MIN_CONSECUTIVE.min(during.len()) {
            let reason = format!(
                "the name led to another region than {region}; run the drill from a machine \
                 whose requests go to {region}, such as one in that region"
            );
            checks.skip(within(&id, limit), reason);
            continue;
        }
        let outcome = if moved >= MIN_CONSECUTIVE {
            match during[during.len() - moved].started - fault.start {
                delay if delay <= limit => Ok(format!("after {}", seconds(delay))),
                delay => Err(format!("only after {}", seconds(delay))),
            }
        } else {
            Err(format!(
                "when the fault ended, {moved} of the required {MIN_CONSECUTIVE} {requests} in a row had \
                 succeeded outside {region}; check the load balancer's health checks, or increase `--for`"
            ))
        };
        checks.add_within(id, limit, outcome);
    }
}
