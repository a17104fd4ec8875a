//! The procedures and mistakes of the test. Each ends with three running regions.

use std::fs;
use std::net::Ipv4Addr;

use super::site::Site;
use crate::harness::client::Image;
use crate::harness::ports::free_port;

const DAY: i64 = 86_400;

impl Site {
    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.fleet.path(from), self.fleet.path(to)).unwrap();
    }

    fn erase(&self, name: &str) {
        fs::remove_dir_all(self.fleet.path(name)).unwrap();
    }

    fn move_to_new_address(&mut self, i: usize) {
        self.fleet.ports[i].peer = free_port(Ipv4Addr::LOCALHOST);
        self.fleet.list(&[0, 1, 2]);
    }

    /// Leaves region `i` without a bucket, and returns its previous variables.
    fn use_disk(&mut self, i: usize) -> Vec<(String, String)> {
        let before = self.fleet.env[i].clone();
        self.fleet.env[i].retain(|(name, _)| !name.starts_with("ROADSTEAD_BLOBS"));
        before
    }

    pub async fn back_up(&self, options: &str) {
        let _ = fs::remove_dir_all(self.fleet.path("backup"));
        self.until(
            0,
            &format!(
                "backup create {}{options}",
                self.fleet.path("backup").display()
            ),
            "",
        )
        .await;
    }

    async fn restore(&self, i: usize, is_key_lost: bool) {
        let key = if is_key_lost {
            "--without-key".to_owned()
        } else {
            format!("--key-file {}", self.fleet.path("keys0").display())
        };
        let line = format!(
            "backup restore {} --region r{i} --peer-advertise {} {key}",
            self.fleet.path("backup").display(),
            self.fleet.ports[i].peer
        );
        self.until(i, &line, "revoke them again").await;
    }

    pub async fn revoke(&mut self) {
        if !std::mem::replace(&mut self.is_revoked, true) {
            self.until(0, "robot remove installer", "admin_token_file")
                .await;
        }
    }

    pub async fn replace(&mut self, i: usize) {
        self.fleet.nodes.remove(&i);
        let lost = if self.rng.bool() { "/meta" } else { "" };
        self.erase(&format!("r{i}{lost}"));
        if self.rng.bool() {
            self.move_to_new_address(i);
        }
        self.until(
            (i + 1) % 3,
            &format!("region replace r{i} --yes"),
            "can join again",
        )
        .await;
        let (is_healthy, status) = self.attempt((i + 1) % 3, "status --check").await;
        assert!(!is_healthy && status.contains("awaits its replacement"));
        self.fleet.start(i);
        if self.is_revoked {
            self.fleet.logs(i, "or was removed").await;
        }
    }

    pub async fn lose_image(&mut self, i: usize) {
        let other = (i + 1) % 3;
        let [lost, rebuilt] = [(); 2].map(|()| Image::small(&self.rng.u64(..).to_string()));
        self.until(
            i,
            &format!("policy set only regions=r{i} ack=1 copies=1"),
            "",
        )
        .await;
        assert_eq!(self.client(i).push("only", "v1", &lost).await.unwrap(), 201);
        self.fleet.lose_volume(i);
        self.use_disk(i);
        self.until(
            other,
            &format!("region replace r{i} --yes"),
            "can join again",
        )
        .await;
        self.fleet.start(i);
        self.fleet.logs(i, "running as a cluster member").await;
        self.until(other, "policy unset only regions ack copies", "")
            .await;
        assert_eq!(
            self.client(other)
                .push("only", "v1", &rebuilt)
                .await
                .unwrap(),
            201
        );
        self.until(other, "risk", "(untagged)").await;
        self.back_up("").await;
    }

    pub async fn lose_metadata(&mut self, i: usize) {
        self.back_up(" --no-blobs").await;
        self.fleet.nodes.clear();
        (0..3).for_each(|i| self.erase(&format!("r{i}/meta")));
        self.fleet.list(&[i]);
        self.fleet.start(i);
        self.fleet.logs(i, "roadstead backup restore").await;
        assert!(!self.fleet.path(&format!("r{i}/meta")).exists());

        for env in &mut self.fleet.env {
            env.push(("ROADSTEAD_NODE__ADOPT_BLOBS".to_owned(), "true".to_owned()));
        }
        self.fleet.start(i);
        self.until(i, "status", "adopted").await;
        assert!(
            !self
                .attempt(i, &format!("region reclaim-blobs r{i}"))
                .await
                .0
        );
        for line in ["status", "gc plan"] {
            self.until(i, line, "adopted the blobs of another cluster")
                .await;
        }
        assert!(
            self.attempt(i, "gc run")
                .await
                .1
                .contains("deletes no blob")
        );

        self.fleet.nodes.clear();
        let blobs = format!("r{i}/blobs");
        self.rename(&blobs, "blobs");
        self.erase(&format!("r{i}"));
        self.restore(i, false).await;
        self.erase(&blobs);
        self.rename("blobs", &blobs);
        if self.fleet.path(&blobs).join("bucket").exists() {
            self.erase(&blobs);
        }
        self.fleet.list(&[0, 1, 2]);
        self.fleet.start(i);
        self.until(i, "status", "awaits its replacement").await;
        self.assert_pullable(i, self.images.len()).await;
        self.until(
            i,
            &format!("region reclaim-blobs r{i} --delete-adopted"),
            "",
        )
        .await;
        [1, 2]
            .into_iter()
            .for_each(|n| self.fleet.start((i + n) % 3));
        self.settle().await;
        self.until(i, "gc resume", "").await;
        assert!(!self.until(i, "status", "").await.contains("adopted"));
        self.fleet.env.iter_mut().for_each(|env| drop(env.pop()));
    }

    /// Restores one server, either with a new CA while the others are down, or at a new address.
    pub async fn restore_beside(&mut self, i: usize, is_key_lost: bool) {
        self.back_up("").await;
        let (address, env, others) = (
            self.fleet.ports[i].peer,
            self.use_disk(i),
            [(i + 1) % 3, (i + 2) % 3],
        );
        self.fleet
            .nodes
            .retain(|node, _| *node != i && !is_key_lost);
        self.rename(&format!("r{i}"), "original");
        if !is_key_lost {
            self.move_to_new_address(i);
        }
        self.restore(i, is_key_lost).await;
        self.fleet.start(i);
        if is_key_lost {
            self.until(i, "status", "awaits its replacement").await;
            others.into_iter().for_each(|i| self.fleet.start(i));
        }
        self.assert_yields(i).await;
        self.until(i, "gc resume", "").await;
        self.assert_yields(i).await;
        self.push(others[0]).await;

        self.fleet.lose_volume(i);
        self.rename("original", &format!("r{i}"));
        (self.fleet.ports[i].peer, self.fleet.env[i]) = (address, env);
        self.fleet.list(&[0, 1, 2]);
        self.fleet.start(i);
    }

    /// Recovers from region `i`, adds two new machines, and undoes the recovery on all others first.
    pub async fn recover_and_undo(&mut self, i: usize) {
        let others = [(i + 1) % 3, (i + 2) % 3];
        self.fleet.nodes.clear();
        let recover = format!("recover --lost r{},r{}", others[0], others[1]);
        let (is_done, preview) = self.attempt(i, &recover).await;
        assert!(!is_done && preview.contains("incomplete images  0"));
        let output = self.until(i, &format!("{recover} --yes"), "").await;
        let undo =
            &output[output.find("recover reinstate").unwrap()..output.find(" --data-dir").unwrap()];
        let old = others.map(|i| (i, self.fleet.ports[i].peer, self.use_disk(i)));
        for i in others {
            self.rename(&format!("r{i}"), &format!("lost{i}"));
            let disk = tempfile::tempdir_in(self.fleet.path("")).unwrap().keep();
            std::os::unix::fs::symlink(disk, self.fleet.path(&format!("r{i}"))).unwrap();
            self.move_to_new_address(i);
        }
        (0..3).for_each(|i| self.fleet.start(i));
        self.settle().await;

        // One new machine keeps running, so the abandoned lineage has a quorum.
        let forgotten = self.fleet.nodes.remove(&others[0]);
        self.fleet.ports[others[0]].registry = free_port(Ipv4Addr::LOCALHOST);
        self.fleet.ports[others[0]].ops = free_port(Ipv4Addr::LOCALHOST);
        self.fleet.nodes.remove(&others[1]);
        for (i, address, env) in old {
            fs::remove_file(self.fleet.path(&format!("r{i}"))).unwrap();
            self.rename(&format!("lost{i}"), &format!("r{i}"));
            (self.fleet.ports[i].peer, self.fleet.env[i]) = (address, env);
            self.until(i, undo, "").await;
        }
        self.fleet.list(&[0, 1, 2]);
        others.into_iter().for_each(|i| self.fleet.start(i));
        self.assert_yields(i).await;
        self.push(others[0]).await;

        // The decision outlasts a restart and the absence of its nodes.
        self.until(i, "status", "was abandoned").await;
        drop(forgotten);
        self.fleet.nodes.clear();
        self.fleet.start(i);
        self.until(i, "status", "yields to another lineage").await;
        self.fleet.nodes.clear();
        self.until(i, undo, "").await;
        (0..3).for_each(|i| self.fleet.start(i));
        if self.fleet.path(&format!("r{i}/blobs/bucket")).exists() {
            self.until(i, &format!("region reclaim-blobs r{i}"), "")
                .await;
        }
    }

    fn set_clock(&self, i: usize, offset: i64) {
        std::os::unix::fs::symlink(offset.to_string(), self.fleet.path("offset")).unwrap();
        self.rename("offset", &format!("offset{i}"));
    }

    pub async fn wrong_clock(&mut self, i: usize) {
        // A bucket would reject the node's requests.
        let has_bucket = |i: &usize| self.fleet.path(&format!("r{i}/blobs/bucket")).exists();
        let i = (i..i + 3).map(|i| i % 3).find(|i| !has_bucket(i)).unwrap();
        let other = (i + 1) % 3;
        self.until(other, "policy set app keep=*:pushed=30d", "")
            .await;
        self.set_clock(i, -60 * DAY);
        self.until(other, "status", &format!("the clock of region r{i}"))
            .await;
        let tag = format!("late{}", self.images.len());
        assert_eq!(
            self.client(i)
                .push("app", &tag, &self.images[0])
                .await
                .unwrap(),
            201
        );
        assert!(
            self.until(other, "retention plan app", &tag)
                .await
                .contains("\n0 of ")
        );

        self.fleet.nodes.remove(&i);
        self.set_clock(i, 730 * DAY);
        self.fleet.start(i);
        let status = self
            .until(other, "status", &format!("check the clock of r{i}"))
            .await;
        assert!(!status.contains("second cluster"));
        self.fleet.nodes.remove(&i);
        self.rename(&format!("r{i}"), "original");
        self.set_clock(i, -2 * DAY);
        self.fleet.start(i);
        self.fleet.logs(i, "this machine's clock differ").await;
        self.fleet.lose_volume(i);
        self.rename("original", &format!("r{i}"));
        self.set_clock(i, 0);
        self.fleet.start(i);
    }
}
