//! Helpers for exchanging raw bytes with the server over TCP.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Maximum wait for a response or a disconnect.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Reads until the server closes the connection. The write side stays open.
pub async fn read_until_closed(stream: &mut TcpStream, context: &str) -> Vec<u8> {
    let mut received = Vec::new();
    let read = async {
        let mut buf = [0; 16 << 10];
        // A reset counts as a close.
        while let Ok(size @ 1..) = stream.read(&mut buf).await {
            received.extend_from_slice(&buf[..size]);
        }
    };
    let closed = timeout(RESPONSE_TIMEOUT, read).await.is_ok();
    assert!(
        closed,
        "{context}: still open after {}",
        received.escape_ascii()
    );
    received
}

/// Sends `bytes` on a new connection, then reads until the server closes it.
pub async fn send_raw(address: &str, bytes: &[u8], context: &str) -> Vec<u8> {
    let mut stream = connect(address).await;
    // The server may close while this is sent.
    let _ = timeout(RESPONSE_TIMEOUT, stream.write_all(bytes)).await;
    read_until_closed(&mut stream, context).await
}

/// Returns the status of each HTTP/1.1 response.
pub fn statuses(responses: &[u8]) -> Vec<u16> {
    let text = String::from_utf8_lossy(responses);
    let lines = text.split("HTTP/1.1 ").skip(1);
    lines.map(|line| line[..3].parse().unwrap()).collect()
}
