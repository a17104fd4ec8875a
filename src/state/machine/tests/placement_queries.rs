//! Tests of the operator queries for image placement, completeness and the risk of losing nodes.
//!
//! Each test push stores its blobs on nodes 1 and 2. Tests then report some replicas as lost, or
//! add cached copies, which serve pulls but do not count as replicas. Blob `n` has `n` bytes, and
//! manifests are numbered from 100.

use std::collections::BTreeSet;

use crate::model::topology::{NodeId, RegionName};
use crate::state::machine::tests::replica::*;
use crate::state::query::{Risk, Serving};

fn report_lost(replica: &mut Replica, node: u64, blobs: &[u8]) {
    let digests = blobs.iter().map(|n| digest(*n).to_string()).collect();
    replica.propose(node, pb::command::Body::Lost(pb::Lost { digests }));
}

fn report_cached(replica: &mut Replica, node: u64, blobs: &[u8]) {
    let digests = blobs.iter().map(|n| digest(*n).to_string()).collect();
    replica.propose(node, pb::command::Body::Cached(pb::Cached { digests }));
}

/// Returns the data that would be lost with `node`, listing a limited number of tags.
fn risk(replica: &Replica, node: u64, max_tags: usize) -> Risk {
    let lost_nodes = BTreeSet::from([NodeId(node)]);
    risk_of(replica, &lost_nodes, max_tags)
}

/// Returns the data that would be lost with `lost`, if every region that is not gone is up.
fn risk_of(replica: &Replica, lost: &BTreeSet<NodeId>, max_tags: usize) -> Risk {
    let view = replica.view();
    let serving = Serving::new(&view.nodes().unwrap(), |_| true);
    view.risk(&serving, lost, max_tags).unwrap()
}

fn tags(risk: &Risk) -> Vec<&str> {
    risk.tags.iter().map(String::as_str).collect()
}

#[test]
fn image_counts_each_blob_once_across_nested_indexes() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &[], &[1, 2])));
    replica.propose(1, put(push("a", 101, &[], &[2, 3])));
    replica.propose(1, put(index("a", 110, &[], &[100, 101])));
    // The outer index references the inner index, one of its children, and a missing manifest.
    replica.propose(1, put(index("a", 111, &["v1"], &[110, 100, 99])));
    let view = replica.view();
    let walk = |budget: usize| {
        let mut budget = budget;
        view.image(&name("a"), &digest(111), &mut budget).unwrap()
    };
    let image = walk(100).unwrap();
    let blobs: Vec<u64> = image.blobs.values().copied().collect();
    assert_eq!(blobs.iter().sum::<u64>(), 6);
    assert_eq!((image.blobs.len(), image.manifests.len()), (3, 4));
    assert_eq!(image.bytes(), 6 + 4);
    assert_eq!(walk(5), None, "the traversal exceeds its budget");
    // The traversal is scoped to one repository.
    let elsewhere = view.image(&name("b"), &digest(111), &mut 100).unwrap();
    assert!(elsewhere.unwrap().manifests.is_empty());
}

fn cache_manifest(replica: &mut Replica, manifest: pb::PutManifest, absent: &[u8]) {
    let absent = absent.iter().map(|n| digest(*n).to_string()).collect();
    replica.propose_ok(put(pb::PutManifest {
        fetched: true,
        absent,
        ..manifest
    }));
}

/// Returns the parts that a restore reports as missing, and checks that the other queries agree.
fn missing_parts(replica: &Replica, manifest: &Digest) -> BTreeSet<Digest> {
    let (view, mut missing) = (replica.view(), BTreeSet::new());
    view.visit_images(
        |_, _| Ok(true),
        |repository, digest, _, incomplete| {
            if *repository == name("a") && digest == manifest {
                missing.extend(incomplete.into_iter().flat_map(|image| image.missing));
            }
            Ok(())
        },
    )
    .unwrap();
    assert_eq!(
        view.is_complete(&name("a"), manifest).unwrap(),
        missing.is_empty()
    );
    let image = view.image(&name("a"), manifest, &mut 100).unwrap().unwrap();
    let regions = view.complete_in(&name("a"), &image).unwrap();
    assert_eq!(regions.len(), if missing.is_empty() { 2 } else { 0 });
    missing
}

#[test]
fn cached_image_needs_one_platform_and_all_its_blobs() {
    let mut replica = Replica::new();
    // Another repository's copy of a layer does not count.
    replica.propose(1, put(push("b", 102, &[], &[1])));
    let steps: [(_, &[u8], &[u8]); 5] = [
        (index("a", 110, &["v1"], &[100, 101]), &[], &[100, 101]),
        (push("a", 100, &[], &[1, 2]), &[1, 2], &[1, 2]),
        (push("a", 100, &[], &[1, 2]), &[1], &[1]),
        (push("a", 100, &[], &[1, 2]), &[], &[]),
        (push("a", 101, &[], &[2, 3]), &[2, 3], &[3]),
    ];
    for (manifest, absent, missing) in steps {
        cache_manifest(&mut replica, manifest, absent);
        assert_eq!(
            missing_parts(&replica, &digest(110)),
            missing.iter().copied().map(digest).collect()
        );
    }
    assert!(
        !replica
            .view()
            .is_complete(&name("b"), &digest(110))
            .unwrap()
    );
}

#[test]
fn pushed_index_needs_all_platforms() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &[], &[1])));
    replica.propose(1, put(index("a", 110, &["v1"], &[100, 101])));
    assert_eq!(missing_parts(&replica, &digest(110)), [digest(101)].into());
    replica.propose(1, put(push("a", 101, &[], &[2])));
    assert!(missing_parts(&replica, &digest(110)).is_empty());
}

#[test]
fn attestation_does_not_complete_index() {
    let mut replica = Replica::new();
    let child = |n, os| serde_json::json!({"digest": digest(n).to_string(), "platform": {"os": os, "architecture": "amd64"}});
    let bytes =
        serde_json::json!({"manifests": [child(100, "linux"), child(101, "unknown")]}).to_string();
    let root = Digest::of(Algorithm::Sha256, bytes.as_bytes());
    let index = pb::PutManifest {
        digest: root.to_string(),
        bytes: bytes.into(),
        ..index("a", 110, &[], &[100, 101])
    };
    cache_manifest(&mut replica, index, &[]);
    cache_manifest(&mut replica, push("a", 101, &[], &[1]), &[]);
    assert_eq!(missing_parts(&replica, &root), [digest(100)].into());
}

#[test]
fn image_has_an_absent_blob_once_another_manifest_links_it() {
    let mut replica = Replica::new();
    let sizes = |replica: &Replica| {
        let image = replica.view().image(&name("a"), &digest(100), &mut 100);
        BTreeSet::from_iter(image.unwrap().unwrap().blobs.into_values())
    };
    cache_manifest(&mut replica, push("a", 100, &[], &[1, 2]), &[2]);
    replica.propose(1, put(push("b", 101, &[], &[2])));
    assert_eq!(sizes(&replica), BTreeSet::from([1]));
    replica.propose(1, put(push("a", 101, &[], &[2])));
    assert_eq!(sizes(&replica), BTreeSet::from([1, 2]));
}

#[test]
fn each_image_of_a_batch_has_its_own_regions() {
    let mut replica = Replica::new();
    let blobs: [&[u8]; 4] = [&[1, 2], &[2, 3], &[2], &[]];
    for (manifest, blobs) in (100..104).zip(blobs) {
        replica.propose(1, put(push("a", manifest, &[], blobs)));
    }
    report_lost(&mut replica, 2, &[1]);
    report_cached(&mut replica, 3, &[2]);
    let view = replica.view();
    let images = [100, 101, 102, 103].map(|manifest| {
        let image = view.image(&name("a"), &digest(manifest), &mut 100);
        image.unwrap().unwrap()
    });
    let mut found = Vec::new();
    for regions in view.regions_storing(&images.each_ref()).unwrap() {
        found.push(Vec::from_iter(regions.iter().map(ToString::to_string)).join(","));
    }
    assert_eq!(found, ["r1", "r1,r2", "r1,r2,r3", "r1,r2,r3"]);
}

#[test]
fn pages_of_blobs_have_the_holders_of_each_blob() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &[], &[1, 2, 3, 4, 5])));
    report_lost(&mut replica, 1, &[1, 2]);
    report_lost(&mut replica, 2, &[2, 3]);
    report_cached(&mut replica, 3, &[3, 4]);
    let view = replica.view();
    let mut expected = Vec::new();
    for blob in BTreeSet::from([1, 2, 3, 4, 5].map(digest)) {
        let record = view.blob(&blob).unwrap().unwrap();
        expected.push((blob, record));
    }
    for limit in 1..=6 {
        let mut found = view.blobs(None, limit).unwrap();
        while let Some((last, _)) = found.last()
            && let page = view.blobs(Some(last), limit).unwrap()
            && !page.is_empty()
        {
            found.extend(page);
        }
        assert_eq!(found, expected, "pages of {limit}");
    }
}

#[test]
fn cached_copies_are_not_counted_as_replicas() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[1, 2])));
    report_cached(&mut replica, 3, &[2]);
    report_lost(&mut replica, 2, &[1]);
    let view = replica.view();
    let image = view.image(&name("a"), &digest(100), &mut 100).unwrap();
    let image = image.unwrap();
    let copies = view.copies_of(&image).unwrap();
    // The blobs and bytes that a region stores, and how many of those blobs are replicas.
    let counts_in = |region: &str| {
        let region: RegionName = region.parse().unwrap();
        let copies = copies[&region];
        (copies.held, copies.held_bytes, copies.counted)
    };
    assert_eq!(counts_in("r1"), (2, 3, 2));
    assert_eq!(counts_in("r2"), (1, 2, 1));
    assert_eq!(counts_in("r3"), (1, 2, 0));
    let missing = |region: &str| {
        let region = region.parse().unwrap();
        view.blobs_without_replica_in(&image, &region)
            .unwrap()
            .len()
    };
    assert_eq!((missing("r1"), missing("r2"), missing("r3")), (0, 1, 2));
}

#[test]
fn risk_skips_scan_when_all_blobs_are_replicated() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[1, 2])));
    // Corrupt the holder records. The query would report a risk if it read them.
    let key = keys::held(NodeId(1), &digest(1));
    let mut batch = Batch::default();
    batch.put(key, vec![1]);
    batch.delete(keys::holder(&digest(1), NodeId(2)));
    replica.tree.apply(batch).unwrap();
    assert_eq!(risk(&replica, 1, 10), Risk::default());
}

#[test]
fn risk_lists_only_tags_lost_with_node() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1", "v2"], &[1, 2])));
    replica.propose(1, put(push("a", 101, &["safe"], &[2, 3])));
    // The same manifest in another repository, and indexes that reference it.
    replica.propose(1, put(push("b", 100, &["v1"], &[1, 2])));
    replica.propose(1, put(index("a", 110, &["all"], &[100, 101])));
    replica.propose(1, put(index("a", 111, &["more"], &[110])));
    replica.propose(1, put(push("c", 102, &["other"], &[4])));
    report_lost(&mut replica, 2, &[1]);
    report_lost(&mut replica, 1, &[4]);
    let at_risk = risk(&replica, 1, 10);
    assert_eq!(tags(&at_risk), ["a:all", "a:more", "a:v1", "a:v2", "b:v1"]);
    assert_eq!(
        (at_risk.blobs, at_risk.bytes, at_risk.truncated),
        (1, 1, false)
    );
    assert_eq!(tags(&risk(&replica, 2, 10)), ["c:other"]);
    assert!(risk(&replica, 3, 10).tags.is_empty());
    // Losing both nodes also loses the tags that either one alone would have preserved.
    let both = BTreeSet::from([NodeId(1), NodeId(2)]);
    assert_eq!(risk_of(&replica, &both, 100).tags.len(), 7);
    let limited = risk(&replica, 1, 2);
    assert_eq!((limited.tags.len(), limited.truncated), (2, true));
}

#[test]
fn cached_copy_preserves_tag_but_is_not_a_replica() {
    let mut replica = Replica::new();
    replica.propose(1, put(push("a", 100, &["v1"], &[1])));
    report_lost(&mut replica, 2, &[1]);
    report_cached(&mut replica, 3, &[1]);
    let at_risk = risk(&replica, 1, 10);
    assert_eq!((tags(&at_risk), at_risk.blobs), (vec![], 1));
    // A node that is marked as gone cannot serve its cached copy.
    replica.propose(2, pb::command::Body::Gone(pb::Gone { node: 3 }));
    assert_eq!(tags(&risk(&replica, 1, 10)), ["a:v1"]);
    replica.propose(2, pb::command::Body::Back(pb::Back { node: 3 }));
    // If only a cached copy remains, losing its node loses the tag.
    report_lost(&mut replica, 1, &[1]);
    let cache_risk = risk(&replica, 3, 10);
    assert_eq!((tags(&cache_risk), cache_risk.blobs), (vec!["a:v1"], 0));
    assert!(risk(&replica, 1, 10).tags.is_empty(), "node 1 has no copy");
    // Without any copy, the tag is unpullable now, and whichever node is lost.
    let now = |replica: &Replica| risk_of(replica, &BTreeSet::new(), 10);
    assert!(now(&replica).tags.is_empty());
    report_lost(&mut replica, 3, &[1]);
    assert_eq!(tags(&now(&replica)), ["a:v1"]);
    assert_eq!(tags(&risk(&replica, 1, 10)), ["a:v1"]);
}

#[test]
fn search_is_linear_in_the_repositories_that_share_a_layer() {
    let mut replica = Replica::new();
    for n in 100..200 {
        replica.propose(1, put(push(&format!("app{n}"), n, &["v1"], &[1])));
    }
    // This repository has more manifests than the layer.
    for n in 2..=255 {
        replica.propose(
            1,
            put(push(
                "app100",
                n,
                &[],
                &[2 - u8::from((100..200).contains(&n))],
            )),
        );
    }
    let (tags, is_truncated) = replica.view().tags_with(&digest(1), 1000, 500).unwrap();
    assert_eq!((tags.len(), is_truncated), (100, false));
    assert!(replica.view().tags_with(&digest(1), 1000, 50).unwrap().1);
}
