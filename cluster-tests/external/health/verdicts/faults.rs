//! The faults that a round combines, how each one is caused, and the condition that must report it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use fastrand::Rng;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::scene::{HALTING_TAG, REPOSITORY, Scene, TIMEOUT, VALIDITY, image};
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::directory_faults::DirectoryError;
use crate::harness::flaky;
use crate::harness::issuer::Issuer;
use crate::harness::wait::eventually;

/// The number of kinds of fault in the random rounds.
pub const KINDS: u64 = 18;
/// Ordinary layers and the files of the metadata store are smaller.
const FILE_SIZE_LIMIT: usize = 5 << 20;

/// A directory in a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directory {
    /// One of those that exist when the fault is caused.
    Random(u32),
    Named(&'static str),
    /// The directory of a layer that was pushed before the fault.
    OfLayer,
}

/// The faults are applied in this order, so that those that need a write come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Maintenance(usize),
    ExpiredAccount,
    RotatedIssuerKey,
    /// In one region, or in all of them.
    HaltedLog(Option<usize>),
    Freeze(&'static str),
    FailingDirectory(usize, DirectoryError, Directory),
    /// Another file system is mounted on `blobs/staging`, so the last rename of every upload fails.
    SeparateStaging(usize),
    /// The region stores small layers, but no large one.
    FileSizeLimit(usize),
    /// The region's heartbeats reach the others, but its blobs do not.
    LostLargePackets(usize),
    ClosedPort(usize),
    /// After a restart. The flag says whether the node trusts a proxy, and so cannot judge the names.
    WrongCertificate(usize, bool),
    ExpiredCertificate(usize),
    FailingBucket(usize),
    NearlyFullDisk(usize),
    FullDisk(usize),
    Firewall(usize),
    BrokenLink(usize, usize),
    Down(usize),
}

impl Fault {
    /// Returns a fault of this `kind` in random regions, or `None` if the layout has too few.
    pub fn pick(kind: u64, roles: &[&str], rng: &mut Rng) -> Option<Fault> {
        let region = rng.usize(..roles.len());
        let other = (roles.len() > 1).then(|| (region + rng.usize(1..roles.len())) % roles.len());
        let registry = rng.usize(..roles.iter().filter(|it| **it != "witness").count());
        Some(match kind {
            0 => Fault::Down(other?),
            1 => Fault::RotatedIssuerKey,
            2 => Fault::Firewall(other?),
            3 => Fault::Freeze("*"),
            4 => Fault::BrokenLink(region, other?),
            5 => Fault::FullDisk(registry),
            6 => Fault::NearlyFullDisk(registry),
            7 => Fault::FailingBucket(registry),
            8 => Fault::ExpiredCertificate(registry),
            9 => Fault::ExpiredAccount,
            10 => Fault::Maintenance(registry),
            11 => Fault::HaltedLog(other.filter(|_| rng.bool())),
            12 => Fault::Freeze("other"),
            13..=15 => {
                let error = DirectoryError::ALL[kind as usize - 13];
                Fault::FailingDirectory(registry, error, Directory::Random(rng.u32(..)))
            }
            // Two other regions must agree before an address changes a verdict.
            16 => (roles.len() > 2).then_some(Fault::ClosedPort(registry))?,
            _ => Fault::WrongCertificate(registry, roles.len() > 2 && rng.bool()),
        })
    }

    /// Returns whether both faults cannot be set up in one round.
    pub fn excludes(self, other: Fault) -> bool {
        use Fault::*;
        match (self.min(other), self.max(other)) {
            // These would remove an observer of the address, or suspend its checks.
            (ClosedPort(_) | WrongCertificate(_, true), BrokenLink(..) | Down(_))
            | (Maintenance(_), ClosedPort(_) | WrongCertificate(_, true))
            // A node may exit after these, and the faults that follow need their node.
            | (HaltedLog(_) | FailingDirectory(..), FailingDirectory(..) | ClosedPort(_) | WrongCertificate(..)) => true,
            (FailingDirectory(a, ..), FailingBucket(b) | NearlyFullDisk(b) | FullDisk(b))
            | (ClosedPort(a) | WrongCertificate(a, _), WrongCertificate(b, _) | ExpiredCertificate(b)) => a == b,
            (FailingBucket(_), FailingBucket(_))
            | (Maintenance(_), Maintenance(_))
            // A halted log takes no further writes.
            | (HaltedLog(_), HaltedLog(_) | Freeze(_)) => true,
            (FailingBucket(a) | NearlyFullDisk(a), NearlyFullDisk(b) | FullDisk(b)) => a == b,
            (a, b) => a == b,
        }
    }

    /// Causes the fault. Returns false if the cluster has refused it.
    pub async fn apply(self, scene: &mut Scene) -> bool {
        match self {
            Fault::Maintenance(region) => {
                let name = scene.cluster.name(region);
                return scene
                    .run(&format!("maintenance start {name} --for 1h"))
                    .await;
            }
            Fault::ExpiredAccount | Fault::RotatedIssuerKey => {
                for region in scene.registries() {
                    let client = self.login(scene, region, &scene.issuer).unwrap();
                    eventually("the account works", TIMEOUT, || is_accepted(&client)).await;
                }
                return self == Fault::RotatedIssuerKey
                    || scene.run("robot extend expiring --expires 1s").await;
            }
            Fault::HaltedLog(_) => {
                let (client, image) = (scene.client(0), Image::small("halt"));
                // The response depends on which nodes halt, and may never come.
                let push = client.push(REPOSITORY, HALTING_TAG, &image);
                let _ = tokio::time::timeout(Duration::from_secs(10), push).await;
            }
            Fault::Freeze(prefix) => {
                assert!(scene.run(&format!("policy set {prefix} frozen=true")).await);
            }
            Fault::FailingDirectory(region, error, directory) => {
                let dir = directory.resolve(scene, region);
                println!("{error:?} in {dir:?}");
                let data_dir = scene.cluster.data_dir(region);
                error.inject(&data_dir.join(&dir), scene.cluster.dir());
                // Another region has the blobs, so a pull must work even before the fault is detected.
                if scene.registries().len() > 1 && dir.starts_with("blobs") {
                    let client = scene.client(region);
                    client
                        .pull(REPOSITORY, "v0", &scene.images[0])
                        .await
                        .unwrap();
                }
                scene.failing_directory = Some(dir);
            }
            Fault::SeparateStaging(region) => {
                let mut mount = Command::new("mount");
                mount.args(["-t", "tmpfs", "-o", "size=1g", "staging"]);
                mount.arg(scene.cluster.data_dir(region).join("blobs/staging"));
                assert!(mount.status().unwrap().success());
            }
            Fault::FileSizeLimit(region) => scene
                .cluster
                .limit_file_size(region, Some(FILE_SIZE_LIMIT as u64)),
            Fault::LostLargePackets(region) => scene.cluster.drop_large_data(region),
            Fault::ClosedPort(region) => scene.close_port(region),
            Fault::WrongCertificate(region, _) => {
                scene.cluster.stop(region);
                scene.write_certificate(region, "other.example", VALIDITY);
                scene.cluster.run(region);
                eventually("the node has restarted", TIMEOUT, || async {
                    let status = scene.status(region).await?;
                    let is_listed = !status.to_string().contains("inventory_unfinished");
                    (status["leader"].is_string() && is_listed).then_some(())
                })
                .await;
            }
            Fault::ExpiredCertificate(region) => {
                // A node loads no certificate that has already expired.
                scene.write_certificate(region, "127.0.0.1", Duration::from_secs(12));
            }
            Fault::FailingBucket(_) => {
                let (proxy, _) = scene.bucket.as_ref().unwrap();
                proxy.inject(flaky::Fault::Forbidden, |_, _| true);
            }
            // The reserve is 10% of the volume, and a volume with less than 5% more is nearly full.
            Fault::NearlyFullDisk(region) => fill(scene, region, 13),
            Fault::FullDisk(region) => fill(scene, region, 8),
            Fault::Firewall(region) => scene.cluster.refuse_new_connections(region),
            Fault::BrokenLink(a, b) => scene.cluster.break_link(a, b),
            Fault::Down(region) if scene.cluster.is_running(region) => scene.cluster.kill(region),
            Fault::Down(_) => {}
        }
        true
    }

    /// Uploads a blob that belongs in the failing directory, which no probe visits until a request has
    /// failed there.
    pub async fn provoke(self, scene: &Scene) {
        let (Fault::FailingDirectory(region, ..), Some(dir)) = (self, &scene.failing_directory)
        else {
            return;
        };
        if let Some(shard) = shard_of(dir) {
            let mut blobs = (0..).map(|n: u32| n.to_string());
            let blob = blobs.find(|it| sha256(it.as_bytes()).hex().starts_with(shard));
            let (blob, client) = (blob.unwrap(), scene.client(region));
            let digest = sha256(blob.as_bytes());
            let upload = client.push_blob(REPOSITORY, &digest, blob.into());
            let _ = tokio::time::timeout(Duration::from_secs(1), upload).await;
        }
    }

    /// Returns the region in which only failed pushes reveal this fault.
    pub fn fails_pushes_in(self) -> Option<usize> {
        match self {
            Fault::SeparateStaging(region)
            | Fault::FileSizeLimit(region)
            | Fault::LostLargePackets(region) => Some(region),
            _ => None,
        }
    }

    /// Returns an image whose push fails in the region of [`Self::fails_pushes_in`].
    pub fn failing_image(self) -> Image {
        if !matches!(self, Fault::FileSizeLimit(_)) {
            return image(3);
        }
        // Most requests of the push succeed.
        let sizes = [1000, 1000, 1000, FILE_SIZE_LIMIT + (1 << 20)];
        let layers = (3..)
            .zip(sizes)
            .map(|(seed, size)| random_bytes(seed, size));
        Image::new("large", layers.collect())
    }

    /// Returns a client of the account that this fault locks out. Its CI token is signed by `signer`.
    pub fn login(self, scene: &Scene, region: usize, signer: &Issuer) -> Option<Client> {
        let client = scene.cluster.client(region);
        match self {
            Fault::ExpiredAccount => Some(client.logged_in("expiring", &scene.secrets[1])),
            Fault::RotatedIssuerKey => {
                // Like a kubelet's, every token is new.
                let token = signer.token(|claims| {
                    claims["iss"] = scene.issuer.url.clone().into();
                    claims["jti"] = fastrand::u64(..).into();
                });
                Some(client.logged_in("oidc", &token))
            }
            _ => None,
        }
    }

    /// Returns the code and a part of the subject of the condition that reports this fault, unless
    /// the other `faults` can hide it from every region that serves clients.
    pub fn expected(self, faults: &[Fault], scene: &Scene) -> Option<(&'static str, String)> {
        let is_cut = |it: &Fault| {
            matches!(
                it,
                Fault::Down(_) | Fault::BrokenLink(..) | Fault::HaltedLog(Some(_))
            ) || matches!(it, Fault::FailingDirectory(..))
                && scene
                    .failing_directory
                    .iter()
                    .any(|dir| dir.starts_with("meta"))
        };
        let is_connected = !faults.iter().any(|it| *it != self && is_cut(it));
        let has_observer = |region: usize| {
            let is_down_elsewhere = |it: &Fault| matches!(it, Fault::Down(down) if *down != region);
            faults.iter().all(|it| !is_cut(it) || is_down_elsewhere(it))
                && (0..scene.roles.len()).any(|it| it != region && scene.cluster.is_running(it))
        };
        let has_firewall = faults.iter().any(|it| matches!(it, Fault::Firewall(_)));
        let registries = scene.registries();
        let in_region = |code, region: usize| {
            let name = scene.cluster.name(region).to_owned();
            registries.contains(&region).then_some((code, name))
        };
        let is_reachable = |region: &usize| {
            !faults.iter().any(|it| {
                matches!(it, Fault::ExpiredCertificate(other) | Fault::WrongCertificate(other, _) if other == region)
            })
        };
        let has_logins = registries.iter().any(is_reachable);
        let (code, subject) = match self {
            Fault::Maintenance(region) => ("maintenance", scene.cluster.name(region)),
            Fault::ExpiredAccount if has_logins => ("logins_failing", "expiring"),
            Fault::RotatedIssuerKey if has_logins => ("logins_failing", "pods"),
            Fault::HaltedLog(None) => ("log_halted", ""),
            Fault::Freeze(_) => ("frozen", ""),
            Fault::ExpiredCertificate(it) | Fault::WrongCertificate(it, false) => {
                return in_region("registry_certificate_invalid", it);
            }
            Fault::ClosedPort(it) | Fault::WrongCertificate(it, true) => {
                return in_region("address_unreachable", it);
            }
            // No client needs the other directories at once. The real requests check that.
            Fault::FailingDirectory(region, ..) => {
                let dir = scene.failing_directory.as_ref()?;
                let is_main = ["blobs", "blobs/staging", "blobs/sha256", "meta"]
                    .iter()
                    .any(|it| dir == Path::new(it));
                return in_region("volume_stalled", region)
                    .filter(|_| is_main || shard_of(dir).is_some() && faults.len() == 1);
            }
            Fault::SeparateStaging(region) => return in_region("volume_stalled", region),
            Fault::FileSizeLimit(region) => return in_region("server_errors", region),
            Fault::FailingBucket(region) => return in_region("bucket_failing", region),
            Fault::NearlyFullDisk(region) => return in_region("disk_nearly_full", region),
            Fault::FullDisk(region) => return in_region("disk_full", region),
            Fault::Firewall(region) if has_observer(region) => ("new_connections_fail", ""),
            Fault::BrokenLink(..) if is_connected && !has_firewall && scene.roles.len() > 2 => {
                ("link_broken", "")
            }
            Fault::Down(region) => ("region_unreachable", scene.cluster.name(region)),
            _ => return None,
        };
        Some((code, subject.to_owned()))
    }
}

impl Directory {
    /// Returns the path below the data directory of `region`.
    fn resolve(self, scene: &Scene, region: usize) -> PathBuf {
        match self {
            Directory::Named(path) => path.into(),
            Directory::OfLayer => {
                Path::new("blobs/sha256").join(&scene.images[0].blobs[1].0.hex()[..2])
            }
            Directory::Random(number) => {
                let root = scene.cluster.data_dir(region);
                let mut all = directories_in(&root);
                all.sort();
                let chosen = &all[number as usize % all.len()];
                chosen.strip_prefix(&root).unwrap().to_owned()
            }
        }
    }
}

fn directories_in(dir: &Path) -> Vec<PathBuf> {
    let entries = dir.read_dir().unwrap().map(|it| it.unwrap().path());
    let children = entries.filter(|it| it.is_dir() && !it.ends_with("lost+found"));
    children
        .flat_map(|it| [directories_in(&it), vec![it]].concat())
        .collect()
}

/// Returns the first digits of the digests in `dir`, if it is a shard of the blob store.
fn shard_of(dir: &Path) -> Option<&str> {
    dir.to_str()?.strip_prefix("blobs/sha256/")
}

pub async fn is_accepted(client: &Client) -> Option<()> {
    let response = client.get("/token").await.ok()?;
    response.status().is_success().then_some(())
}

/// Fills the region's volume until only `percent` of it is free.
fn fill(scene: &Scene, region: usize, percent: u64) {
    let dir = scene.cluster.data_dir(region);
    let stat = statvfs(&dir).unwrap();
    let blocks = stat.f_bavail - stat.f_blocks * percent / 100;
    let file = std::fs::File::create(dir.join("filler")).unwrap();
    fallocate(&file, FallocateFlags::empty(), 0, blocks * stat.f_frsize).unwrap();
}
