//! The response in which a holder sends the frames of a blob to a fetching node.
//!
//! It has one *record* per segment: the segment's length and its frame's length (4 bytes each,
//! big-endian), and then the frame. The fetching node requests a segment without a frame, and
//! everything after the last record, as plain ranges.
//!
//! A record of length 0 changes the base. Its frame is the new base's digest.

use std::io;
use std::num::NonZero;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{Stream, TryStreamExt, stream};
use tokio::io::{AsyncBufReadExt, AsyncReadExt};
use tokio_util::io::StreamReader;

use crate::blobs::ByteStream;
use crate::model::oci::Digest;
use crate::model::topology::NodeId;
use crate::registry::delta::codec::MAX_SEGMENT_BYTES;
use crate::registry::delta::encoder::{Encoder, Input, Piece};
use crate::registry::delta::service::Deltas;
use crate::registry::engine::paced_body::PacedBody;

const MAX_DIGEST_BYTES: u32 = 256;

/// A fetching node's request for the frames of a blob.
pub(crate) struct FramesRequest {
    pub from: NodeId,
    /// The possible bases, best first.
    pub candidates: Vec<Digest>,
    pub min_rate: Option<NonZero<u64>>,
    /// Whether the response yields to those that clients are waiting for.
    pub is_repair: bool,
}

pub(crate) struct Record {
    /// The length of the segment, or 0 for a change of the base.
    pub len: u64,
    /// Empty if the segment must be fetched plain.
    pub frame: Bytes,
}

/// Writes the record of `piece`, after one that changes the current `base` if that is necessary.
fn write_record(piece: Piece, base: &mut Digest) -> Bytes {
    let frame = piece.frame.unwrap_or_default();
    let mut record = Vec::with_capacity(8 + frame.len());
    if let Some(new) = piece.base.filter(|new| new != base) {
        let name = new.to_string();
        record.put_u32(0);
        record.put_u32(name.len() as u32);
        record.put(name.as_bytes());
        *base = new;
    }
    record.put_u32(piece.bytes.len() as u32);
    record.put_u32(frame.len() as u32);
    record.put(frame);
    record.into()
}

/// Parses a response.
pub(crate) fn read_records(bytes: ByteStream) -> impl Stream<Item = io::Result<Record>> {
    stream::try_unfold(StreamReader::new(bytes), |mut reader| async move {
        if reader.fill_buf().await?.is_empty() {
            return Ok(None);
        }
        let (len, frame_len) = (reader.read_u32().await?, reader.read_u32().await?);
        let limit = if len == 0 { MAX_DIGEST_BYTES } else { len };
        if frame_len >= limit || len as usize > MAX_SEGMENT_BYTES {
            return Err(io::Error::other("invalid length in a delta response"));
        }
        let mut frame = vec![0; frame_len as usize];
        reader.read_exact(&mut frame).await?;
        let (len, frame) = (len.into(), frame.into());
        Ok(Some((Record { len, frame }, reader)))
    })
}

impl Deltas {
    /// Returns the chosen base and the response for a blob with the content `bytes`, or `None` if
    /// the blob must be fetched plain. `received` reports how much of the response has arrived.
    pub async fn serve(
        self: &Arc<Self>,
        bytes: ByteStream,
        request: FramesRequest,
        received: BoxStream<'static, u64>,
    ) -> Option<(Digest, ByteStream)> {
        let to = request.from;
        let input = Input::open(bytes).await;
        let encoder = self.encoder(input.head()?, &request.candidates, request.min_rate);
        let encoder = encoder.await?;
        let (base, mut current) = (encoder.base().clone(), encoder.base().clone());
        let next = |(mut encoder, mut input): (Encoder, Input)| async move {
            let piece = encoder.next(&mut input).await?;
            Ok::<_, io::Error>(piece.map(|piece| (piece, (encoder, input))))
        };
        let records = stream::try_unfold((encoder, input), next)
            .map_ok(move |piece| write_record(piece, &mut current));
        let round_trip = self.node.peers.min_round_trip(to).unwrap_or_default();
        let flow = self.pacers.get(to).open(round_trip, None);
        flow.0.set_background(request.is_repair);
        Some((base, PacedBody::respond(flow, Box::pin(records), received)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::oci::Algorithm;

    async fn parse(response: &[u8]) -> io::Result<Vec<(u64, Bytes)>> {
        let byte = |byte: &u8| Ok(Bytes::from(vec![*byte]));
        let bytes: Vec<_> = response.iter().map(byte).collect();
        let records = read_records(Box::pin(stream::iter(bytes)));
        let fields = records.map_ok(|record| (record.len, record.frame));
        fields.try_collect().await
    }

    #[tokio::test]
    async fn records_round_trip_and_truncation_is_an_error() {
        let (bytes, frame) = (Bytes::from("segment"), Bytes::from("abc"));
        let [mut base, other] = [b"a", b"b"].map(|name| Digest::of(Algorithm::Sha256, name));
        let plain = write_record(Piece::plain(bytes.clone()), &mut base);
        let delta = Piece {
            frame: Some(frame.clone()),
            base: Some(other.clone()),
            ..Piece::plain(bytes)
        };
        let delta = write_record(delta, &mut base);
        let response = [plain, delta].concat();
        let records = parse(&response).await.unwrap();
        assert_eq!(
            records,
            [(7, Bytes::new()), (0, other.to_string().into()), (7, frame)]
        );
        assert_eq!(base, other);
        assert!(parse(&response[..response.len() - 1]).await.is_err());
        assert!(parse(&[0xff, 0, 0, 0, 0xf0, 0, 0, 0]).await.is_err());
    }
}
