//! Sends the parts of an outgoing transfer, each in its own request.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered};
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use crate::blobs::ByteStream;
use crate::model::topology::NodeId;
use crate::net::peers::{CopyRange, PeerError};
use crate::registry::delta::outcome::Outcome;
use crate::registry::engine::paced_body::PacedBody;
use crate::registry::engine::pacer::{Flow, Ticket};
use crate::registry::push::parts::Part;
use crate::registry::push::replicator::Replicator;
use crate::registry::push::transfer::MAX_OUTAGE;

fn chunk_stream(chunks: &[Bytes]) -> ByteStream {
    let chunks: Vec<io::Result<Bytes>> = chunks.iter().cloned().map(Ok).collect();
    Box::pin(stream::iter(chunks))
}

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Returns whether to repeat a request that was first sent at `since`, after a pause. A receiver that
/// has confirmed data keeps it through an outage, and the transfer's own limits end a futile wait.
pub(super) async fn should_repeat(error: &PeerError, flow: &Flow, since: Instant) -> bool {
    let has_data = flow
        .activity()
        .is_some_and(|activity| activity.confirmed_at.is_some());
    let is_outage = matches!(error, PeerError::Unreachable(..) | PeerError::Unclear(..));
    let repeats = has_data && is_outage && since.elapsed() < MAX_OUTAGE;
    if repeats {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    repeats
}

/// Returns the target of a request for the bytes at `offset`.
fn copy_range<'a>(id: &'a str, offset: u64, flow: &Flow) -> CopyRange<'a> {
    let activity = flow.activity().unwrap_or_default();
    CopyRange {
        id,
        offset,
        exists: activity.confirmed_at.is_some(),
        base: None,
    }
}

impl Replicator {
    pub(super) fn metered_body(&self, to: NodeId, bytes: ByteStream) -> reqwest::Body {
        reqwest::Body::wrap_stream(match self.node.peers.address(to) {
            Some((region, _)) => self.node.count_sent(bytes, &region, "push"),
            None => bytes,
        })
    }

    /// Sends the parts in concurrent requests, as many as the link's pacer allows.
    pub(super) async fn send_parts(
        &self,
        to: NodeId,
        id: &str,
        mut parts: BoxStream<'static, io::Result<Part>>,
        delta: Option<&Outcome>,
        flow: &Flow,
    ) -> Result<(), String> {
        let mut requests = FuturesUnordered::<BoxFuture<'_, Result<(), String>>>::new();
        loop {
            tokio::select! {
                part = parts.next() => match part {
                    Some(Ok(part)) => requests.push(Box::pin(self.send_part(to, id, part, delta, flow))),
                    Some(Err(error)) => return Err(error.to_string()),
                    None => break,
                },
                Some(sent) = requests.next() => sent?,
            }
        }
        while let Some(sent) = requests.next().await {
            sent?;
        }
        Ok(())
    }

    /// Sends the frame of a part. If there is none, or it fails, sends the part's bytes.
    async fn send_part(
        &self,
        to: NodeId,
        id: &str,
        part: Part,
        delta: Option<&Outcome>,
        flow: &Flow,
    ) -> Result<(), String> {
        let (mut offset, chunks, _permit) = (part.offset, part.chunks, part.permit);
        let Some(((frame, base), delta)) = part.frame.zip(delta) else {
            return self
                .send_range(to, id, offset, &chunks, part.ticket, flow)
                .await;
        };
        let len: usize = chunks.iter().map(Bytes::len).sum();
        let (saved, base) = (len - frame.len(), Some(&base));
        let range = CopyRange {
            base,
            ..copy_range(id, offset, flow)
        };
        match self.send_frame(to, range, frame, part.ticket, flow).await {
            Ok(()) => {
                delta.save(saved);
                return Ok(());
            }
            Err(error) => delta.fail(&error),
        }
        flow.adjust_backlog(len as i64);
        let mut bytes = Bytes::from(chunks.concat());
        while !bytes.is_empty() {
            let ticket = flow.reserve(bytes.len() as u64).await;
            let ticket = ticket.ok_or("the transfer has ended")?;
            let chunk = [bytes.split_to(ticket.bytes() as usize)];
            self.send_range(to, id, offset, &chunk, ticket, flow)
                .await?;
            offset += chunk[0].len() as u64;
        }
        Ok(())
    }

    async fn send_frame(
        &self,
        to: NodeId,
        range: CopyRange<'_>,
        frame: Bytes,
        ticket: Ticket,
        flow: &Flow,
    ) -> Result<(), PeerError> {
        // The last byte stays unconfirmed, so a request that hangs is a stall, and the time for
        // decoding does not count as a delay of the link.
        let (last, paced) = (frame.len() as u64 - 1, PacedBody::default());
        let bytes = paced.stream(flow.clone(), chunk_stream(&[frame]), Some(ticket));
        let confirm = |received: u64| paced.confirm(received.min(last));
        let body = self.metered_body(to, bytes);
        self.node.peers.send_range(to, range, body, confirm).await
    }

    /// Sends one range. Repeats it once if its connection breaks, and during an outage.
    async fn send_range(
        &self,
        to: NodeId,
        id: &str,
        offset: u64,
        chunks: &[Bytes],
        mut ticket: Ticket,
        flow: &Flow,
    ) -> Result<(), String> {
        // The last byte is confirmed by the end of the response, so a request that hangs is a stall.
        let (last, mut may_retry) = (ticket.bytes().saturating_sub(1), true);
        let (peers, started_at) = (&self.node.peers, Instant::now());
        let traffic = peers.address(to).map(|(region, _)| {
            self.node
                .metrics
                .bytes_between(self.node.region(), &region, "push")
        });
        loop {
            let range = copy_range(id, offset, flow);
            let (body, mut counted) = (reqwest::Body::wrap_stream(chunk_stream(chunks)), 0);
            // A failed attempt may have sent nothing, so only confirmed bytes count as traffic.
            let mut count = |received: u64| {
                let bytes = received.saturating_sub(std::mem::replace(&mut counted, received));
                if let Some(counter) = &traffic {
                    counter.inc_by(bytes);
                }
            };
            let confirm = |received: u64| {
                count(received);
                ticket.confirm(received.min(last));
            };
            match peers.send_range(to, range, body, confirm).await {
                Ok(()) => {
                    count(ticket.bytes());
                    ticket.confirm(u64::MAX);
                    return Ok(());
                }
                Err(PeerError::Unclear(..)) if may_retry => may_retry = false,
                Err(error) if should_repeat(&error, flow, started_at).await => {}
                Err(error) => return Err(error.to_string()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::engine::pacer::Pacers;

    #[tokio::test(start_paused = true)]
    async fn request_is_repeated_only_for_a_receiver_with_data_and_a_limited_time() {
        let pacer = Pacers::new(1 << 20).get(NodeId(2));
        let (open, since) = (pacer.open(Duration::ZERO, None), Instant::now());
        let unreachable = PeerError::Unreachable(NodeId(2), String::new());
        assert!(!should_repeat(&unreachable, &open.0, since).await);
        open.0.force(100).confirm(50);
        assert!(should_repeat(&unreachable, &open.0, since).await);
        let refused = PeerError::Refused(NodeId(2), String::new());
        assert!(!should_repeat(&refused, &open.0, since).await);
        tokio::time::sleep(MAX_OUTAGE).await;
        assert!(!should_repeat(&unreachable, &open.0, since).await);
    }
}
