//! Property test: any sequence of commands preserves the invariants and produces identical state
//! on every node, however the entries are batched (invariant I7).
//!
//! A *holder* is a node that is recorded as storing a blob, and a *receipt* is its promise that it
//! does. A *link* gives a repository access to a blob. A `Demand` is the replica count and the
//! regions that a link requires, and a blob's `wanted` field collects those of all its links.
//! A *placement* totals the blobs with the same holders and requirements.

use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

use crate::model::policy::{Demand, Prefix, ReplicaRequirements};
use crate::state::machine::tests::replica::*;

/// Returns the fixed children of test manifest `m`: 103 is a nested index, and 102 a plain index.
fn children(m: u8) -> Vec<u8> {
    match m {
        103 => vec![100, 102],
        102 => vec![101],
        _ => Vec::new(),
    }
}

fn with_children(mut put: pb::PutManifest, m: u8) -> pb::PutManifest {
    let child_digests = children(m).into_iter().map(digest);
    put.children = child_digests.map(|child| child.to_string()).collect();
    put
}

/// Generates commands of all kinds over a few names, including invalid ones.
pub fn any_body() -> impl Strategy<Value = pb::command::Body> {
    let repository = || proptest::sample::select(vec!["a", "a/b", "BAD"]);
    let tags = || proptest::sample::subsequence(vec!["v1", "v2", "-bad"], 0..3);
    let blobs = || proptest::sample::subsequence(vec![1u8, 2, 3, 4], 0..4);
    let manifest = || 100u8..104;
    let node = || 1u64..5;
    let prefix = || proptest::sample::select(vec!["*", "a", "a/b", "BAD"]);
    let keys = || {
        let keys = vec!["ack", "copies", "sparse", "immutable", "regions", "bad"];
        proptest::sample::subsequence(keys, 0..3)
    };
    let regions = || {
        let lists: [&[&str]; 6] = [&[], &[], &["r1", "r2"], &["r3"], &["*"], &["r2", "r9"]];
        proptest::sample::select(lists.to_vec())
    };
    let number = || proptest::option::of(0u32..9);
    let globs = || {
        proptest::option::of(proptest::sample::select(vec![
            "true", "false", "v*", "[", "?1,x",
        ]))
    };
    let policy = move || {
        let flags = any::<[Option<bool>; 4]>();
        (number(), number(), flags, globs(), regions()).prop_map(
            |(ack, copies, [sparse, public, accept_unmet, linearizable], globs, regions)| {
                pb::PolicyRecord {
                    ack,
                    copies,
                    sparse,
                    immutable: globs.map(str::to_owned),
                    public,
                    regions: regions.iter().map(|name| (*name).to_owned()).collect(),
                    accept_unmet,
                    linearizable,
                    untagged_days: copies,
                    min_age_hours: ack,
                    signers: globs.map(str::to_owned).into_iter().collect(),
                    bin_days: copies,
                    ..Default::default()
                }
            },
        )
    };
    prop_oneof![
        // `unmet` asks to accept a push with too few receipts.
        4 => (repository(), manifest(), tags(), any::<[bool; 2]>()).prop_map(|(r, m, t, [drops_receipt, unmet])| {
            // A digest determines its content, so each manifest always references the same blobs.
            let mut put = push(r, m, &t, &[m - 99, (m - 98) % 4 + 1]);
            if drops_receipt { put.receipts.pop(); }
            put.unmet = unmet;
            self::put(with_children(put, m))
        }),
        2 => (repository(), manifest(), tags(), any::<[bool; 2]>()).prop_map(|(r, m, t, is_absent)| {
            let blob_numbers = [m - 99, (m - 98) % 4 + 1];
            let mut put = push(r, m, &t, &blob_numbers);
            put.absent = blob_numbers.iter().zip(is_absent).filter(|(_, absent)| *absent).map(|(n, _)| digest(*n).to_string()).collect();
            put.receipts.retain(|r| !put.absent.contains(&r.digest));
            self::put(with_children(put, m))
        }),
        2 => (prefix(), policy()).prop_map(|(p, set)| pb::command::Body::SetPolicy(pb::SetPolicy { prefix: p.into(), set: Some(set) })),
        1 => prefix().prop_map(|p| pb::command::Body::CountCopies(pb::CountCopies { prefix: p.into() })),
        1 => (prefix(), keys()).prop_map(|(p, keys)| pb::command::Body::UnsetPolicy(pb::UnsetPolicy { prefix: p.into(), keys: keys.iter().map(|k| (*k).to_owned()).collect() })),
        1 => (repository(), manifest()).prop_map(|(r, m)| delete_manifest(r, m)),
        1 => (repository(), tags()).prop_map(|(r, t)| pb::command::Body::DeleteTag(pb::DeleteTag { repository: r.into(), tag: t.first().unwrap_or(&"").to_string(), ..Default::default() })),
        1 => (repository(), 0u8..6).prop_map(|(r, b)| pb::command::Body::DeleteBlob(pb::DeleteBlob { repository: r.into(), digest: digest(b).to_string(), ..Default::default() })),
        // A node adds a replica (`Hold`), reports it missing (`Lost`), reports a cached copy
        // (`Cached`), or gives up a replica (`Release`).
        1 => (blobs(), node()).prop_map(|(b, n)| pb::command::Body::Hold(pb::Hold { receipts: b.iter().map(|b| receipt(&digest(*b), u64::from(*b), n)).collect() })),
        1 => blobs().prop_map(|b| pb::command::Body::Lost(pb::Lost { digests: b.iter().map(|b| digest(*b).to_string()).collect() })),
        1 => blobs().prop_map(|b| pb::command::Body::Cached(pb::Cached { digests: b.iter().map(|b| digest(*b).to_string()).collect() })),
        1 => blobs().prop_map(|b| pb::command::Body::Release(pb::Release { digests: b.iter().map(|b| digest(*b).to_string()).collect() })),
        // `Met` reports that an under-replicated push now has enough replicas.
        1 => (repository(), manifest()).prop_map(|(r, m)| pb::command::Body::Met(pb::Met { pushes: vec![pb::Pushed { repository: r.into(), digest: digest(m).to_string() }] })),
        1 => any::<u64>().prop_map(|at_ms| pb::command::Body::CollectPulls(pb::CollectPulls { at_ms })),
        1 => any::<(u64, bool)>().prop_map(|(at_ms, with_blobs)| crate::state::machine::tests::backups::record_backup(at_ms, with_blobs)),
        1 => (0u64..40).prop_map(|round| pb::command::Body::PullsReported(pb::PullsReported { round })),
        // `Gone` marks a node as unreachable, and `Back` clears the mark.
        1 => node().prop_map(|n| pb::command::Body::Gone(pb::Gone { node: n })),
        2 => crate::state::machine::tests::leaving::any_body(),
        1 => node().prop_map(|n| pb::command::Body::Back(pb::Back { node: n })),
        1 => (0u64..3, any::<u64>()).prop_map(|(term, elapsed_ms)| pb::command::Body::Tick(pb::Tick { term, elapsed_ms: elapsed_ms % 10_000, acknowledged: vec![pb::Acknowledged { node: term, index: elapsed_ms % 9 }] })),
        1 => Just(crate::state::machine::tests::joining::put_ca("k")),
        1 => (0u64..3, 0u64..9).prop_map(|(n, time)| crate::state::machine::tests::joining::any_token(n, time)),
        1 => proptest::sample::select(vec!["", "r1", "r9", "BAD"]).prop_map(crate::state::machine::tests::preferred_leader::prefer),
        2 => crate::state::machine::tests::gc::any_body(),
        1 => crate::state::machine::tests::providers::any_body(),
        1 => crate::state::machine::tests::configuration::any_body(),
        1 => crate::state::machine::tests::delegation::any_body(),
        2 => crate::state::machine::tests::webhooks::any_body(),
        1 => crate::state::machine::tests::scan_results::any_body(),
        1 => crate::state::machine::tests::in_use::any_body(),
        2 => crate::state::machine::tests::untagged::any_body(),
        1 => crate::state::machine::tests::repositories::any_body(),
        1 => crate::state::machine::tests::upstreams::any_body(),
        1 => crate::state::machine::tests::replication_rules::any_body(),
        3 => crate::state::machine::tests::recycle_bin::any_body(),
        1 => (0u64..12, 0u64..4).prop_map(|claim| crate::state::machine::tests::buckets::record_bucket(&[claim])),
        // `Listed` reports that a node has finished the inventory of its files.
        1 => Just(pb::command::Body::Listed(pb::Listed {})),
        4 => crate::state::machine::tests::account_properties::any_body(),
        1 => any::<String>().prop_map(|text| pb::command::Body::PutManifest(pb::PutManifest { repository: text.clone(), digest: text.clone(), subject: text, ..Default::default() })),
    ]
}

/// The test repositories and their recycle bins.
const REPOSITORIES_AND_BINS: [&str; 4] = ["a", "a/b", "a/_bin", "a/b/_bin"];

/// Returns the number of links that `blob` records for each replication requirement.
fn links_by_demand(blob: &pb::BlobRecord) -> BTreeMap<Demand, u32> {
    let demand = |requirement: &pb::WantedCopies| {
        let stored_manifest = pb::RepositoryManifestRecord {
            copies: requirement.copies,
            regions: requirement.regions.clone(),
            ..Default::default()
        };
        (Demand::from(&stored_manifest), requirement.links)
    };
    blob.wanted.iter().map(demand).collect()
}

/// Asserts every invariant of the state, recomputing derived records from the primary ones.
pub fn check_invariants(replica: &Replica) {
    let view = replica.view();
    let mut hash = StateHash::default();
    for (key, value) in replica.dump() {
        hash.add(&key, &value);
    }
    assert_eq!(
        view.state_hash().unwrap().1,
        hash.as_bytes(),
        "incremental hash"
    );
    crate::state::machine::tests::account_properties::check(replica);
    crate::state::machine::tests::leaving::check(replica);
    crate::state::machine::tests::preferred_leader::check(replica);
    crate::state::machine::tests::gc::check(replica);
    crate::state::machine::tests::untagged::check(replica);
    crate::state::machine::tests::upstreams::check(replica);
    crate::state::machine::tests::recycle_bin::check(replica);
    crate::state::machine::tests::usage::check(replica);
    crate::state::machine::tests::providers::check(replica);
    crate::state::machine::tests::configuration::check(replica);
    crate::state::machine::tests::webhooks::check(replica);
    crate::state::machine::tests::scan_results::check(replica);
    crate::state::machine::tests::in_use::check(replica);
    // Reference and link counts must match the manifests in the repositories (I2).
    let mut refs: BTreeMap<Digest, u64> = BTreeMap::new();
    let mut links: BTreeMap<(&str, Digest), u32> = BTreeMap::new();
    let mut wanted: BTreeMap<Digest, BTreeMap<Demand, u32>> = BTreeMap::new();
    let mut indexes = BTreeSet::new();
    for m in 100u8..104 {
        let record = view.manifest_record(&digest(m)).unwrap();
        let blobs: Vec<Digest> = record
            .iter()
            .flat_map(|r| &r.blobs)
            .map(|b| b.digest.parse().unwrap())
            .collect();
        let mut linked = BTreeSet::new();
        let mut repository_count = 0;
        for repository in REPOSITORIES_AND_BINS {
            let key = keys::repository_manifest(repository, &digest(m));
            let Some(bytes) = replica.tree.get(&key).unwrap() else {
                continue;
            };
            repository_count += 1;
            let is_bin = keys::repository_of_bin(repository).is_some();
            let referenced = children(m).into_iter().filter(|_| !is_bin);
            indexes.extend(
                referenced
                    .map(|child| keys::index(repository, &digest(child), &digest(m)).to_vec()),
            );
            let stored_manifest: pb::RepositoryManifestRecord = decode("record", &bytes).unwrap();
            for blob in &blobs {
                let missing = keys::missing_in(repository, blob, &digest(m));
                let missing = replica.tree.get(&missing).unwrap().is_some();
                assert_eq!(missing, stored_manifest.absent.contains(&blob.to_string()));
                if !missing {
                    linked.insert(blob.clone());
                    *links.entry((repository, blob.clone())).or_default() += 1;
                    *wanted
                        .entry(blob.clone())
                        .or_default()
                        .entry(Demand::from(&stored_manifest))
                        .or_default() += 1;
                }
            }
        }
        assert_eq!(
            record.map_or(0, |record| record.repositories),
            repository_count
        );
        for blob in linked {
            *refs.entry(blob).or_default() += 1;
        }
    }
    let parent_keys = replica.dump().into_iter().map(|(key, _)| key.to_vec());
    let parent_keys: BTreeSet<Vec<u8>> = parent_keys.filter(|key| key.starts_with(b"e")).collect();
    assert_eq!(parent_keys, indexes, "parent index records");
    for repository in REPOSITORIES_AND_BINS {
        for n in 1..=4 {
            let stored = replica
                .tree
                .get(&keys::link(&digest(n), repository))
                .unwrap();
            let count = links
                .get(&(repository, digest(n)))
                .map(|n| n.to_be_bytes().to_vec());
            assert_eq!(
                stored.map(|bytes| bytes.to_vec()),
                count,
                "{repository} {n}"
            );
        }
    }
    let mut expected_placements: BTreeMap<(Vec<NodeId>, ReplicaRequirements), u64> =
        BTreeMap::new();
    for (digest, blob) in view.blobs(None, 100).unwrap() {
        assert_eq!(
            blob.refs,
            refs.get(&digest).copied().unwrap_or(0),
            "{digest}"
        );
        assert!(
            blob.refs > 0 || blob.holders.is_empty(),
            "an unreferenced blob has holders (A2)"
        );
        let stored = replica.tree.get(&keys::blob(&digest)).unwrap().unwrap();
        let stored: pb::BlobRecord = decode("record", &stored).unwrap();
        let mut demands = wanted.remove(&digest).unwrap_or_default();
        let by_default = demands.remove(&Demand::default()).unwrap_or(0);
        assert_eq!(links_by_demand(&stored), demands, "{digest}");
        assert!(!(by_default > 0 && stored.only_by_prefix), "{digest}");
        if stored.links_counted {
            assert_eq!(stored.links_by_default, by_default, "{digest}");
            assert_eq!(stored.only_by_prefix, by_default == 0, "{digest}");
        }
        if blob.refs > 0 {
            let replicas = blob.holders.iter().filter(|h| h.counted).map(|h| h.node);
            *expected_placements
                .entry((replicas.collect(), blob.wanted))
                .or_default() += 1;
        }
    }
    assert!(wanted.is_empty(), "{wanted:?}");
    let placements = view.placements().unwrap();
    let recorded = placements
        .into_iter()
        .map(|p| ((p.holders, p.wanted), p.blobs));
    assert_eq!(recorded.collect::<BTreeMap<_, _>>(), expected_placements);
    // Every under-replicated push refers to an existing manifest.
    for unmet in view.under_replicated_pushes(None, 100).unwrap() {
        assert!(view.has_manifest(&unmet.repository, &unmet.digest).unwrap());
    }
    // Every tag points to a manifest in its own repository (I5).
    for repository in view.repositories(None, 100).unwrap() {
        let repository = name(&repository);
        for tag in view.tags(&repository, None, 100).unwrap() {
            assert!(
                view.manifest_by_tag(&repository, &tag.parse().unwrap())
                    .unwrap()
                    .is_some()
            );
        }
    }
}

/// Returns the digest of each `(repository, tag)` that is currently immutable.
fn immutable_tags(replica: &Replica) -> BTreeMap<(&'static str, &'static str), Digest> {
    let view = replica.view();
    let mut tags = BTreeMap::new();
    for repository in ["a", "a/b"] {
        let policy = view.policy(&Prefix::from(&name(repository))).unwrap();
        for text in ["v1", "v2"] {
            let tag = text.parse().unwrap();
            if let Some(digest) = view.tag(&name(repository), &tag).unwrap()
                && policy.immutable.value.applies_to(&tag)
            {
                tags.insert((repository, text), digest);
            }
        }
    }
    tags
}

/// Returns the manifests that an immutable tag references, directly or through stored indexes.
fn protected_manifests(replica: &Replica) -> BTreeSet<(&'static str, u8)> {
    let view = replica.view();
    let mut protected_manifests = BTreeSet::new();
    for ((repository, _), target) in immutable_tags(replica) {
        let mut next: Vec<u8> = (100..104).filter(|m| digest(*m) == target).collect();
        while let Some(m) = next.pop() {
            if view.has_manifest(&name(repository), &digest(m)).unwrap() {
                protected_manifests.insert((repository, m));
                next.extend(children(m));
            }
        }
    }
    protected_manifests
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(128))]

    #[test]
    fn random_commands_are_deterministic_and_keep_invariants(
        bodies in proptest::collection::vec((1u64..4, any_body()), 0..40),
        batch_size in 1usize..12,
        is_current_version in any::<bool>(),
    ) {
        let mut replica = Replica::with_version(if is_current_version { COMMAND_VERSION } else { 0 });
        let mut time = 0;
        for (node, body) in bodies {
            let (tags, manifests) = (immutable_tags(&replica), protected_manifests(&replica));
            replica.propose(node, body);
            for ((repository, tag), target) in tags {
                let now = replica.view().tag(&name(repository), &tag.parse().unwrap()).unwrap();
                assert_eq!(now, Some(target), "{repository}:{tag} is immutable");
            }
            for (repository, m) in manifests {
                let exists = replica.view().has_manifest(&name(repository), &digest(m)).unwrap();
                assert!(exists, "{m} of {repository} is part of an immutable image");
            }
            let now = replica.view().log_time_ms().unwrap();
            assert!(now >= time, "log time decreased (I8)");
            time = now;
        }
        crate::state::machine::tests::usage::finish_backfill(&mut replica);
        check_invariants(&replica);
        replica.check_batched_replay(batch_size);
    }
}
