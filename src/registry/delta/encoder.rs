//! Encodes the stream of one outgoing blob, segment by segment, until that stops paying off.

use std::collections::VecDeque;
use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout, timeout_at};

use crate::blobs::ByteStream;
use crate::model::oci::Digest;
use crate::registry::delta::bases::Base;
use crate::registry::delta::codec::{BaseIndex, MAX_SEGMENT_BYTES, Segment, Syntax};
use crate::registry::delta::service::{
    Deltas, MAX_DELAY_DIVISOR, MIN_BLOB_BYTES, START_TIME, STEP_TIMEOUT,
};

/// How long a short segment waits for a slow client. The receiver drops a transfer that is idle.
const FILL_TIMEOUT: Duration = Duration::from_secs(5);
/// A frame must save the length of its segment divided by this.
const MIN_SAVING_DIVISOR: usize = 10;
/// Encoding ends after this many consecutive bytes without a frame, plus the bytes saved so far,
/// plus the size of the base divided by `FUTILE_SHARE_DIVISOR`.
const MIN_FUTILE_BYTES: u64 = 4 << 20;
const FUTILE_SHARE_DIVISOR: u64 = 8;
/// A frame is *poor* if it exceeds its segment's length divided by this. Other bases are then tried.
const POOR_FRAME_DIVISOR: usize = 32;
/// How often one transfer tries another base.
const MAX_TRIALS: usize = 12;
/// Limits the memory that both nodes use for the frames of one transfer.
const MAX_FRAMES_IN_FLIGHT: usize = 6;

/// Consecutive bytes of a blob, and the frame to send in their place, if there is one.
pub(crate) struct Piece {
    pub bytes: Bytes,
    pub frame: Option<Bytes>,
    /// The blob that the frame refers to.
    pub base: Option<Digest>,
    /// Held until the frame has been decoded.
    pub permit: Option<OwnedSemaphorePermit>,
}

impl Piece {
    pub fn plain(bytes: Bytes) -> Piece {
        Piece {
            bytes,
            frame: None,
            base: None,
            permit: None,
        }
    }

    /// Returns the number of bytes that cross the link.
    pub fn wire_len(&self) -> u64 {
        self.frame.as_ref().unwrap_or(&self.bytes).len() as u64
    }
}

/// The part of a blob that has not been encoded yet.
pub(crate) struct Input {
    buffer: BytesMut,
    /// `None` after the end of the blob.
    rest: Option<ByteStream>,
    /// Whether reading has failed. `rest` then yields the error.
    has_failed: bool,
}

impl Input {
    /// Reads the start of a blob.
    pub async fn open(bytes: ByteStream) -> Input {
        let mut input = Input {
            buffer: BytesMut::new(),
            rest: Some(bytes),
            has_failed: false,
        };
        input.fill(MIN_BLOB_BYTES as usize).await;
        input
    }

    /// Returns the start of a blob that has just been opened, unless it is too small to be encoded.
    pub fn head(&self) -> Option<Bytes> {
        let head = self.buffer.get(..MIN_BLOB_BYTES as usize);
        head.map(Bytes::copy_from_slice)
    }

    /// Buffers at least `len` bytes, unless the blob ends or fails first. Safe to cancel.
    async fn fill(&mut self, len: usize) {
        while self.buffer.len() < len
            && !self.has_failed
            && let Some(rest) = &mut self.rest
        {
            match rest.next().await {
                Some(Ok(chunk)) => self.buffer.extend_from_slice(&chunk),
                Some(error) => {
                    (self.rest, self.has_failed) = (Some(stream::iter([error]).boxed()), true)
                }
                None => self.rest = None,
            }
        }
    }

    pub fn into_stream(self) -> ByteStream {
        let buffered = stream::iter([Ok(self.buffer.freeze())]);
        Box::pin(buffered.chain(stream::iter(self.rest).flatten()))
    }
}

/// What an encoder has achieved so far.
#[derive(Default)]
struct Tally {
    /// The bytes of the blob that have been encoded.
    offset: u64,
    saved: u64,
    /// The bytes since the last frame.
    futile: u64,
    /// The time spent encoding, including waits for the base, for a thread and for the decoder.
    busy: Duration,
}

impl Tally {
    fn add(&mut self, piece: &Piece) {
        let len = piece.bytes.len() as u64;
        self.offset += len;
        self.saved += len - piece.wire_len();
        self.futile = piece.frame.as_ref().map_or(self.futile + len, |_| 0);
    }

    /// Returns whether further segments are worth encoding.
    fn is_promising(&self, base_size: u64, min_rate: Option<NonZero<u64>>) -> bool {
        let keeps_up = min_rate.is_none_or(|rate| {
            let allowed = self.offset + base_size / u64::from(MAX_DELAY_DIVISOR);
            self.busy <= START_TIME + Duration::from_secs_f64(allowed as f64 / rate.get() as f64)
        });
        keeps_up && self.futile < MIN_FUTILE_BYTES + self.saved + base_size / FUTILE_SHARE_DIVISOR
    }
}

/// Encodes one blob, and replaces its base if another one does much better.
pub(crate) struct Encoder {
    deltas: Arc<Deltas>,
    base: Base,
    /// The other bases, in the order in which they are tried.
    pub(super) alternatives: VecDeque<Base>,
    trials: usize,
    min_rate: Option<NonZero<u64>>,
    /// Absent during a step, and after a step has failed.
    index: Option<BaseIndex>,
    syntax: Syntax,
    tally: Tally,
    frames: Arc<Semaphore>,
    _permit: OwnedSemaphorePermit,
}

impl Deltas {
    /// Returns an encoder for a blob that starts with `head`, unless no candidate resembles it or too
    /// many encoders are running.
    pub async fn encoder(
        self: &Arc<Self>,
        head: Bytes,
        candidates: &[Digest],
        min_rate: Option<NonZero<u64>>,
    ) -> Option<Encoder> {
        let permit = self.encoders.clone().try_acquire_owned();
        let permit = permit.ok().filter(|_| self.is_enabled())?;
        let mut alternatives = self.choose(head, candidates, min_rate, 1).await?;
        let base = alternatives.pop_front()?;
        Some(Encoder {
            deltas: self.clone(),
            index: Some(BaseIndex::new(base.size)),
            frames: Arc::new(Semaphore::new(MAX_FRAMES_IN_FLIGHT)),
            base,
            alternatives,
            trials: 0,
            min_rate,
            syntax: Syntax::default(),
            tally: Tally::default(),
            _permit: permit,
        })
    }
}

impl Deltas {
    /// Indexes as much of `base` as a segment at `offset` needs.
    async fn extend(
        &self,
        base: &Digest,
        mut index: BaseIndex,
        offset: u64,
    ) -> io::Result<BaseIndex> {
        while let Some(range) = index.missing(offset) {
            let bytes = self.read(base, range).await?;
            let add = move || {
                index.add(&bytes);
                index
            };
            index = self.run(add).await?;
        }
        Ok(index)
    }

    /// Encodes the `segment` at `offset`. Returns no frame unless it saves enough.
    async fn frame(
        &self,
        base: &Digest,
        index: BaseIndex,
        offset: u64,
        segment: &Arc<Segment>,
    ) -> io::Result<(BaseIndex, Option<Bytes>)> {
        let (index, shared) = (self.extend(base, index, offset).await?, segment.clone());
        let (extents, index) = self.run(move || (index.similar(&shared), index)).await?;
        if extents.is_empty() {
            return Ok((index, None));
        }
        let (contents, shared) = (self.read_extents(base, &extents).await?, segment.clone());
        let frame = self
            .run(move || shared.encode(&extents, &contents))
            .await??;
        let len = segment.blob_len();
        Ok((
            index,
            (frame.len() < len - len / MIN_SAVING_DIVISOR).then_some(frame),
        ))
    }
}

impl Encoder {
    pub fn base(&self) -> &Digest {
        &self.base.digest
    }

    /// Removes the next segment from `input` and encodes it. After `None` or an error, the rest of
    /// `input`, which may be empty, is to be sent plain.
    pub async fn next(&mut self, input: &mut Input) -> io::Result<Option<Piece>> {
        while self.tally.is_promising(self.base.size, self.min_rate) {
            let _ = timeout(FILL_TIMEOUT, input.fill(MAX_SEGMENT_BYTES)).await;
            if input.has_failed || (input.buffer.is_empty() && input.rest.is_none()) {
                break;
            }
            let started_at = Instant::now();
            let permit = self.frames.clone().acquire_owned().await.ok();
            let encoded = timeout(STEP_TIMEOUT, self.step(input)).await??;
            self.tally.busy += started_at.elapsed();
            if let Some((segment, frame)) = encoded {
                let frame = self.try_other_bases(&segment, frame, started_at).await;
                let piece = Piece {
                    bytes: input.buffer.split_to(segment.blob_len()).freeze(),
                    base: frame.is_some().then(|| self.base.digest.clone()),
                    permit: permit.filter(|_| frame.is_some()),
                    frame,
                };
                self.tally.add(&piece);
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    /// Returns the next segment and its frame, or `None` if `input` lacks a complete segment.
    async fn step(
        &mut self,
        input: &mut Input,
    ) -> io::Result<Option<(Arc<Segment>, Option<Bytes>)>> {
        let (bytes, is_last, mut syntax) =
            (input.buffer.to_vec(), input.rest.is_none(), self.syntax);
        let cut = move || (Segment::cut(&bytes, &mut syntax, is_last), syntax);
        let segment;
        (segment, self.syntax) = self.deltas.run(cut).await?;
        let Some(segment) = segment.map(Arc::new) else {
            return Ok(None);
        };
        let index = self.index.take().ok_or(io::ErrorKind::Interrupted)?;
        let (index, frame) = self
            .deltas
            .frame(&self.base.digest, index, self.tally.offset, &segment)
            .await?;
        self.index = Some(index);
        Ok(Some((segment, frame)))
    }

    /// Returns `frame`, or a much shorter one against a base that then replaces the current one. While a
    /// client waits, this takes no longer than sending `frame` would.
    async fn try_other_bases(
        &mut self,
        segment: &Arc<Segment>,
        mut frame: Option<Bytes>,
        step_start: Instant,
    ) -> Option<Bytes> {
        let wire_len =
            |frame: &Option<Bytes>| frame.as_ref().map_or(segment.blob_len(), Bytes::len);
        let mut deadline = step_start + STEP_TIMEOUT / 2;
        if let Some(rate) = self.min_rate {
            let sending = Duration::from_secs_f64(wire_len(&frame) as f64 / rate.get() as f64);
            deadline = deadline.min(Instant::now() + sending);
        }
        for _ in 0..self.alternatives.len().min(MAX_TRIALS - self.trials) {
            let is_poor = wire_len(&frame) > segment.blob_len() / POOR_FRAME_DIVISOR;
            let has_time = Instant::now() + START_TIME < deadline;
            if !is_poor || !has_time {
                break;
            }
            let Some(mut other) = self.alternatives.pop_front() else {
                break;
            };
            self.trials += 1;
            let trial = self.deltas.frame(
                &other.digest,
                BaseIndex::new(other.size),
                self.tally.offset,
                segment,
            );
            // A base that fails or takes too long is not tried again.
            if let Ok(Ok((index, shorter))) = timeout_at(deadline, trial).await {
                if wire_len(&shorter) * 4 < wire_len(&frame) * 3 {
                    std::mem::swap(&mut self.base, &mut other);
                    (self.index, frame) = (Some(index), shorter);
                }
                self.alternatives.push_back(other);
            }
        }
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn add(tally: &mut Tally, count: u64, frame: Option<&'static [u8]>) {
        let bytes = Bytes::from(vec![0; MIB as usize]);
        let frame = frame.map(Bytes::from_static);
        let piece = Piece {
            frame,
            ..Piece::plain(bytes)
        };
        (0..count).for_each(|_| tally.add(&piece));
    }

    #[test]
    fn savings_extend_the_search_for_similar_content() {
        let (mut unrelated, mut related) = (Tally::default(), Tally::default());
        add(&mut related, 10, Some(b"frame"));
        for tally in [&mut unrelated, &mut related] {
            add(tally, 7, None);
            assert!(tally.is_promising(32 * MIB, None));
            add(tally, 1, None);
        }
        assert!(!unrelated.is_promising(32 * MIB, None));
        assert!(related.is_promising(32 * MIB, None));
    }

    #[test]
    fn encoder_must_keep_up_with_the_link_of_a_waiting_client() {
        let mut tally = Tally::default();
        add(&mut tally, 10, Some(b"frame"));
        tally.busy = Duration::from_secs(2);
        assert!(tally.is_promising(20 * MIB, NonZero::new(5 * MIB)));
        assert!(!tally.is_promising(20 * MIB, NonZero::new(6 * MIB)));
        assert!(tally.is_promising(20 * MIB, None));
    }
}
