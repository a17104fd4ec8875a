//! Property test: a temporary prefix administrator gains no access outside their prefix or past their
//! expiry, whatever they and a registry administrator do, unless the latter consents.

use proptest::prelude::proptest;

use crate::model::access::{Grant, has_expired};
use crate::model::proto::state::v1::command::Body;
use crate::state::machine::tests::accounts::{
    admin_of, grant, hash, put, put_group, put_user, record, remove, root_authority, set_grant,
    set_member,
};
use crate::state::machine::tests::replica::*;

const EXPIRY_MS: u64 = 1000;
const ACCOUNTS: [&str; 4] = ["tmp", "friend", "bot", "other-bot"];
const GROUPS: [&str; 3] = ["empty", "shop", "bank"];
const GRANTS: [&str; 5] = [
    "shop/*:admin",
    "shop/a/*:pull",
    "shop/*:pull",
    "bank/*:pull",
    "*:admin",
];
const EXPIRIES: [u64; 4] = [0, EXPIRY_MS - 1, EXPIRY_MS, EXPIRY_MS + 1];

/// Returns the grants with which `name` can act, each limited to the expiry of the account.
fn access(view: &View, name: &str) -> Vec<Grant> {
    let Some(account) = view.account(&name.parse().unwrap()).unwrap() else {
        return Vec::new();
    };
    let mut grants = view.granted(&account).unwrap().effective(0);
    if has_expired(account.record.expires_at_ms, EXPIRY_MS) {
        grants
            .iter_mut()
            .for_each(|grant| grant.expires_at_ms = EXPIRY_MS);
    }
    grants
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(256))]

    #[test]
    fn temporary_administrator_never_gains_more(
        does_account_expire: bool,
        steps in proptest::collection::vec((0..13, 0..4usize, 0..3usize, 0..5usize, 0..4usize, 0..2usize), 0..40),
    ) {
        let mut replica = Replica::new();
        let mut tmp = record(pb::AccountKind::User, 0, &["shop/*:admin"]);
        *(if does_account_expire { &mut tmp.expires_at_ms } else { &mut tmp.grants[0].expires_at_ms }) = EXPIRY_MS;
        for body in [
            put_user("root", &["*:admin"]), put("tmp", tmp, root_authority()), put_user("friend", &[]),
            put_group("empty", &[]), put_group("shop", &["shop/*:pull"]), put_group("bank", &["bank/*:pull"]),
        ] {
            replica.propose_ok(body);
        }
        // The accounts that the attacker can log in to.
        let mut owned = BTreeSet::from(["tmp", "friend"]);
        for (n, (action, account, group, granted, expiry, actor)) in steps.into_iter().enumerate() {
            let (name, group, expires_at_ms, view) = (ACCOUNTS[account], GROUPS[group], EXPIRIES[expiry], replica.view());
            let actor = owned.iter().rev().nth(actor).filter(|_| n % 3 == 0).unwrap_or(&"tmp");
            let (attacker, granted, secret) = (admin_of(actor, &["shop/*"]), pb::GrantRecord { expires_at_ms, ..grant(GRANTS[granted]) }, n as u8 + 1);
            let to_group = |grant, authority| Body::SetGrant(pb::SetGrant { group: group.into(), grant: Some(grant), authority, ..Default::default() });
            let robot = pb::AccountRecord { expires_at_ms, grants: vec![grant("shop/*:admin")], ..record(pb::AccountKind::Token, secret, &[]) };
            let rotate = |authority| Body::RotateSecret(pb::RotateSecret { name: name.into(), hash: hash(secret), keep_old_until_ms: if action == 10 { 2 * EXPIRY_MS } else { 1 }, expires_at_ms, now_ms: 1, authority });
            let body = match action {
                0 => set_grant(name, granted, attacker),
                1 => to_group(granted, attacker),
                2 => to_group(pb::GrantRecord { rights: 0, ..granted }, attacker),
                3 => set_member(group, name, true, attacker),
                4 => put(name, robot, attacker),
                5 => rotate(attacker),
                6 => remove(name, attacker),
                7 if view.consent_for_group(group, &granted).unwrap().is_none() => to_group(granted, root_authority()),
                8 if account > 1 && view.consent_for_robot(name, |new| new.grants.push(granted.clone()), 0).unwrap().is_none() => set_grant(name, granted, root_authority()),
                9 | 10 => rotate(root_authority()),
                11 | 12 => Body::ExtendRobot(pb::ExtendRobot { name: name.into(), expires_at_ms, prefix_admin: attacker.filter(|_| action == 11).map(|caller| pb::PrefixAdmin { actor: caller.actor, patterns: caller.patterns }) }),
                _ => continue,
            };
            if is_done(&replica.propose(1, body)) {
                match action {
                    4 | 5 => drop(owned.insert(name)),
                    6 | 9 => drop(owned.remove(name)),
                    _ => {}
                }
            }
            for grant in owned.iter().flat_map(|name| access(&replica.view(), name)) {
                assert!(grant.pattern.to_string().starts_with("shop/") && (1..=EXPIRY_MS).contains(&grant.expires_at_ms), "{grant} until {}", grant.expires_at_ms);
            }
        }
    }
}

#[test]
fn guards_start_at_version_14_and_the_proposer_runs_them_earlier() {
    for (version, is_applied) in [(13, true), (14, false)] {
        let mut replica = Replica::with_version(version);
        replica.propose_ok(put_user("root", &["*:admin"]));
        let removal = remove("root", root_authority());
        assert!(
            replica
                .view()
                .check_access_change(&removal, 1)
                .unwrap()
                .is_some()
        );
        assert_eq!(is_done(&replica.propose(1, removal)), is_applied);
    }
}

#[test]
fn apply_checks_ack_only_in_the_end_state_from_version_14() {
    for (version, is_applied) in [(13, false), (14, true)] {
        let mut replica = Replica::with_version(version);
        let mut apply = |ack: u32, regions: &[&str]| {
            let regions = regions.iter().map(|region| (*region).to_owned()).collect();
            let policies = [
                (
                    "p",
                    pb::PolicyRecord {
                        ack: Some(ack),
                        ..Default::default()
                    },
                ),
                (
                    "p/x",
                    pb::PolicyRecord {
                        regions,
                        ..Default::default()
                    },
                ),
            ];
            let steps = policies.map(|(prefix, set)| pb::ConfigurationStep {
                prune: false,
                body: Some(pb::configuration_step::Body::ReplacePolicy(pb::SetPolicy {
                    prefix: prefix.into(),
                    set: Some(set),
                })),
            });
            is_done(&replica.propose(
                1,
                Body::ApplyConfiguration(pb::ApplyConfiguration {
                    steps: steps.into(),
                    now_ms: 1,
                }),
            ))
        };
        assert!(apply(1, &["r1"]));
        assert_eq!(apply(2, &["r1", "r2"]), is_applied);
        assert!(!apply(3, &["r1", "r2"]));
    }
}
