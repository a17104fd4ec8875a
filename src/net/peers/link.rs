//! Per-peer link state: the peer's address, route, reachability, round-trip time and congestion.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::sync::{Arc, RwLock};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::{NodeId, RegionName};
pub use crate::net::peers::identity::AdvertisedAddress;
use crate::net::peers::route::Channel;
use crate::net::peers::route::Route;
use crate::net::peers::route_selection::HoldDown;

/// A peer is reachable if it responded within this time.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(3);
/// A peer that responded within this time has not missed a ping.
const RESPONSIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// A route that still delivers other data is congested rather than broken, and is kept until pings
/// have failed for this long.
const CONGESTED_ROUTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The baseline round-trip time is the minimum over two consecutive windows of this length.
const BASELINE_WINDOW: Duration = Duration::from_secs(150);
/// An increase in round-trip time below this threshold is jitter, not congestion.
const JITTER_THRESHOLD: Duration = Duration::from_millis(20);

/// The links to all known nodes except this one.
pub type Links = RwLock<BTreeMap<NodeId, Link>>;

/// The state of the link to one peer.
pub struct Link {
    pub region: RegionName,
    /// The address recorded in the membership.
    recorded_address: String,
    /// A new address at which the peer has responded. Overrides the recorded address.
    confirmed: Option<AdvertisedAddress>,
    /// The latest advertised address. Not used for calls until the peer responds there.
    candidate: Option<AdvertisedAddress>,
    /// The route that new calls use.
    pub(super) route: Arc<Route>,
    pub(super) hold_down: HoldDown,
    /// Exponentially weighted moving average of the round-trip time.
    pub round_trip: Option<Duration>,
    /// Whether the last ping ended an outage, so that its time may include setting up a connection.
    was_reconnected: bool,
    baseline: Option<MinRoundTrip>,
    last_response_at: Option<Instant>,
    /// When the peer first called this node after it became unreachable.
    called_at: Option<Instant>,
    /// Whether a transfer to or from the peer has failed since its last response.
    has_failed_transfer: bool,
    added_at: Instant,
    /// The peer's wall clock minus the local monotonic clock, in milliseconds.
    pub clock_offset_ms: Option<i64>,
    /// The health that the peer reported in its last ping response.
    pub health: Option<pb::Health>,
    /// Whether the last ping reached a node that is not this peer, or that rejects this node.
    pub(super) is_rejecting: bool,
    /// Whether that was because one side's clock is outside the validity of a certificate.
    pub(super) has_date_error: bool,
    /// The peer's boot number in its last ping response.
    pub(super) boot: u64,
    /// Identifies the conditions that the peer exported at its last ping response.
    pub(super) digest: u64,
    /// When a new connection to the peer was last tested.
    pub(super) connection_tested_at: Instant,
    /// The peer's boot number, if that test failed although the open connections worked.
    pub(super) unconnectable_at_boot: Option<u64>,
    /// When each standby channel last worked. Cleared when its connection may have ended.
    pub(super) warmed_at: HashMap<Channel, Instant>,
}

/// The minimum round-trip times of the current and the previous window.
#[derive(Clone, Copy)]
struct MinRoundTrip {
    current: Duration,
    previous: Duration,
    window_start: Instant,
}

impl Link {
    pub fn new(region: RegionName, address: String) -> Link {
        Link {
            region,
            recorded_address: address,
            confirmed: None,
            candidate: None,
            route: Arc::default(),
            hold_down: HoldDown::default(),
            round_trip: None,
            was_reconnected: false,
            baseline: None,
            last_response_at: None,
            called_at: None,
            has_failed_transfer: false,
            added_at: Instant::now(),
            clock_offset_ms: None,
            health: None,
            is_rejecting: false,
            has_date_error: false,
            boot: 0,
            digest: 0,
            connection_tested_at: Instant::now(),
            unconnectable_at_boot: None,
            warmed_at: HashMap::new(),
        }
    }

    /// Returns the address to dial.
    pub fn address(&self) -> &str {
        let confirmed = self.confirmed.as_ref();
        confirmed.map_or(&self.recorded_address, |advertised| &advertised.address)
    }

    /// Applies the address from the membership. Resets the link if the peer has moved.
    pub fn set_recorded_address(&mut self, region: &RegionName, address: &str) {
        if self.region == *region && self.address() == address {
            address.clone_into(&mut self.recorded_address);
            self.confirmed = None;
        } else if self.region != *region || self.recorded_address != address {
            *self = Link::new(region.clone(), address.to_owned());
        }
    }

    /// Returns the peer's confirmed new address, until the membership records it.
    pub fn moved(&self) -> Option<&AdvertisedAddress> {
        self.confirmed.as_ref()
    }

    /// Returns the latest address that the peer advertised in place of the one in use.
    pub fn candidate(&self) -> Option<&AdvertisedAddress> {
        self.candidate.as_ref()
    }

    /// Returns whether the address differs from the one in use and is newer than the candidate.
    pub fn is_new_candidate(&self, advertised: &AdvertisedAddress) -> bool {
        advertised.address != self.address() && self.candidate.as_ref() < Some(advertised)
    }

    /// Stores an advertised address as the candidate, unless it is already known or outdated.
    pub fn set_candidate(&mut self, advertised: AdvertisedAddress) {
        if self.is_new_candidate(&advertised) {
            self.candidate = Some(advertised);
        }
    }

    /// Switches to an address at which the peer has responded.
    pub fn confirm(&mut self, advertised: AdvertisedAddress) {
        self.confirmed = Some(advertised);
        self.use_route(Route::default());
    }

    /// Closes all connections to the peer. Later calls open new ones.
    pub(super) fn reconnect(&mut self) {
        self.route.close();
        self.use_route(Route::default());
    }

    /// Returns whether the current route has stopped responding.
    pub fn has_route_failed(&self) -> bool {
        let timeout = if self.route.received_within(RESPONSIVE_TIMEOUT) {
            CONGESTED_ROUTE_TIMEOUT
        } else {
            REACHABLE_TIMEOUT
        };
        self.silent_for() >= timeout
    }

    /// Returns whether the direct link works, even if traffic has not returned to it yet.
    pub fn is_neighbor(&self) -> bool {
        self.is_responsive() && (self.route.is_direct() || self.hold_down.is_healthy())
    }

    /// Records that the peer has responded on `route`. Switches to that route, and returns `true`, if
    /// the current one has failed or the direct link has recovered.
    pub(super) fn offer_route(&mut self, route: Route, health: Option<pb::Health>) -> bool {
        let now = Instant::now();
        let returns_to_direct = route.is_direct() && !self.route.is_direct();
        if self.has_route_failed() {
            // Transfers on a congested route still make progress, so let them finish.
            if !self.route.received_within(RESPONSIVE_TIMEOUT) {
                self.route.close();
            }
        } else if !(returns_to_direct && self.hold_down.record_probe(true, now)) {
            return false;
        }
        if returns_to_direct {
            self.hold_down.record_recovery(now);
        } else if self.route.is_direct() && !route.is_direct() {
            self.hold_down.record_failure(now);
        }
        self.use_route(route);
        self.last_response_at = Some(now);
        self.has_failed_transfer = false;
        self.health = health;
        true
    }

    pub fn record_failed_direct_probe(&mut self) {
        self.hold_down.record_probe(false, Instant::now());
    }

    /// Replaces the route and restarts the measurement, so that a detour does not look congested.
    fn use_route(&mut self, route: Route) {
        self.route = Arc::new(route);
        self.baseline = None;
        self.warmed_at.clear();
    }

    /// Returns the peer's last health report, unless the peer is unreachable.
    pub fn reported_health(&self) -> Option<&pb::Health> {
        self.health.as_ref().filter(|_| self.is_reachable())
    }

    /// Records a ping response and its round-trip time.
    pub fn record_response(&mut self, sample: Duration) {
        let now = Instant::now();
        let average = self.baseline.and(self.round_trip);
        let average = average.filter(|_| !self.was_reconnected);
        self.was_reconnected = !self.is_reachable();
        self.last_response_at = Some(now);
        self.has_failed_transfer = false;
        let smoothed = average.map(|average| (average * 7 + sample) / 8);
        self.baseline = Some(MinRoundTrip::with_sample(self.baseline, sample, now));
        self.round_trip = Some(smoothed.unwrap_or(sample));
    }

    fn responded_within(&self, window: Duration) -> bool {
        self.last_response_at
            .is_some_and(|at| at.elapsed() < window)
    }

    pub fn is_reachable(&self) -> bool {
        self.responded_within(REACHABLE_TIMEOUT)
    }

    pub fn is_responsive(&self) -> bool {
        self.responded_within(RESPONSIVE_TIMEOUT)
    }

    /// Returns whether the peer is reachable, or was added too recently to have responded.
    pub fn may_be_reachable(&self) -> bool {
        let is_new = self.last_response_at.is_none() && self.added_at.elapsed() < REACHABLE_TIMEOUT;
        self.is_reachable() || is_new
    }

    /// Records a call from the peer while it is unreachable.
    pub fn record_call(&mut self) {
        if self.called_at.is_none() || self.called_at < self.last_response_at {
            self.called_at = Some(Instant::now());
        }
    }

    /// Records a failed transfer. Returns whether it is the first since the peer last responded.
    pub fn record_failed_transfer(&mut self) -> bool {
        !std::mem::replace(&mut self.has_failed_transfer, true)
    }

    /// Returns whether the peer has just resumed calling, so that the next ping may succeed. Calls
    /// over a link that works in only one direction soon stop counting.
    pub fn is_returning(&self) -> bool {
        self.called_at
            .is_some_and(|at| at.elapsed() < REACHABLE_TIMEOUT)
    }

    pub fn silent_for(&self) -> Duration {
        self.last_response_at.unwrap_or(self.added_at).elapsed()
    }

    /// Returns the recent minimum round-trip time of the current route.
    pub fn min_round_trip(&self) -> Option<Duration> {
        self.baseline.map(|baseline| baseline.minimum())
    }

    /// Returns whether the round-trip time is more than twice its recent minimum.
    pub fn is_congested(&self) -> bool {
        let measured = self.baseline.zip(self.round_trip);
        measured.is_some_and(|(baseline, round_trip)| baseline.is_doubled(round_trip))
    }
}

impl MinRoundTrip {
    /// Adds a sample taken at `at`, starting a new window if the current one has ended.
    fn with_sample(baseline: Option<MinRoundTrip>, sample: Duration, at: Instant) -> MinRoundTrip {
        match baseline {
            None => MinRoundTrip {
                current: sample,
                previous: sample,
                window_start: at,
            },
            Some(baseline) if at.duration_since(baseline.window_start) > BASELINE_WINDOW => {
                MinRoundTrip {
                    current: sample,
                    previous: baseline.current,
                    window_start: at,
                }
            }
            Some(baseline) => MinRoundTrip {
                current: baseline.current.min(sample),
                ..baseline
            },
        }
    }

    fn minimum(&self) -> Duration {
        self.current.min(self.previous)
    }

    /// Returns whether `round_trip` exceeds twice the minimum, ignoring jitter.
    fn is_doubled(&self, round_trip: Duration) -> bool {
        let baseline = self.minimum();
        round_trip > (baseline * 2).max(baseline + JITTER_THRESHOLD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirmed_address_applies_until_membership_records_it() {
        let r1: RegionName = "r1".parse().unwrap();
        let advertised = |boot, address: &str| AdvertisedAddress {
            boot,
            address: address.to_owned(),
        };
        let mut link = Link::new(r1.clone(), "old:1".to_owned());
        assert!(!link.is_new_candidate(&advertised(1, "old:1")));
        link.set_candidate(advertised(3, "new:1"));
        link.set_candidate(advertised(2, "older:1"));
        assert_eq!(link.address(), "old:1");
        assert_eq!(link.candidate(), Some(&advertised(3, "new:1")));
        link.confirm(advertised(3, "new:1"));
        link.set_recorded_address(&r1, "old:1");
        assert_eq!((link.address(), link.moved().is_some()), ("new:1", true));
        link.set_recorded_address(&r1, "new:1");
        assert_eq!((link.address(), link.moved()), ("new:1", None));
        link.set_recorded_address(&r1, "next:1");
        assert_eq!(link.address(), "next:1");
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_first_call_of_an_outage_announces_a_return() {
        let mut link = Link::new("r1".parse().unwrap(), "peer:1".to_owned());
        for _outage in 0..2 {
            link.record_response(Duration::ZERO);
            tokio::time::advance(REACHABLE_TIMEOUT).await;
            assert!(!link.is_returning());
            link.record_call();
            assert!(link.is_returning() && !link.is_reachable());
            tokio::time::advance(REACHABLE_TIMEOUT).await;
            link.record_call();
            assert!(!link.is_returning());
        }
    }

    #[test]
    fn each_outage_has_one_first_failed_transfer() {
        let mut link = Link::new("r1".parse().unwrap(), "peer:1".to_owned());
        for _outage in 0..2 {
            assert!(link.record_failed_transfer());
            assert!(!link.record_failed_transfer());
            link.record_response(Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_setup_does_not_linger_in_the_round_trip_time() {
        let ms = Duration::from_millis;
        let mut link = Link::new("r1".parse().unwrap(), "peer:1".to_owned());
        for _outage in 0..2 {
            link.record_response(ms(1200));
            link.record_response(ms(8));
            assert_eq!(link.round_trip, Some(ms(8)));
            link.record_response(ms(16));
            assert_eq!(link.round_trip, Some(ms(9)));
            tokio::time::advance(REACHABLE_TIMEOUT).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keeps_working_route_and_returns_to_stable_direct_link() {
        let (ms, second) = (Duration::from_millis, Duration::from_secs(1));
        let via = |relay| Route::through(vec![NodeId(relay)]);
        let mut link = Link::new("r1".parse().unwrap(), "peer:1".to_owned());
        link.record_response(ms(40));
        assert!(!link.offer_route(via(2), None), "the direct link works");
        tokio::time::advance(REACHABLE_TIMEOUT).await;
        assert!(link.offer_route(via(2), None));
        assert!(link.is_reachable() && !link.is_neighbor());
        link.record_response(ms(200));
        assert_eq!(
            (link.round_trip, link.is_congested()),
            (Some(ms(200)), false)
        );
        assert!(!link.offer_route(via(3), None), "the relay works");
        for _ in 0..10 {
            assert!(!link.offer_route(Route::default(), None));
            assert!(link.is_neighbor());
            tokio::time::advance(second).await;
            link.record_response(ms(200));
        }
        assert!(link.offer_route(Route::default(), None));

        // When the relay fails, a working direct link is used without delay.
        for route in [via(2), Route::default()] {
            tokio::time::advance(REACHABLE_TIMEOUT).await;
            assert!(link.offer_route(route, None));
        }
    }

    #[test]
    fn congestion_is_relative_to_recent_minimum() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        let mut baseline = MinRoundTrip::with_sample(None, ms(80), start);
        assert!(!baseline.is_doubled(ms(159)));
        assert!(baseline.is_doubled(ms(161)));
        baseline = MinRoundTrip::with_sample(Some(baseline), ms(70), start + ms(1));
        assert!(baseline.is_doubled(ms(141)));
        // After two windows, a permanently longer route becomes the new baseline.
        for n in 1..=2 {
            let at = start + (BASELINE_WINDOW + ms(2)) * n;
            baseline = MinRoundTrip::with_sample(Some(baseline), ms(200), at);
        }
        assert!(!baseline.is_doubled(ms(300)));
        let near = MinRoundTrip::with_sample(None, ms(1), start);
        assert!(!near.is_doubled(ms(20)), "jitter is not congestion");
    }
}
