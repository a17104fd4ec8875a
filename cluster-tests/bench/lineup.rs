//! One Roadstead node and the other registries as they are deployed in production: with TLS, and
//! with token authentication unless a server's name says otherwise.

use std::path::PathBuf;

use crate::baselines::{Baseline, DISTRIBUTION_2, DISTRIBUTION_3, Mode};
use crate::connection::Endpoint;
use crate::harness::admin::fetch_bearer_token;
use crate::harness::cluster::Cluster;
use crate::report::Row;
use crate::{PREVIOUS, Testbed, baseline_binary, registry};

/// The repository that the tokens give access to, which is also the first one of a `Catalog`.
pub const REPOSITORY: &str = "bench/app0";

/// Starts regions that use TLS and token authentication.
pub fn secure_cluster(bed: &Testbed, regions: usize) -> Cluster {
    secure_cluster_of(bed, bed.binary.clone(), regions)
}

pub fn secure_settings(bed: &Testbed) -> [(&str, &str); 4] {
    [
        ("ROADSTEAD_TEST__REPAIR", "off"),
        ("ROADSTEAD_RAFT__PROFILE", "global"),
        ("ROADSTEAD_REGISTRY__CERT", bed.identity.cert_file.as_str()),
        ("ROADSTEAD_REGISTRY__KEY", bed.identity.key_file.as_str()),
    ]
}

pub fn secure_cluster_of(bed: &Testbed, binary: PathBuf, regions: usize) -> Cluster {
    bed.run(Cluster::start_with_accounts_and_binary(
        binary,
        regions,
        &secure_settings(bed),
    ))
}

/// Returns the endpoint of region `i` of a secure cluster. Its token expires after five minutes.
pub fn secure_endpoint(bed: &Testbed, cluster: &Cluster, i: usize) -> Endpoint {
    let scope = format!("repository:{REPOSITORY}:pull,push");
    Endpoint {
        address: registry(cluster, i),
        tls: Some(bed.identity.client.clone()),
        token: Some(bed.run(fetch_bearer_token(&cluster.client(i), &scope))),
    }
}

/// zot takes long to build and needs the newest Go, so the comparisons also run without it.
pub fn has_zot() -> bool {
    crate::harness::tools::go_bin().join("zot").exists()
}

/// The servers of a comparison. Server 0 is Roadstead.
pub struct Lineup {
    pub endpoints: Vec<Endpoint>,
    /// The measured binary, and the previous release if there is one.
    clusters: Vec<Cluster>,
    baselines: Vec<Baseline>,
}

impl Lineup {
    pub fn start(bed: &Testbed) -> Lineup {
        let (identity, is_plain) = (
            &bed.identity,
            std::env::var_os("ROADSTEAD_PLAIN_HTTP").is_some(),
        );
        let mode = if is_plain {
            Mode::Plain
        } else {
            Mode::Secure(identity)
        };
        let start = |binary| {
            if is_plain {
                let cluster = bed.run(Cluster::start_for_bench(1, &[], None, binary));
                (registry(&cluster, 0).into(), cluster)
            } else {
                let cluster = secure_cluster_of(bed, binary, 1);
                (secure_endpoint(bed, &cluster, 0), cluster)
            }
        };
        let (endpoints, clusters) = [bed.binary.clone()]
            .into_iter()
            .chain(baseline_binary())
            .map(start)
            .unzip();
        let mut lineup = Lineup {
            endpoints,
            clusters,
            baselines: Vec::new(),
        };
        for version in [DISTRIBUTION_2, DISTRIBUTION_3] {
            let distribution = Baseline::distribution(version, mode);
            lineup.add(bed, distribution, Some(identity.token(REPOSITORY, true)));
        }
        if has_zot() {
            let zot = Baseline::zot(mode);
            lineup.add(bed, zot, Some(identity.token(REPOSITORY, false)));
        }
        lineup.add(bed, Baseline::olareg(mode), None);
        if is_plain {
            for endpoint in &mut lineup.endpoints {
                *endpoint = endpoint.address.into();
            }
        }
        lineup
    }

    fn add(&mut self, bed: &Testbed, baseline: Baseline, token: Option<String>) {
        self.endpoints.push(Endpoint {
            address: baseline.address,
            tls: Some(bed.identity.client.clone()),
            token,
        });
        self.baselines.push(baseline);
    }

    /// Adds nginx with `content` at `path` if the servers use TLS, and verifies that every server returns that content.
    pub fn add_nginx(&mut self, bed: &Testbed, path: &str, content: &[u8]) {
        if self.endpoints[0].tls.is_some() {
            self.add(bed, Baseline::nginx(&bed.identity, path, content), None);
        }
        let accept = format!("accept: {}\r\n", crate::harness::client::IMAGE_MEDIA_TYPE);
        for endpoint in &self.endpoints {
            endpoint.connect().verify(path, &accept, content);
        }
    }

    pub fn pid(&self, server: usize) -> u32 {
        match server.checked_sub(self.clusters.len()) {
            None => self.clusters[server].pid(0),
            Some(i) => self.baselines[i].pid(),
        }
    }

    /// Returns a row with one result for each server.
    pub fn row(&self, label: &str, unit: &'static str, results: &[f64]) -> Row {
        let mut row = Row::new(label, results[0], unit);
        if !has_zot() {
            row = row.note("zot is not installed");
        }
        if self.clusters.len() > 1 {
            row = row
                .baseline(PREVIOUS, results[1])
                .target_ratio(if unit.ends_with("/s") { 0.95 } else { 1.05 }, PREVIOUS);
        }
        let baselines = self.baselines.iter().zip(&results[self.clusters.len()..]);
        baselines.fold(row, |row, (server, value)| {
            row.baseline(server.name, *value)
        })
    }
}
