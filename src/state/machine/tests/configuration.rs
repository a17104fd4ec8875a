//! Tests of `ApplyConfiguration`: atomicity, ownership and the last administrator.

use pb::AccountKind::{Token, User};
use pb::command::Body;
use pb::configuration_step::Body as Step;
use proptest::prelude::*;

use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::tests::accounts::{grants, put_user, record, remove, root_authority};
use crate::state::machine::tests::replica::{Replica, is_done, refusal};

/// Builds a command in which every removal is a pruning step.
fn configure(steps: Vec<Step>) -> Body {
    let step = |body: Step| pb::ConfigurationStep {
        prune: matches!(body, Step::RemoveAccount(_) | Step::RemoveGroup(_)),
        body: Some(body),
    };
    let steps = steps.into_iter().map(step).collect();
    Body::ApplyConfiguration(pb::ApplyConfiguration { steps, now_ms: 100 })
}

fn create(name: &str, kind: pb::AccountKind, grant_specs: &[&str]) -> Step {
    Step::PutAccount(pb::PutAccount {
        name: name.into(),
        record: Some(record(kind, 77, grant_specs)),
        authority: root_authority(),
        only_first: false,
    })
}

fn update(name: &str, grant_specs: &[&str], groups: &[&str], expires_at_ms: u64) -> Step {
    Step::UpdateAccount(pb::UpdateAccount {
        name: name.into(),
        grants: grants(grant_specs),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        expires_at_ms,
        ..Default::default()
    })
}

fn prune(name: &str) -> Step {
    Step::RemoveAccount(pb::RemoveAccount {
        name: name.into(),
        authority: root_authority(),
    })
}

fn group(grant_specs: &[&str]) -> Step {
    Step::ReplaceGroup(pb::PutGroup {
        name: "ops".into(),
        record: Some(pb::GroupRecord {
            grants: grants(grant_specs),
            created_at_ms: 0,
        }),
        authority: root_authority(),
    })
}

fn prune_group() -> Step {
    Step::RemoveGroup(pb::RemoveGroup {
        name: "ops".into(),
        authority: root_authority(),
    })
}

fn policy(prefix: &str, sparse: Option<bool>) -> Step {
    Step::ReplacePolicy(pb::SetPolicy {
        prefix: prefix.into(),
        set: Some(pb::PolicyRecord {
            sparse,
            ..Default::default()
        }),
    })
}

pub fn any_body() -> impl Strategy<Value = Body> {
    let steps = vec![
        group(&["*:admin"]),
        create("ann", User, &["*:admin"]),
        create("ci", Token, &["a/*:pull"]),
        update("ann", &[], &["ops"], 0),
        policy("a", Some(true)),
        policy("a/b", Some(true)),
        policy("a", None),
        prune("ci"),
        prune("ann"),
        prune_group(),
    ];
    proptest::sample::subsequence(steps, 0..4).prop_map(configure)
}

/// Checks that every managed object exists.
pub fn check(replica: &Replica) {
    for (key, _) in replica.dump() {
        if let Some(object) = key.strip_prefix(keys::MANAGED.prefix()) {
            assert!(replica.tree.get(object).unwrap().is_some(), "{key:?}");
        }
    }
}

#[test]
fn refused_step_undoes_the_others() {
    let mut replica = Replica::new();
    let steps = vec![create("ann", User, &[]), update("ann", &[], &["ops"], 0)];
    assert!(!is_done(&replica.propose(1, configure(steps))));
    assert!(!replica.view().has_accounts().unwrap());
    check(&replica);
}

#[test]
fn prunes_only_objects_that_it_created() {
    let mut replica = Replica::new();
    replica.propose_ok(put_user("updated", &[]));
    replica.propose_ok(configure(vec![
        update("updated", &["a/*:pull"], &[], 0),
        create("created", User, &[]),
        create("recreated", User, &[]),
    ]));
    replica.propose_ok(remove("recreated", root_authority()));
    replica.propose_ok(put_user("recreated", &[]));
    for (name, is_pruned) in [("updated", false), ("recreated", false), ("created", true)] {
        let outcome = replica.propose(1, configure(vec![prune(name)]));
        assert_eq!(is_done(&outcome), is_pruned, "{name}");
    }
    check(&replica);
}

#[test]
fn keeps_the_last_administrator() {
    let mut replica = Replica::new();
    replica.propose_ok(configure(vec![
        group(&["*:admin"]),
        create("ann", User, &[]),
        update("ann", &[], &["ops"], 0),
    ]));
    for steps in [
        vec![prune("ann")],
        vec![prune_group()],
        vec![group(&["a/*:admin"])],
        vec![update("ann", &[], &[], 0)],
        vec![update("ann", &[], &["ops"], 200)],
        vec![prune("ann"), create("robot", Token, &["*:admin"])],
    ] {
        let message = refusal(replica.propose(1, configure(steps)));
        assert!(message.contains("last administrator"), "{message}");
    }
    let successor = create("bob", User, &["*:admin"]);
    replica.propose_ok(configure(vec![prune("ann"), successor]));
}
