//! Fetches the ranges of a blob concurrently from several holders.
//!
//! The nearest holder gets as many ranges as its link's window allows, and further holders get the
//! overflow. A holder that fails a request gets no further ones. If a request is late while another
//! holder keeps up, its missing bytes are requested again and its holder is avoided for a while.
//!
//! Invariant: a late request keeps running until its range is complete, so that two slow holders
//! cannot take a range from each other forever.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use futures_util::stream::FuturesUnordered;
use tokio::time::Instant;

use crate::blobs::ByteStream;
use crate::model::topology::NodeId;
use crate::registry::engine::pacer::{Flow, OpenFlow, Ticket};
use crate::registry::engine::schedule::Schedule;
use crate::registry::error::Error;
use crate::registry::pull::download::Download;
use crate::util::locks::Locked;

pub(super) const MAX_CONCURRENT_HOLDERS: usize = 3;
const MAX_URGENT_REQUESTS: usize = 8;
/// How often the fetch checks for space in the windows, for late requests and for a new reader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Below this round-trip time, the first request runs alone for up to `POLL_INTERVAL`. The data of
/// other requests would arrive at the same time, and its writes would delay a client's first byte.
const HEAD_START_ROUND_TRIP: Duration = Duration::from_millis(10);
/// A request's progress is judged once per period, which is this plus four round trips.
const MIN_PROGRESS_PERIOD: Duration = Duration::from_millis(500);
/// A request is late if it needs more than this many further periods at its current rate.
const MAX_REMAINING_PERIODS: u64 = 3;
/// A request may get no data for this many periods while its link serves other fetches.
const QUEUED_PERIODS: u32 = 6;
/// A request without data for this many periods is repeated even if all links are behind.
const STUCK_PERIODS: u32 = 10;
/// How long a holder gets no new ranges after one was taken from it.
const AVOID_DURATION: Duration = Duration::from_secs(5);

/// The ID of a request, and whether it delivered its whole range.
type Outcome = (u64, Result<bool, Error>);

struct Holder {
    node: NodeId,
    flow: OpenFlow,
    avoided_until: Instant,
    has_failed: bool,
}

struct Request {
    node: NodeId,
    range: Range<u64>,
    is_urgent: bool,
    started_at: Instant,
    received: Arc<AtomicU64>,
    /// The start of the current progress period, and `received` at that time.
    period_start: (Instant, u64),
    /// The bytes that the link had delivered for other fetches at that time.
    others_before: Option<u64>,
    is_late: bool,
    /// The number of consecutive periods without data.
    idle_periods: u32,
    /// Whether the range is also offered to other holders.
    is_reassigned: bool,
    abort: AbortHandle,
}

impl Request {
    /// Updates `is_late` if the current period has ended.
    fn judge(&mut self, period: Duration, others: u64) {
        let others_before = *self.others_before.get_or_insert(others);
        let (since, before) = self.period_start;
        if since.elapsed() >= period {
            let received = self.received.load(Ordering::Relaxed);
            let remaining = self.range.end - self.range.start - received;
            // Sharing a link is no reason to transfer a range twice.
            let shared = if self.idle_periods < QUEUED_PERIODS {
                others - others_before
            } else {
                0
            };
            self.others_before = Some(others);
            self.is_late = remaining > (received - before + shared) * MAX_REMAINING_PERIODS;
            self.idle_periods = if received == before {
                self.idle_periods + 1
            } else {
                0
            };
            self.period_start = (Instant::now(), received);
        }
    }
}

/// Dropping a request cancels it.
impl Drop for Request {
    fn drop(&mut self) {
        self.abort.abort();
    }
}

struct ParallelFetch {
    download: Arc<Download>,
    /// Nearest first.
    holders: Vec<Holder>,
    requests: BTreeMap<u64, Request>,
    next_id: u64,
    running: FuturesUnordered<BoxFuture<'static, Outcome>>,
    /// The bytes that the rate limit has granted to a background fetch, and that it has not used.
    credit: u64,
    /// The wait for more credit, if there is one.
    throttling: FuturesUnordered<BoxFuture<'static, u64>>,
}

/// Fetches from `holders`, nearest first, until the blob is complete or all of them have failed.
pub(super) async fn read_in_parallel(
    download: Arc<Download>,
    holders: Vec<NodeId>,
) -> Result<(), Error> {
    let mut wanted = download.fetch.wanted.subscribe();
    let mut fetch = ParallelFetch::new(download, holders);
    while !fetch.holders.is_empty() && !fetch.download.is_complete() {
        fetch.reassign_late_requests();
        fetch.start_requests();
        tokio::select! {
            Some((id, result)) = fetch.running.next() => fetch.end_request(id, result?),
            Some(bytes) = fetch.throttling.next() => fetch.credit += bytes,
            Ok(()) = wanted.changed() => {}
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
        drop_failed_holders(&mut fetch.holders, &mut fetch.requests);
    }
    Ok(())
}

/// Drops each failed holder once none of its requests is on time. One broken connection must not
/// cancel the others, because rounds that deliver nothing end the fetch.
fn drop_failed_holders(holders: &mut Vec<Holder>, requests: &mut BTreeMap<u64, Request>) {
    holders.retain(|holder| {
        let is_on_time = |request: &Request| request.node == holder.node && !request.is_late;
        let is_kept = !holder.has_failed || requests.values().any(is_on_time);
        if !is_kept {
            requests.retain(|_, request| request.node != holder.node);
        }
        is_kept
    });
}

impl ParallelFetch {
    fn new(download: Arc<Download>, nodes: Vec<NodeId>) -> ParallelFetch {
        let fetcher = &download.fetcher;
        let holders = nodes.into_iter().map(|node| {
            let round_trip = fetcher.node.peers.min_round_trip(node).unwrap_or_default();
            Holder {
                node,
                flow: fetcher.pacers.get(node).open(round_trip, None),
                avoided_until: Instant::now(),
                has_failed: false,
            }
        });
        let holders = holders.collect();
        ParallelFetch {
            download,
            holders,
            requests: BTreeMap::new(),
            next_id: 0,
            running: FuturesUnordered::new(),
            credit: 0,
            throttling: FuturesUnordered::new(),
        }
    }

    fn end_request(&mut self, id: u64, is_delivered: bool) {
        // A canceled request has already been removed.
        let Some(node) = self.requests.remove(&id).map(|request| request.node) else {
            return;
        };
        let is_usable = |holder: &Holder| holder.node == node && !holder.has_failed;
        if !is_delivered && let Some(index) = self.holders.iter().position(is_usable) {
            self.holders[index].has_failed = true;
            let has_other = self.holders.iter().any(|holder| !holder.has_failed);
            if has_other {
                self.download.log_failover(Some(node));
            }
            if has_other && self.download.senders().contains(&node) {
                self.download.fetcher.count_fetch("next_holder");
            }
        }
    }

    fn is_healthy(&self, holder: &Holder) -> bool {
        let peers = &self.download.fetcher.node.peers;
        let is_avoided = holder.has_failed || holder.avoided_until > Instant::now();
        !is_avoided && peers.is_responsive(holder.node)
    }

    /// Offers the ranges of late requests to other holders, if one of them is on time.
    fn reassign_late_requests(&mut self) {
        let download = self.download.clone();
        let arrived = download.fetch.written.borrow().clone();
        self.requests.retain(|_, request| {
            !request.is_reassigned || arrived.first_gap(request.range.clone()).is_some()
        });
        for request in self.requests.values_mut() {
            let round_trip = download.fetcher.node.peers.round_trip(request.node);
            if let Some(holder) = self
                .holders
                .iter()
                .find(|holder| holder.node == request.node)
            {
                request.judge(
                    MIN_PROGRESS_PERIOD + round_trip.unwrap_or_default() * 4,
                    holder.flow.0.confirmed_for_others(),
                );
            }
        }
        let is_on_time = |holder: &Holder| {
            let is_late = |request: &Request| request.node == holder.node && request.is_late;
            self.is_healthy(holder) && !self.requests.values().any(is_late)
        };
        let on_time = || self.holders.iter().filter(|holder| is_on_time(holder));
        if on_time().next().is_none() {
            return;
        }
        // If the other links are behind too, this node's own link is the bottleneck.
        let has_capacity = on_time().any(|holder| holder.flow.0.is_keeping_up());
        let now = Instant::now();
        for holder in &mut self.holders {
            for request in self.requests.values_mut() {
                let is_stuck = || {
                    request.idle_periods >= STUCK_PERIODS
                        || !download.fetcher.node.peers.is_responsive(request.node)
                };
                if request.node == holder.node
                    && request.is_late
                    && !request.is_reassigned
                    && (has_capacity || is_stuck())
                {
                    request.is_reassigned = true;
                    if holder.avoided_until <= now {
                        download.fetcher.count_fetch("next_holder");
                        download.log_failover(Some(holder.node));
                    }
                    holder.avoided_until = now + AVOID_DURATION;
                }
            }
        }
    }

    /// Returns the holders that get new ranges: the healthy ones, unless there are none.
    fn active_holders(&self) -> Vec<(NodeId, Flow)> {
        let has_healthy = self.holders.iter().any(|holder| self.is_healthy(holder));
        let holders = self.holders.iter().filter(|holder| !holder.has_failed);
        let active = holders.filter(|holder| !has_healthy || self.is_healthy(holder));
        let active = active.take(MAX_CONCURRENT_HOLDERS);
        active
            .map(|holder| (holder.node, holder.flow.0.clone()))
            .collect()
    }

    fn schedule(&self) -> Schedule {
        let fetch = &self.download.fetch;
        let arrived = fetch.written.borrow().clone();
        let mut schedule = Schedule::new(fetch.size, arrived, fetch.wanted_ranges());
        let delta_start = self.download.delta_start.load(Ordering::Relaxed);
        if delta_start < fetch.size {
            schedule.claim(delta_start..fetch.size, false);
        }
        for request in self.requests.values() {
            if !request.is_reassigned {
                schedule.claim(request.range.clone(), request.is_urgent);
            }
        }
        schedule
    }

    fn urgent_requests(&self) -> usize {
        let is_urgent = |request: &&Request| request.is_urgent && !request.is_reassigned;
        self.requests.values().filter(is_urgent).count()
    }

    /// Returns whether the first request of this round is running, and has only just started.
    fn is_in_head_start(&self) -> bool {
        let first = self.requests.get(&0);
        first.is_some_and(|request| request.started_at.elapsed() < POLL_INTERVAL)
    }

    /// Starts all requests that the windows and the rate limit allow.
    fn start_requests(&mut self) {
        let (download, holders) = (self.download.clone(), self.active_holders());
        let Some((nearest, nearest_flow)) = holders.first() else {
            return;
        };
        let is_background = download.fetch.is_background();
        for holder in &self.holders {
            holder.flow.0.set_background(is_background);
        }
        let mut schedule = self.schedule();
        while self.urgent_requests() < MAX_URGENT_REQUESTS
            && let Some(range) = schedule.next_urgent()
            && let Some(ticket) = nearest_flow.try_force(range.end - range.start)
        {
            schedule.claim(self.start(*nearest, range.start, ticket, true), true);
        }
        let peers = &download.fetcher.node.peers;
        let round_trip = |node: NodeId| peers.round_trip(node).unwrap_or_default();
        let is_nearby = round_trip(*nearest) < HEAD_START_ROUND_TRIP;
        for (node, flow) in &holders {
            // A farther holder would only delay the bytes that the nearest one delivers this soon.
            let detour = round_trip(*node).saturating_sub(round_trip(*nearest));
            let reserved = nearest_flow.bytes_in(detour * 2);
            while schedule.unclaimed() > reserved
                && let Some(gap) = schedule.next_bulk()
            {
                if is_nearby && self.is_in_head_start() {
                    return;
                }
                let mut len = gap.end - gap.start;
                if is_background {
                    len = len.min(flow.range_len());
                    if self.credit < len {
                        self.request_credit(*node, len - self.credit);
                        return;
                    }
                }
                let Some(ticket) = flow.try_reserve(len) else {
                    break;
                };
                self.credit = self.credit.saturating_sub(ticket.bytes());
                schedule.claim(self.start(*node, gap.start, ticket, false), false);
            }
        }
    }

    /// Throttles before a request, because a delayed response would shrink the link's window.
    fn request_credit(&mut self, from: NodeId, bytes: u64) {
        if self.throttling.is_empty() {
            let fetcher = self.download.fetcher.clone();
            self.throttling.push(Box::pin(async move {
                fetcher.throttle(from, bytes).await;
                bytes
            }));
        }
    }

    /// Requests the bytes of `ticket` at `offset`, and returns their range.
    fn start(&mut self, node: NodeId, offset: u64, ticket: Ticket, is_urgent: bool) -> Range<u64> {
        let (id, range) = (self.next_id, offset..offset + ticket.bytes());
        self.next_id += 1;
        let (abort, registration) = AbortHandle::new_pair();
        let request = Request {
            node,
            range: range.clone(),
            is_urgent,
            started_at: Instant::now(),
            received: Arc::default(),
            period_start: (Instant::now(), 0),
            is_late: false,
            idle_periods: 0,
            others_before: None,
            is_reassigned: false,
            abort,
        };
        let (download, received) = (self.download.clone(), request.received.clone());
        let read = read_range(download, node, range.clone(), ticket, received);
        self.running.push(Box::pin(async move {
            let result = Abortable::new(read, registration).await;
            (id, result.unwrap_or(Ok(false)))
        }));
        self.requests.insert(id, request);
        range
    }
}

/// Fetches one range, and returns whether all of it has arrived.
async fn read_range(
    download: Arc<Download>,
    node: NodeId,
    range: Range<u64>,
    ticket: Ticket,
    received: Arc<AtomicU64>,
) -> Result<bool, Error> {
    let Some(bytes) = download.open(node, range.clone()).await else {
        return Ok(false);
    };
    // The ticket is held until the data is written, so that a slow disk limits further requests.
    let ticket = Arc::new(Mutex::new(ticket));
    let bytes = confirming(bytes, ticket.clone(), received);
    download.write(range, bytes).await
}

/// Reports the progress of `bytes` to `ticket` and `received`.
fn confirming(
    bytes: ByteStream,
    ticket: Arc<Mutex<Ticket>>,
    received: Arc<AtomicU64>,
) -> ByteStream {
    Box::pin(bytes.inspect(move |chunk| {
        let len = chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        let total = received.fetch_add(len, Ordering::Relaxed) + len;
        ticket.locked().confirm(total);
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::engine::pacer::Pacers;

    const FAILED: NodeId = NodeId(2);
    const WORKING: NodeId = NodeId(3);

    fn holder(node: NodeId) -> Holder {
        Holder {
            node,
            flow: Pacers::new(1 << 20).get(node).open(Duration::ZERO, None),
            avoided_until: Instant::now(),
            has_failed: node == FAILED,
        }
    }

    fn request(node: NodeId, is_late: bool) -> Request {
        Request {
            node,
            range: 0..1,
            is_urgent: false,
            started_at: Instant::now(),
            received: Arc::default(),
            period_start: (Instant::now(), 0),
            is_late,
            idle_periods: 0,
            others_before: None,
            is_reassigned: false,
            abort: AbortHandle::new_pair().0,
        }
    }

    #[test]
    fn requests_of_failed_holder_continue_while_one_is_on_time() {
        let mut holders = vec![holder(FAILED), holder(WORKING)];
        let mut requests: BTreeMap<u64, Request> = BTreeMap::from([
            (0, request(FAILED, false)),
            (1, request(FAILED, true)),
            (2, request(WORKING, false)),
        ]);
        let late = requests[&1].abort.clone();
        drop_failed_holders(&mut holders, &mut requests);
        assert_eq!((holders.len(), requests.len()), (2, 3));
        assert!(!late.is_aborted());

        requests.remove(&0);
        drop_failed_holders(&mut holders, &mut requests);
        assert_eq!((holders.len(), requests.len()), (1, 1));
        assert!(late.is_aborted());

        requests.clear();
        drop_failed_holders(&mut holders, &mut requests);
        assert_eq!(holders[0].node, WORKING);
    }

    #[test]
    fn request_is_late_only_if_its_link_is_slow_or_it_is_stuck() {
        for (others_per_period, periods_on_time) in [(0, 0), (1000, 0), (450_000, QUEUED_PERIODS)] {
            let mut request = request(NodeId(1), false);
            (request.range, request.others_before) = (0..270_000, Some(0));
            let on_time = (1..20).take_while(|period| {
                request.judge(Duration::ZERO, period * others_per_period);
                !request.is_late
            });
            assert_eq!(on_time.count(), periods_on_time as usize);
        }
    }
}
