//! Benchmarks one transfer over a long link on which the kernel runs real TCP, with TLS and accounts.
//! A proxy that delays the data would hide the effects of the node's socket buffers.

use std::ffi::OsStr;
use std::process::Command;
use std::time::Duration;

use crate::connection::blob_path;
use crate::harness::client::{random_bytes, sha256};
use crate::harness::daemons::Daemon;
use crate::harness::images::run_checked;
use crate::lineup::{REPOSITORY, secure_cluster_of, secure_endpoint};
use crate::wan::Wan;
use crate::{Testbed, mb_per_second, median, seconds};

const ROUND_TRIP: Duration = Duration::from_millis(150);
const SIZE: usize = 64 << 20;

/// The network namespaces of the node and the client.
struct Namespaces([String; 2]);

impl Namespaces {
    fn new(id: &str) -> Namespaces {
        let names = Namespaces(["node", "client"].map(|role| format!("{id}-{role}")));
        for name in &names.0 {
            run_checked(Command::new("ip").args(["netns", "add", name]));
            run_checked(Command::new("ip").args(["-n", name, "link", "set", "lo", "up"]));
        }
        names
    }

    fn command(&self, i: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.0[i]]).arg(program);
        command
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for name in &self.0 {
            let _ = Command::new("ip").args(["netns", "delete", name]).status();
        }
    }
}

/// Measures a lone push and a lone pull over HTTP/1.1, each on a new connection.
pub fn transfers(bed: &Testbed) {
    let id = format!("rb{}", std::process::id());
    let namespaces = Namespaces::new(&id);
    let wan = Wan::between(&namespaces.0, &id, ROUND_TRIP);
    for (operation, is_push) in [("Push", true), ("Pull", false)] {
        let row = bed.beside_previous(
            &format!("{operation} of 64 MB from 150 ms away"),
            "MB/s",
            |binary| {
                let mut cluster = secure_cluster_of(bed, binary, 1);
                let endpoint = secure_endpoint(bed, &cluster, 0);
                let pulled = random_bytes(0, SIZE);
                endpoint
                    .connect()
                    .push_blob(REPOSITORY, &sha256(&pulled), pulled[..].into());
                cluster.stop(0);
                let (local, distant) = (cluster.registry(0), format!("{}:5000", wan.ip(0)));
                let serve = cluster.command(0);
                let mut node = namespaces.command(0, serve.get_program());
                node.args(serve.get_args().map(|arg| {
                    if arg == &*local {
                        distant.as_ref()
                    } else {
                        arg
                    }
                }));
                node.envs(
                    serve
                        .get_envs()
                        .filter_map(|(key, value)| Some((key, value?))),
                );
                let node = Daemon::start(tempfile::tempdir().expect("temp dir"), &mut node);
                let curl = |path: &str| {
                    let mut curl = namespaces.command(1, "curl");
                    curl.args(["-fsS", "--http1.1", "--noproxy", "*", "-o", "/dev/null"]);
                    curl.args([
                        "--cacert",
                        &bed.identity.cert_file,
                        "--connect-to",
                        &format!("::{distant}"),
                    ]);
                    curl.args(["--oauth2-bearer", endpoint.token.as_ref().expect("a token")]);
                    curl.arg(format!("https://{local}{path}"));
                    curl
                };
                let pull = blob_path(REPOSITORY, &sha256(&pulled));
                bed.run(node.wait_ready(|| curl("/v2/")));
                let rates = Vec::from_iter((1..=3).map(|round| {
                    let mut transfer = curl(&pull);
                    if is_push {
                        let (bytes, file) = (random_bytes(round, SIZE), node.path("layer"));
                        std::fs::write(&file, &bytes).expect("write the layer");
                        transfer = curl(&format!(
                            "/v2/{REPOSITORY}/blobs/uploads/?digest={}",
                            sha256(&bytes)
                        ));
                        transfer.args([
                            "-H",
                            "Expect:",
                            "-H",
                            "Content-Type: application/octet-stream",
                            "--data-binary",
                        ]);
                        transfer.arg(format!("@{}", file.display()));
                    }
                    mb_per_second(SIZE, seconds(|| drop(run_checked(&mut transfer))))
                }));
                let note = format!("rounds {rates:.1?}");
                (median(rates), note)
            },
        );
        bed.report(row);
    }
}
