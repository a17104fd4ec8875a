//! The Unix socket in the data directory that gives its owner admin access without a password.
//!
//! It still works when every password is lost. Only the process's user and root may connect.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;

use crate::model::topology::AdminSocket;
use crate::util::loops::{Loop, Source};
use crate::util::tasks::Tasks;
use crate::util::unix_socket::socket_address;

/// Maximum concurrent connections. An import uses up to about 35.
const MAX_CONNECTIONS: usize = 128;
/// After this time a connection accepts no new requests.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(600);
/// Additional time for the last request, which may be uploading a large layer for an import.
const LAST_REQUEST_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Returns the path of the admin socket.
pub fn socket_path(data_dir: &Path) -> PathBuf {
    data_dir.join("admin.sock")
}

/// Serves `router` until the node stops. Each request is marked with [`AdminSocket`].
pub fn serve(path: &Path, router: axum::Router, tasks: &Tasks) -> io::Result<()> {
    match std::fs::remove_file(path) {
        // Any existing socket is stale: this process holds the data directory's lock.
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (address, _dir_handle) = socket_address(path)?;
    let listener = UnixListener::bind(address)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    let router = router.layer(Extension(AdminSocket));
    Loop::restarting(tasks, "admin-socket").consume((router, tasks.clone()), listener, accept);
    Ok(())
}

async fn accept((router, tasks): (axum::Router, Tasks), listener: Source<UnixListener>) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let permit = permits.clone().acquire_owned().await;
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection on the admin socket");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        if !is_owner(&stream) {
            tracing::warn!("rejected an admin socket connection from another user");
            continue;
        }
        let (router, stop) = (router.clone(), tasks.stop_token());
        tasks.spawn(async move {
            let builder = auto::Builder::new(TokioExecutor::new());
            let service = TowerToHyperService::new(router);
            let connection = builder.serve_connection(TokioIo::new(stream), service);
            let mut connection = std::pin::pin!(connection);
            let serve_until_closed = async {
                if tokio::time::timeout(MAX_CONNECTION_AGE, &mut connection)
                    .await
                    .is_err()
                {
                    connection.as_mut().graceful_shutdown();
                    let _ = tokio::time::timeout(LAST_REQUEST_TIMEOUT, connection).await;
                }
            };
            stop.run_until_cancelled(serve_until_closed).await;
            drop(permit);
        });
    }
}

/// Returns whether the client runs as this process's user or as root.
fn is_owner(stream: &UnixStream) -> bool {
    let own_uid = rustix::process::geteuid().as_raw();
    stream
        .peer_cred()
        .is_ok_and(|peer| peer.uid() == own_uid || peer.uid() == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn serves_in_a_directory_with_a_long_path() {
        let (dir, tasks) = (tempfile::tempdir().unwrap(), Tasks::new());
        let data_dir = dir.path().join("d".repeat(120));
        std::fs::create_dir(&data_dir).unwrap();
        let path = socket_path(&data_dir);
        serve(&path, axum::Router::new(), &tasks).unwrap();
        let (address, _dir_handle) = socket_address(&path).unwrap();
        let builder = reqwest::Client::builder().no_proxy().tls_certs_only([]);
        let client = builder.unix_socket(address).build().unwrap();
        let response = client.get("http://localhost/").send().await.unwrap();
        assert_eq!(response.status(), 404);
        tasks.stop_and_wait().await;
    }
}
