//! Decides whether a change widens access, for accounts, groups and anonymous clients alike.

use std::io;

use crate::model::access::networks::Networks;
use crate::model::access::{Grant, Rights};
use crate::model::policy::Prefix;
use crate::model::proto::state::v1 as pb;
use crate::state::query::view::View;

/// What someone may do, until when, and from where.
#[derive(Clone, Default)]
pub(crate) struct Extent {
    pub grants: Vec<pb::GrantRecord>,
    /// 0 stands for no expiry.
    pub expires_at_ms: u64,
    /// `None` stands for any network.
    pub networks: Option<Networks>,
    /// How long a CI login can outlast its token.
    pub session_seconds: u64,
}

fn outlasts(new_ms: u64, old_ms: u64) -> bool {
    old_ms != 0 && !(1..=old_ms).contains(&new_ms)
}

impl Extent {
    pub fn of_account(record: &pb::AccountRecord, networks: Option<Networks>) -> Extent {
        Extent {
            grants: record.grants.clone(),
            expires_at_ms: record.expires_at_ms,
            networks,
            session_seconds: 0,
        }
    }

    pub fn of_grants(grants: &[pb::GrantRecord]) -> Extent {
        Extent {
            grants: grants.to_vec(),
            ..Extent::default()
        }
    }

    pub fn of_networks(networks: Option<Networks>) -> Extent {
        Extent {
            networks,
            ..Extent::default()
        }
    }

    /// Describes how this extent exceeds `old`. The list is empty if it does not.
    pub fn gains_over(&self, old: &Extent) -> Vec<String> {
        let mut gains = Vec::new();
        for new in self.grants.iter().flat_map(Grant::try_from) {
            let covering = old.grants.iter().flat_map(Grant::try_from).filter(|old| {
                old.pattern.covers(&new.pattern) && !outlasts(new.expires_at_ms, old.expires_at_ms)
            });
            if !covering
                .fold(Rights::NONE, |all, old| all | old.rights)
                .has(new.rights)
            {
                gains.push(new.to_string());
            }
        }
        if outlasts(self.expires_at_ms, old.expires_at_ms) {
            gains.push(
                if self.expires_at_ms == 0 {
                    "no expiry"
                } else {
                    "a later expiry"
                }
                .to_owned(),
            );
        }
        if self.session_seconds > old.session_seconds {
            gains.push("longer sessions".to_owned());
        }
        match (&old.networks, &self.networks) {
            (Some(_), None) => gains.push("use from any network".to_owned()),
            (Some(old), Some(new)) if !old.covers(new) => {
                gains.push(format!("use from {}", new.rule()))
            }
            _ => {}
        }
        gains
    }

    pub fn widens(&self, old: &Extent) -> bool {
        !self.gains_over(old).is_empty()
    }

    /// Warns if this extent exceeds `old`.
    pub fn warning(&self, old: &Extent) -> Option<String> {
        self.widens(old).then(|| {
            format!(
                "the change widens access: {}",
                self.gains_over(old).join("; ")
            )
        })
    }
}

impl View {
    /// Returns from where a repository or prefix can be pulled without credentials.
    pub(crate) fn anonymous_extent(&self, name: &Prefix) -> io::Result<Extent> {
        let is_private = !self.policy(name)?.public.value;
        Ok(Extent::of_networks(
            is_private.then_some(self.anonymous_from(name.as_str())?.0),
        ))
    }
}

#[test]
fn every_dimension_can_widen() {
    let extent = |grants: &[&str], expires_at_ms, from| Extent {
        grants: crate::state::machine::tests::accounts::grants(grants),
        expires_at_ms,
        networks: Networks::parse_rule(from).ok(),
        session_seconds: 0,
    };
    let old = extent(&["a/*:pull", "a/b/*:admin"], 9, "10.0.0.0/8");
    for (grant, expiry, from, expected) in [
        ("a/b/c:pull,push", 8, "10.1.0.0/16", ""),
        ("a/b/*:pull,report", 9, "none", "a/b/*:pull,report"),
        (
            "*:pull",
            10,
            "10.0.0.0/7",
            "*:pull; a later expiry; use from 10.0.0.0/7",
        ),
        ("a/*:pull", 0, "any", "no expiry; use from any network"),
    ] {
        assert_eq!(
            extent(&[grant], expiry, from).gains_over(&old).join("; "),
            expected
        );
    }
}
