//! A stream wrapper that protects the HTTP server from misbehaving clients.
//!
//! It blocks requests with ambiguous framing, times out incomplete request heads, and disconnects
//! clients that stop reading responses.

use std::io;
use std::io::IoSlice;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

use crate::net::server::framing::Framing;
use crate::net::server::min_rate;
use crate::net::server::min_rate::MinRate;
use crate::net::server::paced::{Paced, SendBuffer};

/// Time limit from the first byte of a request to the end of its head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long after its last write a closing connection waits for the client to close it too.
const LINGER_TIMEOUT: Duration = Duration::from_secs(30);
/// The same limit for an HTTP/1.1 connection between requests. Its client may never notice the
/// shutdown, and sends no window updates, so the kernel still delivers the rest after the close.
const IDLE_LINGER_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection that has written less has nothing left in its send buffer.
const LINGER_FROM_BYTES: usize = 64 << 10;
/// Bytes injected in place of a rejected request head. hyper finishes the earlier requests,
/// responds with 400 and closes the connection. In a chunked body hyper could read them as a chunk
/// extension, so an I/O error is returned there instead.
const INVALID_HEAD: &[u8] = b"\0\r\n\r\n";

/// A client connection with framing validation, a head timeout and a minimum response rate.
pub(super) struct Socket<S> {
    inner: Paced<S>,
    framing: Framing,
    /// Set once the client's input is rejected. Holds the injected bytes that are still to be read.
    injected: Option<&'static [u8]>,
    head_timer: Option<Pin<Box<Sleep>>>,
    rate: MinRate,
    write_blocked: Arc<AtomicBool>,
    stopped_idle: Arc<AtomicBool>,
    written: usize,
    written_at: Instant,
    /// Set once the write side has been shut down.
    linger: Option<Pin<Box<Sleep>>>,
}

impl<S> Socket<S> {
    pub fn new(inner: S) -> Socket<S>
    where
        S: SendBuffer,
    {
        Socket {
            inner: Paced::new(inner),
            framing: Framing::default(),
            injected: None,
            head_timer: None,
            rate: MinRate::new(min_rate::RESPONSE),
            write_blocked: Arc::default(),
            stopped_idle: Arc::default(),
            written: 0,
            written_at: Instant::now(),
            linger: None,
        }
    }

    pub fn is_http_2(&self) -> bool {
        self.framing.is_http_2()
    }

    pub fn has_large_buffers(&self) -> bool {
        self.inner.is_large()
    }

    /// Returns a flag that is `true` while a write is waiting for the client to read.
    pub fn write_blocked(&self) -> Arc<AtomicBool> {
        self.write_blocked.clone()
    }

    /// Returns the flag that marks a connection as idle at the start of the shutdown.
    pub fn stopped_idle(&self) -> Arc<AtomicBool> {
        self.stopped_idle.clone()
    }

    /// Ends rejected input: yields as much of `rest` as fits and then EOF, or fails a chunked body.
    fn reject_input(&mut self, rest: &'static [u8], buf: &mut ReadBuf<'_>) -> io::Result<()> {
        let is_first = self.injected.is_none();
        if !self.framing.is_in_chunks() {
            let (now, later) = rest.split_at(rest.len().min(buf.remaining()));
            buf.put_slice(now);
            self.injected = Some(later);
        } else if is_first && !buf.filled().is_empty() {
            self.injected = Some(rest);
        } else {
            let reason = "invalid chunked encoding (RFC 9112)";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(())
    }

    /// Records the result of a write, and fails it if the client reads too slowly.
    fn track_write(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        match &written {
            Poll::Ready(Ok(bytes)) => {
                self.rate.transferred(*bytes);
                self.written = self.written.saturating_add(*bytes);
                self.written_at = Instant::now();
            }
            Poll::Pending if self.rate.poll_too_slow(cx).is_ready() => {
                let reason = "the client stopped reading responses";
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, reason)));
            }
            Poll::Pending | Poll::Ready(Err(_)) => {}
        }
        self.write_blocked
            .store(written.is_pending(), Ordering::Relaxed);
        written
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Socket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let socket = self.get_mut();
        if let Some(rest) = socket.injected {
            return Poll::Ready(socket.reject_input(rest, buf));
        }
        let before = buf.filled().len();
        match Pin::new(&mut socket.inner).poll_read(cx, buf) {
            Poll::Ready(read) => {
                read?;
                if let Err(valid_len) = socket.framing.feed(&buf.filled()[before..]) {
                    buf.set_filled(before + valid_len);
                    return Poll::Ready(socket.reject_input(INVALID_HEAD, buf));
                }
                if !socket.framing.is_in_head() {
                    socket.head_timer = None;
                }
                Poll::Ready(Ok(()))
            }
            Poll::Pending if socket.framing.is_in_head() => {
                let timer = socket
                    .head_timer
                    .get_or_insert_with(|| Box::pin(tokio::time::sleep(HEAD_TIMEOUT)));
                ready!(timer.as_mut().poll(cx));
                Poll::Ready(socket.reject_input(INVALID_HEAD, buf))
            }
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + SendBuffer + Unpin> AsyncWrite for Socket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let socket = self.get_mut();
        let written = Pin::new(&mut socket.inner).poll_write(cx, buf);
        socket.track_write(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let socket = self.get_mut();
        let written = Pin::new(&mut socket.inner).poll_write_vectored(cx, bufs);
        socket.track_write(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_flush(cx)
    }

    /// Shuts down the write side, and discards input until the client closes. If input such as an
    /// HTTP/2 window update reached a closed socket, the kernel would drop the unsent data.
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = self.get_mut();
        if socket.linger.is_none() {
            ready!(Pin::new(&mut socket.inner).poll_shutdown(cx))?;
        }
        if socket.written < LINGER_FROM_BYTES {
            return Poll::Ready(Ok(()));
        }
        let is_idle = socket.stopped_idle.load(Ordering::Relaxed) && !socket.is_http_2();
        let limit = if is_idle {
            IDLE_LINGER_TIMEOUT
        } else {
            LINGER_TIMEOUT
        };
        let deadline = socket.written_at + limit;
        let timer = socket
            .linger
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        let mut discarded = [0; 4096];
        while timer.as_mut().poll(cx).is_pending() {
            let mut input = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut socket.inner).poll_read(cx, &mut input));
            if read.is_err() || input.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
