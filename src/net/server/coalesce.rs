//! Combines the data frames of an HTTP/2 connection into large writes.
//!
//! The `h2` crate flushes after each frame, which defeats an ordinary buffer. Here such a flush only
//! schedules the connection's task again. `h2` reads each time that it runs, and the read sends the buffer.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::net::server::paced::SendBuffer;
use crate::net::server::socket::Socket;

/// A smaller write does not start a buffer, so small responses are not delayed.
const MIN_FRAME_BYTES: usize = 16 << 10;
const MAX_BUFFER_BYTES: usize = 128 << 10;

pub(super) struct Coalescing<S> {
    socket: Socket<S>,
    buffer: Vec<u8>,
    /// The bytes of `buffer` that the socket has accepted.
    written: usize,
}

impl<S: AsyncRead + AsyncWrite + SendBuffer + Unpin> Coalescing<S> {
    pub fn new(socket: Socket<S>) -> Self {
        Coalescing {
            socket,
            buffer: Vec::new(),
            written: 0,
        }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.written < self.buffer.len() {
            match ready!(Pin::new(&mut self.socket).poll_write(cx, &self.buffer[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.written += written,
            }
        }
        ready!(Pin::new(&mut self.socket).poll_flush(cx))?;
        // An idle connection holds no buffer.
        (self.buffer, self.written) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + SendBuffer + Unpin> AsyncRead for Coalescing<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A client that does not read may still send.
        let _ = self.poll_send(cx)?;
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl<S: AsyncRead + AsyncWrite + SendBuffer + Unpin> AsyncWrite for Coalescing<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len: usize = bufs.iter().map(|buf| buf.len()).sum();
        if self.buffer.len() + len > MAX_BUFFER_BYTES {
            ready!(self.poll_send(cx))?;
        }
        if self.buffer.is_empty() {
            if !self.socket.is_http_2()
                || !self.socket.has_large_buffers()
                || !(MIN_FRAME_BYTES..MAX_BUFFER_BYTES / 2).contains(&len)
            {
                return Pin::new(&mut self.socket).poll_write_vectored(cx, bufs);
            }
            self.buffer.reserve_exact(MAX_BUFFER_BYTES);
            cx.waker().wake_by_ref();
        }
        bufs.iter()
            .for_each(|buf| self.buffer.extend_from_slice(buf));
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.buffer.is_empty() {
            Pin::new(&mut self.socket).poll_flush(cx)
        } else {
            Poll::Ready(Ok(()))
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
