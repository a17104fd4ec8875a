//! TCP accept loops with connection limits and graceful shutdown.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::net::certs::ListenerTls;
use crate::net::server::clients::{Clients, Limits};
use crate::net::server::connection::Connection;
use crate::net::server::frontend::Frontend;
use crate::net::server::routes::Routes;
use crate::net::server::serve;
use crate::util::locks::Locked;
use crate::util::loop_panics::LoopPanics;
use crate::util::loops::{Loop, Source};
use crate::util::tasks::Tasks;

/// The number of connections that may wait to be accepted.
const BACKLOG: u32 = 4096;

/// A running listener and the tasks that serve its connections.
pub struct Server {
    name: &'static str,
    address: SocketAddr,
    tasks: Tasks,
    abort: CancellationToken,
    open: Arc<Mutex<Generation>>,
}

/// The connections that were accepted since the last [`Server::close_open_connections`].
struct Generation {
    stop: CancellationToken,
    connections: TaskTracker,
}

impl Generation {
    fn new(tasks: &Tasks) -> Generation {
        Generation {
            stop: tasks.stop_token().child_token(),
            connections: TaskTracker::new(),
        }
    }
}

/// A failure to bind a listener's address.
#[derive(Debug, thiserror::Error)]
#[error(
    "failed to listen on {address} ({name}); choose another address, or stop the process that is using it"
)]
pub struct ListenError {
    name: &'static str,
    address: SocketAddr,
    #[source]
    source: io::Error,
}

impl ListenError {
    /// Returns whether the machine lacks the address, which a network that is starting may still add.
    pub(crate) fn may_be_temporary(&self) -> bool {
        self.source.kind() == io::ErrorKind::AddrNotAvailable
    }
}

/// Binds `address`. Called before the node starts, so that a bad address fails early.
///
/// `[::]` accepts both IP families, or only IPv4 on a machine without IPv6.
pub async fn bind(name: &'static str, address: SocketAddr) -> Result<TcpListener, ListenError> {
    let bound = match address.is_ipv6().then(TcpSocket::new_v6) {
        Some(Err(_)) if address.ip().is_unspecified() => listen(
            TcpSocket::new_v4(),
            (Ipv4Addr::UNSPECIFIED, address.port()).into(),
        ),
        socket => listen(socket.unwrap_or_else(TcpSocket::new_v4), address),
    };
    bound.map_err(|source| ListenError {
        name,
        address,
        source,
    })
}

fn listen(socket: io::Result<TcpSocket>, address: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        // The default depends on `net.ipv6.bindv6only`.
        SockRef::from(&socket).set_only_v6(false)?;
    }
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

impl Server {
    /// Serves HTTP/1.1 and HTTP/2 with `router`, over TLS if `tls` is set.
    pub fn http(
        name: &'static str,
        listener: TcpListener,
        limits: Limits,
        tls: Option<ListenerTls>,
        router: impl Into<Routes>,
    ) -> io::Result<Server> {
        Server::http_behind(
            name,
            listener,
            (limits, Frontend::default()),
            tls,
            router.into(),
        )
    }

    /// Like [`Self::http`], behind load balancers.
    pub(crate) fn http_behind(
        name: &'static str,
        listener: TcpListener,
        settings: (Limits, Frontend),
        tls: Option<ListenerTls>,
        router: Routes,
    ) -> io::Result<Server> {
        Server::start_behind(name, listener, settings, move |stream, connection| {
            serve::serve(stream, tls.clone(), router.clone(), connection)
        })
    }

    /// Serves each connection with `serve`, which must return soon after [`Connection::stop`] is
    /// canceled.
    pub fn start<F, S>(
        name: &'static str,
        listener: TcpListener,
        limits: Limits,
        serve: S,
    ) -> io::Result<Server>
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(TcpStream, Connection) -> F + Send + 'static,
    {
        Server::start_behind(name, listener, (limits, Frontend::default()), serve)
    }

    fn start_behind<F, S>(
        name: &'static str,
        listener: TcpListener,
        (limits, frontend): (Limits, Frontend),
        serve: S,
    ) -> io::Result<Server>
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(TcpStream, Connection) -> F + Send + 'static,
    {
        let address = listener.local_addr()?;
        let tasks = Tasks::new();
        let server = Server {
            name,
            address,
            open: Arc::new(Mutex::new(Generation::new(&tasks))),
            tasks,
            abort: CancellationToken::new(),
        };
        let accept_loop = AcceptLoop {
            name,
            listener,
            limits,
            frontend: Arc::new(frontend),
            tasks: server.tasks.clone(),
            abort: server.abort.clone(),
            open: server.open.clone(),
        };
        let accept = Loop::restarting(&server.tasks, &format!("{name}-listener"));
        accept.consume(Arc::new(accept_loop), serve, AcceptLoop::run);
        Ok(server)
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the panics of the loop that accepts connections.
    pub(crate) fn loop_panics(&self) -> &LoopPanics {
        self.tasks.loop_panics()
    }

    /// Closes the open connections once their requests have finished, but keeps accepting new ones.
    /// Returns whether any of those are open by then.
    pub(crate) async fn close_open_connections(&self) -> bool {
        let open = || self.open.locked();
        let closing = std::mem::replace(&mut *open(), Generation::new(&self.tasks));
        closing.stop.cancel();
        closing.connections.close();
        closing.connections.wait().await;
        !open().connections.is_empty()
    }

    /// Stops accepting and waits for in-flight requests, aborting any that outlast `deadline`.
    pub async fn stop(self, deadline: Duration) {
        if tokio::time::timeout(deadline, self.tasks.stop_and_wait())
            .await
            .is_err()
        {
            tracing::warn!(
                listener = self.name,
                "shutdown timed out; aborting in-flight requests"
            );
            self.abort.cancel();
            self.tasks.stop_and_wait().await;
        }
    }
}

struct AcceptLoop {
    name: &'static str,
    listener: TcpListener,
    limits: Limits,
    frontend: Arc<Frontend>,
    tasks: Tasks,
    abort: CancellationToken,
    open: Arc<Mutex<Generation>>,
}

impl AcceptLoop {
    async fn run<F, S>(self: Arc<Self>, serve: Source<S>)
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn(TcpStream, Connection) -> F,
    {
        let name = self.name;
        let permits = Arc::new(Semaphore::new(self.limits.connections));
        let requests = Arc::new(Semaphore::new(self.limits.connections));
        let [clients, forwarded] = [(); 2].map(|()| Arc::new(Clients::new(name, self.limits)));
        loop {
            let permit = permits
                .clone()
                .acquire_owned()
                .await
                .expect("the semaphore is never closed");
            let (stream, client) = match self.listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Usually out of file descriptors, so wait for some to be closed.
                    tracing::warn!(listener = name, %error, "failed to accept a connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            // A socket for both families reports IPv4 clients as `::ffff:a.b.c.d`.
            let client = SocketAddr::new(client.ip().to_canonical(), client.port());
            let is_proxy = (self.frontend.is_proxy)(client.ip());
            let client_permit = if is_proxy {
                clients.try_acquire_within(client.ip(), self.limits.connections)
            } else {
                clients.try_acquire(client.ip())
            };
            let Some(client_permit) = client_permit else {
                continue;
            };
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(listener = name, %error, "connection closed before it was served");
                continue;
            }
            let (stop, tracked) = {
                let open = self.open.locked();
                (open.stop.clone(), open.connections.token())
            };
            let connection = Connection {
                client,
                is_secure: false,
                stop,
                abort: self.abort.clone(),
                tasks: self.tasks.clone(),
                client_requests: client_permit.requests.clone(),
                requests: requests.clone(),
                frontend: self.frontend.clone(),
                forwarded: is_proxy.then(|| forwarded.clone()),
            };
            let serving = serve(stream, connection);
            let abort = self.abort.child_token();
            self.tasks.spawn(async move {
                tokio::select! {
                    () = serving => {}
                    () = abort.cancelled() => {}
                }
                drop((permit, client_permit, tracked));
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn every_kind_of_address_queues_a_burst_of_connections() {
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = bind("test", address.parse().unwrap()).await.unwrap();
            for _ in 0..300 {
                let connect = TcpStream::connect(listener.local_addr().unwrap());
                tokio::time::timeout(Duration::from_secs(30), connect)
                    .await
                    .unwrap()
                    .unwrap();
            }
        }
    }

    #[tokio::test]
    async fn wildcard_accepts_both_families_and_reports_plain_addresses() {
        let listener = bind("test", "[::]:0".parse().unwrap()).await.unwrap();
        let (sender, mut clients) = tokio::sync::mpsc::channel(2);
        let server = Server::start("test", listener, Limits::ops(), move |_, connection| {
            sender.try_send(connection.client.ip()).unwrap();
            async {}
        });
        let server = server.unwrap();
        for ip in ["127.0.0.1", "::1"] {
            let _stream = TcpStream::connect((ip, server.address().port()))
                .await
                .unwrap();
            assert_eq!(clients.recv().await.unwrap().to_string(), ip);
        }
    }
}
