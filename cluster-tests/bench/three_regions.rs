//! Three distant regions with default settings, including repair and the timers of their Raft profile.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;

use crate::connection::Connection;
use crate::harness::client::{Client, Image, media_type};
use crate::harness::cluster::Cluster;
use crate::harness::wait::eventually;
use crate::report::Row;
use crate::waiting::{Timing, time_client};
use crate::{Testbed, median, pause, registry};

pub const REGIONS: usize = 3;
/// The region that may be farther away than the others. It verifies the results.
pub const THIRD: usize = 2;
pub const ROUND_TRIP: Duration = Duration::from_millis(150);
pub const REPOSITORY: &str = "bench/app";
/// Lets the followers receive and confirm the commit of the previous write.
pub const IDLE_TIME: Duration = Duration::from_millis(350);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than a node holds a request.
const PUSH_TIMEOUT: Duration = Duration::from_secs(30);

/// The region that receives the measured requests.
pub struct Place {
    pub name: &'static str,
    pub region: usize,
    pub address: SocketAddr,
    pub is_leader: bool,
}

pub struct ThreeRegions<'a> {
    bed: &'a Testbed,
    pub cluster: Cluster,
}

impl<'a> ThreeRegions<'a> {
    /// Starts regions of the measured binary that are [`ROUND_TRIP`] apart.
    pub fn global(bed: &'a Testbed) -> Self {
        Self::start(bed, &bed.binary, "global", ROUND_TRIP, ROUND_TRIP)
    }

    /// Starts two regions with the round trip `near` between them, and `far` to the third.
    pub fn start(
        bed: &'a Testbed,
        binary: &Path,
        profile: &str,
        near: Duration,
        far: Duration,
    ) -> Self {
        let env = [("ROADSTEAD_RAFT__PROFILE", profile)];
        let cluster = bed.run(Cluster::allocate(&["voter"; REGIONS], &env));
        let mut cluster = cluster.without_accounts();
        for region in 0..REGIONS {
            cluster.set_binary(region, binary.to_owned());
        }
        // A node remembers its shortest round trip for minutes, so the delays apply from the start.
        cluster.set_round_trip(near);
        cluster.links.set_distance(cluster.peer_ip(THIRD), far);
        bed.run(cluster.run_all());
        ThreeRegions { bed, cluster }
    }

    pub fn leader(&self) -> usize {
        self.bed.run(self.cluster.leader())
    }

    /// Returns the highest Raft term of all regions.
    pub fn term(&self) -> u64 {
        let cluster = &self.cluster;
        let term_of = |region: usize| {
            eventually(
                "a region reports its term",
                WAIT_TIMEOUT,
                move || async move {
                    let status = cluster.status(region).await?;
                    status["term"].as_u64()
                },
            )
        };
        let terms = self.bed.run(join_all((0..REGIONS).map(term_of)));
        terms.into_iter().max().expect("a region")
    }

    /// Pushes `image` as `v1` of [`REPOSITORY`], and waits until every region stores it.
    pub fn store(&self, image: &Image) {
        Connection::new(registry(&self.cluster, 0)).push(REPOSITORY, "v1", image);
        self.wait_until_replicated(REPOSITORY, "v1");
    }

    /// Waits until every region has a replica of an image, and knows about those of the others.
    pub fn wait_until_replicated(&self, repository: &str, tag: &str) {
        let path = format!("/api/v1/images/{repository}:{tag}");
        for region in 0..REGIONS {
            let client = self.cluster.client(region);
            let replicated = eventually("every region has a replica", WAIT_TIMEOUT, || async {
                let status = client.json(&path).await?;
                let regions = status["regions"].as_array()?.iter();
                let complete = regions.filter(|region| region["counted"] == region["blobs_total"]);
                (complete.count() == REGIONS).then_some(())
            });
            self.bed.run(replicated);
        }
    }

    /// Waits until every region is up after a fault, and has acknowledged a push of `image`.
    pub fn wait_until_recovered(&self, image: &Image) {
        let regions = Vec::from_iter(0..REGIONS);
        self.bed
            .run(self.cluster.wait_members(&regions, WAIT_TIMEOUT));
        let clients = Vec::from_iter(regions.iter().map(|region| self.cluster.client(*region)));
        let pushes = clients
            .iter()
            .map(|client| push_until_acknowledged(client, "recovered", image));
        self.bed.run(join_all(pushes));
    }

    /// Asserts that the third region returns `manifest` for a tag or digest.
    pub fn verify_manifest(&self, repository: &str, reference: &str, manifest: &[u8]) {
        let path = format!("/v2/{repository}/manifests/{reference}");
        let accept = format!("accept: {}\r\n", media_type(manifest));
        Connection::new(registry(&self.cluster, THIRD)).verify(&path, &accept, manifest);
    }

    /// Asserts that the third region returns the manifest and the blobs of `image`.
    pub fn verify_image(&self, repository: &str, reference: &str, image: &Image) {
        let client = self.cluster.client(THIRD);
        let pulled = self.bed.run(client.pull(repository, reference, image));
        pulled.expect("the third region serves the image");
    }

    /// Reports the rows that `measure` returns at the leader and at a follower. Panics if an election
    /// takes place meanwhile.
    pub fn measure_at_each_place<const N: usize>(&self, measure: impl Fn(&Place) -> [Row; N]) {
        let (term, leader) = (self.term(), self.leader());
        let follower = usize::from(leader == 0);
        for (name, region) in [("the leader", leader), ("a follower", follower)] {
            let rows = measure(&Place {
                name,
                region,
                address: registry(&self.cluster, region),
                is_leader: region == leader,
            });
            assert_eq!(self.term(), term, "an election disturbed the measurement");
            for row in rows {
                self.bed.report(row);
            }
        }
    }

    /// Calls `client` for each sample on the idle cluster, with the sample's number and the address
    /// to connect to. Returns the medians.
    pub fn time(
        &self,
        place: &Place,
        samples: usize,
        client: impl Fn(usize, SocketAddr),
    ) -> Timing {
        let timings = Vec::from_iter((0..samples).map(|n| {
            pause(IDLE_TIME);
            time_client(self.bed, place.address, |address| client(n, address))
        }));
        Timing {
            waiting: median(timings.iter().map(|timing| timing.waiting).collect()),
            total: median(timings.iter().map(|timing| timing.total).collect()),
        }
    }
}

/// Pushes the manifest of `image` to [`REPOSITORY`] once, and returns whether it was acknowledged.
pub async fn try_push(client: &Client, tag: &str, image: &Image) -> bool {
    let push = client.put_manifest(REPOSITORY, tag, image.manifest.clone());
    let result = tokio::time::timeout(PUSH_TIMEOUT, push).await;
    matches!(result, Ok(Ok(response)) if response.status() == 201)
}

/// Repeats [`try_push`] until it succeeds.
pub async fn push_until_acknowledged(client: &Client, tag: &str, image: &Image) {
    eventually("a push is acknowledged", WAIT_TIMEOUT, || async {
        try_push(client, tag, image).await.then_some(())
    })
    .await;
}
