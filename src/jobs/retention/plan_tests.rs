//! Tests of tag retention against an in-memory state machine: a run deletes exactly the planned
//! tags, and never breaks an image that is retained.
//!
//! Test images are identified by number, times are in days, and every plan is made on day 100.
//! A `keep` rule such as `v*:newest=2` retains the matching tags that meet its condition. A plan
//! marks every other tag for deletion (`Goes`).

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::{any, proptest};
use proptest::test_runner::{Config, FileFailurePersistence::WithSource};

use crate::consensus::fuzzing::{Pending, apply};
use crate::db::kv::{Kv, Tree};
use crate::jobs::retention::plan::{Plan, plan, to_due_tag};
use crate::jobs::retention::tags::{DeletionQueue, expire_command, leftover_manifests, still_due};
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::model::policy::{Prefix, RetentionDecision};
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::entry::Payload;
use crate::state::View;
use crate::state::machine::COMMAND_VERSION;

const REPOSITORY: &str = "team/app";
pub(super) const DAY_MS: u64 = 24 * 3600 * 1000;
const NOW_MS: u64 = 100 * DAY_MS;

/// An in-memory state machine and its next log index.
pub(super) struct State {
    tree: Tree,
    index: u64,
}

impl State {
    /// Creates a single-region cluster whose pulls are known from day 0 to day 100.
    pub fn new() -> State {
        let mut state = State::of_version(COMMAND_VERSION);
        state.collect_pulls(0);
        state.collect_pulls(100);
        state
    }

    pub fn of_version(version: u32) -> State {
        let tree = Kv::memory().tree("state").unwrap();
        let mut state = State { tree, index: 0 };
        state.set_members(&[1]);
        state.write(Body::Boot(pb::Boot::default()));
        state.write(Body::CreateCluster(pb::CreateCluster {
            ack: 1,
            copies: 1,
            version,
            ..Default::default()
        }));
        state
    }

    pub fn set_members(&mut self, ids: &[u64]) {
        let node = |id: &u64| pb::Node {
            region: format!("r{id}"),
            peer: String::new(),
            role: pb::Role::Voter.into(),
        };
        self.apply_entry(Payload::Membership(pb::Membership {
            configs: vec![pb::VoterSet {
                arbiter: 0,
                nodes: ids.to_vec(),
            }],
            nodes: ids.iter().map(|id| (*id, node(id))).collect(),
        }));
    }

    /// Asks all nodes to report their pulls up to `day`. Only node 1 answers.
    pub fn collect_pulls(&mut self, day: u64) {
        let (at_ms, round) = (day * DAY_MS, self.index);
        self.write(Body::CollectPulls(pb::CollectPulls { at_ms }));
        self.write(Body::PullsReported(pb::PullsReported { round }));
    }

    fn apply_entry(&mut self, payload: Payload) {
        let id = pb::LogId {
            term: 1,
            node: 1,
            index: self.index,
        };
        self.index += 1;
        let entry = pb::Entry {
            id: Some(id),
            payload: Some(payload),
        };
        let applied = apply(&Pending::new(&self.tree), &entry).unwrap();
        self.tree.apply(applied.batch).unwrap();
    }

    pub fn write(&mut self, body: Body) {
        let request = pb::RequestId {
            node: 1,
            boot: 1,
            seq: self.index,
        };
        self.apply_entry(Payload::Command(pb::Command {
            request: Some(request),
            settled: self.index,
            body: Some(body),
            version: COMMAND_VERSION,
            ..Default::default()
        }));
    }

    /// Pushes image `n` like [`put`], after `change` has edited the command.
    pub fn put_with(
        &mut self,
        n: u8,
        tag: &str,
        day: u64,
        change: impl FnOnce(&mut pb::PutManifest),
    ) {
        let Body::PutManifest(mut manifest) = put(n, tag, &[], day) else {
            unreachable!()
        };
        change(&mut manifest);
        self.write(Body::PutManifest(manifest));
        assert!(self.has_manifest(n));
    }

    pub fn view(&self) -> View {
        View::new(self.tree.clone())
    }

    /// Sets the retention rules of the test repository.
    pub fn set_keep(&mut self, rules: &str) {
        self.write(set_policy("team", rules));
    }

    pub fn pull(&mut self, n: u8, days: u64) {
        let pull = pb::Pull {
            repository: REPOSITORY.to_owned(),
            at_ms: days * DAY_MS,
            digest: digest(n).to_string(),
        };
        self.write(Body::Pulled(pb::Pulled { pulls: vec![pull] }));
    }

    pub fn plan(&self) -> Plan {
        let mut plans = plan(&self.view(), &Prefix::All, NOW_MS).unwrap().unwrap();
        plans.remove(0)
    }

    /// Executes `plan` as the retention job would.
    pub fn run(&mut self, plan: &Plan) {
        let expire = |tags, manifests: &[Digest]| {
            let keep = plan.keep.as_str();
            let command = expire_command(REPOSITORY, keep, tags, manifests, "ann", NOW_MS);
            Body::ExpireTags(command)
        };
        let tags: Vec<_> = plan.tags_to_delete().map(to_due_tag).collect();
        let tags = still_due(&self.view(), &plan.repository, &tags).unwrap();
        let mut queue =
            DeletionQueue::new(&self.view(), &plan.repository, &tags, Vec::new()).unwrap();
        self.write(expire(tags, &[]));
        while let Some(manifests) = queue.next_batch(&self.view(), 2).unwrap() {
            self.write(expire(Vec::new(), &manifests));
        }
        let leftovers = leftover_manifests(&self.view(), &plan.repository).unwrap();
        assert_eq!(leftovers, []);
    }

    pub fn tags(&self) -> Vec<String> {
        self.images().into_keys().collect()
    }

    pub fn has_manifest(&self, n: u8) -> bool {
        let repository = REPOSITORY.parse().unwrap();
        self.view().has_manifest(&repository, &digest(n)).unwrap()
    }

    /// Returns those of `images` that the repository still has.
    fn remaining(&self, images: &[u8]) -> Vec<u8> {
        let images = images.iter().copied();
        images.filter(|n| self.has_manifest(*n)).collect()
    }

    /// Returns each tag with its manifest's digest and child manifests.
    fn images(&self) -> BTreeMap<String, (Digest, Vec<Digest>)> {
        let repository = REPOSITORY.parse().unwrap();
        let tags = self
            .view()
            .tag_records(&repository, None, usize::MAX)
            .unwrap();
        let image = |(tag, record): (String, pb::TagRecord)| {
            let digest: Digest = record.digest.parse().unwrap();
            let manifest = self.view().manifest_record(&digest).unwrap().unwrap();
            let children = manifest.children.iter().map(|child| child.parse().unwrap());
            (tag, (digest, children.collect()))
        };
        tags.into_iter().map(image).collect()
    }
}

pub(super) fn digest(n: u8) -> Digest {
    Digest::of(Algorithm::Sha256, &[n])
}

/// Returns a command that sets the retention rules of a prefix.
pub(super) fn set_policy(prefix: &str, keep: &str) -> Body {
    let set = Some(pb::PolicyRecord {
        keep: Some(keep.to_owned()),
        ..Default::default()
    });
    let prefix = prefix.to_owned();
    Body::SetPolicy(pb::SetPolicy { prefix, set })
}

/// Returns a command that pushes image `n` on the given day. An empty `tag` pushes it by digest.
pub(super) fn put(n: u8, tag: &str, children: &[u8], day: u64) -> Body {
    let tag = Some(tag.to_owned()).filter(|tag| !tag.is_empty());
    Body::PutManifest(pb::PutManifest {
        repository: REPOSITORY.to_owned(),
        digest: digest(n).to_string(),
        bytes: vec![n].into(),
        tags: tag.into_iter().collect(),
        children: children.iter().map(|n| digest(*n).to_string()).collect(),
        // A time of zero would mean "unknown".
        pushed_at_ms: (day * DAY_MS).max(1),
        ..Default::default()
    })
}

#[test]
fn keeps_platforms_of_retained_index() {
    let mut state = State::new();
    // Two indexes share a platform, and no platform has a tag.
    for n in [1, 2, 3] {
        state.write(put(n, "", &[], 0));
    }
    state.write(put(11, "old", &[1, 2], 0));
    state.write(put(12, "new", &[2, 3], 99));
    state.set_keep("*:pushed=30d");
    state.run(&state.plan());
    assert_eq!(state.tags(), ["new"]);
    assert_eq!(state.remaining(&[1, 2, 3, 11, 12]), [2, 3, 12]);
}

/// Image 1 is a child of two indexes, one of which is nested in a third.
#[test]
fn deletes_shared_child_with_last_parent() {
    let mut state = State::new();
    state.write(put(1, "", &[], 0));
    state.write(put(2, "", &[1], 0));
    state.write(put(3, "a", &[1], 0));
    state.write(put(4, "b", &[2], 0));
    state.write(put(5, "new", &[], 99));
    state.set_keep("*:pushed=30d");
    state.run(&state.plan());
    assert_eq!(state.remaining(&[1, 2, 3, 4, 5]), [5]);
}

#[test]
fn deleting_tag_keeps_other_tags_of_image() {
    let mut state = State::new();
    state.write(put(1, "pr-7", &[], 0));
    state.write(put(1, "v1", &[], 0));
    state.set_keep("v*");
    state.run(&state.plan());
    assert_eq!(state.tags(), ["v1"]);
    assert!(state.has_manifest(1));
}

/// This happens when an older build is released again.
#[test]
fn newest_ranks_by_tag_time() {
    let mut state = State::new();
    state.write(put(1, "built-first", &[], 10));
    state.write(put(2, "built-second", &[], 20));
    state.write(put(1, "released-again", &[], 30));
    state.set_keep("*:newest=1");
    state.run(&state.plan());
    // Both tags point to the image that was tagged last.
    assert_eq!(state.tags(), ["built-first", "released-again"]);
}

#[test]
fn keeps_tags_pushed_or_pulled_after_planning() {
    let mut state = State::new();
    for (n, tag) in [(1, "again"), (2, "gone"), (3, "pulled")] {
        state.write(put(n, tag, &[], 0));
    }
    state.set_keep("*:pulled=30d");
    let plan = state.plan();
    assert_eq!(plan.tags_to_delete().count(), 3);
    state.write(put(1, "again", &[], 100));
    state.pull(3, 100);
    state.run(&plan);
    assert_eq!(state.tags(), ["again", "pulled"]);
}

/// A pull that was recorded under an earlier policy does not retain a tag.
#[test]
fn only_pull_rules_consider_pulls() {
    let mut state = State::new();
    state.write(put(1, "v1", &[], 0));
    state.pull(1, 99);
    state.set_keep("*:pushed=30d");
    state.run(&state.plan());
    assert!(state.images().is_empty());
}

#[test]
fn deletes_signatures_with_their_image() {
    let mut state = State::new();
    for (n, tag, moved) in [(1, "old", 0), (2, "new", 99)] {
        state.write(put(n, tag, &[], moved));
        state.put_with(n + 10, "", 0, |put| put.subject = digest(n).to_string());
        let signature_tag = format!("sha256-{}.sig", digest(n).hex());
        state.write(put(n + 20, &signature_tag, &[], 0));
    }
    state.set_keep("*:pushed=30d");
    // Tag-based signatures are deleted one run after their image.
    state.run(&state.plan());
    state.run(&state.plan());
    assert_eq!(state.remaining(&[1, 11, 21, 2, 12, 22]), [2, 12, 22]);
}

proptest! {
    #![proptest_config(Config::with_failure_persistence(WithSource("regressions")))]

    #[test]
    fn run_matches_plan_and_is_reversible(
        images in proptest::collection::vec((0u8..6, 0u64..100, any::<bool>(), 0u64..100), 1..12),
        rules in proptest::sample::subsequence(
            vec!["v1", "!v*", "v*:newest=2", "*:highest=2", "*:pushed=30d", "w*:pulled=5d", "*:newest=1"], 1..4,
        ),
    ) {
        let mut state = State::new();
        // Child manifests that several indexes share.
        state.write(put(200, "", &[], 0));
        state.write(put(201, "", &[], 0));
        for (at, (n, moved, is_index, pulled)) in images.iter().enumerate() {
            let tag = format!("{}{}", if at % 3 == 0 { "w" } else { "v" }, at);
            let (n, children): (u8, &[u8]) = match is_index {
                true => (100 + n, if n % 2 == 0 { &[200, 201] } else { &[201] }),
                false => (*n, &[]),
            };
            state.write(put(n, &tag, children, *moved));
            if pulled % 2 == 0 {
                state.pull(n, *pulled);
            }
        }
        let keep = rules.join(",");
        state.set_keep(&keep);
        let before = state.images();

        let planned = state.plan();
        let kept: BTreeSet<String> = planned.tags.iter()
            .filter(|tag| tag.fate != RetentionDecision::Goes).map(|tag| tag.tag.to_string()).collect();
        state.run(&planned);
        let repository: RepositoryName = REPOSITORY.parse().unwrap();
        let after = state.images();
        assert_eq!(after.keys().cloned().collect::<BTreeSet<_>>(), kept, "{keep}");
        for (digest, children) in after.values() {
            for digest in children.iter().chain([digest]) {
                assert!(state.view().has_manifest(&repository, digest).unwrap(), "{keep}");
            }
        }
        let second_plan = plan(&state.view(), &Prefix::All, NOW_MS).unwrap().unwrap();
        let is_count_based = keep.contains("newest") || keep.contains("highest");
        assert!(is_count_based || second_plan.iter().all(|plan| plan.tags_to_delete().count() == 0), "{keep}");

        let view = state.view();
        let recycled = view.binned_of(&repository).unwrap().into_iter().map(|entry| entry.digest);
        let manifests = view.restored_with(&repository, &recycled.collect::<Vec<_>>()).unwrap();
        let tags = view.deleted_tags(&repository).unwrap().into_iter().map(|deleted| pb::TagMove {
            tag: deleted.tag.to_string(),
            to: deleted.digest.to_string(),
            from: String::new(),
        });
        state.write(Body::Restore(pb::Restore {
            repository: REPOSITORY.to_owned(),
            manifests: manifests.iter().map(Digest::to_string).collect(),
            tags: tags.collect(),
            ..Default::default()
        }));
        assert_eq!(state.images(), before, "{keep}");
    }
}
