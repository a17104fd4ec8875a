//! Tests of single sign-on providers: how external identities map to accounts, and when a sign-in
//! expires (`stay_ms` after it happened).
//!
//! An identity is an OpenID Connect issuer and subject. An administrator can *link* an existing
//! account to a provider.

use pb::command::Body;
use proptest::prelude::{Strategy, any, prop_oneof};
use proptest::sample::select;

use crate::model::access::{CredentialId, Principal, Rights, Who};
use crate::state::machine::tests::accounts::{
    put, put_group, put_user, record, rights, root_authority,
};
use crate::state::machine::tests::replica::*;

const ISSUER: &str = "https://login.example.com";
const HOUR_MS: u64 = 3600 * 1000;

/// Returns a `PutProvider` command. `groups` maps provider groups to local groups.
fn provider(name: &str, issuer: &str, groups: &[(&str, &str)], now_ms: u64) -> Body {
    let group = |(external, local): &(&str, &str)| pb::MappedGroup {
        theirs: (*external).to_owned(),
        ours: (*local).to_owned(),
    };
    Body::PutProvider(pb::PutProvider {
        name: name.to_owned(),
        provider: Some(pb::ProviderRecord {
            issuer: issuer.to_owned(),
            client_id: "registry".to_owned(),
            name_claim: "name".to_owned(),
            groups_claim: "groups".to_owned(),
            stay_ms: HOUR_MS,
            groups: groups.iter().map(group).collect(),
            ..pb::ProviderRecord::default()
        }),
        now_ms,
    })
}

fn sign_in(provider: &str, subject: &str, name: &str, groups: &[&str], at_ms: u64) -> Body {
    Body::SignIn(pb::SignIn {
        provider: provider.to_owned(),
        subject: subject.to_owned(),
        name: name.to_owned(),
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        at_ms,
        ..pb::SignIn::default()
    })
}

fn link(name: &str, provider: &str) -> Body {
    link_subject(name, provider, "")
}

fn link_subject(name: &str, provider: &str, subject: &str) -> Body {
    Body::LinkAccount(pb::LinkAccount {
        name: name.to_owned(),
        provider: provider.to_owned(),
        subject: subject.to_owned(),
        authority: root_authority(),
    })
}

fn remove(name: &str, now_ms: u64) -> Body {
    Body::RemoveProvider(pb::RemoveProvider {
        name: name.to_owned(),
        now_ms,
    })
}

/// Returns whether the access key `key` is valid at `now_ms`.
fn is_key_valid(replica: &Replica, key: &str, now_ms: u64) -> bool {
    let view = replica.view();
    let name = key.parse().unwrap();
    let account = view.account(&name).unwrap().unwrap();
    let credential = account.credentials(now_ms).into_iter().next();
    let credential = credential.unwrap_or(CredentialId(String::new()));
    let principal = Principal::new(Who::Account { name, credential });
    view.is_live(&principal, now_ms).unwrap()
}

#[test]
fn access_keys_expire_with_sign_in() {
    let mut replica = Replica::new();
    replica.propose_ok(put_group("devs", &["acme/*:pull"]));
    replica.propose_ok(provider("corp", ISSUER, &[("IT", "devs")], 1));
    replica.propose_ok(sign_in("corp", "1", "ann", &["IT", "devs"], 1000));
    assert_eq!(rights(&replica, "ann", "acme/app"), Rights::PULL);
    let mut key = record(pb::AccountKind::Key, 7, &[]);
    key.owner = "ann".to_owned();
    replica.propose_ok(put("laptop", key, root_authority()));
    assert!(is_key_valid(&replica, "laptop", 1000 + HOUR_MS - 1));
    assert!(
        !is_key_valid(&replica, "laptop", 1000 + HOUR_MS),
        "the user did not sign in again"
    );
    // A user who was renamed at the provider keeps the account and its key.
    assert!(is_done(&replica.propose(
        2,
        sign_in("corp", "1", "ann-miller", &[], 2 * HOUR_MS)
    )));
    assert!(is_key_valid(&replica, "laptop", 2 * HOUR_MS + 1));
    assert_eq!(
        rights(&replica, "ann", "acme/app"),
        Rights::NONE,
        "the user has left all groups"
    );
    replica.propose_ok(remove("corp", 2 * HOUR_MS + 5));
    assert!(!is_key_valid(&replica, "laptop", 2 * HOUR_MS + 5));
}

#[test]
fn sign_in_cannot_claim_existing_account_by_name() {
    let mut replica = Replica::new();
    replica.propose_ok(put_user("ann", &["acme/*:pull"]));
    replica.propose_ok(provider("corp", ISSUER, &[], 1));
    replica.propose_ok(provider("other", "https://other.example", &[], 1));
    replica.assert_refused(sign_in("corp", "1", "ann", &[], 1), pb::Reason::NameTaken);
    replica.propose_ok(link("ann", "corp"));
    replica.assert_refused(sign_in("other", "1", "ann", &[], 1), pb::Reason::NameTaken);
    replica.propose_ok(sign_in("corp", "1", "ann", &[], 1));
    replica.assert_refused(sign_in("corp", "2", "ann", &[], 1), pb::Reason::NameTaken);
    // The same subject from another issuer is a different user, even under the same provider name.
    replica.propose_ok(provider("corp", "https://evil.example", &[], 5));
    replica.assert_refused(sign_in("corp", "1", "ann", &[], 6), pb::Reason::NameTaken);
    assert_eq!(
        rights(&replica, "ann", "acme/app"),
        Rights::PULL,
        "the password still works"
    );
    replica.propose_ok(link("ann", ""));
    replica.assert_refused(sign_in("corp", "", "bob", &[], 1), pb::Reason::Invalid);
    replica.assert_refused(sign_in("gone", "1", "bob", &[], 1), pb::Reason::NameUnknown);
    replica.propose_ok(sign_in("other", "1", "bob", &[], 1));
    replica.assert_refused(link("bob", ""), pb::Reason::Invalid);
}

fn stored(replica: &Replica, name: &str) -> pb::AccountRecord {
    let account = replica.view().account(&name.parse().unwrap());
    account.unwrap().unwrap().record
}

#[test]
fn removing_or_replacing_a_provider_does_not_revive_expired_accounts() {
    let now_ms = 2 * HOUR_MS;
    let changes = [
        remove("corp", now_ms),
        provider("corp", "https://other.example", &[], now_ms),
    ];
    for (version, change) in [12, 13]
        .into_iter()
        .flat_map(|v| changes.clone().map(|c| (v, c)))
    {
        let mut replica = Replica::with_version(version);
        replica.propose_ok(provider("corp", ISSUER, &[], 1));
        for (name, at_ms) in [("left", 1), ("active", now_ms)] {
            replica.propose_ok(put_user(name, &[]));
            replica.propose_ok(link(name, "corp"));
            replica.propose_ok(sign_in("corp", name, name, &[], at_ms));
        }
        let mut key = record(pb::AccountKind::Key, 7, &[]);
        key.owner = "left".to_owned();
        replica.propose_ok(put("laptop", key, root_authority()));

        replica.propose_ok(change);
        let expiry = if version == 12 { 0 } else { 1 + HOUR_MS };
        assert_eq!(stored(&replica, "left").expires_at_ms, expiry);
        assert_eq!(is_key_valid(&replica, "laptop", now_ms), version == 12);
        assert_eq!(stored(&replica, "active").expires_at_ms, 0);
    }
}

#[test]
fn removing_a_provider_keeps_an_expiry_that_an_administrator_set() {
    let mut replica = Replica::new();
    let mut contractor = record(pb::AccountKind::User, 1, &[]);
    contractor.expires_at_ms = HOUR_MS;
    replica.propose_ok(put("ann", contractor, root_authority()));
    replica.propose_ok(provider("corp", ISSUER, &[], 1));
    replica.propose_ok(link("ann", "corp"));
    replica.propose_ok(remove("corp", 2));
    assert_eq!(stored(&replica, "ann").expires_at_ms, HOUR_MS);
}

#[test]
fn a_link_with_a_subject_admits_only_that_subject() {
    let mut replica = Replica::new();
    replica.propose_ok(put_user("boss", &["acme/*:pull"]));
    replica.propose_ok(put_user("bob", &[]));
    replica.propose_ok(provider("corp", ISSUER, &[], 1));
    for subject in ["mistyped", "7", "7"] {
        replica.propose_ok(link_subject("boss", "corp", subject));
    }
    for (body, reason) in [
        (
            sign_in("corp", "mistyped", "boss", &[], 1),
            pb::Reason::NameTaken,
        ),
        (link_subject("bob", "corp", "7"), pb::Reason::NameTaken),
        (link_subject("bob", "corp", "a\0"), pb::Reason::Invalid),
        (link_subject("bob", "", "8"), pb::Reason::NameUnknown),
    ] {
        replica.assert_refused(body, reason);
    }
    replica.propose_ok(sign_in("corp", "7", "another-name", &[], 5));
    assert_eq!(stored(&replica, "boss").identity.unwrap().at_ms, 5);
    check(&replica);
}

#[test]
fn a_new_group_mapping_applies_immediately_from_version_13() {
    let long = "x".repeat(20_000);
    for (version, groups, expected) in [
        (12, vec!["IT"], Rights::NONE),
        (13, vec!["Ops", "IT"], Rights::PULL),
    ] {
        let mut replica = Replica::with_version(version);
        replica.propose_ok(put_group("ops", &["acme/*:pull"]));
        replica.propose_ok(provider("corp", ISSUER, &[("IT", "devs")], 1));
        replica.propose_ok(sign_in("corp", "1", "ann", &["Ops", &long, "IT"], 1));
        assert_eq!(stored(&replica, "ann").identity.unwrap().groups, groups);
        assert_eq!(rights(&replica, "ann", "acme/app"), Rights::NONE);
        replica.propose_ok(provider("corp", ISSUER, &[("Ops", "ops")], 1));
        assert_eq!(rights(&replica, "ann", "acme/app"), expected);
    }
}

/// Generates provider, sign-in and link commands, including invalid ones.
pub fn any_body() -> impl Strategy<Value = Body> {
    let name = || select(vec!["corp", "other", "BAD/"]);
    let issuer = select(vec![ISSUER, "https://other.example", "?"]);
    let person = || select(vec!["ann", "bob", "1", ""]);
    prop_oneof![
        (name(), issuer, any::<u32>()).prop_map(|(n, issuer, at)| provider(
            n,
            issuer,
            &[("g", "g")],
            at.into()
        )),
        (name(), person(), person(), any::<u32>()).prop_map(|(n, user, username, at)| sign_in(
            n,
            user,
            username,
            &["g"],
            at.into()
        )),
        (person(), name(), person())
            .prop_map(|(user, to, subject)| link_subject(user, to, subject)),
        (name(), any::<u32>()).prop_map(|(n, at)| remove(n, at.into())),
    ]
}

/// Asserts that the identity index lists exactly the accounts that are linked to a subject.
pub fn check(replica: &Replica) {
    let accounts = replica.view().accounts().unwrap().into_iter();
    let linked = accounts.filter_map(|account| {
        let identity = account
            .record
            .identity
            .filter(|linked| !linked.subject.is_empty())?;
        let key = keys::identity(&identity.issuer, &identity.subject);
        Some((key.to_vec(), account.name.as_str().as_bytes().to_vec()))
    });
    let linked: BTreeMap<Vec<u8>, Vec<u8>> = linked.collect();
    let stored = replica.tree.prefix_page(b"I", None, usize::MAX).unwrap();
    let stored = stored
        .into_iter()
        .map(|(key, name)| (key.to_vec(), name.to_vec()));
    assert_eq!(stored.collect::<BTreeMap<_, _>>(), linked);
}
