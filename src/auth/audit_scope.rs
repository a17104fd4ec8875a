//! Selects and redacts the audit entries that the `delegate` policy shows to a prefix administrator.
//!
//! Accounts, webhooks and regions can have the same name as a repository, so the action decides
//! what a target is. An action that is not listed here is never shown.

use std::collections::{HashMap, HashSet};
use std::io;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::audit::{CANCELED_NOTE, Event, Outcome, PUSH};
use crate::model::access::{Pattern, PatternInvalid};
use crate::model::oci::RepositoryName;
use crate::model::policy::{Settings, ancestors};
use crate::model::proto::peer::v1 as pb;
use crate::state::View;

/// Actions whose target is a policy prefix.
const PREFIX_ACTIONS: [&str; 2] = ["policy-set", "policy-unset"];

/// Actions whose target is a repository or an image, and whose details concern only that target.
const REPOSITORY_ACTIONS: [&str; 18] = [
    PUSH,
    // The registry API records a denied request under its scope.
    "pull",
    "pull,push",
    "delete",
    "pull-exempt",
    "delete-blob",
    "delete-manifest",
    "delete-repository",
    "delete-tag",
    "bin-empty",
    "image-restore",
    "image-rollback",
    "image-pin",
    "hold",
    "retention-run",
    "expire-tag",
    "expire-untagged",
    "evict-image",
];

/// Actions whose target is an image, and whose details can name another repository.
const CROSS_REPOSITORY_ACTIONS: [&str; 1] = ["image-copy"];

/// Replaces the name of an account from outside the scope whose request failed or was denied.
const OTHER_ACCOUNT: &str = "(other account)";

/// The part of the audit log that one prefix administrator may read.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct AuditScope {
    #[serde(
        serialize_with = "format_patterns",
        deserialize_with = "parse_patterns"
    )]
    administers: Vec<Pattern>,
    /// For each prefix that sets `delegate`, whether the value includes `audit`.
    delegations: HashMap<String, bool>,
}

fn format_patterns<S: Serializer>(patterns: &[Pattern], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(patterns.iter().map(Pattern::to_string))
}

fn parse_patterns<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Pattern>, D::Error> {
    let texts = Vec::<String>::deserialize(deserializer)?.into_iter();
    texts
        .map(|text| text.parse().map_err(serde::de::Error::custom))
        .collect()
}

impl AuditScope {
    pub fn new(administers: Vec<Pattern>, policies: Vec<(String, Settings)>) -> AuditScope {
        let delegations = policies
            .into_iter()
            .filter_map(|(prefix, settings)| Some((prefix, settings.delegate?.has_audit())));
        AuditScope {
            administers,
            delegations: delegations.collect(),
        }
    }

    /// Returns the message that carries this scope and its `members` to a peer.
    pub(super) fn to_message(&self, members: &HashSet<String>) -> pb::AuditScope {
        pb::AuditScope {
            administers: self.administers.iter().map(Pattern::to_string).collect(),
            delegations: self.delegations.clone().into_iter().collect(),
            members: members.iter().cloned().collect(),
        }
    }

    /// Returns the scope and its members.
    pub(super) fn from_message(
        message: pb::AuditScope,
    ) -> Result<(AuditScope, HashSet<String>), PatternInvalid> {
        let administers = message.administers.iter().map(|text| text.parse());
        let scope = AuditScope {
            administers: administers.collect::<Result<_, PatternInvalid>>()?,
            delegations: message.delegations.into_iter().collect(),
        };
        Ok((scope, message.members.into_iter().collect()))
    }

    fn is_admin_of(&self, pattern: &Pattern) -> bool {
        self.administers.iter().any(|own| own.covers(pattern))
    }

    fn is_delegated(&self, name: &str) -> bool {
        let nearest = ancestors(name).find_map(|prefix| self.delegations.get(prefix));
        nearest == Some(&true)
    }

    /// Returns whether the audit log is delegated for none of the administered repositories.
    pub fn is_empty(&self) -> bool {
        let is_inherited = self.administers.iter().any(|own| match own {
            Pattern::All => true,
            Pattern::Under(name) | Pattern::Only(name) => self.is_delegated(name.as_str()),
        });
        let is_set_below = self.delegations.iter().any(|(prefix, has_audit)| {
            let name = prefix.parse::<RepositoryName>();
            *has_audit && name.is_ok_and(|name| self.is_admin_of(&Pattern::Only(name)))
        });
        !is_inherited && !is_set_below
    }

    /// Returns the names of the accounts that have a grant within the administered repositories.
    pub fn members(&self, view: &View, now_ms: u64) -> io::Result<HashSet<String>> {
        let mut members = HashSet::new();
        for account in view.accounts()? {
            let grants = view.granted(&account)?.effective(now_ms);
            if grants.iter().any(|grant| self.is_admin_of(&grant.pattern)) {
                members.insert(account.name.to_string());
            }
        }
        Ok(members)
    }

    /// Returns `event` as the prefix administrator sees it, or `None` if it is out of scope.
    pub fn select(&self, mut event: Event, members: &HashSet<String>) -> Option<Event> {
        let action = event.action.as_str();
        let is_cross_repository = CROSS_REPOSITORY_ACTIONS.contains(&action);
        let name = event.target.split([':', '@']).next()?;
        let subject = if PREFIX_ACTIONS.contains(&action) {
            Pattern::Under(name.parse().ok()?)
        } else if REPOSITORY_ACTIONS.contains(&action) || is_cross_repository {
            Pattern::Only(name.parse().ok()?)
        } else {
            return None;
        };
        if !self.is_admin_of(&subject) || !self.is_delegated(name) {
            return None;
        }
        let is_done = event.outcome == Outcome::Done;
        let is_member = members.contains(&event.who);
        if !is_done || is_cross_repository {
            event.detail = redacted_detail(&event, is_member);
        }
        if !is_member {
            event.from = None;
            if !is_done {
                // The destination of a copy takes its default tag from the source.
                event.target = name.to_owned();
                if event.who != "anonymous" {
                    OTHER_ACCOUNT.clone_into(&mut event.who);
                }
            }
        }
        Some(event)
    }
}

/// Returns the parts of the details that are safe to show. The reason for a failure is not, because
/// it can contain a node's address or the quota usage of a parent prefix.
fn redacted_detail(event: &Event, is_member: bool) -> String {
    let mut parts = Vec::new();
    if is_member && event.action == PUSH || event.outcome == Outcome::Done {
        let words = event.detail.split(' ');
        parts.extend(
            words.take_while(|word| word.starts_with("digest=") || word.starts_with("tags=")),
        );
    }
    if event.detail.ends_with(CANCELED_NOTE) {
        parts.push(CANCELED_NOTE);
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scope(administers: &str, delegations: &[(&str, &str)]) -> AuditScope {
        let policies = delegations.iter().map(|(prefix, tasks)| {
            let settings = Settings {
                delegate: Some(tasks.parse().unwrap()),
                ..Default::default()
            };
            ((*prefix).to_owned(), settings)
        });
        AuditScope::new(vec![administers.parse().unwrap()], policies.collect())
    }

    #[test]
    fn is_empty_unless_an_administered_repository_is_delegated() {
        for (administers, delegations, is_empty) in [
            ("a/*", vec![], true),
            ("a/*", vec![("a", "retention"), ("ab", "audit")], true),
            ("a/*", vec![("*", "audit"), ("a", "none")], true),
            ("a/b", vec![("a/b/c", "audit")], true),
            ("a/b", vec![("*", "audit")], false),
            ("a/*", vec![("a", "none"), ("a/b", "audit")], false),
        ] {
            let scope = scope(administers, &delegations);
            assert_eq!(scope.is_empty(), is_empty, "{administers} {delegations:?}");
        }
    }

    #[test]
    fn selects_only_entries_about_delegated_repositories() {
        let delegations = [("*", "audit"), ("a/prod", "retention")];
        for (administers, action, target, is_shown) in [
            ("a/*", PUSH, "a/app:v1", true),
            ("a/*", "delete-manifest", "a@sha256:0", true),
            ("a/*", "policy-set", "a", true),
            ("a/*", "policy-set", "*", false),
            ("a/*", "policy-set", "", false),
            ("a/*", PUSH, "ab:v1", false),
            ("a/*", PUSH, "b/a:v1", false),
            ("a/*", PUSH, "a/prod/app:v1", false),
            ("a/*", "user-add", "a", false),
            ("a/*", "webhook-set", "a", false),
            ("a/app", PUSH, "a/app:v1", true),
            ("a/app", PUSH, "a/app/x:v1", false),
            ("a/app", "policy-set", "a/app", false),
        ] {
            let event = Event::new("ann", action, target, Outcome::Done);
            let shown = scope(administers, &delegations).select(event, &HashSet::new());
            assert_eq!(shown.is_some(), is_shown, "{administers} {action} {target}");
        }
    }

    #[test]
    fn redacts_data_of_other_prefixes() {
        let scope = scope("a/*", &[("a", "audit")]);
        let members = HashSet::from(["ann".to_owned()]);
        let show = |who: &str, action: &str, outcome: Outcome, detail: &str| {
            let event = Event::new(who, action, "a/app:v1", outcome).with_detail(detail);
            let event = event.from(Some([192, 0, 2, 1].into()));
            let shown = scope.select(event, &members).unwrap();
            let address = shown.from.unwrap_or_default();
            format!("{}|{address}|{}", shown.who, shown.detail)
        };
        let pushed = "digest=d tags=v1";
        assert_eq!(
            show("b-robot", PUSH, Outcome::Done, pushed),
            "b-robot||digest=d tags=v1"
        );
        assert_eq!(
            show(
                "ann",
                PUSH,
                Outcome::Failed,
                "digest=d tags=v1 (* has 9 GB)"
            ),
            "ann|192.0.2.1|digest=d tags=v1"
        );
        assert_eq!(
            show("b-robot", "pull", Outcome::Denied, "b-robot may not pull"),
            "(other account)||"
        );
        assert_eq!(
            show("b-robot", PUSH, Outcome::Failed, pushed),
            "(other account)||"
        );
        assert_eq!(
            show("ann", "image-copy", Outcome::Done, "digest=d source=b:v1"),
            "ann|192.0.2.1|digest=d"
        );
        for (who, outcome, target) in [
            ("b-robot", Outcome::Denied, "a/app"),
            ("b-robot", Outcome::Done, "a/app:v1"),
            ("ann", Outcome::Denied, "a/app:v1"),
        ] {
            let event = Event::new(who, "image-copy", "a/app:v1", outcome);
            assert_eq!(scope.select(event, &members).unwrap().target, target);
        }
        assert_eq!(
            show("ann", "delete-tag", Outcome::Failed, CANCELED_NOTE),
            format!("ann|192.0.2.1|{CANCELED_NOTE}")
        );
    }
}
