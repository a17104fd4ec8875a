//! The procedures of `docs/operate/regions.md`.

use rand::RngExt;
use rand::seq::SliceRandom;
use reqwest::Method;
use serde_json::{Value, json};

use super::site::{Site, TIMEOUT};
use crate::harness::commands::{expect_success, output_text};
use crate::harness::wait::eventually;

pub const MAX_MEMBERS: usize = 4;

impl Site {
    /// Adds a region under a new name, or under that of a former member.
    pub async fn add(&mut self) {
        if self.members.len() == MAX_MEMBERS {
            return;
        }
        let names = self.member_names();
        let former = ["r1", "r2", "r3"]
            .into_iter()
            .find(|name| !names.iter().any(|member| member == name));
        let former = former.filter(|_| self.rng.random_ratio(1, 3));
        let name = former.map_or_else(|| self.new_name(), str::to_owned);
        let preview = self.run(&format!("region add {name} --dry-run")).await;
        // A region that a restore or recovery left behind keeps its role.
        let path = format!("/api/v1/regions/{name}/join-token");
        let request = self
            .cluster
            .client(self.members[0])
            .request(Method::POST, &path);
        let response = request
            .json(&json!({"dry_run": true}))
            .send()
            .await
            .unwrap();
        let votes = match response.json::<Value>().await.unwrap() {
            plan if plan["is_role_open"] == false => plan["role"] == "voter",
            _ => self.voters().len() < 3,
        };
        let role = if votes { "voter" } else { "learner" };
        if output_text(&preview).contains("this name is blocked") {
            expect_success(&self.run(&format!("region add {name}")).await);
        }
        let (machine, member) = (self.new_machine(&name, role).await, self.members[0]);
        let joins_before = self.audited_joins(member);
        self.cluster.run(machine);
        self.members.push(machine);
        self.settle().await;
        let is_audited = || async { (self.audited_joins(member) > joins_before).then_some(()) };
        eventually("the join is audited", TIMEOUT, is_audited).await;
    }

    /// Promotes a learner, and leaves its configuration as it is. Adds a region if there is none.
    pub async fn promote(&mut self) {
        if self.voters() == self.members {
            self.add().await;
        }
        let Some(learner) = self
            .members
            .iter()
            .copied()
            .find(|i| self.learners.contains(i))
        else {
            return;
        };
        let output = self
            .run(&format!("region promote {}", self.name(learner)))
            .await;
        // A draining learner is refused.
        if output.status.success() {
            self.learners.retain(|i| *i != learner);
        }
    }

    fn audited_joins(&self, machine: usize) -> usize {
        let files = std::fs::read_dir(self.cluster.data_dir(machine).join("audit")).unwrap();
        let read =
            |file: std::fs::DirEntry| std::fs::read_to_string(file.path()).unwrap_or_default();
        files
            .flatten()
            .map(read)
            .map(|text| text.matches("node-join").count())
            .sum()
    }

    pub async fn cancel_add(&mut self) {
        let name = self.new_name();
        expect_success(&self.run(&format!("region cancel-add {name}")).await);
        self.assert_cannot_join(&name).await;
    }

    /// Starts a machine with an empty disk and a valid certificate for `name`.
    async fn assert_cannot_join(&mut self, name: &str) {
        let machine = self.new_machine(name, "voter").await;
        self.cluster.run(machine);
        let exit = self.cluster.wait_for_exit(machine, TIMEOUT).await;
        let log = std::fs::read_to_string(self.cluster.log_file(machine)).unwrap();
        assert!(
            exit.code() == Some(2) && log.contains("or its join was canceled"),
            "{log}"
        );
    }

    pub async fn drain(&mut self) {
        let machine = self.any_member();
        let output = self
            .run(&format!("region drain {} --grace 0s", self.name(machine)))
            .await;
        assert!(
            matches!(output.status.code(), Some(0 | 2)),
            "{}",
            output_text(&output)
        );
    }

    pub async fn resume(&mut self) {
        for name in self.draining().await {
            expect_success(&self.run(&format!("region resume {name}")).await);
        }
    }

    async fn regions(&self) -> Option<Vec<Value>> {
        let list: Value = serde_json::from_slice(&self.run("region list").await.stdout).ok()?;
        list["regions"].as_array().cloned()
    }

    async fn draining(&self) -> Vec<String> {
        let regions = eventually("the regions are listed", TIMEOUT, || self.regions()).await;
        let draining = regions.iter().filter(|region| !region["drain"].is_null());
        draining
            .map(|region| region["name"].as_str().unwrap().to_owned())
            .collect()
    }

    pub async fn set_policy(&mut self) {
        let mut names = self.member_names();
        names.shuffle(&mut self.rng);
        names.truncate(2);
        let output = self
            .run(&format!("policy set team regions={}", names.join(",")))
            .await;
        if output.status.success() {
            self.policy = names;
        }
    }

    pub async fn remove(&mut self) {
        let machine = self.any_member();
        self.remove_machine(machine, "--grace 0s", true).await;
    }

    /// Kills a machine and forces its removal. Afterward, the machine returns.
    pub async fn remove_failed(&mut self, is_replacement: bool) {
        let machine = if is_replacement {
            self.any_policy_member()
        } else {
            self.any_member()
        };
        if self.voters().len() < 3 {
            return;
        }
        self.kill(&[machine]);
        let survivor = *self.members.iter().find(|i| **i != machine).unwrap();
        eventually("the others have a leader", TIMEOUT, || async {
            let status = self.cluster.status(survivor).await?;
            status["leader"]
                .as_str()
                .filter(|leader| *leader != self.name(machine))
                .map(drop)
        })
        .await;
        self.remove_machine(machine, "--force", !is_replacement)
            .await;
    }

    async fn remove_machine(&mut self, machine: usize, options: &str, may_interrupt: bool) {
        let (name, draining) = (self.name(machine), self.draining().await);
        let args = format!("region remove {name} {options} --timeout 20s");
        let preview = self.run(&format!("{args} --dry-run")).await;
        let output = if may_interrupt {
            self.run_impatiently(&args).await
        } else {
            self.run(&args).await
        };
        let text = output_text(&output);
        println!("  {args}: {}", output.status);
        assert!(
            preview.status.success() || !output.status.success(),
            "{text}"
        );
        if output.status.code() == Some(2) {
            assert_eq!(
                self.draining().await,
                draining,
                "a refusal changed something: {text}"
            );
        } else if output.status.code() == Some(1) {
            assert!(
                text.contains(&format!("roadstead region resume {name}")),
                "{text}"
            );
        }
        if !output.status.success() && self.draining().await.contains(&name) {
            // As the message says, this undoes a removal that has not started. It also keeps a
            // request that is still in flight from starting one.
            self.run(&format!("region resume {name}")).await;
        }
        let is_removed = eventually("no removal is in progress", TIMEOUT, || async {
            let regions = self.regions().await?;
            let region = regions.iter().find(|region| region["name"] == name);
            region
                .is_none_or(|region| region["removing"] == false)
                .then_some(region.is_none())
        })
        .await;
        assert!(is_removed || !output.status.success(), "{text}");
        if !self.cluster.is_running(machine) {
            self.cluster.run(machine);
        }
        if is_removed {
            self.members.retain(|i| *i != machine);
            self.cluster.wait_for_exit(machine, TIMEOUT).await;
            self.assert_cannot_join(&name).await;
        }
    }
}
