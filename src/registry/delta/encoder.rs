//! Encodes the stream of one outgoing blob, segment by segment, until that stops paying off.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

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
/// Limits the memory that both nodes use for the frames of one transfer.
const MAX_FRAMES_IN_FLIGHT: usize = 6;

/// Consecutive bytes of a blob, and the frame to send in their place, if there is one.
pub(crate) struct Piece {
    pub bytes: Bytes,
    pub frame: Option<Bytes>,
    /// Held until the frame has been decoded.
    pub permit: Option<OwnedSemaphorePermit>,
}

impl Piece {
    pub fn plain(bytes: Bytes) -> Piece {
        Piece {
            bytes,
            frame: None,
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

/// Encodes one blob against one base.
pub(crate) struct Encoder {
    deltas: Arc<Deltas>,
    base: Base,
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
        let base = self.choose(head, candidates, min_rate).await?;
        Some(Encoder {
            deltas: self.clone(),
            index: Some(BaseIndex::new(base.size)),
            frames: Arc::new(Semaphore::new(MAX_FRAMES_IN_FLIGHT)),
            base,
            min_rate,
            syntax: Syntax::default(),
            tally: Tally::default(),
            _permit: permit,
        })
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
            let piece = timeout(STEP_TIMEOUT, self.step(input)).await??;
            self.tally.busy += started_at.elapsed();
            if let Some(mut piece) = piece {
                piece.permit = permit.filter(|_| piece.frame.is_some());
                self.tally.add(&piece);
                return Ok(Some(piece));
            }
        }
        Ok(None)
    }

    /// Returns `None` if `input` lacks a complete segment. Changes `input` only if it succeeds.
    async fn step(&mut self, input: &mut Input) -> io::Result<Option<Piece>> {
        let (deltas, base) = (&self.deltas, &self.base.digest);
        let mut index = self.index.take().ok_or(io::ErrorKind::Interrupted)?;
        while let Some(range) = index.missing(self.tally.offset) {
            let bytes = deltas.read(base, range).await?;
            let add = move || {
                index.add(&bytes);
                index
            };
            index = deltas.run(add).await?;
        }
        let (bytes, is_last) = (input.buffer.to_vec(), input.rest.is_none());
        let mut syntax = self.syntax;
        let cut = move || {
            let segment = Segment::cut(&bytes, &mut syntax, is_last);
            let found = segment.map(|segment| (index.similar(&segment), segment));
            (found, index, syntax)
        };
        let (found, index, syntax) = deltas.run(cut).await?;
        (self.index, self.syntax) = (Some(index), syntax);
        let Some((extents, segment)) = found else {
            return Ok(None);
        };
        let (len, mut frame) = (segment.blob_len(), None);
        if !extents.is_empty() {
            let contents = deltas.read_extents(base, &extents).await?;
            let encode = move || segment.encode(&extents, &contents);
            frame = Some(deltas.run(encode).await??);
        }
        Ok(Some(Piece {
            bytes: input.buffer.split_to(len).freeze(),
            frame: frame.filter(|frame| frame.len() < len - len / MIN_SAVING_DIVISOR),
            permit: None,
        }))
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
