//! Tests of pull admission, which allows, warns about or denies a manifest read.
//!
//! The `unsigned` policy sets the action for an image without a trusted signature. `findings` sets
//! the lowest vulnerability severity that blocks a pull (`any` disables the check), and `excepted`
//! lists vulnerabilities to ignore until a date.

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use crate::model::oci::Kind;
use crate::model::policy::admission::{
    Admission, Caller, Client, ManifestEvidence, Scan, evaluate,
};
use crate::model::policy::effective::{Defaults, Effective};
use crate::model::policy::signers::Signers;
use crate::model::proto::state::v1 as pb;

// Each list is ordered from the loosest setting to the strictest.
const UNSIGNED: [&str; 3] = ["allow", "warn", "refuse"];
const THRESHOLDS: [&str; 4] = ["any", "critical", "high", "low"];
const EXCEPTED: [&str; 3] = [
    "CVE-4:2199-01-01,CVE-5:2199-01-01",
    "CVE-4:2199-01-01",
    "none",
];

fn policy(unsigned: &str, findings: &str) -> Effective {
    let mut policy = Effective::from(Defaults { ack: 1, copies: 1 });
    policy.signers.value = Signers::Of(["key".to_owned()].into());
    policy.unsigned.value = unsigned.parse().unwrap();
    policy.findings.value = findings.parse().unwrap();
    policy
}

/// Returns a result with one vulnerability, `CVE-<severity>`. Severity 4 is high and 5 is critical.
fn scan_with_finding(severity: u32) -> Scan {
    let finding = pb::Finding {
        id: format!("CVE-{severity}"),
        severity,
        ..Default::default()
    };
    Scan::Done(pb::FindingsRecord {
        counts: (0..6).map(|at| u32::from(at == severity)).collect(),
        worst: vec![finding],
        ..Default::default()
    })
}

fn failed_scan() -> Scan {
    Scan::Failed {
        scanner: "trivy".to_owned(),
        reason: "out of memory".to_owned(),
    }
}

fn evidence(kind: Kind, is_signed: bool, scans: Vec<Scan>) -> ManifestEvidence {
    ManifestEvidence {
        format: Ok(None),
        image: "app@digest".to_owned(),
        kind: Ok(kind),
        is_signed: Ok(is_signed),
        keyless_rejection: None,
        scans,
        now_ms: 0,
    }
}

/// Returns 0 for allow, 1 for warn, 2 for unavailable and 3 for deny.
fn strictness(policy: &Effective, caller: &Caller, evidence: &ManifestEvidence) -> u8 {
    match evaluate(policy, caller, evidence) {
        Ok(Admission::Allow) => 0,
        Ok(Admission::Warn(_)) => 1,
        Err(_) => 2,
        Ok(Admission::Deny(_)) => 3,
    }
}

#[test]
fn a_warning_does_not_hide_a_denial_or_another_warning() {
    let scans = vec![scan_with_finding(2), scan_with_finding(5), failed_scan()];
    let image = evidence(Kind::Image, false, scans);
    let decide = |findings| evaluate(&policy("warn", findings), &Caller::default(), &image);
    let (Ok(Admission::Deny(denial)), Ok(Admission::Warn(warning))) =
        (decide("high"), decide("warn:high"))
    else {
        panic!("{:?} {:?}", decide("high"), decide("warn:high"));
    };
    for expected in ["CVE-5", "is not signed", "out of memory"] {
        assert!(denial.contains(expected), "{denial}");
        assert!(warning.contains(expected), "{warning}");
    }
}

#[test]
fn each_kind_is_subject_to_its_rules() {
    let rules = [policy("refuse", "any"), policy("allow", "high")];
    for (kind, expected) in [
        (Kind::Image, [3, 3]),
        (Kind::Disguised, [3, 3]),
        (Kind::Invalid, [3, 3]),
        (Kind::Index, [3, 0]),
        (Kind::Artifact, [3, 0]),
        (Kind::Attachment, [0, 0]),
    ] {
        let evidence = evidence(kind, false, vec![Scan::Pending]);
        let decide = |policy| strictness(policy, &Caller::default(), &evidence);
        assert_eq!(rules.each_ref().map(decide), expected, "{kind:?}");
    }
}

#[test]
fn an_unavailable_signature_is_neither_valid_nor_missing() {
    let mut image = evidence(Kind::Image, false, vec![scan_with_finding(4)]);
    image.is_signed = Err("region down".to_owned());
    for (unsigned, findings, expected) in [
        ("refuse", "any", 2),
        ("warn", "any", 1),
        ("refuse", "high", 3),
    ] {
        let policy = policy(unsigned, findings);
        assert_eq!(strictness(&policy, &Caller::default(), &image), expected);
    }
}

#[test]
fn without_accounts_missing_scan_only_warns() {
    let caller = Caller {
        is_unauthenticated: true,
        ..Caller::default()
    };
    let policy = policy("refuse", "high");
    for (is_signed, scan, expected) in [
        (true, Scan::Pending, 1),
        (false, Scan::Pending, 3),
        (true, scan_with_finding(5), 3),
    ] {
        let image = evidence(Kind::Image, is_signed, vec![scan]);
        assert_eq!(strictness(&policy, &caller, &image), expected);
    }
}

fn any_evidence() -> impl Strategy<Value = ManifestEvidence> {
    use Kind::*;
    let kinds = select(vec![
        Image, Image, Index, Attachment, Artifact, Disguised, Invalid,
    ]);
    let scan = prop_oneof![
        Just(Scan::Pending),
        Just(failed_scan()),
        (0..6u32).prop_map(scan_with_finding)
    ];
    (
        proptest::option::weighted(0.9, kinds),
        any::<Option<bool>>(),
        proptest::collection::vec(scan, 0..3),
    )
        .prop_map(|(kind, is_signed, scans)| ManifestEvidence {
            kind: kind.ok_or_else(String::new),
            is_signed: is_signed.ok_or_else(String::new),
            ..evidence(Image, false, scans)
        })
}

fn any_caller() -> impl Strategy<Value = Caller> {
    let agents = vec![
        "cosign/v3",
        "oras/1",
        "crane/v0",
        "Helm/4",
        "skopeo/1",
        "roadstead-cli/0",
        "containers/5",
    ];
    let flags = proptest::array::uniform8(proptest::bool::weighted(0.15));
    (flags, select(agents)).prop_map(|(flags, agent)| Caller {
        has_just_pushed: true,
        is_unauthenticated: flags[0],
        is_scanner: flags[1],
        is_in_scanners_policy: flags[2],
        may_push: flags[3],
        is_admin: flags[4],
        has_push_token: flags[5],
        has_delete_token: flags[6],
        is_head: flags[7],
        client: Client::from_user_agent(agent),
    })
}

/// Builds a policy from one strictness level for each setting.
fn policy_at([unsigned, has_key, threshold, enforces, excepted]: [usize; 5]) -> Effective {
    let mut policy = policy(UNSIGNED[unsigned.min(2)], THRESHOLDS[threshold.min(3)]);
    if has_key == 0 {
        policy.signers.value = Signers::Anyone;
    }
    policy.findings.value.only_warns = enforces == 0;
    policy.excepted.value = EXCEPTED[excepted.min(2)].parse().unwrap();
    policy
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 3000, ..ProptestConfig::default() })]

    #[test]
    fn adding_or_tightening_a_rule_never_admits_more(
        levels in proptest::array::uniform5(0..3usize),
        tightened in 0..5usize,
        caller in any_caller(),
        evidence in any_evidence(),
    ) {
        let mut stricter = levels;
        stricter[tightened] += 1;
        let [before, after] = [levels, stricter].map(|at| strictness(&policy_at(at), &caller, &evidence));
        prop_assert!(after >= before);
    }

    #[test]
    fn user_agent_does_not_exempt_pull_only_account(
        levels in proptest::array::uniform5(0..4usize),
        caller in any_caller(),
        evidence in any_evidence(),
    ) {
        let pull_only = Caller { is_scanner: false, is_in_scanners_policy: false, may_push: false, is_admin: false, ..caller };
        let ordinary = Caller { is_unauthenticated: caller.is_unauthenticated, ..Caller::default() };
        let policy = policy_at(levels);
        prop_assert_eq!(evaluate(&policy, &pull_only, &evidence), evaluate(&policy, &ordinary, &evidence));
    }
}
