//! The procedures of `docs/operate/backup-and-restore.md` and `disaster-recovery.md`.

use std::path::{Path, PathBuf};
use std::process::Output;

use rand::RngExt;

use super::site::{Site, TIMEOUT, offline};
use crate::harness::commands::{expect_success, output_text};
use crate::harness::recovery::{apply, collect, give_up_lost_regions, plan};
use crate::harness::wait::eventually;

impl Site {
    pub async fn back_up(&mut self) {
        let dir = self.new_path("backup");
        let output = self.run(&format!("backup create {}", dir.display())).await;
        // Code 1 reports the blobs that a forced removal or a recovery has lost.
        assert!(
            matches!(output.status.code(), Some(0 | 1)),
            "{}",
            output_text(&output)
        );
        self.backup = Some(dir);
    }

    /// Moves a data directory, and keeps track of it.
    fn move_disk(&mut self, from: &Path, to: &Path) {
        std::fs::rename(from, to).unwrap();
        for (dir, _) in self.disks.iter_mut().filter(|(dir, _)| dir == from) {
            to.clone_into(dir);
        }
    }

    /// Takes the disk out of a stopped machine, and returns its new path.
    fn swap_disk(&mut self, machine: usize) -> PathBuf {
        let shelf = self.new_path("disk");
        self.move_disk(&self.cluster.data_dir(machine), &shelf);
        shelf
    }

    pub async fn restore(&self, backup: &Path, machine: usize) -> Output {
        let (dir, name) = (self.cluster.data_dir(machine), self.name(machine));
        let (backup, address) = (backup.display(), self.cluster.advertised(machine));
        offline(&format!(
            "backup restore {backup} --data-dir {} --region {name} --peer-advertise {address}",
            dir.display()
        ))
        .await
    }

    /// Starts a machine that was restored or recovered, and records its disk.
    pub async fn start_new_lineage(&mut self, machine: usize) {
        self.cluster.run(machine);
        let status = eventually("the node responds", TIMEOUT, || {
            self.cluster.status(machine)
        })
        .await;
        let dir = self.cluster.data_dir(machine);
        self.disks.retain(|(known, _)| *known != dir);
        self.disks
            .push((dir, status["lineage"].as_str().unwrap().to_owned()));
    }

    /// The backup may be too old to list the running members, so the restore is not always refused.
    pub async fn restore_one(&mut self) {
        let is_current = self.backup.is_none();
        if self.voters().len() < 3 {
            return;
        } else if is_current {
            self.back_up().await;
        }
        let machine = self.any_of(&self.voters());
        self.kill(&[machine]);
        let (original, backup) = (self.swap_disk(machine), self.backup.clone().unwrap());
        let output = self.restore(&backup, machine).await;
        if output.status.code() == Some(2) {
            assert!(
                output_text(&output).contains("Replace a failed region"),
                "{}",
                output_text(&output)
            );
        } else {
            let survivor = *self.members.iter().find(|i| **i != machine).unwrap();
            self.wait_for_quorum(survivor).await;
            self.start_new_lineage(machine).await;
            self.check_single_writer().await;
            assert!(!is_current, "the restore was not refused");
            self.kill(&[machine]);
        }
        self.swap_disk(machine);
        self.move_disk(&original, &self.cluster.data_dir(machine));
        self.cluster.run(machine);
    }

    pub async fn restore_all(&mut self) {
        if self.backup.is_none() {
            self.back_up().await;
        }
        let (machine, mut others) = (self.any_of(&self.voters()), self.members.clone());
        let has_quorum = self.voters().len() > 2;
        self.kill(&others);
        others.retain(|i| *i != machine);
        self.swap_disk(machine);
        let output = self.restore(&self.backup.clone().unwrap(), machine).await;
        assert!(
            matches!(output.status.code(), Some(0 | 1)),
            "{}",
            output_text(&output)
        );
        self.start_new_lineage(machine).await;
        give_up_lost_regions(&self.cluster, machine).await;
        (self.members, self.before_recovery) = (vec![machine], None);
        self.settle().await;

        self.start_machines(&others);
        if !others.is_empty() {
            let list = if has_quorum { "reasons" } else { "warnings" };
            eventually("the status reports the old machines", TIMEOUT, || async {
                let status = self.cluster.status(machine).await?;
                status[list]
                    .to_string()
                    .contains("another lineage")
                    .then_some(())
            })
            .await;
            let health = self.cluster.client(machine).get("/healthz").await.unwrap();
            assert_eq!(health.status().is_success(), !has_quorum);
        }
        self.check_single_writer().await;
        self.kill(&others);
    }

    pub async fn recover(&mut self) {
        let (survivor, members) = (self.any_of(&self.voters()), self.members.clone());
        if self.voters().len() < 2 {
            return;
        }
        let lineage = self.settle().await["lineage"].as_str().unwrap().to_owned();
        let lost: Vec<usize> = members.iter().copied().filter(|i| *i != survivor).collect();
        self.kill(&[survivor]);
        // If the others still have a quorum, they acknowledge a push that the survivor lacks.
        if self.voters().len() > 2 {
            self.wait_for_quorum(lost[0]).await;
            self.pushes
                .push_now(&self.cluster.client(lost[0]), "other/app")
                .await;
        }
        self.kill(&lost);

        let id = self.rng.random::<u32>();
        let collected = collect(&self.cluster, survivor, &format!("collected-{id}")).await;
        let names: Vec<String> = lost.iter().map(|i| self.name(*i)).collect();
        let (dir, planned) = plan(
            &self.cluster,
            &[&collected],
            &names.join(","),
            &format!("plan-{id}"),
        )
        .await;
        expect_success(&planned);
        expect_success(&apply(&self.cluster, &dir, survivor).await);
        self.start_new_lineage(survivor).await;
        give_up_lost_regions(&self.cluster, survivor).await;
        (self.members, self.before_recovery) = (vec![survivor], Some((lineage, members)));
        self.settle().await;

        self.start_machines(&lost);
        for machine in lost {
            assert_eq!(
                self.cluster.wait_for_exit(machine, TIMEOUT).await.code(),
                Some(2)
            );
        }
        let warnings = self.settle().await["warnings"].to_string();
        assert!(warnings.contains("a recovery excluded"), "{warnings}");
    }

    pub async fn undo(&mut self) {
        let Some((lineage, members)) = self.before_recovery.take() else {
            return;
        };
        self.kill(&self.members.clone());
        for machine in &members {
            let dir = self.cluster.data_dir(*machine);
            let args = format!("recover reinstate {lineage} --data-dir {}", dir.display());
            let mut output = offline(&args).await;
            if output_text(&output).contains("--i-accept-loss") {
                self.export_stopped_disks().await;
                output = offline(&format!("{args} --i-accept-loss")).await;
            }
            expect_success(&output);
        }
        self.start_machines(&members);
        self.members = members;
    }
}
