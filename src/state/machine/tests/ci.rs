//! Tests what an upgrade changes for CI identities.

use pb::command::Body;

use crate::model::access::Grant;
use crate::state::machine::tests::replica::*;

fn trust(namespace: &str) -> pb::CiTrust {
    pb::CiTrust {
        issuer: "issuer".into(),
        claims: [("namespace".into(), namespace.into())].into(),
        ..Default::default()
    }
}

fn add(name: &str, namespace: &str, grant: &str) -> Body {
    Body::PutAccount(pb::PutAccount {
        name: name.into(),
        record: Some(pb::AccountRecord {
            kind: pb::AccountKind::Ci.into(),
            ci: Some(trust(namespace)),
            grants: vec![(&grant.parse::<Grant>().unwrap()).into()],
            ..Default::default()
        }),
        authority: Some(pb::Authority {
            everything: true,
            ..Default::default()
        }),
        only_first: false,
    })
}

#[test]
fn earlier_identities_stay_exclusive_and_changes_of_their_order_warn() {
    let mut replica = Replica::with_version(13);
    let view = replica.view();
    let warning =
        |name: &str, namespace: &str| view.identity_overlap(name, &trust(namespace)).unwrap();
    replica.propose_ok(add("shop", "shop", "shop/*:pull"));
    replica.propose_ok(add("all", "*", "base/*:pull"));
    replica.propose_ok(Body::RaiseVersion(pb::RaiseVersion {
        to: COMMAND_VERSION,
    }));
    assert_eq!(warning("mail", "mail"), None);
    assert_eq!(warning("new", "*"), None);
    replica.propose_ok(add("new", "*", "base/*:pull"));
    let combines = ["shop", "all", "new"].map(|name| view.is_combining_identity(name).unwrap());
    assert_eq!(combines, [false, false, true]);
    assert!(
        warning("shop", "shop")
            .unwrap()
            .contains("shop and all, it now gets")
    );
}

#[test]
fn keys_are_stored_only_for_trusted_issuers() {
    let mut replica = Replica::new();
    replica.propose_ok(add("ci", "*", "a:pull"));
    for (issuer, is_stored) in [("issuer", true), ("other", false)] {
        replica.propose_ok(Body::PutIssuerKeys(pb::PutIssuerKeys {
            issuer: issuer.into(),
            jwks: "{}".into(),
        }));
        assert_eq!(
            replica.view().issuer_keys(issuer).unwrap().is_some(),
            is_stored
        );
    }
}

#[test]
fn the_index_covers_identities_from_before_and_after_the_upgrade() {
    use crate::state::machine::tests::accounts;
    let mut replica = Replica::with_version(14);
    let record = accounts::record(pb::AccountKind::Ci, 1, &[]);
    let issuer = record.ci.clone().unwrap().issuer;
    let add = |name| accounts::put(name, record.clone(), accounts::root_authority());
    replica.propose_ok(add("old"));
    for (body, count) in [
        (
            Body::RaiseVersion(pb::RaiseVersion {
                to: COMMAND_VERSION,
            }),
            1,
        ),
        (add("new"), 2),
        (accounts::remove("old", accounts::root_authority()), 1),
    ] {
        replica.propose_ok(body);
        assert_eq!(replica.view().ci_identities(&issuer).unwrap().len(), count);
    }
    assert_eq!(
        replica
            .dump()
            .iter()
            .filter(|(key, _)| key[0] == b'<')
            .count(),
        1
    );
}
