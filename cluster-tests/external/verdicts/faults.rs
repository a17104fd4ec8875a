//! The faults that a round combines, how each one is caused, and the condition that must report it.

use std::time::Duration;

use fastrand::Rng;
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use super::scene::{HALTING_TAG, REPOSITORY, Scene, TIMEOUT};
use crate::harness::client::{Client, Image};
use crate::harness::flaky;
use crate::harness::issuer::Issuer;
use crate::harness::wait::eventually;

/// The number of kinds of fault.
pub const KINDS: u64 = 13;

/// The faults are applied in this order, so that those that need a write come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Maintenance(usize),
    ExpiredAccount,
    RotatedIssuerKey,
    /// In one region, or in all of them.
    HaltedLog(Option<usize>),
    Freeze(&'static str),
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
            _ => Fault::Freeze("other"),
        })
    }

    /// Returns whether both faults cannot be set up in one round.
    pub fn excludes(self, other: Fault) -> bool {
        use Fault::{FailingBucket, Freeze, FullDisk, HaltedLog, Maintenance, NearlyFullDisk};
        match (self.min(other), self.max(other)) {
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
            Fault::ExpiredCertificate(region) => {
                // A node loads no certificate that has already expired.
                scene.write_certificate(region, Duration::from_secs(12));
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
            )
        };
        let is_connected = !faults.iter().any(|it| *it != self && is_cut(it));
        let has_firewall = faults.iter().any(|it| matches!(it, Fault::Firewall(_)));
        let registries = scene.registries();
        let in_region = |code, region: usize| {
            let name = scene.cluster.name(region).to_owned();
            registries.contains(&region).then_some((code, name))
        };
        let is_reachable = |region: &usize| !faults.contains(&Fault::ExpiredCertificate(*region));
        let has_logins = registries.iter().any(is_reachable);
        let (code, subject) = match self {
            Fault::Maintenance(region) => ("maintenance", scene.cluster.name(region)),
            Fault::ExpiredAccount if has_logins => ("logins_failing", "expiring"),
            Fault::RotatedIssuerKey if has_logins => ("logins_failing", "pods"),
            Fault::HaltedLog(None) => ("log_halted", ""),
            Fault::Freeze(_) => ("frozen", ""),
            Fault::ExpiredCertificate(it) => return in_region("registry_certificate_invalid", it),
            Fault::FailingBucket(region) => return in_region("bucket_failing", region),
            Fault::NearlyFullDisk(region) => return in_region("disk_nearly_full", region),
            Fault::FullDisk(region) => return in_region("disk_full", region),
            Fault::Firewall(_) if is_connected => ("new_connections_fail", ""),
            Fault::BrokenLink(..) if is_connected && !has_firewall && scene.roles.len() > 2 => {
                ("link_broken", "")
            }
            Fault::Down(region) => ("region_unreachable", scene.cluster.name(region)),
            _ => return None,
        };
        Some((code, subject.to_owned()))
    }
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
