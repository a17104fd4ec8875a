//! Cuts the data of an outgoing transfer into parts, as fast as the link's window allows.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;

use crate::blobs::ByteStream;
use crate::model::oci::Digest;
use crate::registry::delta::encoder::Piece;
use crate::registry::engine::pacer::{Flow, Ticket};
use crate::registry::push::transfer::Transfer;

/// How long a short part waits for more data.
const FILL_TIMEOUT: Duration = Duration::from_millis(50);
/// The size of a part within a sequential body, whose progress is visible only between parts.
const MAX_SEQUENTIAL_PART_BYTES: u64 = 256 << 10;

pub(super) type Pieces = BoxStream<'static, io::Result<Piece>>;

/// Returns `bytes` as pieces without frames.
pub(super) fn plain(bytes: ByteStream) -> Pieces {
    Box::pin(bytes.map_ok(Piece::plain))
}

/// A range of a blob that may be sent now.
pub(super) struct Part {
    pub offset: u64,
    pub chunks: Vec<Bytes>,
    /// The delta to send in place of `chunks`, and its base.
    pub frame: Option<(Bytes, Digest)>,
    /// Limits the frames in flight.
    pub permit: Option<OwnedSemaphorePermit>,
    /// Covers `chunks`, or else the start of `frame`.
    pub ticket: Ticket,
}

struct Splitter {
    pieces: Pieces,
    has_ended: bool,
    pending: VecDeque<Bytes>,
    pending_len: u64,
    /// A piece with a frame, which follows the pending data.
    delta: Option<Piece>,
    /// The offset of the pending data. `None` before the first part.
    offset: Option<u64>,
    max_len: u64,
    flow: Flow,
    transfer: watch::Sender<Transfer>,
}

impl Splitter {
    async fn read(&mut self) -> io::Result<()> {
        match self.pieces.try_next().await? {
            Some(piece) if piece.frame.is_some() => self.delta = Some(piece),
            Some(piece) => {
                self.pending_len += piece.wire_len();
                self.pending.push_back(piece.bytes);
            }
            None => self.has_ended = true,
        }
        Ok(())
    }

    fn can_read(&self) -> bool {
        !self.has_ended && self.delta.is_none()
    }

    /// Returns `None` if the flow is closed.
    async fn frame_part(&mut self, piece: Piece) -> Option<Part> {
        let offset = self.offset.unwrap_or(0);
        self.offset = Some(offset + piece.bytes.len() as u64);
        Some(Part {
            offset,
            ticket: self.flow.reserve(piece.wire_len()).await?,
            chunks: vec![piece.bytes],
            frame: piece.frame.zip(piece.base),
            permit: piece.permit,
        })
    }

    async fn next_part(&mut self) -> io::Result<Option<Part>> {
        while self.can_read() && self.pending_len == 0 {
            self.read().await?;
        }
        let deadline = Instant::now() + FILL_TIMEOUT;
        while self.can_read() && self.pending_len < self.flow.range_len().min(self.max_len) {
            match tokio::time::timeout_at(deadline, self.read()).await {
                Ok(read) => read?,
                Err(_) => break,
            }
        }
        let closed = || io::Error::other("the transfer has ended");
        if let Some(piece) = self.delta.take_if(|_| self.pending_len == 0) {
            let part = self.frame_part(piece).await;
            return part.map(Some).ok_or_else(closed);
        }
        if self.pending_len == 0 && self.offset.is_some() {
            // After this flow has closed, `transfer` may describe another receiver.
            self.flow.activity().ok_or_else(closed)?;
            self.transfer.send_modify(Transfer::mark_all_sent);
            return Ok(None);
        }
        let ticket = self.flow.reserve(self.pending_len.min(self.max_len)).await;
        let ticket = ticket.ok_or_else(closed)?;
        let (offset, mut chunks) = (self.offset.unwrap_or(0), Vec::new());
        let mut missing = ticket.bytes() as usize;
        while missing > 0
            && let Some(mut chunk) = self.pending.pop_front()
        {
            if chunk.len() > missing {
                self.pending.push_front(chunk.split_off(missing));
            }
            missing -= chunk.len();
            chunks.push(chunk);
        }
        self.pending_len -= ticket.bytes();
        self.offset = Some(offset + ticket.bytes());
        Ok(Some(Part {
            offset,
            chunks,
            frame: None,
            permit: None,
            ticket,
        }))
    }
}

/// Returns each piece with a frame as one part, and the others in parts of up to `max_len`. Records
/// in `transfer` when they end. An empty blob has one empty part.
pub(super) fn split(
    pieces: Pieces,
    max_len: u64,
    flow: Flow,
    transfer: watch::Sender<Transfer>,
) -> BoxStream<'static, io::Result<Part>> {
    let splitter = Splitter {
        pieces,
        delta: None,
        has_ended: false,
        pending: VecDeque::new(),
        pending_len: 0,
        offset: None,
        max_len,
        flow,
        transfer,
    };
    Box::pin(stream::try_unfold(splitter, |mut splitter| async move {
        let part = splitter.next_part().await?;
        Ok::<_, io::Error>(part.map(|part| (part, splitter)))
    }))
}

/// Returns `bytes` as one body, for a receiver that confirms nothing. A part counts as confirmed
/// when the next one is requested.
pub(super) fn sequential(
    bytes: ByteStream,
    flow: Flow,
    transfer: watch::Sender<Transfer>,
) -> ByteStream {
    let parts = split(plain(bytes), MAX_SEQUENTIAL_PART_BYTES, flow, transfer);
    let start = (parts, None::<Ticket>);
    Box::pin(stream::try_unfold(start, |(mut parts, sent)| async move {
        if let Some(mut ticket) = sent {
            ticket.confirm(u64::MAX);
        }
        let Some(part) = parts.next().await.transpose()? else {
            return Ok::<_, io::Error>(None);
        };
        let chunk = Bytes::from(part.chunks.concat());
        Ok(Some((chunk, (parts, Some(part.ticket)))))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::topology::NodeId;
    use crate::registry::engine::pacer::{OpenFlow, Pacers};

    const PAUSE: Duration = Duration::from_secs(7);

    fn start(chunks: Vec<Bytes>) -> (ByteStream, OpenFlow, watch::Sender<Transfer>) {
        let open = Pacers::new(512 << 10)
            .get(NodeId(2))
            .open(Duration::ZERO, None);
        let transfer = watch::Sender::new(Transfer::default());
        transfer.send_modify(|transfer| transfer.start(NodeId(2), open.0.clone()));
        let bytes = stream::iter(chunks.into_iter().map(Ok));
        (Box::pin(bytes), open, transfer)
    }

    #[tokio::test(start_paused = true)]
    async fn parts_add_up_to_the_blob() {
        for seed in 0..50 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut chunks = Vec::new();
            for _ in 0..seed % 10 {
                chunks.push(Bytes::from(vec![random.u8(..); random.usize(0..300)]));
            }
            let (bytes, open, transfer) = start(chunks.clone());
            let mut parts = split(plain(bytes), random.u64(1..500), open.0.clone(), transfer);
            let (mut received, mut count) = (Vec::<u8>::new(), 0);
            while let Some(part) = parts.next().await {
                let part = part.unwrap();
                assert_eq!(part.offset, received.len() as u64, "seed {seed}");
                received.extend(part.chunks.concat());
                count += 1;
            }
            assert!(received == chunks.concat() && count > 0, "seed {seed}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_unconfirmed_bytes_and_storing_count_as_waiting() {
        let (bytes, open, transfer) = start(vec![Bytes::from_static(b"abc")]);
        let mut parts = split(plain(bytes), u64::MAX, open.0.clone(), transfer.clone());
        tokio::time::sleep(PAUSE).await;
        assert_eq!(transfer.borrow().waited(), Duration::ZERO);
        let mut part = parts.next().await.unwrap().unwrap();
        tokio::time::sleep(PAUSE).await;
        assert!(parts.next().await.is_none());
        assert_eq!(transfer.borrow().waited(), PAUSE, "only buffered");
        part.ticket.confirm(2);
        assert!(transfer.borrow().is_advancing() && !transfer.borrow().is_storing());
        part.ticket.confirm(3);
        tokio::time::sleep(PAUSE).await;
        assert!(transfer.borrow().is_storing() && !transfer.borrow().is_advancing());
        assert_eq!(transfer.borrow().waited(), PAUSE);
    }

    #[tokio::test(start_paused = true)]
    async fn sequential_body_counts_as_confirmed_when_it_is_consumed() {
        let (bytes, open, transfer) = start(vec![Bytes::from_static(b"abc")]);
        let mut chunks = sequential(bytes, open.0.clone(), transfer.clone());
        tokio::time::sleep(PAUSE).await;
        assert_eq!(transfer.borrow().waited(), Duration::ZERO);
        assert_eq!(chunks.next().await.unwrap().unwrap(), "abc");
        tokio::time::sleep(PAUSE).await;
        assert_eq!(transfer.borrow().waited(), PAUSE);
        assert!(chunks.next().await.is_none());
        tokio::time::sleep(PAUSE).await;
        assert!(transfer.borrow().is_storing() && !transfer.borrow().is_advancing());
        assert_eq!(transfer.borrow().waited(), PAUSE);
    }
}
