//! Tests of `SetNetworks`.

use pb::command::Body;

use crate::state::machine::tests::accounts::{
    admin_of, put, put_user, record, remove, root_authority,
};
use crate::state::machine::tests::replica::*;

fn limit(account: &str, networks: &str, authority: Option<pb::Authority>) -> Body {
    Body::SetNetworks(pb::SetNetworks {
        account: account.into(),
        networks: Some(networks.into()),
        authority,
        ..Default::default()
    })
}

#[test]
fn rule_needs_a_manageable_account_and_ends_with_it() {
    let mut replica = Replica::new();
    let rule = |replica: &Replica| {
        replica
            .view()
            .account_networks("ann")
            .unwrap()
            .map(|rule| rule.rule())
    };
    assert!(!is_done(
        &replica.propose(1, limit("ann", "10.0.0.0/8", root_authority()))
    ));
    replica.propose_ok(put_user("ann", &["acme/*:pull"]));
    assert!(!is_done(
        &replica.propose(1, limit("ann", "10.0.0.0/8", admin_of("ann", &[])))
    ));
    replica.assert_refused(
        limit("ann", "10.0.0.1/8", root_authority()),
        pb::Reason::Invalid,
    );
    assert_eq!(rule(&replica), None);
    replica.propose_ok(limit("ann", "10.0.0.0/8", root_authority()));
    assert_eq!(rule(&replica).unwrap(), "10.0.0.0/8");
    replica.propose_ok(remove("ann", root_authority()));
    assert_eq!(rule(&replica), None);
    replica.check_batched_replay(3);
}

#[test]
fn last_administrator_at_an_address_is_neither_limited_nor_removed() {
    let mut replica = Replica::new();
    for name in ["here", "there"] {
        replica.propose_ok(put_user(name, &["*:admin"]));
    }
    let robot = record(pb::AccountKind::Token, 2, &["*:admin"]);
    replica.propose_ok(put("robot", robot, root_authority()));
    let away = |name| limit(name, "2001:db8::/32", root_authority());
    let locks_out = |replica: &Replica, body: Body| {
        replica
            .view()
            .locks_out(&body, "here", "10.0.0.1".parse().ok(), 1)
            .unwrap()
    };
    assert!(!locks_out(&replica, away("there")));
    replica.propose_ok(away("there"));
    assert!(locks_out(&replica, away("here")));
    let by_robot = replica
        .view()
        .locks_out(&away("here"), "robot", "10.0.0.1".parse().ok(), 1);
    assert!(
        !by_robot.unwrap(),
        "a job may limit users to networks that it is not in"
    );
    assert!(locks_out(&replica, remove("here", root_authority())));
    assert!(!locks_out(
        &replica,
        limit("here", "10.0.0.0/8", root_authority())
    ));
}
