//! Turns the data of an outgoing transfer into pieces, some of which have a delta frame.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::blobs::ByteStream;
use crate::model::oci::RepositoryName;
use crate::model::topology::NodeId;
use crate::registry::delta::encoder::{Encoder, Input, Piece};
use crate::registry::delta::outcome::Outcome;
use crate::registry::engine::pacer::Flow;
use crate::registry::push::parts::{Pieces, plain};
use crate::registry::push::replicator::Replicator;

/// Sends the pieces that `encoder` makes of `input`, followed by the rest of `input`.
async fn encode_into(
    pieces: &mpsc::Sender<io::Result<Piece>>,
    mut encoder: Encoder,
    mut input: Input,
    outcome: Arc<Outcome>,
) {
    while !outcome.has_failed() {
        match encoder.next(&mut input).await {
            Ok(Some(piece)) => drop(pieces.send(Ok(piece)).await),
            Ok(None) => break,
            Err(error) => outcome.fail(&error),
        }
    }
    drop(encoder);
    let mut rest = plain(input.into_stream());
    while let Some(piece) = rest.next().await {
        drop(pieces.send(piece).await);
    }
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
    ) -> (Pieces, Option<Arc<Outcome>>) {
        let link = [self.transfers.pacer(to)];
        let conditions = self.deltas.for_client(&link, Duration::ZERO);
        let Some((conditions, (region, _))) = conditions.zip(self.node.peers.address(to)) else {
            self.deltas.record_plain("fast_link");
            return (plain(bytes), None);
        };
        // The client must not be throttled for bytes that wait for the rest of their segment, or that
        // a frame has replaced.
        let (reading, sending) = (flow.clone(), flow.clone());
        let exclude = move |chunk: &Bytes| reading.adjust_backlog(-(chunk.len() as i64));
        let include = move |piece: &Piece| sending.adjust_backlog(piece.wire_len() as i64);
        let input = Input::open(Box::pin(bytes.inspect_ok(exclude))).await;
        let (mut encoder, mut reason) = (None, "small");
        if let Some(head) = input.head() {
            // The size of an upload is unknown, so `min_size` applies only to its base.
            let candidates = self
                .deltas
                .candidates(repository, None, to, conditions)
                .await;
            reason = if candidates.is_empty() {
                "no_base"
            } else {
                "no_match"
            };
            encoder = self
                .deltas
                .encoder(head, &candidates, conditions.min_rate)
                .await;
        }
        let Some(encoder) = encoder else {
            self.deltas.record_plain(reason);
            return (
                Box::pin(plain(input.into_stream()).inspect_ok(include)),
                None,
            );
        };
        let (base, regions) = (encoder.base().clone(), [self.node.region(), &region]);
        let outcome = Outcome::new(base, repository, regions, "push", &self.node.metrics);
        // The encoder has its own task, so it does not hold a worker while the link's window is full.
        let ((sender, pieces), shared) = (mpsc::channel(1), outcome.clone());
        self.node.tasks.spawn_until_stop(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                () = encode_into(&sender, encoder, input, shared) => {}
            }
        });
        let pieces = ReceiverStream::new(pieces).inspect_ok(include);
        (Box::pin(pieces), Some(outcome))
    }
}
