//! Compares every verdict of `roadstead status` with real pushes and pulls, in random layouts with
//! up to three faults.

mod faults;
mod scene;
mod second_faults;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use serde_json::Value;

use self::faults::{Directory, Fault, KINDS, is_accepted};
use self::scene::{REPOSITORY, Scene, TIMEOUT, image};
use crate::harness::client::{Client, Image};
use crate::harness::directory_faults::DirectoryError;
use crate::harness::issuer::Issuer;
use crate::harness::wait::eventually;
use crate::harness::{rounds, seed};

/// The verdicts count as settled once they have not changed for this long. It exceeds the shortened
/// interval between two tests of new connections.
const DETECTION_TIME: Duration = Duration::from_secs(12);
/// How long a request gets to contradict the verdict `no`.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How often each client starts a push, if only failed pushes reveal a fault.
const PUSH_INTERVAL: Duration = Duration::from_secs(3);
const LAYOUTS: [&[&str]; 7] = [
    &["voter"],
    &["voter", "voter", "witness"],
    &["voter", "voter", "voter"],
    &["voter", "voter", "learner"],
    &["voter", "voter"],
    &["voter", "voter", "voter", "learner"],
    &["voter", "voter", "voter", "voter", "witness"],
];

/// The status of each region that serves clients.
struct Statuses(BTreeMap<usize, Value>);

impl Statuses {
    /// Returns `None` if a running region does not respond.
    async fn read(scene: &mut Scene) -> Option<Statuses> {
        // A node that halts alone exits.
        for region in 0..scene.roles.len() {
            if scene.cluster.is_running(region) {
                scene.cluster.try_wait(region);
            }
        }
        let scene = &*scene;
        let read = |region| async move { Some((region, scene.status(region).await?)) };
        let all = join_all(scene.registries().into_iter().map(read)).await;
        all.into_iter().collect::<Option<_>>().map(Statuses)
    }

    /// Returns what the regions say about the `requests` through `region`, including that region.
    fn claims(&self, region: usize, requests: &str) -> Vec<&str> {
        let of =
            |status: &'_ Value| status["serving"][format!("r{}", region + 1)][requests].clone();
        let claims = self.0.values().map(of);
        let known = ["yes", "degraded", "no"].into_iter();
        known
            .filter(|it| claims.clone().any(|claim| claim == *it))
            .collect()
    }

    /// Returns the parts that must not change while the requests run.
    fn verdicts(&self) -> Vec<String> {
        let of_region = |(region, status): (&usize, &Value)| {
            let (pulls, pushes) = (
                self.claims(*region, "pulls"),
                self.claims(*region, "pushes"),
            );
            let (name, tolerance) = (region + 1, &status["failure_tolerance"]);
            format!("r{name}: pulls {pulls:?}, pushes {pushes:?}, tolerance {tolerance}")
        };
        self.0.iter().map(of_region).collect()
    }

    fn conditions(&self) -> impl Iterator<Item = &Value> {
        self.0
            .values()
            .flat_map(|it| it["conditions"].as_array().unwrap())
    }

    fn reports(&self, (code, subject): &(&str, String)) -> bool {
        let mut all = self.conditions();
        all.any(|it| it["code"] == *code && it["subject"].as_str().unwrap().contains(subject))
    }

    fn describe(&self) -> String {
        let messages = self
            .conditions()
            .map(|it| format!("{}: {}", it["code"], it["message"]));
        let mut messages = Vec::from_iter(messages);
        messages.sort();
        messages.dedup();
        [self.verdicts(), messages].concat().join("\n")
    }
}

/// Starts a push of each client at regular intervals, whether or not its earlier ones have ended.
async fn keep_pushing(clients: &[Client], image: &Image) {
    let ticks = stream::repeat(()).then(|()| tokio::time::sleep(PUSH_INTERVAL));
    ticks
        .for_each_concurrent(None, |()| async move {
            join_all(
                clients
                    .iter()
                    .map(|it| it.push(REPOSITORY, "failing", image)),
            )
            .await;
        })
        .await;
}

/// Waits for the verdicts, while two accounts keep pushing if only that reveals a fault.
async fn settle(scene: &mut Scene, faults: &[Fault], rotated: &Issuer) -> Statuses {
    let found = faults
        .iter()
        .find_map(|it| Some((it.fails_pushes_in()?, it.failing_image())));
    let Some((region, image)) = found else {
        return wait_for_verdicts(scene, faults, rotated).await;
    };
    let second = scene
        .client(region)
        .logged_in("expiring", &scene.secrets[1]);
    let clients = [scene.client(region), second];
    tokio::select! {
        statuses = wait_for_verdicts(scene, faults, rotated) => statuses,
        () = keep_pushing(&clients, &image) => unreachable!("the pushes never end"),
    }
}

/// Waits until every fault is reported and the verdicts have settled. Meanwhile, the clients that a
/// fault has locked out keep trying.
async fn wait_for_verdicts(scene: &mut Scene, faults: &[Fault], rotated: &Issuer) -> Statuses {
    let (started_at, mut changed_at, mut last) = (Instant::now(), Instant::now(), Vec::new());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        for region in scene.registries() {
            for client in faults
                .iter()
                .filter_map(|it| it.login(scene, region, rotated))
            {
                is_accepted(&client).await;
            }
        }
        for fault in faults {
            fault.provoke(scene).await;
        }
        let is_late = started_at.elapsed() > TIMEOUT * 2;
        let Some(statuses) = Statuses::read(scene).await else {
            assert!(!is_late, "a running region has no status");
            continue;
        };
        if std::mem::replace(&mut last, statuses.verdicts()) != last {
            changed_at = Instant::now();
        }
        let mut expected =
            Vec::from_iter(faults.iter().filter_map(|it| it.expected(faults, scene)));
        let voters = scene.roles.iter().filter(|it| **it != "learner").count();
        if scene.roles.len() >= 3 && voters < 3 {
            expected.push(("no_tolerance", String::new()));
        }
        expected.retain(|it| !statuses.0.is_empty() && !statuses.reports(it));
        for region in faults.iter().filter_map(|it| it.fails_pushes_in()) {
            if statuses.claims(region, "pushes").contains(&"yes") {
                expected.push(("failing pushes", scene.cluster.name(region).to_owned()));
            }
        }
        if expected.is_empty() && changed_at.elapsed() >= DETECTION_TIME {
            return statuses;
        }
        assert!(
            !is_late,
            "unreported: {expected:?}, or unsettled:\n{}",
            statuses.describe()
        );
    }
}

/// Pulls the image with this `number`, or pushes a new one, as a valid account.
async fn request(
    scene: &Scene,
    region: usize,
    requests: &str,
    number: usize,
) -> Result<(), String> {
    let client = scene.client(region);
    if requests == "pulls" {
        return client
            .pull(REPOSITORY, &format!("v{number}"), &scene.images[number])
            .await;
    }
    let seed = fastrand::u64(..);
    match client
        .push(REPOSITORY, &seed.to_string(), &image(seed))
        .await
    {
        Ok(status) if status == 201 => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

/// Returns each claim that the real requests contradict. `degraded` permits any outcome.
async fn contradictions(scene: &Scene, statuses: &Statuses) -> Vec<String> {
    let check = |(region, requests): (usize, &'static str)| async move {
        let claims = statuses.claims(region, requests);
        let timeout = if claims.contains(&"yes") {
            TIMEOUT
        } else {
            REFUSAL_TIMEOUT
        };
        let outcome = tokio::time::timeout(timeout, request(scene, region, requests, 0)).await;
        let contradicted = if matches!(outcome, Ok(Ok(()))) {
            "no"
        } else {
            "yes"
        };
        claims.contains(&contradicted).then(|| {
            format!(
                "{requests} in r{} are said to be {contradicted}: {outcome:?}",
                region + 1
            )
        })
    };
    let all = statuses
        .0
        .keys()
        .flat_map(|it| [(*it, "pulls"), (*it, "pushes")]);
    join_all(all.map(check))
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Stops a region if the status says that the cluster survives that, and checks that it does.
async fn check_tolerance(scene: &mut Scene, statuses: &Statuses, rng: &mut Rng) -> Option<usize> {
    let status = statuses
        .0
        .values()
        .find(|it| it["failure_tolerance"] != 0)?;
    let spares_pushes = !status["tolerance_caveats"]
        .to_string()
        .contains("pushes to *");
    let running = Vec::from_iter((0..scene.roles.len()).filter(|it| scene.cluster.is_running(*it)));
    let victim = *rng.choice(&running)?;
    scene.cluster.kill(victim);
    let scene = &*scene;
    for region in scene.registries() {
        for requests in ["pulls", "pushes"] {
            if statuses.claims(region, requests) == ["yes"]
                && (requests == "pulls" || spares_pushes)
            {
                let description = format!(
                    "{requests} work in r{} without r{}:\n{}",
                    region + 1,
                    victim + 1,
                    statuses.describe()
                );
                eventually(&description, TIMEOUT, || async {
                    request(scene, region, requests, 1).await.ok()
                })
                .await;
            }
        }
    }
    Some(victim + 1)
}

/// Consecutive seeds cover every layout and every kind of fault. The further faults are random.
fn plan(seed: u64, rng: &mut Rng) -> (&'static [&'static str], Vec<Fault>) {
    let roles = LAYOUTS[(seed % LAYOUTS.len() as u64) as usize];
    let mut kinds = vec![seed % KINDS];
    kinds.extend((0..rng.usize(..3)).map(|_| rng.u64(..KINDS)));
    let mut faults: Vec<Fault> = Vec::new();
    for kind in kinds {
        let fault = Fault::pick(kind, roles, rng);
        faults.extend(fault.filter(|new| !faults.iter().any(|it| it.excludes(*new))));
    }
    faults.sort();
    (roles, faults)
}

async fn check_round(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let (roles, planned) = plan(seed, &mut rng);
    check_faults(seed, roles, planned, rng).await;
}

async fn check_faults(
    seed: u64,
    roles: &'static [&'static str],
    planned: Vec<Fault>,
    mut rng: Rng,
) {
    println!("round {seed}: {roles:?} with {planned:?}");
    let (mut scene, mut faults) = (Scene::start(roles, &planned).await, Vec::new());
    for fault in planned {
        faults.extend(fault.apply(&mut scene).await.then_some(fault));
    }
    let rotated = Issuer::start().await;
    let mut statuses = settle(&mut scene, &faults, &rotated).await;
    let found = contradictions(&scene, &statuses).await;
    assert!(found.is_empty(), "{found:#?}\n{}", statuses.describe());
    // The tolerance does not take server errors into account, and they end with the pushes.
    if faults.iter().any(|it| it.fails_pushes_in().is_some()) {
        return;
    }
    // The pushes have changed the replicas, on which the tolerance depends.
    if statuses.0.values().any(|it| it["failure_tolerance"] != 0) {
        statuses = settle(&mut scene, &faults, &rotated).await;
    }
    let stopped = check_tolerance(&mut scene, &statuses, &mut rng).await;
    println!(
        "round {seed}: {:?}, stopped {stopped:?}",
        statuses.verdicts()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn verdicts_match_real_pushes_and_pulls() {
    check_round(seed("verdicts")).await;
}

/// Runs the rounds after the first, which is the only one that every change must pass.
#[tokio::test(flavor = "multi_thread")]
async fn verdicts_match_in_further_layouts() {
    let first = seed("verdicts");
    for seed in (1..rounds(3).max(2) as u64).map(|round| first.wrapping_add(round)) {
        check_round(seed).await;
    }
}

/// No list of known faults finds these. Only the volume probes and the checks of the addresses do.
#[tokio::test(flavor = "multi_thread")]
async fn verdicts_match_where_only_a_probe_finds_the_fault() {
    let faults = [
        Fault::FailingDirectory(0, DirectoryError::ReadOnly, Directory::Named("blobs")),
        Fault::FailingDirectory(1, DirectoryError::Io, Directory::Named("blobs")),
        Fault::FailingDirectory(2, DirectoryError::Denied, Directory::OfLayer),
        Fault::ClosedPort(1),
        Fault::WrongCertificate(0, false),
        Fault::WrongCertificate(2, true),
    ];
    for (pair, first) in faults.chunks(2).zip((0..).step_by(2)) {
        let rounds = pair.iter().zip(first..).map(|(fault, seed)| {
            check_faults(seed, LAYOUTS[2], vec![*fault], Rng::with_seed(seed))
        });
        join_all(rounds).await;
    }
}

/// The routine probes pass during these faults, and so do most requests.
#[tokio::test(flavor = "multi_thread")]
async fn verdicts_match_where_only_pushes_find_the_fault() {
    let faults = [
        Fault::SeparateStaging(0),
        Fault::FileSizeLimit(0),
        Fault::LostLargePackets(0),
    ];
    for (fault, seed) in faults.into_iter().zip(0..) {
        check_faults(seed, LAYOUTS[2], vec![fault], Rng::with_seed(seed)).await;
    }
}
