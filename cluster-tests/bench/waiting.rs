//! Measures how long a client program waits for a server, without its start-up and local work.
//!
//! The client connects through a proxy, which records each HTTP/1.1 exchange from the first byte of
//! the request to the last byte of the response.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use crate::{Testbed, seconds};

const BUFFER_BYTES: usize = 64 << 10;

/// The duration of one run of a client, in seconds.
#[derive(Clone, Copy)]
pub struct Timing {
    /// The time in which at least one request was outstanding.
    pub waiting: f64,
    pub total: f64,
}

#[derive(Default)]
struct Exchanges(Mutex<Vec<Range<Instant>>>);

impl Exchanges {
    /// Records the start of an exchange, and returns its number.
    fn start(&self) -> usize {
        let mut exchanges = self.0.lock().expect("no panic while held");
        let now = Instant::now();
        exchanges.push(now..now);
        exchanges.len() - 1
    }

    fn extend_to_now(&self, number: usize) {
        self.0.lock().expect("no panic while held")[number].end = Instant::now();
    }

    /// Returns the time that the exchanges cover. They are sorted by their start.
    fn covered_time(self) -> Duration {
        let exchanges = self.0.into_inner().expect("no panic while held");
        let mut counted_until = exchanges.first().expect("a request").start;
        let mut covered = Duration::ZERO;
        for exchange in exchanges {
            let start = exchange.start.max(counted_until);
            covered += exchange.end.saturating_duration_since(start);
            counted_until = counted_until.max(exchange.end);
        }
        covered
    }
}

/// Forwards one connection until either side closes it.
async fn forward(
    mut client: TcpStream,
    server: SocketAddr,
    exchanges: &Exchanges,
) -> io::Result<()> {
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut request, mut response) = (vec![0; BUFFER_BYTES], vec![0; BUFFER_BYTES]);
    let (mut exchange, mut is_answered) = (None, true);
    loop {
        let (is_request, length) = tokio::select! {
            length = client.read(&mut request) => (true, length?),
            length = server.read(&mut response) => (false, length?),
        };
        if length == 0 {
            return Ok(());
        }
        if is_request {
            if is_answered {
                exchange = Some(exchanges.start());
            }
            server.write_all(&request[..length]).await?;
        } else {
            if let Some(number) = exchange {
                exchanges.extend_to_now(number);
            }
            client.write_all(&response[..length]).await?;
        }
        is_answered = !is_request;
    }
}

async fn serve(listener: &TcpListener, server: SocketAddr, exchanges: &Exchanges) {
    let clients = stream::repeat(()).then(|()| listener.accept());
    let serve_client = |accepted: io::Result<(TcpStream, SocketAddr)>| async move {
        let (client, _) = accepted.expect("accept a connection");
        // A client may reset its connections when it exits, and reports any other failure itself.
        let _ = forward(client, server, exchanges).await;
    };
    clients.for_each_concurrent(None, serve_client).await;
}

/// Calls `client` with the address of a proxy for `server`, and returns how long it took.
pub fn time_client(bed: &Testbed, server: SocketAddr, client: impl FnOnce(SocketAddr)) -> Timing {
    let listener = bed.run(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
    let listener = listener.expect("bind the proxy");
    let address = listener.local_addr().expect("an address");
    let (exchanges, stop) = (Exchanges::default(), CancellationToken::new());
    let total = std::thread::scope(|scope| {
        scope.spawn(|| bed.run(stop.run_until_cancelled(serve(&listener, server, &exchanges))));
        let _stop_on_drop = stop.clone().drop_guard();
        seconds(|| client(address))
    });
    let waiting = exchanges.covered_time().as_secs_f64();
    Timing { waiting, total }
}
