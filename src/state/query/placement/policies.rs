//! Reads policies and the replication requirements that follow from them.
//!
//! A *policy* holds the settings of all repositories under a name prefix, and inherits the others
//! from shorter prefixes. `copies` is the number of replicas per blob, `regions` is where they may
//! be, and `ack` is how many regions must store a blob before a push succeeds.

use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{RepositoryName, Tag};
use crate::model::policy;
use crate::model::policy::{
    CopyRules, Defaults, Effective, Key, KeylessSigner, Prefix, Regions, Settings, Trust, Unsigned,
};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::deletion::guard::{Cause, Deletion, Guarded};
use crate::state::machine::placement::placements;
use crate::state::machine::reads::settings;
use crate::state::machine::version::VERSION_WITH_DRAINS;
use crate::state::query::view::View;

/// What the policy of one prefix requires before a push is acknowledged.
#[derive(Clone, Debug)]
pub(crate) struct AckPolicy {
    pub prefix: Prefix,
    pub ack: usize,
    /// The number of regions without which a push fails in the current cluster.
    pub required: usize,
    pub regions: Regions,
    /// Whether the prefix sets `regions` itself.
    pub sets_regions: bool,
}

impl View {
    pub(crate) fn frozen_prefixes(&self) -> io::Result<Vec<String>> {
        self.scan(keys::frozen(""))
            .map(|pair| Ok(String::from_utf8_lossy(&pair?.0[1..]).into_owned()))
            .collect()
    }

    /// Returns the longest frozen prefix of a repository or prefix.
    pub(crate) fn frozen_by<'n>(&self, name: &'n str) -> io::Result<Option<&'n str>> {
        self.dry_run(|apply| apply.frozen_by(name))
    }

    /// Returns the message for clients if the repository is frozen.
    pub(crate) fn freeze_of(&self, repository: &RepositoryName) -> io::Result<Option<String>> {
        Ok(self
            .dry_run(|apply| apply.freeze_refusal(repository.as_str()))?
            .map(|refusal| refusal.to_string()))
    }

    pub(crate) fn signers(&self) -> io::Result<Vec<KeylessSigner>> {
        self.dry_run(|apply| apply.signers())
    }

    /// Returns the keys and signers whose signatures count under `prefix`.
    pub(crate) fn trust(&self, prefix: &Prefix) -> io::Result<Trust> {
        Ok(Trust::resolve(
            prefix,
            &self.policy(prefix)?,
            &self.signers()?,
        ))
    }

    /// Returns the first result of `field` for the repository's policies, from the longest prefix on.
    /// Every pull does this, and resolving all keys would cost several times as much.
    fn policy_field<T>(
        &self,
        repository: &RepositoryName,
        field: fn(pb::PolicyRecord) -> Option<T>,
    ) -> io::Result<Option<T>> {
        for prefix in policy::ancestors(repository.as_str()) {
            if let Some(value) = self.get(keys::policy(prefix))?.and_then(field) {
                return Ok(Some(value));
            }
        }
        Ok(None)
    }

    /// Returns whether the policy requires every tag read to be confirmed by the leader.
    pub(crate) fn reads_are_linearizable(&self, repository: &RepositoryName) -> io::Result<bool> {
        Ok(self
            .policy_field(repository, |it| it.linearizable)?
            .unwrap_or(false))
    }

    /// Returns whether a policy can object to a pull.
    pub(crate) fn checks_pulls(&self, repository: &RepositoryName) -> io::Result<bool> {
        if self
            .policy_field(repository, |it| it.findings.or(it.unsigned))?
            .is_none()
        {
            return Ok(false);
        }
        let prefix = Prefix::from(repository);
        let policy = self.policy(&prefix)?;
        Ok(policy.findings.value.from.is_some()
            || policy.unsigned.value == Unsigned::Refuse && self.has_safe_defaults()?
            || policy.unsigned.value != Unsigned::Allow && !self.trust(&prefix)?.is_empty())
    }

    /// Returns the policy of `*`, and of each prefix that sets `ack`, `regions` or `on-unmet`.
    pub(crate) fn ack_policies(&self) -> io::Result<Vec<AckPolicy>> {
        let mut prefixes = vec![Prefix::All];
        for (name, set) in self.policies()? {
            let is_relevant =
                set.ack.is_some() || set.regions.is_some() || set.accept_unmet.is_some();
            let prefix = name.parse().map_err(invalid)?;
            if is_relevant && prefix != Prefix::All {
                prefixes.push(prefix);
            }
        }
        let describe = |prefix: Prefix| {
            let policy = self.policy(&prefix)?;
            Ok(AckPolicy {
                ack: policy.ack.value as usize,
                required: if policy.accept_unmet.value {
                    1
                } else {
                    self.needed_under(&prefix)?
                },
                sets_regions: policy.regions.from.as_deref() == Some(prefix.as_str()),
                regions: policy.regions.value,
                prefix,
            })
        };
        prefixes.into_iter().map(describe).collect()
    }

    /// Returns each prefix that has a policy and its own settings, in byte order.
    pub fn policies(&self) -> io::Result<Vec<(String, Settings)>> {
        let stored = self.records(keys::POLICIES)?.into_iter();
        stored
            .map(|(prefix, record)| Ok((prefix, settings(record)?)))
            .collect()
    }

    /// Returns the settings of exactly this prefix, without inherited values.
    pub fn policy_set(&self, prefix: &Prefix) -> io::Result<Settings> {
        Ok(self.settings_of(prefix.as_str())?.unwrap_or_default())
    }

    fn settings_of(&self, prefix: &str) -> io::Result<Option<Settings>> {
        let stored = self.get(keys::policy(prefix))?;
        stored.map(settings).transpose()
    }

    /// Returns the defaults that apply where no prefix sets a value.
    pub fn policy_defaults(&self) -> io::Result<Defaults> {
        Ok(Defaults::from(&self.cluster_record()?))
    }

    /// Returns the effective policy of a prefix, including inherited values.
    pub fn policy(&self, prefix: &Prefix) -> io::Result<Effective> {
        policy::resolve(prefix, self.policy_defaults()?, |ancestor| {
            self.settings_of(ancestor)
        })
    }

    /// Returns the effective policy of `prefix` if the prefix `changed` had `proposed` settings.
    pub(crate) fn policy_with(
        &self,
        prefix: &Prefix,
        (changed, proposed): (&Prefix, &Settings),
    ) -> io::Result<Effective> {
        policy::resolve(prefix, self.policy_defaults()?, |ancestor| {
            if ancestor == changed.as_str() {
                Ok(Some(proposed.clone()))
            } else {
                self.settings_of(ancestor)
            }
        })
    }

    /// Returns the refusal that a change of `keys` by an administrator of `prefix` would meet.
    pub(crate) fn check_delegation(
        &self,
        prefix: &Prefix,
        keys: &[Key],
    ) -> io::Result<Option<pb::Refused>> {
        let refusal = self.dry_run(|apply| apply.delegation_refusal(prefix, keys))?;
        Ok(refusal.map(|refusal| refusal.shown()))
    }

    /// Checks whether retention may delete a tag. A `proposal` can change which tags are immutable.
    pub(crate) fn check_expiry(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        proposal: Option<(&Prefix, &Settings)>,
    ) -> Guarded<()> {
        self.dry_run(|apply| {
            if let Some((prefix, proposed)) = proposal {
                let record = pb::PolicyRecord::from(proposed);
                apply.tx.put(keys::policy(prefix.as_str()), &record);
            }
            let protection = apply.protection(repository, Deletion::Tag(tag), Cause::Policy)?;
            Ok(protection.map_or(Ok(()), Err))
        })
    }

    /// Returns how many of the repository's allowed regions must hold a blob before a push is
    /// acknowledged.
    pub fn ack_needed(&self, repository: &RepositoryName) -> io::Result<usize> {
        self.needed_under(&repository.into())
    }

    /// Like [`Self::ack_needed`], for repositories under `prefix` without a more specific policy.
    pub(crate) fn needed_under(&self, prefix: &Prefix) -> io::Result<usize> {
        Ok(self.ack_target(prefix)?.needed)
    }

    /// Returns the regions in which the repository's blobs may be stored.
    pub fn regions(&self, repository: &RepositoryName) -> io::Result<Regions> {
        Ok(self.policy(&repository.into())?.regions.value)
    }

    /// Returns the rules that decide where a blob may be stored and how many replicas it needs.
    pub fn copy_rules(&self) -> io::Result<CopyRules> {
        let policy = self.policy(&Prefix::All)?;
        Ok(placements::rules(
            &policy,
            &self.nodes()?,
            None,
            self.supports(VERSION_WITH_DRAINS)?,
            self.shared_stores()?,
        ))
    }

    /// Returns the `copies` value that finalizing the upgrade would set on `*`, if any.
    pub(crate) fn copies_kept_at_finalize(&self) -> io::Result<Option<u32>> {
        self.dry_run(|apply| apply.copies_kept_at_finalize())
    }

    /// Returns a prefix whose blobs still need a recount after its `copies` or `regions` changed.
    pub fn copies_walk(&self) -> io::Result<Option<String>> {
        Ok(self.names(keys::COPIES_WALKS, None, 1)?.pop())
    }
}
