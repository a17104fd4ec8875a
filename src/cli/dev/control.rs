//! The control socket through which `dev status`, `dev kill` and `dev start` reach the running
//! `roadstead dev`.
//!
//! Each connection carries one JSON request line and one JSON response. The Unix socket is in the
//! data directory, and only its owner can open it.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};

use crate::api::types::ErrorBody;
use crate::cli::dev::plan::Region;
use crate::cli::output;
use crate::cli::output::quoted;
use crate::client::Failure;
use crate::util::tasks::Tasks;
use crate::util::unix_socket::socket_address;

const SOCKET_FILE: &str = "dev.sock";
/// The request size limit, which is far above the size of any valid request.
const MAX_REQUEST_BYTES: u64 = 4096;
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough for `dev start`, whose response waits until the region is ready.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "lowercase")]
pub enum Request {
    Status,
    Kill { region: String },
    Start { region: String },
}

/// The response to every successful request: the current state of all regions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    pub regions: Vec<RegionState>,
}

/// A region's process and listener URLs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionState {
    pub name: String,
    pub state: Running,
    pub registry: String,
    pub peer: String,
    pub ops: String,
    pub pid: Option<u32>,
    /// The command line that starts the region.
    pub command: Vec<String>,
}

/// Whether a region has a running process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Running {
    Running,
    Down,
}

/// The wire format of a response.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Response {
    Error(ErrorBody),
    State(ClusterState),
}

/// A request passed to the supervisor, with the channel for its response.
pub struct Call {
    pub request: Request,
    pub reply: oneshot::Sender<Result<ClusterState, Failure>>,
}

impl RegionState {
    pub fn new(region: &Region, pid: Option<u32>) -> RegionState {
        RegionState {
            name: region.name.clone(),
            state: if pid.is_some() {
                Running::Running
            } else {
                Running::Down
            },
            registry: region.url(),
            peer: format!("http://127.0.0.1:{}", region.peer_port),
            ops: format!("http://127.0.0.1:{}", region.ops_port),
            pid,
            command: region.command.clone(),
        }
    }
}

impl ClusterState {
    pub fn render(&self) -> String {
        let state = |region: &RegionState| match region.state {
            Running::Running => "running",
            Running::Down => "down",
        };
        output::Columns::of(&self.regions)
            .column("REGION", |region| &region.name)
            .column("STATE", state)
            .optional("PID", |region| region.pid)
            .column("REGISTRY", |region| &region.registry)
            .column("OPS", |region| &region.ops)
            .render()
    }
}

/// Sends a request to the `roadstead dev` that uses data directory `dir`.
pub async fn send_request(dir: &Path, request: &Request) -> Result<ClusterState, Failure> {
    let not_running = |_| {
        Failure::no_server(
            format!(
                "`roadstead dev` is not running with data directory {}",
                dir.display()
            ),
            format!("start it with: roadstead dev --data-dir {}", quoted(dir)),
        )
    };
    let (path, _dir_handle) = socket_address(&dir.join(SOCKET_FILE)).map_err(not_running)?;
    let mut stream = UnixStream::connect(path).await.map_err(not_running)?;
    let exchange = async {
        let mut line = serde_json::to_string(request)?;
        line.push('\n');
        stream.write_all(line.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok::<_, io::Error>(serde_json::from_str(&response)?)
    };
    match tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await {
        Ok(Ok(Response::State(state))) => Ok(state),
        Ok(Ok(Response::Error(body))) => Err(Failure::from_body(body)),
        Ok(Err(error)) => Err(Failure::failed("communicate with `roadstead dev`", &error)),
        Err(_) => Err(Failure::other(
            "timed out waiting for `roadstead dev` to respond",
            "check the region logs in the data directory (r*/log)",
        )),
    }
}

/// Binds the control socket and forwards each request to `calls` until `tasks` is stopped.
pub fn listen(dir: &Path, calls: mpsc::Sender<Call>, tasks: &Tasks) -> io::Result<()> {
    // This process holds the directory lock, so an existing socket is from an earlier run.
    match std::fs::remove_file(dir.join(SOCKET_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let (path, _dir_handle) = socket_address(&dir.join(SOCKET_FILE))?;
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(
        dir.join(SOCKET_FILE),
        std::fs::Permissions::from_mode(0o600),
    )?;
    let listener_tasks = tasks.clone();
    tasks.spawn(async move {
        loop {
            let stream = tokio::select! {
                () = listener_tasks.stopped() => return,
                accepted = listener.accept() => accepted,
            };
            match stream {
                Ok((stream, _)) => {
                    drop(listener_tasks.spawn(serve(stream, calls.clone(), listener_tasks.clone())))
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
        }
    });
    Ok(())
}

async fn serve(mut stream: UnixStream, calls: mpsc::Sender<Call>, tasks: Tasks) {
    let result = tokio::select! {
        () = tasks.stopped() => return,
        result = handle(&mut stream, &calls) => result,
    };
    let response = match result {
        Ok(state) => Response::State(state),
        Err(failure) => Response::Error(failure.body()),
    };
    let text = serde_json::to_string(&response).unwrap_or_default();
    // The client may have disconnected.
    let _ = stream.write_all(text.as_bytes()).await;
}

/// Reads one request, forwards it to the supervisor and waits for the result.
async fn handle(
    stream: &mut UnixStream,
    calls: &mpsc::Sender<Call>,
) -> Result<ClusterState, Failure> {
    let mut line = String::new();
    let mut reader = BufReader::new(stream.take(MAX_REQUEST_BYTES));
    let read = tokio::time::timeout(READ_TIMEOUT, reader.read_line(&mut line)).await;
    let request = match read {
        Ok(Ok(_)) => serde_json::from_str(&line).ok(),
        _ => None,
    };
    let Some(request) = request else {
        let next_step = "run `roadstead dev status`, `kill` or `start` with the same binary version as the running cluster";
        return Err(Failure::refused(
            "`roadstead dev` received an invalid request",
            next_step,
        ));
    };
    let stopping = || Failure::other("`roadstead dev` is stopping", "run `roadstead dev` again");
    let (reply, response) = oneshot::channel();
    calls
        .send(Call { request, reply })
        .await
        .map_err(|_| stopping())?;
    response.await.unwrap_or_else(|_| Err(stopping()))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn round_trip(dir: &Path) {
        let tasks = Tasks::new();
        let (sender, mut receiver) = mpsc::channel(1);
        listen(dir, sender, &tasks).unwrap();
        tasks.spawn(async move {
            while let Some(call) = receiver.recv().await {
                let response = match call.request {
                    Request::Status => Ok(ClusterState {
                        regions: Vec::new(),
                    }),
                    _ => Err(Failure::refused("no", "do not")),
                };
                let _ = call.reply.send(response);
            }
        });
        let state = send_request(dir, &Request::Status).await.unwrap();
        assert!(state.regions.is_empty());
        let kill = Request::Kill {
            region: "r1".to_owned(),
        };
        let failure = send_request(dir, &kill).await.unwrap_err();
        assert_eq!(failure, Failure::refused("no", "do not"));
        tasks.stop_and_wait().await;
    }

    #[tokio::test]
    async fn returns_state_or_failure() {
        let dir = tempfile::tempdir().unwrap();
        round_trip(dir.path()).await;
        // The socket left by the first run does not prevent a second one.
        round_trip(dir.path()).await;
    }

    #[tokio::test]
    async fn works_with_long_directory_path() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("d".repeat(120));
        std::fs::create_dir(&deep).unwrap();
        round_trip(&deep).await;
    }

    #[tokio::test]
    async fn fails_when_dev_is_not_running() {
        let dir = tempfile::tempdir().unwrap();
        let failure = send_request(dir.path(), &Request::Status)
            .await
            .unwrap_err();
        assert!(
            failure.message().contains("`roadstead dev` is not running"),
            "{failure:?}"
        );
    }
}
