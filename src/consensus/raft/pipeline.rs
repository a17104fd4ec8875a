//! Keeps several appends to one follower in flight, and returns their responses in order.
//!
//! Each append is a call of its own, so it can overtake an earlier one, and the follower then
//! reports a conflict. openraft would conclude that the follower has lost the entries that it has
//! just acknowledged. The conflict of an overlapping append therefore only ends the stream. openraft
//! starts another after the last acknowledged entry, and its first append reveals a real conflict.
//!
//! openraft builds a request when it is polled for one, so the entries that arrive while the
//! pipeline is full form one batch.

use std::collections::VecDeque;
use std::future::ready;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesOrdered};
use futures_util::{Stream, StreamExt};
use openraft::errors::RPCError;
use openraft::raft::StreamAppendError;
use tokio::time::Instant;

use crate::consensus::raft::pacing::wait_to_call;
use crate::consensus::raft::types::{AppendOutcome, LogId, TypeConfig};

/// No append starts while this many bytes are unanswered. The slowest supported link transmits them
/// in a second, which is well within the deadline of the append that follows (A13).
pub const MAX_BYTES_AHEAD: usize = 128 << 10;

pub type Response = Result<AppendOutcome, RPCError<TypeConfig>>;

/// An append that is ready to be sent.
pub struct Append<'a> {
    /// The end of openraft's request, which its next request continues. The call may send less.
    pub requested: Option<LogId>,
    pub bytes: usize,
    /// Whether the next append must wait for the response to this one.
    pub is_blocking: bool,
    pub call: BoxFuture<'a, Response>,
}

impl Append<'_> {
    /// Returns an append that has its response without being sent.
    pub fn answered(requested: Option<LogId>, response: Response) -> Self {
        Append {
            requested,
            bytes: 0,
            is_blocking: true,
            call: Box::pin(ready(response)),
        }
    }
}

/// An append in flight.
struct Sent {
    requested: Option<LogId>,
    bytes: usize,
    is_blocking: bool,
    /// Whether an earlier append was in flight when this one was sent.
    is_overlapping: bool,
}

/// The appends of one of openraft's replication streams.
pub struct Pipeline<'a> {
    appends: BoxStream<'a, Append<'a>>,
    round_trip: Box<dyn Fn() -> Duration + Send + 'a>,
    sent: VecDeque<Sent>,
    /// The call of each element of `sent`.
    calls: FuturesOrdered<BoxFuture<'a, Response>>,
    last_sent_at: Instant,
    /// Set once nothing more is to be sent.
    is_closed: bool,
}

impl<'a> Pipeline<'a> {
    /// `round_trip` returns the link's current round-trip time.
    pub fn new(
        appends: impl Stream<Item = Append<'a>> + Send + 'a,
        round_trip: impl Fn() -> Duration + Send + 'a,
    ) -> Self {
        Pipeline {
            appends: Box::pin(appends),
            round_trip: Box::new(round_trip),
            sent: VecDeque::new(),
            calls: FuturesOrdered::new(),
            last_sent_at: Instant::now(),
            is_closed: false,
        }
    }

    /// Sends the appends, and returns their responses up to the first that is no full success.
    pub fn into_responses(self) -> BoxStream<'a, Response> {
        Box::pin(stream::unfold(self, |mut pipeline| async move {
            let response = pipeline.next_response().await?;
            Some((response, pipeline))
        }))
    }

    async fn next_response(&mut self) -> Option<Response> {
        loop {
            let has_capacity = self.has_capacity();
            let pause = wait_to_call((self.round_trip)(), self.sent.len(), self.last_sent_at);
            let appends = &mut self.appends;
            let next_append = async move {
                pause.await;
                appends.next().await
            };
            tokio::select! {
                biased;
                Some(response) = self.calls.next() => return self.complete(response),
                append = next_append, if has_capacity => match append {
                    Some(append) => self.send(append),
                    None => self.is_closed = true,
                },
                else => return None,
            }
        }
    }

    fn has_capacity(&self) -> bool {
        let bytes: usize = self.sent.iter().map(|sent| sent.bytes).sum();
        let is_blocked = self.sent.back().is_some_and(|sent| sent.is_blocking);
        !self.is_closed && !is_blocked && bytes < MAX_BYTES_AHEAD
    }

    fn send(&mut self, append: Append<'a>) {
        let is_overlapping = !self.sent.is_empty();
        self.sent.push_back(Sent {
            requested: append.requested,
            bytes: append.bytes,
            is_blocking: append.is_blocking,
            is_overlapping,
        });
        self.calls.push_back(append.call);
        self.last_sent_at = Instant::now();
    }

    /// Completes the oldest append. Returns its response, unless openraft must not see it.
    fn complete(&mut self, response: Response) -> Option<Response> {
        let sent = self.sent.pop_front()?;
        if !matches!(&response, Ok(Ok(matching)) if *matching == sent.requested) {
            // The later appends continue entries that the follower may lack.
            self.is_closed = true;
            self.sent.clear();
            self.calls = FuturesOrdered::new();
        }
        let is_conflict = matches!(response, Ok(Err(StreamAppendError::Conflict(_))));
        let may_have_overtaken = is_conflict && sent.is_overlapping;
        (!may_have_overtaken).then_some(response)
    }
}
