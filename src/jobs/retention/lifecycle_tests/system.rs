//! The real side of the model-based test of image deletion: drives the state machine and the
//! planners of one repository, without a network or blob files.

use std::collections::BTreeSet;

use pb::command::Body;

use crate::jobs::retention::lifecycle_tests::images::{Image, Signature};
use crate::jobs::retention::lifecycle_tests::model::{BIN_DAYS, DAY_MS, GRACE_DAYS, OVERDUE_MS};
use crate::jobs::retention::references::Resolver;
use crate::jobs::retention::tags::{DeletionQueue, expire_command, leftover_manifests};
use crate::jobs::retention::{cached_images, plan, recycle_bin};
use crate::model::oci::{Digest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::sync::{Action, Comparison, Direction};
use crate::state::View;
use crate::state::machine::tests::accounts;
use crate::state::machine::tests::replica::{Replica, receipt};
use crate::state::query::{RestoreScope, SyncPeer};

/// The system under test: one state machine, with simulated blob files and regions.
pub struct System {
    pub replica: Replica,
    pub view: View,
    pub repository: RepositoryName,
    /// The wall clock. The replicated clock (log time) advances by only one millisecond per day,
    /// because the length of a tick is limited.
    pub now: u64,
    /// The blobs that garbage collection has not deleted.
    blobs: BTreeSet<String>,
    /// The unreported pulls of region 3, while it is partitioned.
    partition: Option<Vec<pb::Pull>>,
}

impl System {
    pub fn new(repository: &str, now: u64) -> System {
        let replica = Replica::new();
        let mut system = System {
            view: replica.view(),
            replica,
            repository: repository.parse().unwrap(),
            now,
            blobs: BTreeSet::new(),
            partition: None,
        };
        system
            .replica
            .propose_ok(accounts::put_user("reporter", &["*:pull"]));
        system.tick();
        system.collect_pulls();
        system
    }

    pub fn tick(&mut self) {
        self.replica.propose_ok(Body::Tick(pb::Tick {
            term: 1,
            elapsed_ms: self.now / DAY_MS,
            acknowledged: Vec::new(),
        }));
    }

    /// Stores a manifest, with confirmations (receipts) from two nodes for each present blob.
    pub fn put(&mut self, mut put: pb::PutManifest) {
        let is_present = |blob: &&pb::BlobRef| !put.absent.contains(&blob.digest);
        for blob in put.blobs.iter().filter(is_present) {
            self.blobs.insert(blob.digest.clone());
            put.receipts
                .extend([1, 2].map(|node| receipt(&blob.digest.parse().unwrap(), blob.size, node)));
        }
        put.repository = self.repository.to_string();
        put.pushed_at_ms = self.now;
        self.replica.propose_ok(Body::PutManifest(put));
    }

    /// Stores `parts` and tags the last one.
    pub fn store(&mut self, tag: &str, parts: &[Image], edit: impl Fn(&mut pb::PutManifest)) {
        for part in parts {
            let mut put = part.manifest();
            put.tags
                .extend((parts.last() == Some(part)).then(|| tag.to_owned()));
            edit(&mut put);
            self.put(put);
        }
    }

    /// Pushes a signed image to another repository, copies the parts that the planner selects, and
    /// purges that repository.
    pub fn copy(&mut self, tag: &str, image: Image, kind: Signature) {
        let source: RepositoryName = "staging".parse().unwrap();
        let destination = std::mem::replace(&mut self.repository, source.clone());
        let mut manifests: Vec<_> = image.parts().into_iter().map(Image::manifest).collect();
        manifests.push(image.signature(kind));
        for manifest in &manifests {
            self.put(manifest.clone());
        }
        let parts = self.view.plan_copy(&source, &image.digest(), &destination);
        self.repository = destination;
        let parts = parts.unwrap().unwrap();
        assert_eq!(parts.len(), manifests.len());
        for (part, mut put) in parts.iter().zip(manifests) {
            assert_eq!(part.digest.to_string(), put.digest, "order of the copy");
            put.tags = part.tags.iter().map(ToString::to_string).collect();
            if !part.is_stored || !put.tags.is_empty() {
                self.put(put);
            }
        }
        self.store(tag, &[image], |_| {});
        let scope = crate::state::Scope::Repository;
        self.replica.delete(source.as_str(), scope).unwrap();
        let recycled = self.view.binned_of(&source).unwrap().into_iter();
        let manifests = recycled.map(|entry| pb::Binned {
            digest: entry.digest.to_string(),
            index: entry.record.index,
        });
        self.replica.propose_ok(Body::EmptyBin(pb::EmptyBin {
            repository: source.to_string(),
            manifests: manifests.collect(),
            days: 0,
        }));
    }

    /// Imports `image` unless that conflicts with a local change, and records the digest on which
    /// both registries now agree. Returns whether the tag matches the source afterwards.
    pub fn import(&mut self, tag: &str, image: Image, tagged_at_ms: u64) -> bool {
        let peer = SyncPeer {
            name: "up/app".into(),
            private_to: None,
        };
        let name = tag.parse().unwrap();
        let local = self.view.sync_state(&self.repository, &name, &peer);
        let digest = image.digest().to_string();
        let comparison = Comparison {
            direction: Direction::Import,
            local: &local.unwrap(),
            remote: Some(&digest),
            overwrite: false,
        };
        if let Action::Conflict | Action::KeepDeleted = comparison.decide(true) {
            return false;
        }
        self.store(tag, &image.parts(), |put| {
            put.import = Some(pb::Import { tagged_at_ms })
        });
        self.replica.propose_ok(Body::RecordSync(pb::RecordSync {
            repository: self.repository.to_string(),
            peer: peer.ledger_name(),
            tags: vec![pb::SyncedTag {
                tag: tag.into(),
                digest,
            }],
        }));
        true
    }

    /// Gives the reporter a grant that expires, or removes it for 0.
    pub fn grant(&mut self, expires_at_ms: u64) {
        let mut grant = pb::GrantRecord {
            expires_at_ms,
            ..accounts::grant("*:pull")
        };
        grant.rights *= u32::from(expires_at_ms > 0);
        self.replica.propose(
            1,
            accounts::set_grant("reporter", grant, accounts::root_authority()),
        );
    }

    /// Replaces the report with a listing, and returns the number of protected references.
    pub fn report(&mut self, listing: &BTreeSet<String>) -> usize {
        let (view, stored) = (&self.view, self.view.stored_report("cluster").unwrap());
        let reporter = view.account(&"reporter".parse().unwrap()).unwrap().unwrap();
        let resolver = Resolver {
            view,
            own_hosts: &["own.example".to_owned()],
            previous: &stored.protected().cloned().collect(),
            may_protect: &|repository| {
                Ok(!view
                    .granted(&reporter)?
                    .rights_to(repository, self.now)
                    .is_empty())
            },
        };
        let listed = resolver.resolve(listing, &BTreeSet::new()).unwrap().images;
        let in_grace = stored.in_grace(view, &listed, false).unwrap();
        let mut revision = stored.record.revision;
        let record = pb::InUseRecord {
            reporter: "reporter".to_owned(),
            reported_at_ms: self.now,
            overdue_after_ms: OVERDUE_MS,
            ..Default::default()
        };
        for update in stored.update(&listed, &in_grace, Some(record)) {
            revision = self
                .replica
                .propose(1, Body::UpdateInUse(pb::UpdateInUse { revision, ..update }))
                .index;
        }
        stored
            .start_grace(&in_grace, GRACE_DAYS)
            .into_iter()
            .for_each(|mark| self.replica.propose_ok(mark));
        listed.len() + in_grace.len()
    }

    /// Records a pull in region 3.
    pub fn pull(&mut self, image: Image) {
        let pull = pb::Pull {
            repository: self.repository.to_string(),
            at_ms: self.now,
            digest: image.digest().to_string(),
        };
        match &mut self.partition {
            Some(pulls) => pulls.push(pull),
            None => self
                .replica
                .propose_ok(Body::Pulled(pb::Pulled { pulls: vec![pull] })),
        }
    }

    /// Asserts that neither a user nor a job changes a tag, a manifest or the recycle bin during a freeze.
    pub(crate) fn attempt_changes_while_frozen(&mut self, tag: &str, image: Image) {
        let freeze = |prefix: &str, is_frozen| {
            Body::SetFrozen(pb::SetFrozen {
                prefix: prefix.into(),
                is_frozen,
            })
        };
        let content = |system: &System| {
            let keys =
                |kind| Vec::from_iter(system.view.tree.scan(kind).map(|pair| pair.unwrap().0));
            [
                crate::state::keys::MANIFEST_TAGS.prefix(),
                crate::state::keys::REPOSITORY_MANIFESTS.prefix(),
            ]
            .map(keys)
        };
        let (before, repository) = (content(self), self.repository.to_string());
        self.replica.propose_ok(freeze("*", true));
        self.replica.propose_ok(freeze(&repository, false));
        let put = pb::PutManifest {
            repository: repository.clone(),
            tags: vec!["new".into()],
            ..image.manifest()
        };
        for body in [
            Body::PutManifest(pb::PutManifest {
                import: Some(Default::default()),
                ..put.clone()
            }),
            Body::PutManifest(put),
            Body::DeleteTag(pb::DeleteTag {
                repository: repository.clone(),
                tag: tag.into(),
                ..Default::default()
            }),
            Body::DeleteManifest(pb::DeleteManifest {
                repository: repository.clone(),
                digest: image.digest().to_string(),
                ..Default::default()
            }),
            Body::Restore(pb::Restore {
                repository: repository.clone(),
                ..Default::default()
            }),
        ] {
            let outcome = format!("{:?}", self.replica.propose(1, body));
            assert!(outcome.contains("is frozen"), "{outcome}");
        }
        assert!(
            self.replica
                .delete(&repository, crate::state::Scope::Repository)
                .is_err()
        );
        self.run_retention();
        self.evict(1, 1);
        self.collect_garbage();
        assert_eq!(content(self), before);
        self.replica.propose_ok(freeze("*", false));
    }

    pub(crate) fn toggle_partition(&mut self) {
        match self.partition.take() {
            Some(pulls) => self.replica.propose_ok(Body::Pulled(pb::Pulled { pulls })),
            None => self.partition = Some(Vec::new()),
        }
    }

    /// Has every reachable node report its pulls. Idle time counts only once all nodes have.
    fn collect_pulls(&mut self) {
        let collect = Body::CollectPulls(pb::CollectPulls { at_ms: self.now });
        let round = self.replica.propose(1, collect).index;
        for node in 1..=if self.partition.is_some() { 2 } else { 3 } {
            self.replica
                .propose(node, Body::PullsReported(pb::PullsReported { round }));
        }
    }

    pub fn run_retention(&mut self) {
        self.collect_pulls();
        let (view, repository) = (&self.view, &self.repository);
        let plans = plan::plan(view, &repository.into(), self.now).unwrap();
        for plan in plans.unwrap() {
            let tags: Vec<_> = plan.tags_to_delete().map(plan::to_due_tag).collect();
            let leftovers = leftover_manifests(view, repository).unwrap();
            let mut queue = DeletionQueue::new(view, repository, &tags, leftovers).unwrap();
            let (name, keep) = (repository.as_str(), plan.keep.as_str());
            let mut expire = |tags, manifests: &[Digest]| {
                let command = expire_command(name, keep, tags, manifests, "", self.now);
                self.replica.propose_ok(Body::ExpireTags(command));
            };
            expire(tags, &[]);
            while let Some(manifests) = queue.next_batch(view, 3).unwrap() {
                expire(Vec::new(), &manifests);
            }
        }
    }

    pub fn evict(&mut self, keep_ms: u64, max_bytes: u64) {
        self.collect_pulls();
        let limits = pb::UpstreamRecord {
            keep_ms,
            most_bytes: max_bytes,
            ..Default::default()
        };
        for upstream in self.view.upstreams().unwrap() {
            let images = cached_images::candidates(&self.view, &upstream, self.now).unwrap();
            let coverage = self.view.pull_coverage().unwrap();
            for image in cached_images::select_evictions(images, &limits, coverage) {
                let scope = crate::state::Scope::Eviction(image.digest);
                let deleted = self.replica.delete(self.repository.as_str(), scope);
                deleted.unwrap();
            }
        }
    }

    /// Returns whether there was anything to restore.
    pub fn restore(&mut self, scope: RestoreScope, action: &str) -> bool {
        let plan = self.view.plan_restore(&self.repository, &scope).unwrap();
        let template = pb::Restore {
            repository: self.repository.to_string(),
            how: action.into(),
            at_ms: self.now,
            ..Default::default()
        };
        for body in plan.iter().flat_map(|plan| plan.commands(&template)) {
            self.replica.propose_ok(body);
        }
        plan.is_some()
    }

    /// Expires untagged manifests and the recycle bin, prunes tag history, and deletes unreferenced
    /// blobs.
    pub(crate) fn collect_garbage(&mut self) {
        let repository = || self.repository.to_string();
        let untagged = self.view.untagged(&self.repository).unwrap().into_iter();
        let manifests = untagged
            .map(|entry| pb::Untagged {
                digest: entry.digest.to_string(),
                since_ms: entry.since_ms,
            })
            .collect();
        self.replica
            .propose_ok(Body::ExpireUntagged(pb::ExpireUntagged {
                repository: repository(),
                manifests,
                days: 1,
            }));
        let mut recycled = self.view.binned_of(&self.repository).unwrap();
        recycled.retain(|entry| entry.record.at_ms + BIN_DAYS <= self.now / DAY_MS);
        let recycled =
            recycle_bin::without_unreported(&self.view, recycled.iter().collect(), self.now)
                .unwrap();
        let manifests = recycled
            .iter()
            .map(|entry| pb::Binned {
                digest: entry.digest.to_string(),
                index: entry.record.index,
            })
            .collect();
        self.replica.propose_ok(Body::EmptyBin(pb::EmptyBin {
            repository: repository(),
            manifests,
            days: BIN_DAYS as u32,
        }));
        let tags = self.view.obsolete_histories(&self.repository).unwrap();
        self.replica
            .propose_ok(Body::ForgetHistory(pb::ForgetHistory {
                repository: repository(),
                tags,
            }));
        self.blobs.retain(|blob| {
            let references = self.view.blob_references(&blob.parse().unwrap());
            references.unwrap().refs > 0
        });
    }

    pub fn tag(&self, tag: &str) -> Option<Digest> {
        let tag = tag.parse().unwrap();
        self.view.tag(&self.repository, &tag).unwrap()
    }

    pub fn is_complete(&self, image: Image) -> bool {
        let digest = image.digest();
        self.view.is_complete(&self.repository, &digest).unwrap()
    }

    /// Returns whether the manifest, its tags and its blobs can be read with the upstream down.
    pub fn serves(&self, manifest: &pb::PutManifest) -> bool {
        let (view, repository) = (&self.view, &self.repository);
        let digest = manifest.digest.parse().unwrap();
        let has_blob = |blob: &pb::BlobRef| {
            let digest = blob.digest.parse().unwrap();
            self.blobs.contains(&blob.digest) && view.is_blob_linked(repository, &digest).unwrap()
        };
        let has_tag = |tag: &String| self.tag(tag).as_ref() == Some(&digest);
        view.manifest(repository, &digest).unwrap().is_some()
            && manifest.blobs.iter().all(has_blob)
            && manifest.tags.iter().all(has_tag)
    }
}
