//! The guarantees that must hold after every procedure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use tokio::time::Instant;

use super::pushes::{Push, unpullable};
use super::site::{Site, TIMEOUT, offline};
use crate::harness::commands::{expect_success, output_text};
use crate::harness::wait::eventually;

fn tags(pushes: &[Push]) -> Vec<String> {
    pushes.iter().map(|push| push.tag.clone()).collect()
}

impl Site {
    pub async fn check_guarantees(&mut self) {
        self.settle().await;
        self.check_single_writer().await;
        let pushes = self.check_reachable().await;
        self.check_tolerance(pushes).await;
    }

    /// Checks that the running machines of at most one lineage accept a push.
    pub async fn check_single_writer(&self) {
        let mut writers = BTreeSet::new();
        let mut lineages = BTreeMap::new();
        for machine in (0..self.cluster.len()).filter(|i| self.cluster.is_running(*i)) {
            let status = eventually("the node responds", TIMEOUT, || {
                self.cluster.status(machine)
            })
            .await;
            lineages.insert(machine, status["lineage"].to_string());
        }
        if lineages.values().collect::<BTreeSet<_>>().len() > 1 {
            for (machine, lineage) in lineages {
                if self
                    .pushes
                    .push_now(&self.cluster.client(machine), "other/app")
                    .await
                {
                    writers.insert(lineage);
                }
            }
        }
        assert!(writers.len() < 2, "two clusters accept pushes: {writers:?}");
    }

    /// Checks that every acknowledged push is in the cluster, or can be rescued from a stopped
    /// node. Returns those in the cluster.
    async fn check_reachable(&mut self) -> Vec<Push> {
        let (mut pushes, member) = (self.pushes.acknowledged(), self.any_member());
        self.verified_pushes += pushes.len();
        let mut missing = unpullable(&self.cluster.client(member), pushes.clone()).await;
        if !missing.is_empty() {
            for export in self.export_stopped_disks().await {
                let machine = self.cluster.add_stopped("rescue", "voter").await;
                self.cluster.set_join(machine, "voter", Vec::new());
                let output = self.restore(&export, machine).await;
                assert!(
                    matches!(output.status.code(), Some(0 | 1)),
                    "{}",
                    output_text(&output)
                );
                self.cluster.run(machine);
                self.wait_for_quorum(machine).await;
                let mut rescued = tags(&missing);
                missing = unpullable(&self.cluster.client(machine), missing).await;
                self.kill(&[machine]);
                rescued.retain(|tag| !tags(&missing).contains(tag));
                println!("  rescued {} pushes", rescued.len());
                self.pushes.forget(&rescued);
                pushes.retain(|push| !rescued.contains(&push.tag));
            }
            self.assert_pullable(member, missing, "no command reaches")
                .await;
        }
        pushes
    }

    /// Runs `recover export` on every disk that is not in use. Returns the export of each lineage.
    pub async fn export_stopped_disks(&self) -> BTreeSet<PathBuf> {
        let running = self.members.iter().filter(|i| self.cluster.is_running(**i));
        let in_use: Vec<PathBuf> = running.map(|i| self.cluster.data_dir(*i)).collect();
        let export_of = |lineage: &str| self.cluster.dir().join(format!("export-{lineage}"));
        for _ in 0..2 {
            let mut is_complete = true;
            for (dir, lineage) in self.disks.iter().filter(|(dir, _)| !in_use.contains(dir)) {
                let args = format!(
                    "recover export {} --data-dir {}",
                    export_of(lineage).display(),
                    dir.display()
                );
                is_complete = expect_success(&offline(&args).await)["missing"]
                    == serde_json::json!([])
                    && is_complete;
            }
            if is_complete {
                break;
            }
        }
        let entries = std::fs::read_dir(self.cluster.dir()).unwrap().flatten();
        let exports =
            entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("export-"));
        exports.map(|entry| entry.path()).collect()
    }

    /// If the status claims to survive the loss of a region, kills one. A region of the residency
    /// policy is the most likely to hold the last replica.
    async fn check_tolerance(&mut self, pushes: Vec<Push>) {
        let status = eventually("a member responds", TIMEOUT, || {
            self.cluster.status(self.members[0])
        })
        .await;
        println!(
            "  {} pushes, tolerance {}",
            pushes.len(),
            status["failure_tolerance"]
        );
        if status["failure_tolerance"] == 0 {
            return;
        }
        let victim = self.any_policy_member();
        let survivor = *self.members.iter().find(|i| **i != victim).unwrap();
        self.kill(&[victim]);
        self.wait_for_quorum(survivor).await;
        let problem = format!(
            "despite the status, the loss of {} loses",
            self.name(victim)
        );
        self.assert_pullable(survivor, pushes, &problem).await;
        self.cluster.run(victim);
        self.settle().await;
    }

    async fn assert_pullable(&self, machine: usize, mut pushes: Vec<Push>, problem: &str) {
        let deadline = Instant::now() + TIMEOUT / 3;
        while !pushes.is_empty() {
            assert!(Instant::now() < deadline, "{problem} {:?}", tags(&pushes));
            pushes = unpullable(&self.cluster.client(machine), pushes).await;
        }
    }

    /// Waits until `machine` follows a leader that is running.
    pub async fn wait_for_quorum(&self, machine: usize) {
        eventually("a running region leads", TIMEOUT, || async {
            let status = self.cluster.status(machine).await?;
            let leads = |i: usize| self.cluster.is_running(i) && status["leader"] == self.name(i);
            let health = self
                .cluster
                .client(machine)
                .get("/healthz?for=fresh")
                .await
                .ok()?;
            ((0..self.cluster.len()).any(leads) && health.status() == 200).then_some(())
        })
        .await;
    }
}
