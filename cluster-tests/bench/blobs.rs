//! Benchmarks of large blobs: pull, push, pull through a peer, and streaming replication.

use std::fs::File;
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use bytes::Bytes;
use roadstead::model::oci::{Algorithm, Digest, Hasher};
use tempfile::TempDir;

use crate::connection::{Body, Connection, blob_path};
use crate::harness::client::{Image, random_bytes, sha256};
use crate::harness::cluster::Cluster;
use crate::harness::images::run_checked;
use crate::harness::replicas::blob_file;
use crate::lineup::{Lineup, REPOSITORY, secure_cluster, secure_endpoint};
use crate::report::Row;
use crate::usage::cpu_seconds;
use crate::{Testbed, interleave, mb_per_second, measure_interleaved, median, registry, seconds};

pub const BLOB_SIZE: usize = 512 << 20;
const ROUNDS: usize = 5;

/// A large blob that shares its buffer with other blobs, except for a unique 8-byte prefix.
pub struct LargeBlob<'a> {
    head: [u8; 8],
    rest: &'a [u8],
    pub digest: Digest,
}

impl LargeBlob<'_> {
    pub fn new(number: u64, rest: &[u8]) -> LargeBlob<'_> {
        let head = number.to_be_bytes();
        let rest = &rest[8..];
        let mut hasher = Hasher::new(Algorithm::Sha256);
        hasher.update(&head);
        hasher.update(rest);
        let digest = hasher.finish();
        LargeBlob { head, rest, digest }
    }

    pub fn body(&self) -> Body<'_> {
        Body {
            slices: [&self.head, self.rest],
            rate: None,
        }
    }

    /// Pushes a config and returns the manifest of an image with this blob as its only layer.
    fn manifest(&self, connection: &mut Connection) -> Bytes {
        let mut image = Image::new(&self.digest.to_string(), Vec::new());
        let (config, bytes) = &image.blobs[0];
        connection.push_blob(REPOSITORY, config, bytes.as_ref().into());
        let mut manifest: serde_json::Value =
            serde_json::from_slice(&image.manifest).expect("JSON");
        manifest["layers"] = serde_json::json!([{
            "mediaType": "application/vnd.oci.image.layer.v1.tar",
            "digest": self.digest.to_string(),
            "size": self.body().len(),
        }]);
        image.manifest = Bytes::from(manifest.to_string());
        image.manifest
    }
}

/// Measures the throughput and server CPU time of a warm pull, against other registries and nginx.
pub fn pull(bed: &Testbed) {
    let (mut lineup, bytes) = (Lineup::start(bed), random_bytes(1, BLOB_SIZE));
    let digest = sha256(&bytes);
    let path = blob_path(REPOSITORY, &digest);
    for endpoint in &lineup.endpoints {
        let mut connection = endpoint.connect();
        connection.push_blob(REPOSITORY, &digest, bytes[..].into());
    }
    lineup.add_nginx(bed, &path, &bytes);
    // Otherwise, writeback for the servers that do not sync would disturb the first round.
    rustix::fs::sync();
    let mut cpu_per_gb = vec![0.0; lineup.endpoints.len()];
    let rates = interleave(ROUNDS, lineup.endpoints.len(), |_, server| {
        let mut connection = lineup.endpoints[server].connect();
        let before = cpu_seconds(lineup.pid(server));
        let elapsed = seconds(|| assert_eq!(connection.get(&path).length, BLOB_SIZE));
        let cpu = cpu_seconds(lineup.pid(server)) - before;
        cpu_per_gb[server] += cpu * 1e9 / (ROUNDS * BLOB_SIZE) as f64;
        mb_per_second(BLOB_SIZE, elapsed)
    });
    let row = lineup.row("Pull of a 512 MB blob", "MB/s", &rates);
    bed.report(row.charted());
    let row = lineup.row("Server CPU time of a pull", "s/GB", &cpu_per_gb);
    bed.report(row.charted());
}

/// Compares the server's CPU time for pulls with curl over HTTP/2 and over HTTP/1.1, with TLS.
pub fn protocols(bed: &Testbed) {
    let (cluster, bytes) = (secure_cluster(bed, 1), random_bytes(1, BLOB_SIZE));
    let (endpoint, digest) = (secure_endpoint(bed, &cluster, 0), sha256(&bytes));
    endpoint
        .connect()
        .push_blob(REPOSITORY, &digest, bytes[..].into());
    let url = format!(
        "https://{}{}",
        endpoint.address,
        blob_path(REPOSITORY, &digest)
    );
    let [old, new] = measure_interleaved(ROUNDS, |_, variant| {
        let (version, before) = (["1.1", "2"][variant], cpu_seconds(cluster.pid(0)));
        let mut curl = Command::new("curl");
        curl.args([
            "-fsS",
            "-o",
            "/dev/null",
            "-w",
            "%{http_version} %{size_download}",
            "--cacert",
            &bed.identity.cert_file,
        ]);
        curl.args([
            &format!("--http{version}"),
            "--oauth2-bearer",
            endpoint.token.as_ref().expect("a token"),
            &url,
        ]);
        for _ in 0..4 {
            assert_eq!(
                run_checked(&mut curl).trim(),
                format!("{version} {BLOB_SIZE}")
            );
        }
        (cpu_seconds(cluster.pid(0)) - before) * 1e9 / (4 * BLOB_SIZE) as f64
    });
    let row = Row::new("Server CPU time of a pull over HTTP/2", new, "s/GB");
    bed.report(row.baseline("HTTP/1.1", old));
}

/// Writes `bytes` to a new file, as a baseline for disk throughput.
fn write_file(dir: &TempDir, number: usize, bytes: &[u8], sync: bool) {
    let path = dir.path().join(number.to_string());
    let mut file = File::create(path).expect("create a file");
    let parts = bytes.chunks(1 << 20);
    parts.for_each(|part| file.write_all(part).expect("write"));
    if sync {
        file.sync_all().expect("sync");
    }
}

/// Measures push throughput against other registries, SHA-256 hashing and the disk.
pub fn push(bed: &Testbed) {
    let (lineup, bytes) = (Lineup::start(bed), random_bytes(2, BLOB_SIZE));
    let dir = tempfile::tempdir().expect("temp dir");
    let blobs = [0, 1, 2].map(|number| LargeBlob::new(number, &bytes));
    let servers = lineup.endpoints.len();
    let rates = interleave(blobs.len(), servers + 2, |round, variant| {
        let blob = &blobs[round];
        let elapsed = match lineup.endpoints.get(variant) {
            Some(endpoint) => {
                let mut connection = endpoint.connect();
                seconds(|| connection.push_blob(REPOSITORY, &blob.digest, blob.body()))
            }
            None if variant == servers => seconds(|| assert_ne!(sha256(&bytes), blob.digest)),
            None => seconds(|| write_file(&dir, round, &bytes, true)),
        };
        mb_per_second(BLOB_SIZE, elapsed)
    });
    let (hash, disk) = (rates[servers], rates[servers + 1]);
    let row = lineup.row("Push of a 512 MB blob", "MB/s", &rates[..servers]);
    let row = row.baseline("SHA-256", hash).baseline("disk", disk);
    bed.report(row.charted());
}

/// Returns a region that does not store the blob.
pub fn region_without(cluster: &Cluster, digest: &Digest) -> usize {
    let region = (0..cluster.len()).find(|i| !blob_file(cluster, *i, digest.hex()).exists());
    region.expect("one region lacks the blob")
}

/// Measures a pull through a region that must fetch the blob from a peer.
pub fn cold(bed: &Testbed) {
    let cluster = bed.cluster(3);
    let bytes = random_bytes(3, BLOB_SIZE);
    let dir = tempfile::tempdir().expect("temp dir");
    let [mut cold, mut local, mut first_byte_ms, mut disk] = [const { Vec::new() }; 4];
    for round in 0..ROUNDS {
        let blob = LargeBlob::new(round as u64, &bytes);
        let mut connection = Connection::new(registry(&cluster, 0));
        connection.push_blob(REPOSITORY, &blob.digest, blob.body());
        let manifest = blob.manifest(&mut connection);
        connection.put_manifest(REPOSITORY, &format!("v{round}"), &manifest);
        let non_holder = region_without(&cluster, &blob.digest);
        let path = blob_path(REPOSITORY, &blob.digest);
        let mut connection = Connection::new(registry(&cluster, non_holder));
        cold.push(seconds(|| {
            first_byte_ms.push(connection.get(&path).first_byte.as_secs_f64() * 1e3);
        }));
        local.push(seconds(|| {
            connection.get(&path);
        }));
        disk.push(seconds(|| write_file(&dir, round, &bytes, false)));
    }
    let [cold, local, disk] =
        [cold, local, disk].map(|elapsed| mb_per_second(BLOB_SIZE, median(elapsed)));
    let row = Row::new("Cold pull through a peer", cold, "MB/s")
        .baseline("local pull", local)
        .baseline("file write", disk);
    bed.report(row);
    let row = Row::new("First byte of a cold pull", median(first_byte_ms), "ms");
    bed.report(row);
}

/// The bandwidth of the client and of each link in bytes per second, far below the machine's limit.
const LINK_RATE: u64 = 50_000_000;
const REPLICATED_BLOB_SIZE: usize = 256 << 20;

/// Measures the cost of replicating a push to a second region while it is being uploaded.
pub fn replicated_push(bed: &Testbed) {
    let (one, three) = (
        bed.cluster(1),
        bed.proxied_cluster(3, "local", Duration::ZERO),
    );
    three.links.limit_ingress(LINK_RATE);
    let bytes = random_bytes(4, REPLICATED_BLOB_SIZE);
    let [one, three] = measure_interleaved(3, |round, variant| {
        let blob = LargeBlob::new(round as u64, &bytes);
        let mut connection = Connection::new(registry([&one, &three][variant], 0));
        let manifest = blob.manifest(&mut connection);
        let body = Body {
            rate: Some(LINK_RATE),
            ..blob.body()
        };
        seconds(|| {
            connection.push_blob(REPOSITORY, &blob.digest, body);
            connection.put_manifest(REPOSITORY, &format!("v{round}"), &manifest);
        })
    });
    let row = Row::new("Push with ack=2, client and link at 50 MB/s", three, "s");
    // The target is the cost that P1 in `docs/reference/guarantees.md` states.
    bed.report(row.baseline("ack=1", one).target_ratio(1.1, "ack=1"));
}
