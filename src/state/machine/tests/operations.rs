//! User operations on a test replica, planned and proposed as the admin API does.
//!
//! `Replica` is the test fixture: one node's in-memory copy of the replicated state.

use pb::command::Body;

use crate::model::oci::Tag;
use crate::state::machine::deletion::deletion_plan::Scope;
use crate::state::machine::tests::replica::*;
use crate::state::machine::version::VERSION_WITH_BATCHED_DELETIONS;
use crate::state::query::RestoreScope;

pub fn tag(text: &str) -> Tag {
    text.parse().unwrap()
}

/// Turns a push into a cache fill: a manifest that was fetched from an upstream registry.
pub fn fetched(push: pb::PutManifest) -> Body {
    put(pb::PutManifest {
        fetched: true,
        pushed_at_ms: 1000,
        ..push
    })
}

/// Returns the command that releases before cluster version 13 logged for one step of a deletion.
fn single_deletion(repository: &str, step: &pb::DeleteStep) -> Body {
    let precondition = Some(pb::Precondition {
        if_match: vec![step.digest.clone()],
        if_none_match: Vec::new(),
    });
    if step.tag.is_empty() {
        Body::DeleteManifest(pb::DeleteManifest {
            repository: repository.to_owned(),
            digest: step.digest.clone(),
            precondition,
            actor: "ann".to_owned(),
            at_ms: 8000,
        })
    } else {
        Body::DeleteTag(pb::DeleteTag {
            repository: repository.to_owned(),
            tag: step.tag.clone(),
            precondition,
            actor: "ann".to_owned(),
            at_ms: 8000,
        })
    }
}

impl Replica {
    /// Applies `body` as node 1 and asserts that it succeeds.
    #[track_caller]
    pub(crate) fn propose_ok(&mut self, body: Body) {
        let outcome = self.propose(1, body);
        assert!(is_done(&outcome), "{outcome:?}");
    }

    /// Applies `body` as node 1 and asserts that it is refused with the `expected` reason.
    #[track_caller]
    pub fn assert_refused(&mut self, body: Body, expected: pb::Reason) {
        let outcome = self.propose(1, body);
        assert_eq!(reason(&outcome), expected, "{outcome:?}");
    }

    /// Adds or replaces the upstream `up{prefix}`. With an empty prefix, it also accepts pushes
    /// (`open`). `pins` are the cached images that must never be deleted.
    pub(crate) fn set_upstream(&mut self, prefix: &str, pins: &[&str]) {
        self.propose_ok(Body::PutUpstream(Self::put_upstream(prefix, pins)));
    }

    pub(crate) fn put_upstream(prefix: &str, pins: &[&str]) -> pb::PutUpstream {
        let pin = |image: &&str| pb::Pin {
            image: (*image).into(),
            platforms: Vec::new(),
        };
        let host = format!("up{prefix}");
        let upstream = pb::UpstreamRecord {
            prefix: prefix.into(),
            address: format!("https://{host}"),
            host: host.clone(),
            open: prefix.is_empty(),
            pins: pins.iter().map(pin).collect(),
            ..Default::default()
        };
        pb::PutUpstream {
            name: host,
            upstream: Some(upstream),
        }
    }

    /// Plans and applies a deletion. Fails with the label of the protection that blocks it.
    pub fn delete(&mut self, repository: &str, scope: Scope) -> Result<(), &'static str> {
        let plan = self.view().plan_delete(&name(repository), &scope).unwrap();
        let plan = plan.map_err(|protection| protection.label())?;
        let commands = if self
            .view()
            .supports(VERSION_WITH_BATCHED_DELETIONS)
            .unwrap()
        {
            plan.commands("ann", 8000)
        } else {
            Vec::from_iter(
                plan.steps
                    .iter()
                    .map(|step| single_deletion(repository, step)),
            )
        };
        for body in commands {
            self.propose_ok(body);
        }
        Ok(())
    }

    /// Plans and applies a restore from the recycle bin.
    pub fn undelete(&mut self, repository: &str, scope: RestoreScope) {
        let plan = self.view().plan_restore(&name(repository), &scope).unwrap();
        let template = pb::Restore {
            repository: repository.into(),
            how: "restore".into(),
            at_ms: 9000,
            ..Default::default()
        };
        for body in plan.expect("restorable").commands(&template) {
            self.propose_ok(body);
        }
    }

    pub fn tags(&self, repository: &str) -> Vec<String> {
        self.view()
            .tags(&name(repository), None, usize::MAX)
            .unwrap()
    }

    /// Returns the numbers of the repository's manifests.
    pub fn manifests(&self, repository: &str) -> Vec<u8> {
        (100..110)
            .filter(|m| {
                self.view()
                    .has_manifest(&name(repository), &digest(*m))
                    .unwrap()
            })
            .collect()
    }
}
