//! The cluster of the test, and its guarantees.

use std::process::Command;

use fastrand::Rng;

use crate::harness::client::{Client, Image};
use crate::harness::commands::{output_text, run_async};
use crate::harness::fleet::{Fleet, TIMEOUT, TOKEN};
use crate::harness::images::run_checked;
use crate::harness::object_stores::TestObjectStore;
use crate::harness::short_drill;
use crate::harness::wait::eventually;

const PASSWORD: &str = "the-admin-password";
const ENV: [(&str, &str); 6] = [
    ("ROADSTEAD_DRILLS__ENABLED", "true"),
    ("ROADSTEAD_ADMIN_PASSWORD", PASSWORD),
    ("ROADSTEAD_TEST__GC_GRACE", "5"),
    ("ROADSTEAD_TEST__RECEIPT_TTL", "5"),
    ("ROADSTEAD_TEST__TICK", "300"),
    ("ROADSTEAD_TEST__BUCKET_LEASE", "3000"),
];

pub struct Site {
    pub fleet: Fleet,
    pub rng: Rng,
    pub is_revoked: bool,
    pub images: Vec<Image>,
    _objects: TestObjectStore,
}

impl Site {
    pub async fn start(seed: u64) -> Site {
        let (mut fleet, objects, mut rng) = (
            Fleet::new(&[0, 1, 2], false),
            TestObjectStore::s3().await,
            Rng::with_seed(seed),
        );
        fleet.write("clock.c", include_str!("clock.c"));
        run_checked(
            Command::new("cc")
                .args([
                    "-shared", "-fPIC", "-Wall", "-Werror", "-o", "clock.so", "clock.c",
                ])
                .current_dir(fleet.path("")),
        );
        for i in 0..3 {
            fleet.write(&format!("keys{i}"), &format!("{}=", "A".repeat(43)));
            let mut env = if rng.bool() && i as u64 != seed % 3 {
                objects.settings(&format!("r{i}"))
            } else {
                Vec::new()
            };
            env.extend(ENV.map(|(name, value)| (name.to_owned(), value.to_owned())));
            // A pass over a bucket lists every shard.
            env.push(("ROADSTEAD_TEST__GC_EVERY".to_owned(), "3600000".to_owned()));
            for (name, file) in [
                ("LD_PRELOAD", "clock.so".to_owned()),
                ("CLOCK_OFFSET", format!("offset{i}")),
            ] {
                env.push((name.to_owned(), fleet.path(&file).display().to_string()));
            }
            fleet.env[i] = env;
            fleet.start(i);
        }
        fleet.has_regions(0, 3).await;
        let mut site = Site {
            fleet,
            rng,
            is_revoked: false,
            images: Vec::new(),
            _objects: objects,
        };
        site.check_guarantees().await;
        site
    }

    pub fn client(&self, i: usize) -> Client {
        Client::new(&self.fleet.ports[i].registry.to_string()).logged_in("admin", PASSWORD)
    }

    /// Runs a command on the machine of region `i`. Returns whether it succeeded, and its output.
    pub async fn attempt(&self, i: usize, line: &str) -> (bool, String) {
        let line = format!(
            "{line} --data-dir {}",
            self.fleet.path(&format!("r{i}")).display()
        );
        let output = run_async(&Vec::from_iter(line.split(' '))).await;
        println!("{line}: {}", output_text(&output));
        (output.status.success(), output_text(&output))
    }

    /// Repeats a command until it succeeds and prints `text`.
    pub async fn until(&self, i: usize, line: &str, text: &str) -> String {
        eventually(
            &format!("`{line}` prints {text:?} in r{i}"),
            TIMEOUT,
            || async {
                let (is_done, output) = self.attempt(i, line).await;
                (is_done && output.contains(text)).then_some(output)
            },
        )
        .await
    }

    pub async fn settle(&self) {
        for i in 0..3 {
            self.until(i, "status --wait-healthy --regions 3 --timeout 20s", "")
                .await;
        }
    }

    pub async fn push(&mut self, i: usize) {
        let tag = format!("v{}", self.images.len());
        let image = Image::small(&tag);
        assert_eq!(self.client(i).push("app", &tag, &image).await.unwrap(), 201);
        self.images.push(image);
    }

    pub async fn assert_pullable(&self, i: usize, count: usize) {
        for (n, image) in self.images[..count].iter().enumerate() {
            self.client(i)
                .pull("app", &format!("v{n}"), image)
                .await
                .unwrap();
        }
    }

    /// Checks that region `i` rejects pushes and deletions, and still serves pulls.
    pub async fn assert_yields(&self, i: usize) {
        self.until(i, "status", "yields to another lineage").await;
        let client = self.client(i);
        assert_eq!(
            client.get("/healthz?for=pushes").await.unwrap().status(),
            503
        );
        assert_eq!(
            client.push("app", "lost", &self.images[0]).await.unwrap(),
            503
        );
        assert!(!self.attempt(i, "image delete app:v0 --yes").await.0);
        self.assert_pullable(i, 1).await;
    }

    /// Runs what `status` and `risk` suggest, until the cluster is healthy.
    async fn follow_hints(&self) {
        eventually("the hints lead to a healthy cluster", TIMEOUT, || async {
            let (is_healthy, status) = self.attempt(0, "status --check").await;
            if status.contains("`roadstead risk`") {
                let risk = self.attempt(0, "risk").await.1;
                let hint = risk
                    .split('`')
                    .find_map(|it| it.strip_prefix("roadstead image "))?;
                self.attempt(0, &format!("image {hint} --yes")).await;
            }
            is_healthy.then_some(())
        })
        .await;
    }

    pub async fn pass_drill(&self) {
        self.until(0, "verify --blobs", "").await;
        let servers = Vec::from_iter(
            self.fleet.ports[..3]
                .iter()
                .map(|it| format!("http://{}", it.registry)),
        )
        .join(",");
        let line = format!(
            "drill run leader-move {} --server {servers} --user admin:{PASSWORD}",
            short_drill()
        );
        let output = run_async(&Vec::from_iter(line.split(' '))).await;
        assert!(output.status.success(), "{}", output_text(&output));
    }

    pub async fn check_guarantees(&mut self) {
        self.follow_hints().await;
        self.settle().await;
        let writer = self.rng.usize(..3);
        self.push(writer).await;
        self.settle().await;
        for i in 0..3 {
            self.assert_pullable(i, self.images.len()).await;
            let works = self
                .fleet
                .run_as(TOKEN, i, "robot list")
                .await
                .status
                .success();
            assert_eq!(works, !self.is_revoked, "the installer's secret");
        }
    }
}
