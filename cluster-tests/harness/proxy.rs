//! A TCP proxy between clients and registry listeners. It can spread requests over regions, fail
//! over between them, or drop a connection in the middle of a blob.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub struct Proxy {
    pub address: SocketAddr,
    shared: Arc<Shared>,
    stop: CancellationToken,
}

/// The state that the proxy's connections share.
struct Shared {
    targets: Vec<SocketAddr>,
    mode: Mode,
    connections: AtomicUsize,
    has_cut: AtomicBool,
    /// The bytes sent to the targets and received from them, over all connections.
    sent: AtomicU64,
    received: AtomicU64,
}

enum Mode {
    /// Each connection goes to the first target that accepts it.
    FailOver,
    /// Each connection goes to the first target that passes its health check for pushes.
    HealthChecked,
    /// Round robin, with one request per connection.
    Spread,
    /// Drops one connection after this many bytes.
    Cut { after: u64 },
}

/// Signals that the connection must be dropped immediately.
struct Cut;

impl Proxy {
    /// Starts a round-robin proxy with one request per connection, so that the requests of one
    /// upload session reach all targets in turn.
    pub async fn spread(targets: &[String]) -> Proxy {
        Proxy::start(targets, Mode::Spread).await
    }

    /// Starts a proxy that sends every connection to the first target that is up.
    pub async fn failing_over(targets: &[String]) -> Proxy {
        Proxy::start(targets, Mode::FailOver).await
    }

    /// Starts a proxy that sends every connection to the first target that is healthy for pushes.
    pub async fn health_checked(targets: &[String]) -> Proxy {
        Proxy::start(targets, Mode::HealthChecked).await
    }

    /// Starts a proxy that drops one connection: the one that brings the total in either direction
    /// to `after` bytes.
    pub async fn cutting(target: &str, after: u64) -> Proxy {
        Proxy::start(&[target.to_owned()], Mode::Cut { after }).await
    }

    async fn start(targets: &[String], mode: Mode) -> Proxy {
        let parse = |target: &String| target.parse().expect("an address");
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .expect("bind proxy");
        let address = listener.local_addr().expect("its address");
        let shared = Arc::new(Shared {
            targets: targets.iter().map(parse).collect(),
            mode,
            connections: AtomicUsize::new(0),
            has_cut: AtomicBool::new(false),
            sent: AtomicU64::new(0),
            received: AtomicU64::new(0),
        });
        let stop = CancellationToken::new();
        let proxy = Proxy {
            address,
            shared: shared.clone(),
            stop: stop.clone(),
        };
        let tracker = TaskTracker::new();
        let connections = tracker.clone();
        tracker.spawn(stop.clone().run_until_cancelled_owned(async move {
            loop {
                let Ok((client, _)) = listener.accept().await else {
                    continue;
                };
                let shared = shared.clone();
                let serve = async move { shared.proxy_connection(client).await };
                connections.spawn(stop.clone().run_until_cancelled_owned(serve));
            }
        }));
        proxy
    }

    pub fn registry(&self) -> String {
        self.address.to_string()
    }

    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::Relaxed)
    }

    /// Returns the bytes that the targets have sent.
    pub fn received_bytes(&self) -> u64 {
        self.shared.received.load(Ordering::Relaxed)
    }

    pub fn has_cut(&self) -> bool {
        self.shared.has_cut.load(Ordering::Relaxed)
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Shared {
    async fn first_healthy(&self) -> Option<SocketAddr> {
        for target in &self.targets {
            let check = async {
                let mut stream = TcpStream::connect(target).await.ok()?;
                let request = "GET /healthz?for=pushes HTTP/1.1\r\nhost: proxy\r\n\r\n";
                stream.write_all(request.as_bytes()).await.ok()?;
                let mut status = [0; 12];
                stream.read_exact(&mut status).await.ok()?;
                Some(status)
            };
            if check.await.is_some_and(|status| status.ends_with(b"200")) {
                return Some(*target);
            }
        }
        None
    }

    async fn proxy_connection(&self, mut client: TcpStream) {
        let nth = self.connections.fetch_add(1, Ordering::Relaxed);
        let connected = match self.mode {
            // `connect` tries the addresses in order.
            Mode::FailOver => TcpStream::connect(&self.targets[..]).await,
            Mode::HealthChecked => TcpStream::connect(self.first_healthy().await.as_slice()).await,
            _ => TcpStream::connect(self.targets[nth % self.targets.len()]).await,
        };
        let Ok(mut server) = connected else {
            return;
        };
        let _ = client.set_nodelay(true);
        let _ = server.set_nodelay(true);
        if matches!(self.mode, Mode::Spread)
            && forward_with_close(&mut client, &mut server).await.is_err()
        {
            return;
        }
        let (client_read, client_write) = client.split();
        let (server_read, server_write) = server.split();
        // A cut drops both sockets, as if the proxy had crashed.
        let _ = tokio::try_join!(
            self.pump(client_read, server_write, &self.sent),
            self.pump(server_read, client_write, &self.received)
        );
    }

    /// Copies one direction until EOF. It keeps reading after a write error, so that a connection
    /// reset does not discard a response in transit.
    async fn pump(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
        carried: &AtomicU64,
    ) -> Result<(), Cut> {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let Ok(n @ 1..) = from.read(&mut buffer).await else {
                let _ = to.shutdown().await;
                return Ok(());
            };
            let _ = to.write_all(&buffer[..n]).await;
            let carried = carried.fetch_add(n as u64, Ordering::Relaxed) + n as u64;
            if let Mode::Cut { after } = self.mode
                && carried >= after
                && !self.has_cut.swap(true, Ordering::Relaxed)
            {
                return Err(Cut);
            }
        }
    }
}

/// Forwards the start of a request with `Connection: close` added, which makes the client open a
/// new connection for its next request.
async fn forward_with_close(client: &mut TcpStream, server: &mut TcpStream) -> std::io::Result<()> {
    let mut head = Vec::new();
    let after_first_line = loop {
        if client.read_buf(&mut head).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(end) = head.windows(2).position(|window| window == b"\r\n") {
            break end + 2;
        }
    };
    head.splice(
        after_first_line..after_first_line,
        *b"Connection: close\r\n",
    );
    server.write_all(&head).await
}
