//! Tests the choice of the images that a new region fetches first.

use pb::command::Body;

use crate::state::machine::tests::replica::*;

fn push_at(replica: &mut Replica, pushed_at_ms: u64, push: pb::PutManifest) {
    replica.propose_ok(put(pb::PutManifest {
        pushed_at_ms,
        ..push
    }));
}

fn important(replica: &Replica, max_recent: usize) -> Vec<String> {
    let region = "r3".parse().unwrap();
    let images = replica.view().important_images(&region, max_recent);
    images.unwrap().iter().map(ToString::to_string).collect()
}

fn names(manifests: &[u8]) -> Vec<String> {
    let names = manifests.iter().map(|m| format!("a@{}", digest(*m)));
    names.collect()
}

#[test]
fn running_images_come_first_and_only_recent_ones_are_limited() {
    let mut replica = Replica::new();
    assert_eq!(important(&replica, 2), names(&[]));
    for m in 1..=5 {
        let tag = format!("v{m}");
        push_at(&mut replica, u64::from(m), push("a", m, &[&tag], &[100]));
    }
    assert_eq!(important(&replica, 2), names(&[5, 4]));

    let mut reported = vec!["a:v1".to_owned(), "a:absent".to_owned()];
    reported.extend(names(&[1]));
    replica.report("prod", &reported);
    let pull = pb::Pull {
        repository: "a".to_owned(),
        digest: digest(2).to_string(),
        at_ms: 10 * 24 * 3600 * 1000,
    };
    replica.propose_ok(Body::Pulled(pb::Pulled { pulls: vec![pull] }));
    assert_eq!(important(&replica, 0), names(&[1]));
    assert_eq!(important(&replica, 2), names(&[1, 2, 5]));
    assert_eq!(important(&replica, 9), names(&[1, 2, 5, 4, 3]));
}

#[test]
fn parts_and_deleted_or_forbidden_images_take_no_place() {
    let mut replica = Replica::new();
    push_at(&mut replica, 9, push("a", 1, &[], &[100]));
    push_at(&mut replica, 1, index("a", 2, &["v1"], &[1]));
    let signature = pb::PutManifest {
        subject: digest(2).to_string(),
        ..push("a", 3, &[], &[101])
    };
    push_at(&mut replica, 9, signature);
    push_at(&mut replica, 9, push("a", 4, &["deleted"], &[102]));
    replica.propose_ok(delete_manifest("a", 4));
    push_at(&mut replica, 9, push("eu", 5, &["v1"], &[103]));
    replica.report("prod", &["eu:v1".to_owned()]);
    replica.propose_ok(Body::SetPolicy(pb::SetPolicy {
        prefix: "eu".to_owned(),
        set: Some(pb::PolicyRecord {
            regions: vec!["r1".to_owned(), "r2".to_owned()],
            ..Default::default()
        }),
    }));
    assert_eq!(important(&replica, 1), names(&[2]));
}
