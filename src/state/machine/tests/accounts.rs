//! Tests of account, group and grant commands, and helpers that build them.
//!
//! Each command carries an *authority*: its requester, and the repository patterns that they
//! administer. The state machine checks the command against it.

use pb::AccountKind::{Ci, Key, Token, User};
use pb::command::Body;

use crate::model::access::{CredentialId, Principal, Rights, Who};
use crate::state::machine::tests::policies::set;
use crate::state::machine::tests::replica::*;

/// Returns the authority of a registry administrator.
pub fn root_authority() -> Option<pb::Authority> {
    Some(pb::Authority {
        actor: "root".into(),
        everything: true,
        ..Default::default()
    })
}

/// Returns the authority of `actor` over `patterns` and over its own password and keys.
pub fn admin_of(actor: &str, patterns: &[&str]) -> Option<pb::Authority> {
    Some(pb::Authority {
        actor: actor.into(),
        everything: false,
        patterns: patterns.iter().map(|p| (*p).to_owned()).collect(),
        own: true,
    })
}

pub fn grant(text: &str) -> pb::GrantRecord {
    pb::GrantRecord::from(&text.parse::<crate::model::access::Grant>().unwrap())
}

pub fn grants(texts: &[&str]) -> Vec<pb::GrantRecord> {
    texts.iter().map(|text| grant(text)).collect()
}

/// Returns a secret hash that is unique to `n`.
pub fn hash(n: u8) -> Bytes {
    Bytes::from(vec![n; 32])
}

/// Returns an account record whose password or secret is derived from `n`.
pub fn record(kind: pb::AccountKind, n: u8, grant_specs: &[&str]) -> pb::AccountRecord {
    let secret = pb::SecretRecord {
        hash: hash(n),
        ..Default::default()
    };
    pb::AccountRecord {
        kind: kind.into(),
        grants: grants(grant_specs),
        password: if kind == User {
            format!("hash {n}")
        } else {
            String::new()
        },
        secrets: match kind {
            Token | Key => vec![secret],
            _ => Vec::new(),
        },
        ci: (kind == Ci).then(pb::CiTrust::default),
        ..Default::default()
    }
}

pub fn put(name: &str, record: pb::AccountRecord, authority: Option<pb::Authority>) -> Body {
    Body::PutAccount(pb::PutAccount {
        name: name.into(),
        record: Some(record),
        authority,
        only_first: false,
    })
}

pub fn put_user(name: &str, grant_specs: &[&str]) -> Body {
    put(name, record(User, 1, grant_specs), root_authority())
}

pub fn set_grant(account: &str, grant: pb::GrantRecord, authority: Option<pb::Authority>) -> Body {
    Body::SetGrant(pb::SetGrant {
        account: account.into(),
        group: String::new(),
        grant: Some(grant),
        authority,
    })
}

pub fn remove(name: &str, authority: Option<pb::Authority>) -> Body {
    Body::RemoveAccount(pb::RemoveAccount {
        name: name.into(),
        authority,
    })
}

pub fn set_member(
    group: &str,
    account: &str,
    member: bool,
    authority: Option<pb::Authority>,
) -> Body {
    Body::SetMember(pb::SetMember {
        group: group.into(),
        account: account.into(),
        member,
        authority,
    })
}

pub fn put_group(name: &str, grant_specs: &[&str]) -> Body {
    Body::PutGroup(pb::PutGroup {
        name: name.into(),
        record: Some(pb::GroupRecord {
            grants: grants(grant_specs),
            created_at_ms: 0,
        }),
        authority: root_authority(),
    })
}

/// Returns the rights that `account` has on `repository` with its first credential.
pub fn rights(replica: &Replica, account: &str, repository: &str) -> Rights {
    let view = replica.view();
    let name = account.parse().unwrap();
    let account = view.account(&name).unwrap();
    let credential = account.and_then(|account| account.credentials(1).into_iter().next());
    let credential = credential.unwrap_or(CredentialId(String::new()));
    let principal = Principal::new(Who::Account { name, credential });
    view.rights(&principal, &repository.parse().unwrap(), 1)
        .unwrap()
}

#[test]
fn grant_changes_apply_immediately() {
    let mut replica = Replica::new();
    replica.propose_ok(put_user("ann", &["acme/*:pull"]));
    assert_eq!(rights(&replica, "ann", "acme/app"), Rights::PULL);
    assert_eq!(rights(&replica, "ann", "other"), Rights::NONE);
    replica.propose_ok(set_grant("ann", grant("acme/*:push"), root_authority()));
    assert_eq!(
        rights(&replica, "ann", "acme/app"),
        Rights::PUSH,
        "the grant replaces the previous one"
    );
    let revocation = pb::GrantRecord {
        rights: 0,
        ..grant("acme/*:push")
    };
    replica.propose_ok(set_grant("ann", revocation.clone(), root_authority()));
    assert_eq!(rights(&replica, "ann", "acme/app"), Rights::NONE);
    replica.assert_refused(
        set_grant("ann", revocation, root_authority()),
        pb::Reason::Invalid,
    );
    replica.assert_refused(put_user("ann", &[]), pb::Reason::NameTaken);
    replica.propose_ok(remove("ann", root_authority()));
    replica.assert_refused(remove("ann", root_authority()), pb::Reason::NameUnknown);
}

/// Guards against CVE-2025-23208, in which users kept the rights of a group that they had left.
#[test]
fn cve_2025_23208_leaving_group_revokes_its_rights() {
    let mut replica = Replica::new();
    replica.propose_ok(put_user("ann", &[]));
    replica.propose_ok(put_group("devs", &["acme/*:push"]));
    replica.propose_ok(set_member("devs", "ann", true, root_authority()));
    assert_eq!(rights(&replica, "ann", "acme/app"), Rights::PUSH);
    replica.propose_ok(set_member("devs", "ann", false, root_authority()));
    assert_eq!(rights(&replica, "ann", "acme/app"), Rights::NONE);
    replica.propose_ok(set_member("devs", "ann", true, root_authority()));
    let removal = pb::RemoveGroup {
        name: "devs".into(),
        authority: root_authority(),
    };
    replica.propose_ok(Body::RemoveGroup(removal));
    replica.propose_ok(put_group("devs", &["*:admin"]));
    assert_eq!(
        rights(&replica, "ann", "acme/app"),
        Rights::NONE,
        "a new group with the same name has no members"
    );
}

/// Guards against CVE-2022-31667 and CVE-2024-22278, in which the administrator of one project
/// could modify another project.
#[test]
fn cve_2022_31667_prefix_admin_is_confined_to_prefix() {
    let mut replica = Replica::new();
    let acme = || admin_of("ann", &["acme/*"]);
    let token = |n, grant_specs: &[&str]| record(Token, n, grant_specs);
    replica.propose_ok(put_user("ann", &["acme/*:admin"]));
    replica.propose_ok(put_user("bob", &[]));
    replica.propose_ok(put("ours", token(1, &["acme/app:push"]), acme()));
    replica.propose_ok(put(
        "theirs",
        token(2, &["evil/app:push"]),
        root_authority(),
    ));
    replica.propose_ok(put(
        "both",
        token(3, &["acme/app:pull", "evil/app:pull"]),
        root_authority(),
    ));
    replica.propose_ok(put_group("mixed", &["acme/*:pull", "evil/*:pull"]));
    replica.propose_ok(put_group("acme-devs", &["acme/*:pull"]));
    let before = replica.view().state_hash().unwrap().1;
    let rotate = |name: &str| {
        Body::RotateSecret(pb::RotateSecret {
            name: name.into(),
            hash: hash(99),
            authority: acme(),
            ..Default::default()
        })
    };
    let password = Body::SetPassword(pb::SetPassword {
        name: "bob".into(),
        password: "x".into(),
        authority: acme(),
    });
    for body in [
        put("t1", token(9, &["evil/app:pull"]), acme()),
        put("t1", token(9, &["*:pull"]), acme()),
        put("t1", token(9, &["acme/a:pull", "evil/a:pull"]), acme()),
        put("t1", token(9, &[]), acme()),
        put("u1", record(User, 9, &["acme/*:pull"]), acme()),
        put("c1", record(Ci, 9, &["acme/*:pull"]), acme()),
        set_grant("bob", grant("evil/*:pull"), acme()),
        set_grant("bob", grant("*:admin"), acme()),
    ] {
        replica.assert_refused(body, pb::Reason::NotAllowed);
    }
    for body in [
        set_grant("theirs", grant("acme/app:pull"), acme()),
        remove("theirs", acme()),
        remove("both", acme()),
        remove("bob", acme()),
        rotate("theirs"),
        rotate("both"),
        password,
        set_member("mixed", "bob", true, acme()),
        remove("theirs", None),
        remove("theirs", admin_of("", &[])),
    ] {
        replica.assert_refused(body, pb::Reason::NameUnknown);
    }
    // No account was added or removed. The hash changes because request outcomes are stored.
    let count = replica.view().accounts().unwrap().len();
    assert_eq!(count, 5);
    assert_ne!(replica.view().state_hash().unwrap().1, before);
    replica.propose_ok(set_grant("bob", grant("acme/*:pull"), acme()));
    replica.propose_ok(set_member("acme-devs", "bob", true, acme()));
    let mut revocation = grant("acme/app:pull");
    revocation.rights = 0;
    replica.propose_ok(set_grant("both", revocation, acme()));
    replica.propose_ok(remove("ours", acme()));
}

#[test]
fn public_policy_grants_only_anonymous_pull() {
    let mut replica = Replica::new();
    let anonymous = Principal::new(Who::Anonymous);
    let rights = |replica: &Replica, name: &str| {
        replica
            .view()
            .rights(&anonymous, &name.parse().unwrap(), 1)
            .unwrap()
    };
    assert_eq!(rights(&replica, "a"), Rights::NONE);
    let visible = |public| pb::PolicyRecord {
        public: Some(public),
        ..Default::default()
    };
    replica.propose_ok(set("*", visible(true)));
    replica.propose_ok(set("secret", visible(false)));
    assert_eq!(rights(&replica, "a"), Rights::PULL);
    assert_eq!(rights(&replica, "secret/x"), Rights::NONE);
}

#[test]
fn a_revoked_or_replaced_robot_secret_is_refused_from_version_15() {
    let authority = || {
        Some(pb::Authority {
            everything: true,
            ..Default::default()
        })
    };
    let create = |byte: u8| {
        let secret = pb::SecretRecord {
            hash: vec![byte; 32].into(),
            ..Default::default()
        };
        let record = pb::AccountRecord {
            kind: pb::AccountKind::Token.into(),
            secrets: vec![secret],
            ..Default::default()
        };
        Body::PutAccount(pb::PutAccount {
            name: "bot".into(),
            record: Some(record),
            authority: authority(),
            only_first: false,
        })
    };
    let rotate = |byte: u8| {
        Body::RotateSecret(pb::RotateSecret {
            name: "bot".into(),
            hash: vec![byte; 32].into(),
            now_ms: 9,
            authority: authority(),
            ..Default::default()
        })
    };
    for version in [14, 15] {
        let mut replica = Replica::with_version(version);
        replica.propose_ok(create(1));
        replica.propose_ok(rotate(2));
        assert_eq!(is_done(&replica.propose(1, rotate(1))), version == 14);
        replica.propose_ok(remove("bot", authority()));
        assert_eq!(is_done(&replica.propose(1, create(2))), version == 14);
    }
}

#[test]
fn account_limit_is_exact_with_and_without_the_stored_count() {
    use crate::state::keys;
    use crate::state::machine::access::accounts::MAX_ACCOUNTS;
    for version in [16, 17] {
        let mut replica = Replica::with_version(version);
        let other = prost::Message::encode_to_vec(&record(User, 1, &[]));
        for n in 2..MAX_ACCOUNTS {
            let key = keys::account(&format!("other{n}"));
            replica.tree.put(&key, other.clone()).unwrap();
        }
        let create =
            |replica: &mut Replica, name| is_done(&replica.propose(1, put_user(name, &[])));
        assert_eq!(
            ["a", "b", "c"].map(|name| create(&mut replica, name)),
            [true, true, false]
        );
        replica.propose_ok(remove("a", root_authority()));
        assert_eq!(
            ["c", "d"].map(|name| create(&mut replica, name)),
            [true, false]
        );
        let count = replica.tree.get(keys::ACCOUNT_COUNT.prefix()).unwrap();
        assert_eq!(count.is_some(), version == 17);
    }
}
