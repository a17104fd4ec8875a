//! Decides which relays may lead to a peer, and when to return to the direct link.
//!
//! Each node reports the full path of each of its routes, as in a path-vector protocol. The caller
//! names every hop of a connection, so stale reports can make a route fail but cannot make it loop.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::proto::peer::v1 as pb;
use crate::model::topology::NodeId;

/// Maximum relays per route, which is enough for a chain of seven nodes.
const MAX_RELAYS: usize = 5;
/// How long a direct link must pass every probe before it replaces a working relay. The time doubles
/// with each flap.
const MIN_HOLD_DOWN: Duration = Duration::from_secs(10);
const MAX_HOLD_DOWN: Duration = Duration::from_secs(160);
/// A direct link flaps if it fails within this time after its recovery.
const FLAP_WINDOW: Duration = Duration::from_secs(300);

/// A peer that this node reaches directly, with the routes that the peer reports.
pub struct Neighbor<'a> {
    pub node: NodeId,
    pub round_trip: Duration,
    pub routes: &'a [pb::PeerRoute],
}

/// Returns the relay paths from `own_id` to `target`: the shortest first, and among those the one
/// with the nearest first relay.
pub fn relay_paths(own_id: NodeId, target: NodeId, neighbors: &[Neighbor]) -> Vec<Vec<NodeId>> {
    let paths = neighbors.iter().filter_map(|neighbor| {
        let route = neighbor.routes.iter().find(|to| to.node == target.0)?;
        let mut path = vec![neighbor.node];
        path.extend(route.relays.iter().copied().map(NodeId));
        // If the neighbor's route passes through this node, only the rest of it is useful.
        if let Some(own_position) = path.iter().rposition(|node| *node == own_id) {
            path.drain(..=own_position);
        }
        let mut visited = BTreeSet::from([target]);
        let is_valid =
            (1..=MAX_RELAYS).contains(&path.len()) && path.iter().all(|node| visited.insert(*node));
        is_valid.then_some((path.len(), neighbor.round_trip, path))
    });
    let mut paths: Vec<_> = paths.collect();
    paths.sort();
    let mut seen = BTreeSet::new();
    let paths = paths.into_iter().map(|(.., path)| path);
    paths.filter(|path| seen.insert(path.clone())).collect()
}

/// Delays the return from a relay to the direct link, so that an unstable link is not used.
#[derive(Default)]
pub struct HoldDown {
    /// The start of the current run of successful probes.
    healthy_since: Option<Instant>,
    recovered_at: Option<Instant>,
    flaps: u32,
    /// Whether the current failure was simulated, and therefore needs no delay.
    is_skipped: bool,
}

impl HoldDown {
    /// Records that traffic has moved from the direct link to a relay.
    pub fn record_failure(&mut self, now: Instant) {
        let is_flap = self.recovered_at.is_some_and(|at| now - at < FLAP_WINDOW);
        self.flaps = if is_flap { self.flaps + 1 } else { 0 };
        self.healthy_since = None;
        self.is_skipped = false;
    }

    /// Lets traffic return after the next successful probe, without counting toward a flap.
    pub fn skip(&mut self) {
        self.is_skipped = true;
    }

    /// Records that traffic has returned to the direct link.
    pub fn record_recovery(&mut self, now: Instant) {
        if !self.is_skipped {
            self.recovered_at = Some(now);
        }
    }

    /// Records a probe of the direct link, and returns whether traffic should return to it.
    pub fn record_probe(&mut self, succeeded: bool, now: Instant) -> bool {
        self.healthy_since = succeeded.then(|| self.healthy_since.unwrap_or(now));
        let required = MIN_HOLD_DOWN.saturating_mul(2u32.saturating_pow(self.flaps));
        self.healthy_since
            .is_some_and(|since| self.is_skipped || now - since >= required.min(MAX_HOLD_DOWN))
    }

    /// Returns whether the last probe of the direct link succeeded.
    pub fn is_healthy(&self) -> bool {
        self.healthy_since.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const NODES: u64 = 7;

    fn route(node: u64, relays: &[u64]) -> pb::PeerRoute {
        let relays = relays.to_vec();
        pb::PeerRoute { node, relays }
    }

    /// Returns the paths from node 1 to node 9, given each neighbor's round trip and route.
    fn paths(reports: &[(u64, u64, pb::PeerRoute)]) -> Vec<Vec<u64>> {
        let neighbors = reports.iter().map(|(node, ms, route)| Neighbor {
            node: NodeId(*node),
            round_trip: Duration::from_millis(*ms),
            routes: std::slice::from_ref(route),
        });
        let paths = relay_paths(NodeId(1), NodeId(9), &neighbors.collect::<Vec<_>>());
        let ids = |path: Vec<NodeId>| path.iter().map(|node| node.0).collect();
        paths.into_iter().map(ids).collect()
    }

    #[test]
    fn prefers_fewest_relays_then_nearest_relay() {
        let reports = [
            (2, 5, route(9, &[6])),
            (3, 80, route(9, &[])),
            (4, 40, route(9, &[])),
            (5, 1, route(8, &[])),
        ];
        assert_eq!(paths(&reports), [vec![4], vec![3], vec![2, 6]]);
    }

    #[test]
    fn ignores_loops_and_overlong_paths() {
        for relays in [&[1][..], &[9], &[2], &[3, 3], &[3, 4, 5, 6, 7]] {
            assert!(paths(&[(2, 5, route(9, relays))]).is_empty(), "{relays:?}");
        }
        let reports = [(2, 5, route(9, &[1, 3])), (3, 5, route(9, &[]))];
        assert_eq!(paths(&reports), [vec![3]]);
    }

    #[test]
    fn hold_down_restarts_after_failed_probe_and_grows_with_flaps() {
        let second = Duration::from_secs(1);
        let (mut hold_down, mut now) = (HoldDown::default(), Instant::now());
        let mut seconds_to_recover = |stable_for: Duration| {
            now += stable_for;
            hold_down.record_failure(now);
            assert!(!hold_down.record_probe(true, now));
            now += 9 * second;
            assert!(!hold_down.record_probe(false, now));
            let start = now;
            while !hold_down.record_probe(true, now) {
                now += second;
            }
            hold_down.record_recovery(now);
            (now - start).as_secs()
        };
        let flapping = [second; 7].map(&mut seconds_to_recover);
        assert_eq!(flapping, [10, 20, 40, 80, 160, 160, 160]);
        assert_eq!(seconds_to_recover(FLAP_WINDOW), 10);
    }

    #[test]
    fn skipped_hold_down_applies_to_one_failure_and_is_no_flap() {
        let (mut hold_down, now) = (HoldDown::default(), Instant::now());
        hold_down.record_failure(now);
        hold_down.skip();
        assert!(!hold_down.record_probe(false, now));
        assert!(hold_down.record_probe(true, now));
        hold_down.record_recovery(now);
        hold_down.record_failure(now);
        assert!(!hold_down.record_probe(true, now));
        assert!(hold_down.record_probe(true, now + MIN_HOLD_DOWN));
    }

    type Links = BTreeSet<(u64, u64)>;
    type Routes = BTreeMap<(u64, u64), Vec<u64>>;

    fn pairs() -> impl Iterator<Item = (u64, u64)> {
        let all = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to)
    }

    fn works(links: &Links, (from, to): (u64, u64), relays: &[u64]) -> bool {
        let hops = [&[from], relays, &[to]].concat();
        hops.windows(2).all(|hop| links.contains(&(hop[0], hop[1])))
    }

    /// Runs one round in which each node replaces its failed routes, based on the reports of the
    /// previous round.
    fn reroute(links: &Links, routes: &Routes) -> Routes {
        let report = |node: u64| {
            let own = routes.iter().filter(|((from, _), _)| *from == node);
            own.map(|((_, to), relays)| route(*to, relays)).collect()
        };
        let reports: Vec<Vec<_>> = (0..NODES).map(report).collect();
        let choose = |(from, to): (u64, u64)| {
            let neighbors = (0..NODES).filter(|node| links.contains(&(from, *node)));
            let neighbors = neighbors.map(|node| Neighbor {
                node: NodeId(node),
                round_trip: Duration::ZERO,
                routes: &reports[node as usize],
            });
            let relayed = relay_paths(NodeId(from), NodeId(to), &neighbors.collect::<Vec<_>>());
            let ids = |path: Vec<NodeId>| path.iter().map(|node| node.0).collect();
            let current = routes.get(&(from, to)).cloned().into_iter();
            let mut candidates = current.chain([vec![]]).chain(relayed.into_iter().map(ids));
            let chosen = candidates.find(|relays| works(links, (from, to), relays))?;
            Some(((from, to), chosen))
        };
        pairs().filter_map(choose).collect()
    }

    proptest! {
        /// Links are directed, which covers one-way loss. Each topology starts with the stale routes
        /// of the previous one.
        #[test]
        fn routes_converge_on_every_connected_pair(
            topologies in prop::collection::vec(
                prop::collection::btree_set((0..NODES, 0..NODES), 0..30),
                1..4,
            ),
        ) {
            let mut routes = Routes::new();
            for links in topologies {
                let mut connected = links.clone();
                for via in 0..NODES {
                    for (from, to) in pairs() {
                        if connected.contains(&(from, via)) && connected.contains(&(via, to)) {
                            connected.insert((from, to));
                        }
                    }
                }
                connected.retain(|(from, to)| from != to);
                for _ in 0..NODES {
                    routes = reroute(&links, &routes);
                }
                prop_assert_eq!(routes.keys().copied().collect::<Links>(), connected);
                prop_assert_eq!(&reroute(&links, &routes), &routes);
            }
        }
    }
}
