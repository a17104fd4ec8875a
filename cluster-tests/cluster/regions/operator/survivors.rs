//! "Several survivors" in `docs/operate/disaster-recovery.md`, by an operator who follows every hint
//! as soon as it appears.

use rand::RngExt;
use serde_json::Value;

use super::membership::MAX_MEMBERS;
use super::site::{Site, TIMEOUT};
use crate::harness::client::Image;
use crate::harness::commands::{expect_success, output_text, run_async};
use crate::harness::recovery::{apply, collect, give_up_lost_regions, plan};
use crate::harness::wait::eventually;

/// The commands that hints offer as a choice between a guarantee and availability, or between roles.
const CHOICES: [&str; 3] = ["policy set", "region promote", "region demote"];

impl Site {
    /// Runs a command, and returns whether it succeeded and what a person sees.
    async fn read(&self, line: &str) -> (bool, String) {
        let line = format!("{line} --server {}", self.cluster.servers());
        let output = run_async(&Vec::from_iter(line.split(' '))).await;
        (output.status.success(), output_text(&output))
    }

    /// Runs the commands in the hints of `status` and `risk`, except those for a destroyed disk.
    async fn follow_hints(&self) {
        for report in ["status", "risk"] {
            for line in self.read(report).await.1.lines() {
                let unconditional = line.split("only if").next().unwrap().split('`');
                for hint in unconditional.filter_map(|it| it.strip_prefix("roadstead ")) {
                    if !CHOICES.iter().any(|choice| hint.starts_with(choice)) {
                        println!("  following {hint:?}");
                        if self.read(hint).await.1.contains("`--yes`") {
                            self.read(&format!("{hint} --yes")).await;
                        }
                    }
                }
            }
        }
    }

    /// Follows the hints until every member has checked its files, and once more afterward. Returns
    /// the status of `machine`.
    async fn wait_for_inventories(&self, machine: usize) -> Value {
        let status = eventually("the members have checked their files", TIMEOUT, || async {
            self.follow_hints().await;
            let status = self.cluster.status(machine).await?;
            let is_unfinished = status["conditions"]
                .to_string()
                .contains("inventory_unfinished");
            (status["leader"].is_string() && !is_unfinished).then_some(status)
        })
        .await;
        self.follow_hints().await;
        status
    }

    pub async fn recover_survivors(&mut self) {
        self.resume().await;
        while self.members.len() < MAX_MEMBERS {
            self.add().await;
        }
        let (members, mut voters) = (self.members.clone(), self.voters());
        let second = members[MAX_MEMBERS - 1];
        voters.retain(|i| *i != second);
        if voters.len() < 3 {
            return;
        }
        let (first, name) = (self.any_of(&voters), self.name(second));
        let policy = format!("policy set only regions={name} ack=1 copies=1 bin=none");
        expect_success(&self.run(&policy).await);
        let tag = format!("t{:08x}", self.rng.random::<u32>());
        let image = Image::small(&tag);
        let pushed = self.cluster.client(second).push("only", &tag, &image).await;
        assert_eq!(pushed.unwrap(), 201);

        // The survivor with the newer log starts the lineage.
        self.kill(&[second]);
        self.wait_for_quorum(first).await;
        let client = self.cluster.client(first);
        let push = || async {
            self.pushes
                .push_now(&client, "other/app")
                .await
                .then_some(())
        };
        eventually("a push is acknowledged", TIMEOUT, push).await;
        self.kill(&members);
        voters.retain(|i| *i != first);
        let lost = Vec::from_iter(voters.iter().map(|i| self.name(*i))).join(",");
        let newer = collect(&self.cluster, first, &format!("newer-{tag}")).await;
        let older = collect(&self.cluster, second, &format!("older-{tag}")).await;
        let (dir, planned) = plan(&self.cluster, &[&newer, &older], &lost, &tag).await;
        assert_eq!(
            expect_success(&planned)["first"]["region"],
            self.name(first)
        );
        for machine in [first, second] {
            expect_success(&apply(&self.cluster, &dir, machine).await);
        }
        self.start_new_lineage(first).await;
        give_up_lost_regions(&self.cluster, first).await;
        (self.members, self.before_recovery) = (vec![first], None);
        self.wait_for_inventories(first).await;
        let (is_healthy, status) = self.read("status --check").await;
        let backup = format!("backup create {}", self.new_path("backup").display());
        let is_backed_up = self.read(&backup).await.0;
        let is_pushed = self.pushes.push_now(&client, "other/app").await;

        self.cluster.run(second);
        self.members.push(second);
        self.follow_hints().await;
        self.cluster.wait_members(&self.members, TIMEOUT).await;
        let rejoined = self.wait_for_inventories(first).await;
        let mut regions = rejoined["regions"].as_array().unwrap().iter();
        let votes = regions.any(|it| it["name"] == name && it["role"] == "voter");
        let pulled = client.pull("only", &tag, &image).await;
        assert_eq!(
            (pulled, votes),
            (Ok(()), !self.learners.contains(&second)),
            "the survivor's image, and whether it votes"
        );
        assert!(
            status.contains(&format!("region {name} survived")),
            "{status}"
        );
        assert_eq!([is_healthy, is_backed_up, is_pushed], [false; 3]);
        expect_success(&self.run("policy unset only regions ack copies").await);
    }
}
