//! Paces an HTTP body that cannot be divided into requests, and may exceed the link's window.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::OptionFuture;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::blobs::ByteStream;
use crate::registry::engine::pacer::{Flow, OpenFlow, Ticket};
use crate::util::locks::Locked;

/// The tickets of one body. Dropping this releases them, and ends the body with an error.
#[derive(Default)]
pub(crate) struct PacedBody {
    /// The tickets with unconfirmed bytes, each with the offset at which it starts.
    tickets: Arc<Mutex<VecDeque<(u64, Ticket)>>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.locked()
}

impl PacedBody {
    /// Returns `bytes` as fast as the window of `flow` allows. `first` is a ticket that the caller
    /// has already reserved, for no more than the first chunk.
    pub fn stream(&self, flow: Flow, bytes: ByteStream, first: Option<Ticket>) -> ByteStream {
        let tickets = Arc::downgrade(&self.tickets);
        let start = (bytes, Bytes::new(), 0, first);
        let next = move |(mut bytes, mut chunk, offset, first): (ByteStream, Bytes, u64, _)| {
            let (flow, tickets) = (flow.clone(), tickets.clone());
            async move {
                while chunk.is_empty() {
                    let Some(next) = bytes.try_next().await? else {
                        return Ok::<_, io::Error>(None);
                    };
                    chunk = next;
                }
                let ticket: Option<Ticket> = match first {
                    None => flow.reserve(chunk.len() as u64).await,
                    first => first,
                };
                let ended = || io::Error::other("the transfer has ended");
                let (ticket, tickets) = ticket.zip(tickets.upgrade()).ok_or_else(ended)?;
                let (sent, end) = (
                    chunk.split_to(ticket.bytes() as usize),
                    offset + ticket.bytes(),
                );
                lock(&tickets).push_back((offset, ticket));
                Ok(Some((sent, (bytes, chunk, end, None))))
            }
        };
        Box::pin(stream::try_unfold(start, next))
    }

    /// Records that the first `received` bytes of the body have arrived.
    pub fn confirm(&self, received: u64) {
        lock(&self.tickets).retain_mut(|(start, ticket)| {
            ticket.confirm(received.saturating_sub(*start));
            received < *start + ticket.bytes()
        });
    }

    /// Returns `bytes` as a response body that `received` confirms. Fails if `received` ends first.
    pub fn respond(
        flow: OpenFlow,
        bytes: ByteStream,
        received: BoxStream<'static, u64>,
    ) -> ByteStream {
        let body = PacedBody::default();
        let response = Response {
            bytes: Some(body.stream(flow.0.clone(), bytes, None)),
            received,
            body,
            _flow: flow,
        };
        Box::pin(stream::try_unfold(response, |mut response| async move {
            let chunk = response.next().await?;
            Ok::<_, io::Error>(chunk.map(|chunk| (chunk, response)))
        }))
    }
}

struct Response {
    /// `None` after the last chunk.
    bytes: Option<ByteStream>,
    received: BoxStream<'static, u64>,
    body: PacedBody,
    _flow: OpenFlow,
}

impl Response {
    /// Ends only when everything is confirmed. The server then closes the connection, and a later
    /// confirmation would reset it, which discards the data that is still on its way.
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        while self.bytes.is_some() || !lock(&self.body.tickets).is_empty() {
            let chunk = OptionFuture::from(self.bytes.as_mut().map(TryStreamExt::try_next));
            tokio::select! {
                biased;
                len = self.received.next() => {
                    self.body.confirm(len.ok_or(io::ErrorKind::ConnectionAborted)?);
                }
                Some(chunk) = chunk => match chunk? {
                    Some(chunk) => return Ok(Some(chunk)),
                    None => self.bytes = None,
                },
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio_stream::wrappers::WatchStream;

    use super::*;
    use crate::model::topology::NodeId;
    use crate::registry::engine::pacer::Pacers;

    const WINDOW: u64 = 64 << 10;

    #[tokio::test(start_paused = true)]
    async fn response_stays_within_the_window_until_it_is_confirmed() {
        let pacer = Pacers::new(WINDOW).get(NodeId(2));
        let content: Bytes = (0..WINDOW * 3).map(|at| (at % 251) as u8).collect();
        let (confirmed, received) = tokio::sync::watch::channel(0);
        let mut body = PacedBody::respond(
            pacer.open(Duration::ZERO, None),
            Box::pin(stream::iter([Ok(content.clone())])),
            WatchStream::new(received).boxed(),
        );
        let mut sent = Vec::<u8>::new();
        while let Some(chunk) = body.next().now_or_never() {
            sent.extend(chunk.unwrap().unwrap());
        }
        assert_eq!(sent.len() as u64, WINDOW);

        confirmed.send_replace(WINDOW);
        while let Some(chunk) = body.next().await {
            sent.extend(chunk.unwrap());
            confirmed.send_replace(sent.len() as u64);
        }
        assert!(sent == content && !pacer.is_busy());
    }
}
