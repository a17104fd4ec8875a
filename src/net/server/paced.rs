//! Bounds the unsent data of a connection, on the registry and the peer listener.
//!
//! The kernel's socket buffers count toward a container's memory limit. `TCP_NOTSENT_LOWAT` bounds
//! only the data that waits to be sent, so the bytes in flight on a long link are not limited.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;

use crate::flow::transfer_budget::Pace;

/// The limit of unsent data in the kernel, and separately in rustls.
const SMALL_BYTES: u32 = 16 << 10;
/// The limits for a client that keeps up.
const LARGE_KERNEL_BYTES: u32 = 512 << 10;
const LARGE_TLS_BYTES: u32 = 64 << 10;

/// A stream that can limit its unsent data.
pub(crate) trait SendBuffer {
    fn set_large(&mut self, is_large: bool);
}

impl SendBuffer for TcpStream {
    fn set_large(&mut self, is_large: bool) {
        let bytes = if is_large {
            LARGE_KERNEL_BYTES
        } else {
            SMALL_BYTES
        };
        // After a failure, the previous limit stays in place.
        let _ = SockRef::from(&*self).set_tcp_notsent_lowat(bytes);
    }
}

impl SendBuffer for TlsStream<TcpStream> {
    fn set_large(&mut self, is_large: bool) {
        let (tcp, tls) = self.get_mut();
        tcp.set_large(is_large);
        let bytes = if is_large {
            LARGE_TLS_BYTES
        } else {
            SMALL_BYTES
        };
        tls.set_buffer_limit(Some(bytes as usize));
    }
}

/// A stream whose send buffers are large only while its receiver keeps up.
pub(crate) struct Paced<S> {
    inner: S,
    pace: Pace,
    is_large: bool,
}

impl<S: SendBuffer> Paced<S> {
    pub fn new(mut inner: S) -> Paced<S> {
        inner.set_large(false);
        Paced {
            inner,
            pace: Pace::default(),
            is_large: false,
        }
    }
}

impl<S> Paced<S> {
    pub fn is_large(&self) -> bool {
        self.is_large
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Paced<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + SendBuffer + Unpin> AsyncWrite for Paced<S> {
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
        let is_large = self.pace.resume();
        if is_large != self.is_large {
            self.is_large = is_large;
            self.inner.set_large(is_large);
        }
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        // A blocked write sends nothing, but the wait for the client continues.
        self.pace.sent(match written {
            Poll::Ready(Ok(bytes)) => bytes,
            _ => 0,
        });
        written
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.inner).poll_flush(cx))?;
        // An idle connection must not keep the large buffers from others.
        self.pace.release();
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn receiver_that_does_not_read_leaves_little_unsent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let receiver = TcpStream::connect(listener.local_addr().unwrap());
        let receiver = receiver.await.unwrap();
        let mut sender = Paced::new(listener.accept().await.unwrap().0);
        let mut written = 0;
        let pause = Duration::from_millis(200);
        while let Ok(write) = tokio::time::timeout(pause, sender.write(&[0; 4096])).await {
            written += write.unwrap();
        }
        let received = receiver.peek(&mut vec![0; written]).await.unwrap();
        assert!(written - received <= 128 << 10, "{written}, {received}");
        assert!(!sender.is_large());
    }
}
