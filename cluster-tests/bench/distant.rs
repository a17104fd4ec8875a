//! Benchmarks pushes with a distant client, distant regions or a distant witness, with TLS and accounts.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::json;

use crate::harness::client::Image;
use crate::harness::cluster::{ADMIN_PASSWORD, Cluster};
use crate::harness::faults::Links;
use crate::harness::images::run_checked;
use crate::harness::layouts::Layout;
use crate::harness::tools::go_command;
use crate::lineup::{REPOSITORY, secure_cluster_of, secure_endpoint, secure_settings};
use crate::{Testbed, measure_interleaved, median, pause, registry, seconds};

const ROUND_TRIP: Duration = Duration::from_millis(80);

/// Pushes an image with the named layers, and returns the seconds that crane took.
fn crane_push(
    bed: &Testbed,
    to: SocketAddr,
    tag: &str,
    layers: &[(&str, usize)],
    is_http_2: bool,
) -> f64 {
    let dir = tempfile::tempdir().expect("temp dir");
    let layout = Layout::with_layers(dir.path(), tag, &["amd64"], layers);
    let logins =
        json!({"auths": {to.to_string(): {"username": "admin", "password": ADMIN_PASSWORD}}});
    std::fs::write(dir.path().join("config.json"), logins.to_string()).expect("write the login");
    let mut crane = go_command("crane");
    crane
        .env("DOCKER_CONFIG", dir.path())
        .env("SSL_CERT_FILE", &bed.identity.cert_file)
        .env("SSL_CERT_DIR", dir.path());
    crane.env("GODEBUG", format!("http2client={}", u8::from(is_http_2)));
    crane
        .arg("push")
        .arg(&layout.dir)
        .arg(format!("{to}/{REPOSITORY}:{tag}"));
    seconds(|| drop(run_checked(&mut crane)))
}

/// Compares the protocols for a push of 60 MB from 80 ms away.
pub fn client(bed: &Testbed) {
    let row = bed.beside_previous("Push from 80 ms away over HTTP/2", "x HTTP/1.1", |binary| {
        let (cluster, links) = (secure_cluster_of(bed, binary, 1), Links::new());
        links.set_round_trip(ROUND_TRIP);
        let address = bed.run(links.proxy_to(registry(&cluster, 0)));
        let [old, new] = measure_interleaved(3, |round, variant| {
            let tag = format!("v{round}-{variant}");
            crane_push(bed, address, &tag, &[(&*tag, 20_000_000); 3], variant == 1)
        });
        (new / old, format!("{new:.2} and {old:.2} s"))
    });
    bed.report(row);
}

/// Measures a push at the leader of three regions, including crane's own time.
pub fn regions(bed: &Testbed) {
    let row = bed.beside_previous(
        "crane push of two new layers of twelve",
        "round trips",
        |binary| {
            let cluster = bed.run(Cluster::start_with_roles(
                binary,
                &["voter"; 3],
                ROUND_TRIP,
                &secure_settings(bed),
            ));
            let leader = registry(&cluster, bed.run(cluster.leader()));
            let push = |round: usize| {
                let (tag, mut layers) = (format!("v{round}"), [("base", 500_000); 12]);
                layers[10..].fill((&tag, 500_000));
                pause(ROUND_TRIP * 4);
                crane_push(bed, leader, &tag, &layers, true)
            };
            push(0);
            let elapsed = median((1..10).map(push).collect());
            (
                elapsed / ROUND_TRIP.as_secs_f64(),
                format!("{:.0} ms", elapsed * 1e3),
            )
        },
    );
    bed.report(row);
}

/// Measures a manifest push in two regions that are 20 ms apart, with a near and a distant witness.
pub fn witness(bed: &Testbed) {
    let row = bed.beside_previous(
        "Manifest push with a witness 150 ms away",
        "x near",
        |binary| {
            let roles = ["voter", "voter", "witness"];
            let cluster = bed.run(Cluster::start_with_roles(
                binary,
                &roles,
                Duration::from_millis(20),
                &secure_settings(bed),
            ));
            let mut connection =
                secure_endpoint(bed, &cluster, bed.run(cluster.leader()) % 2).connect();
            let image = Image::small("witness");
            connection.push(REPOSITORY, "v1", &image);
            let [near, far] = [20, 150].map(|ms| {
                cluster
                    .links
                    .set_distance(cluster.peer_ip(2), Duration::from_millis(ms));
                pause(Duration::from_secs(3));
                median(
                    (0..20)
                        .map(|n| {
                            1e3 * seconds(|| {
                                connection.put_manifest(
                                    REPOSITORY,
                                    &format!("v{ms}-{n}"),
                                    &image.manifest,
                                )
                            })
                        })
                        .collect(),
                )
            });
            (far / near, format!("{far:.0} and {near:.0} ms"))
        },
    );
    bed.report(row);
}
