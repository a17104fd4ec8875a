//! Paces all transfers to one peer by the bytes that the peer has confirmed.
//!
//! Bytes that a socket has accepted prove nothing, because buffers and TCP relays absorb many
//! megabytes. Two limits apply to the link as a whole:
//!
//! - The *window* limits the bytes that are sent but not confirmed. It is the amount that the link
//!   delivers within a target delay, so Raft messages never wait behind a long queue (A13).
//! - The *lead* limits the bytes that clients have uploaded but the peer has not confirmed,
//!   including those of completed uploads, so little remains to be sent when a manifest arrives.
//!
//! Invariant: a flow with no unconfirmed bytes may always send, so it never waits for another flow.

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::blobs::Progress;

/// The target delay of a confirmation is this plus two round trips.
const TARGET_QUEUE_DELAY: Duration = Duration::from_millis(200);
const INITIAL_WINDOW_BYTES: u64 = 512 << 10;
/// The largest factor by which the window exceeds the bytes that were delivered in one sample.
const MAX_WINDOW_GAIN: f64 = 8.0;
/// Up to this size, the window may fill `MAX_QUEUE_DELAY`. Otherwise delays that other traffic
/// causes would shrink it to nothing.
const SMALL_WINDOW_BYTES: u64 = 256 << 10;
const MAX_QUEUE_DELAY: Duration = Duration::from_secs(1);
/// The smallest share of the window that a flow gets.
const MIN_CHUNK_BYTES: u64 = 8 << 10;
/// The window shrinks to the best sample of at least this period, so one late confirmation has no
/// effect.
const SAMPLE_PERIOD: Duration = Duration::from_millis(500);
/// The link is saturated if two sample periods in a row end with a late confirmation this quickly.
const SATURATION_PERIOD: Duration = Duration::from_secs(3);
/// How long a saturated link counts as slow. After that, it is tried again.
const SLOW_LINK_MEMORY: Duration = Duration::from_secs(60);
/// Links that carry more than half of this rate, in bytes per second, count as equally fast.
const FAST_LINK_RATE: f64 = 64e6;
/// The lead in windows, which is two to five seconds of traffic.
const LEAD_WINDOWS: u64 = 8;
const MIN_LEAD_BYTES: u64 = 1 << 20;
/// The lead beyond one window when an idle link becomes busy. The link may have slowed down since
/// it was measured, so the rest of the lead is granted as bytes are confirmed.
const INITIAL_LEAD_BYTES: u64 = 4 << 20;
/// Another flow's backlog counts for at most the lead divided by this, so that one large transfer
/// that is catching up does not block all uploads.
const MAX_BACKLOG_SHARE_DIVISOR: u64 = 4;

/// The pacer of the link to one peer. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Pacer {
    link: watch::Sender<Link>,
}

struct Link {
    window: u64,
    target_delay: Duration,
    /// The largest window that a sample has justified since `period_start`.
    best_sample: u64,
    period_start: Option<Instant>,
    saturated_at: Option<Instant>,
    /// The bytes that all flows have had confirmed since the link was last idle.
    confirmed: u64,
    /// When the most recently sent of the confirmed chunks was sent.
    delivered_until: Option<Instant>,
    flows: HashMap<u64, FlowState>,
    next_flow_id: u64,
}

#[derive(Default)]
struct FlowState {
    /// The length of the upload that is being sent. `None` for a stored blob, which is no backlog.
    upload: Option<watch::Receiver<Progress>>,
    sent: u64,
    confirmed: u64,
    unconfirmed: VecDeque<Chunk>,
    activity: Activity,
}

/// A chunk that has been sent.
struct Chunk {
    /// The flow's offset after the chunk.
    end: u64,
    sent_at: Instant,
    /// `Link::confirmed` at `sent_at`.
    link_confirmed: u64,
}

/// The times from which a flow's progress is judged.
#[derive(Clone, Copy, Default)]
pub(super) struct Activity {
    /// Since when sent bytes have been waiting without any confirmation. `None` if there are none.
    pub waiting_since: Option<Instant>,
    pub confirmed_at: Option<Instant>,
}

impl FlowState {
    fn in_flight(&self) -> u64 {
        self.sent - self.confirmed
    }

    /// Returns the bytes that the client has uploaded and the peer has not confirmed.
    fn backlog(&self) -> u64 {
        match self.upload.as_ref().map(|upload| *upload.borrow()) {
            Some(Progress::Growing { len } | Progress::Done { len }) => {
                len.saturating_sub(self.confirmed)
            }
            Some(Progress::Failed) | None => 0,
        }
    }
}

impl Default for Link {
    fn default() -> Link {
        Link {
            window: INITIAL_WINDOW_BYTES,
            target_delay: TARGET_QUEUE_DELAY,
            best_sample: INITIAL_WINDOW_BYTES,
            period_start: None,
            saturated_at: None,
            confirmed: 0,
            delivered_until: None,
            flows: HashMap::new(),
            next_flow_id: 0,
        }
    }
}

impl Link {
    fn other_flows(&self, id: u64) -> impl Iterator<Item = &FlowState> {
        let others = self.flows.iter().filter(move |(other, _)| **other != id);
        others.map(|(_, flow)| flow)
    }

    /// Returns whether bytes that were sent much later than a flow's have been confirmed. The flow
    /// then waits for its receiver, and its bytes no longer occupy the link.
    fn is_overtaken(&self, flow: &FlowState) -> bool {
        let since = flow.activity.waiting_since;
        since.is_some_and(|since| Some(since + MAX_QUEUE_DELAY) < self.delivered_until)
    }

    /// Returns how many bytes a flow may send now: up to the part of the window that other flows
    /// leave unused. A flow below its equal share may overdraw the window by a quarter, which makes
    /// the others back off. Returns `None` if the flow is closed.
    fn allowance(&self, id: u64) -> Option<u64> {
        let own = self.flows.get(&id)?.in_flight();
        let others = self.other_flows(id).filter(|flow| !self.is_overtaken(flow));
        let others = others.map(FlowState::in_flight);
        let (busy, used) = others.fold((1, 0), |(busy, used), bytes| {
            (busy + u64::from(bytes > 0), used + bytes)
        });
        let overdraft = (self.window + self.window / 4).saturating_sub(used);
        let share = (self.window / busy).min(overdraft);
        let limit = share.max(self.window.saturating_sub(used));
        Some(limit.max(MIN_CHUNK_BYTES).saturating_sub(own))
    }

    /// Returns whether the backlog is small enough for a flow's client to upload more.
    fn is_within_lead(&self, id: u64) -> bool {
        let Some(own) = self.flows.get(&id) else {
            return true;
        };
        let proven = self.window + INITIAL_LEAD_BYTES + self.confirmed;
        let lead = (self.window * LEAD_WINDOWS).clamp(MIN_LEAD_BYTES, proven);
        let share = |flow: &FlowState| flow.backlog().min(lead / MAX_BACKLOG_SHARE_DIVISOR);
        own.backlog() + self.other_flows(id).map(share).sum::<u64>() <= lead
    }

    fn confirm(&mut self, id: u64, offset: u64) {
        let Some(flow) = self.flows.get_mut(&id) else {
            return;
        };
        let offset = offset.min(flow.sent);
        if offset <= flow.confirmed {
            return;
        }
        let now = Instant::now();
        self.confirmed += offset - flow.confirmed;
        flow.confirmed = offset;
        flow.activity = Activity {
            waiting_since: (offset < flow.sent).then_some(now),
            confirmed_at: Some(now),
        };
        let complete = flow
            .unconfirmed
            .partition_point(|chunk| chunk.end <= offset);
        let latest = flow.unconfirmed.drain(..complete).next_back();
        if let Some(chunk) = latest {
            self.delivered_until = self.delivered_until.max(Some(chunk.sent_at));
            self.resize_window(self.confirmed - chunk.link_confirmed, now - chunk.sent_at);
        }
    }

    /// Records that the link delivered `bytes` during the `delay` from sending a chunk to its
    /// confirmation. Only late confirmations shrink the window: a timely one with few bytes shows
    /// that clients are slow, not that the link is.
    fn resize_window(&mut self, bytes: u64, delay: Duration) {
        let delivered_in = |time: Duration| {
            (bytes as f64 * time.div_duration_f64(delay).min(MAX_WINDOW_GAIN)) as u64
        };
        let small_window = delivered_in(MAX_QUEUE_DELAY).min(SMALL_WINDOW_BYTES);
        let sample = delivered_in(self.target_delay).max(small_window);
        self.best_sample = self.best_sample.max(sample);
        self.window = self.window.max(sample);
        let period = self.period_start.map(|start| start.elapsed());
        if delay > self.target_delay && period.is_none_or(|period| period >= SAMPLE_PERIOD) {
            self.window = std::mem::take(&mut self.best_sample);
            self.period_start = Some(Instant::now());
            if period.is_some_and(|period| period < SATURATION_PERIOD) {
                self.saturated_at = self.period_start;
            }
        }
    }
}

impl Pacer {
    /// Registers a transfer. `round_trip` is the link's round-trip time without queuing, and
    /// `upload` reports the length of the upload that the transfer follows.
    pub fn open(
        &self,
        round_trip: Duration,
        upload: Option<watch::Receiver<Progress>>,
    ) -> OpenFlow {
        let mut id = 0;
        self.link.send_modify(|link| {
            if link.flows.is_empty() {
                link.confirmed = 0;
            }
            link.target_delay = TARGET_QUEUE_DELAY + round_trip * 2;
            id = link.next_flow_id;
            link.next_flow_id += 1;
            let flow = FlowState {
                upload,
                ..FlowState::default()
            };
            link.flows.insert(id, flow);
        });
        let link = self.link.clone();
        OpenFlow(Flow { link, id })
    }

    /// Returns whether any flow is open.
    pub fn is_busy(&self) -> bool {
        !self.link.borrow().flows.is_empty()
    }

    /// Ranks the link by its recent throughput: 0 unless it is known to be slow, and one more for
    /// each halving of its rate.
    pub fn slowness(&self) -> u32 {
        let link = self.link.borrow();
        match link.saturated_at {
            Some(at) if at.elapsed() < SLOW_LINK_MEMORY => {
                let rate = link.window as f64 / link.target_delay.as_secs_f64();
                (FAST_LINK_RATE / rate).log2() as u32
            }
            _ => 0,
        }
    }
}

/// One transfer's use of a link. Cheap to clone.
#[derive(Clone)]
pub(super) struct Flow {
    link: watch::Sender<Link>,
    id: u64,
}

/// Owns a flow. Dropping it closes the flow, which releases its window and its backlog.
pub(super) struct OpenFlow(pub Flow);

impl Drop for OpenFlow {
    fn drop(&mut self) {
        let Flow { link, id } = &self.0;
        link.send_modify(|link| drop(link.flows.remove(id)));
    }
}

impl Flow {
    /// Waits for space in the window, and records up to `len` bytes as sent. Returns their number,
    /// or `None` if the flow is closed.
    pub async fn reserve(&self, len: usize) -> Option<usize> {
        let min_len = MIN_CHUNK_BYTES.min(len as u64);
        let is_ready = |link: &Link| link.allowance(self.id).is_none_or(|bytes| bytes >= min_len);
        let mut changes = self.link.subscribe();
        let allowance = changes.wait_for(is_ready).await.ok()?.allowance(self.id)?;
        let len = allowance.min(len as u64);
        // Sending makes no room for anyone, so no waiter needs to wake up.
        self.link.send_if_modified(|link| {
            if let Some(flow) = link.flows.get_mut(&self.id) {
                let sent_at = Instant::now();
                flow.sent += len;
                flow.activity.waiting_since.get_or_insert(sent_at);
                flow.unconfirmed.push_back(Chunk {
                    end: flow.sent,
                    sent_at,
                    link_confirmed: link.confirmed,
                });
            }
            false
        });
        usize::try_from(len).ok()
    }

    /// Records that the peer has received the bytes before `offset`.
    pub fn confirm(&self, offset: u64) {
        self.link.send_modify(|link| link.confirm(self.id, offset));
    }

    /// Waits until the link's backlog allows this flow's client to upload more, or the flow closes.
    pub async fn wait_until_within_lead(&self) {
        let mut changes = self.link.subscribe();
        let _ = changes.wait_for(|link| link.is_within_lead(self.id)).await;
    }

    /// Returns `None` if the flow is closed.
    pub fn activity(&self) -> Option<Activity> {
        let link = self.link.borrow();
        link.flows.get(&self.id).map(|flow| flow.activity)
    }
}
