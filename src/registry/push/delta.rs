//! Turns the data of an outgoing transfer into pieces, some of which have a delta frame.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::blobs::ByteStream;
use crate::model::oci::RepositoryName;
use crate::model::topology::NodeId;
use crate::registry::delta::encoder::{Encoder, Input, Piece};
use crate::registry::delta::outcome::Outcome;
use crate::registry::delta::service::{Conditions, STEP_TIMEOUT};
use crate::registry::engine::pacer::Flow;
use crate::registry::push::parts::{Pieces, plain};
use crate::registry::push::replicator::Replicator;

/// Returns the pieces that `encoder` makes of `input`, followed by the rest of `input`.
fn encoded(encoder: Encoder, input: Input) -> Pieces {
    let next = |state: Option<(Encoder, Input)>| async move {
        let Some((mut encoder, mut input)) = state else {
            return Ok::<_, io::Error>(None);
        };
        Ok(Some(match encoder.next(&mut input).await? {
            Some(piece) => (stream::iter([Ok(piece)]).boxed(), Some((encoder, input))),
            None => (plain(input.into_stream()), None),
        }))
    };
    Box::pin(stream::try_unfold(Some((encoder, input)), next).try_flatten())
}

impl Replicator {
    /// Returns the pieces in which to send `bytes` to node `to`, and the outcome of their encoding if
    /// they may have frames.
    pub(super) async fn encode(
        &self,
        to: NodeId,
        repository: &RepositoryName,
        bytes: ByteStream,
        flow: &Flow,
    ) -> io::Result<(Pieces, Option<Arc<Outcome>>)> {
        let link = self.transfers.pacer(to);
        let Some(conditions) = self.deltas.for_client(&link, Duration::ZERO) else {
            return Ok((plain(bytes), None));
        };
        // The client must not be throttled for bytes that wait for the rest of their segment, or that
        // a frame has replaced.
        let (reading, sending) = (flow.clone(), flow.clone());
        let bytes = bytes.inspect_ok(move |chunk| reading.adjust_backlog(-(chunk.len() as i64)));
        let count = move |piece: &Piece| sending.adjust_backlog(piece.wire_len() as i64);
        let input = Input::open(Box::pin(bytes)).await?;
        let encoder = self.encoder(to, repository, input.head(), conditions).await;
        let outcome = encoder.as_ref().map(|encoder| encoder.outcome().clone());
        let pieces = match encoder {
            Some(encoder) => encoded(encoder, input),
            None => plain(input.into_stream()),
        };
        Ok((Box::pin(pieces.inspect_ok(count)), outcome))
    }

    async fn encoder(
        &self,
        to: NodeId,
        repository: &RepositoryName,
        head: Option<Bytes>,
        Conditions { min_size, min_rate }: Conditions,
    ) -> Option<Encoder> {
        let head = head?;
        // The size of an upload is unknown, but that of a good base is similar.
        let find = self.deltas.candidates(repository, to, min_size);
        let candidates = tokio::time::timeout(STEP_TIMEOUT, find).await.ok()?.ok()?;
        self.deltas.encoder(head, &candidates, min_rate).await
    }
}
