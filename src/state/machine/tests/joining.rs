//! Tests of join tokens and the cluster CA. Every refusal must state its reason.
//!
//! A join token lets one new node obtain a certificate from the cluster's certificate authority
//! (CA). A token for a standby, a spare node for failover, names a region that is already a member.

use pb::command::Body;

use crate::state::machine::tests::replica::*;

const HOUR_MS: u64 = 3_600_000;

fn create_token(id: &str, region: &str) -> Body {
    Body::CreateJoinToken(pb::CreateJoinToken {
        id: id.to_owned(),
        region: region.to_owned(),
        role: pb::Role::Voter.into(),
        secret_hash: vec![1; 32].into(),
        expires_at_ms: HOUR_MS,
        now_ms: 0,
        actor: String::new(),
    })
}

/// Returns a valid request by node 9 in region `r9` to use token `id`.
fn use_request(id: &str) -> pb::UseJoinToken {
    pb::UseJoinToken {
        id: id.to_owned(),
        secret_hash: vec![1; 32].into(),
        key_hash: vec![2; 32].into(),
        node: 9,
        region: "r9".to_owned(),
        now_ms: 1,
    }
}

pub fn put_ca(key: &str) -> Body {
    Body::PutCa(pb::PutCa {
        certificate: vec![1].into(),
        key: key.to_owned(),
    })
}

/// Returns a create, use or revoke command. Small arguments make commands refer to the same token.
pub fn any_token(n: u64, time: u64) -> Body {
    match (n, time % 3) {
        (0, _) => Body::RevokeJoinToken(pb::RevokeJoinToken {
            id: "t1".to_owned(),
        }),
        (n, 0) => Body::CreateJoinToken(pb::CreateJoinToken {
            id: format!("t{n}"),
            region: format!("r{}", n + time),
            secret_hash: vec![1; 32].into(),
            expires_at_ms: time * HOUR_MS * 9,
            now_ms: n * HOUR_MS,
            ..pb::CreateJoinToken::default()
        }),
        (n, _) => Body::UseJoinToken(pb::UseJoinToken {
            key_hash: vec![n as u8].into(),
            now_ms: time * HOUR_MS * 7,
            ..use_request(&format!("t{n}"))
        }),
    }
}

#[test]
fn keeps_first_ca() {
    let mut replica = Replica::new();
    replica.propose_ok(put_ca("first"));
    assert!(is_done(&replica.propose(2, put_ca("second"))));
    assert_eq!(replica.view().ca().unwrap().unwrap().key, "first");
}

#[test]
fn token_requires_ca_and_unused_region() {
    let mut replica = Replica::new();
    let message = refusal(replica.propose(1, create_token("t", "r9")));
    assert!(message.contains("does not sign"), "{message}");
    replica.propose(1, put_ca("k"));
    let message = refusal(replica.propose(1, create_token("t", "r2")));
    assert!(
        message.contains("region r2 is already a member"),
        "{message}"
    );
    let message = refusal(replica.propose(1, create_token("t", "R9")));
    assert!(message.contains("not a region name"), "{message}");
    replica.propose_ok(create_token("t", "r9"));
    let message = refusal(replica.propose(1, create_token("t", "r9")));
    assert!(message.contains("exists already"), "{message}");
}

#[test]
fn token_is_reusable_only_by_same_key() {
    let mut replica = Replica::new();
    replica.propose(1, put_ca("k"));
    replica.propose(1, create_token("t", "r9"));
    let mut use_with = |change: &dyn Fn(&mut pb::UseJoinToken)| {
        let mut request = use_request("t");
        change(&mut request);
        replica.propose(2, Body::UseJoinToken(request))
    };
    type Change<'a> = &'a dyn Fn(&mut pb::UseJoinToken);
    let refused: [(Change<'_>, &str); 4] = [
        (
            &|request| request.id = "other".to_owned(),
            "unknown join token",
        ),
        (
            &|request| request.secret_hash = vec![7; 32].into(),
            "secret",
        ),
        (
            &|request| request.region = "r8".to_owned(),
            "for region r9, but this node is in region r8",
        ),
        (
            &|request| request.now_ms = HOUR_MS + 5000,
            "expired 5 s ago",
        ),
    ];
    for (change, expected) in refused {
        let message = refusal(use_with(change));
        assert!(message.contains(expected), "{message}");
    }
    assert!(is_done(&use_with(&|_| {})));
    assert!(is_done(&use_with(&|_| {})));
    let message = refusal(use_with(&|request| request.key_hash = vec![3; 32].into()));
    assert!(
        message.contains("already used by node 0000000000000009"),
        "{message}"
    );
    let revoke = || Body::RevokeJoinToken(pb::RevokeJoinToken { id: "t".to_owned() });
    replica.propose_ok(revoke());
    assert!(refusal(replica.propose(1, revoke())).contains("no join token"));
    let message = refusal(replica.propose(2, Body::UseJoinToken(use_request("t"))));
    assert!(message.contains("unknown join token"), "{message}");
}

#[test]
fn used_standby_token_is_revocable() {
    let mut replica = Replica::new();
    replica.propose(1, put_ca("k"));
    let Body::CreateJoinToken(mut token) = create_token("t", "r2") else {
        unreachable!()
    };
    token.set_role(pb::Role::Standby);
    replica.propose_ok(Body::CreateJoinToken(token));
    let use_at = |now_ms| {
        Body::UseJoinToken(pb::UseJoinToken {
            region: "r2".to_owned(),
            now_ms,
            ..use_request("t")
        })
    };
    replica.propose_ok(use_at(1));
    assert_eq!(replica.view().revocable_join_tokens("r2").unwrap(), ["t"]);
    let message = refusal(replica.propose(1, use_at(HOUR_MS)));
    assert!(
        message.ends_with("`roadstead region add-node`"),
        "{message}"
    );
}

#[test]
fn deletes_long_expired_tokens() {
    let mut replica = Replica::new();
    replica.propose(1, put_ca("k"));
    replica.propose(1, create_token("t", "r9"));
    let later = pb::CreateJoinToken {
        id: "u".to_owned(),
        region: "r8".to_owned(),
        secret_hash: vec![1; 32].into(),
        now_ms: 26 * HOUR_MS,
        expires_at_ms: 27 * HOUR_MS,
        ..pb::CreateJoinToken::default()
    };
    replica.propose_ok(Body::CreateJoinToken(later));
    assert_eq!(replica.view().join_token("t").unwrap(), None);
    let tokens = replica
        .tree
        .prefix_page(keys::JOIN_TOKENS.prefix(), None, 9);
    assert_eq!(tokens.unwrap().len(), 1);
}
