//! Applies policy changes, and propagates changed replication settings to existing blobs.
//!
//! A *policy* holds the settings of all repositories under a name prefix. Its replication settings
//! are `copies` (replicas per blob), `regions` (where they may be) and `ack` (how many regions must
//! store a blob before a push succeeds). When `copies` or `regions` changes, a *recount* updates
//! the affected blobs in batches, and keeps its cursor in a `CopiesWalkRecord`.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::RepositoryName;
use crate::model::policy::{ALL, Key, Prefix, Regions, Settings, resolve};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::RegionName;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::images::links::RepositoryManifest;
use crate::state::machine::placement::placements;
use crate::state::machine::refusal::{self, Refusal, invalid};
use crate::state::machine::version::{
    VERSION_WITH_DRAINS, VERSION_WITH_RULE_CONFIRMATIONS, VERSION_WITH_SAFE_DEFAULTS,
};

/// The maximum number of prefixes with a policy. Keeps the list readable for an operator.
const MAX_POLICIES: usize = 1000;

/// The maximum number of manifests that one recount entry reads, and roughly the maximum number of
/// blobs that it changes.
const RECOUNT_BATCH_SIZE: usize = 500;

/// A prefix with its effective `ack` and `regions` settings.
type AckRequirement = (String, u32, Regions);

/// Returns how many of the `data_regions` are in `regions`.
fn within(data_regions: &BTreeSet<RegionName>, regions: &Regions) -> usize {
    data_regions
        .iter()
        .filter(|region| regions.has(region))
        .count()
}

/// Returns whether the policy lists regions, and fewer than `ack` of them store blobs.
fn is_unsatisfiable(
    (_, ack, regions): &AckRequirement,
    data_regions: &BTreeSet<RegionName>,
) -> bool {
    regions.named().is_some() && within(data_regions, regions) < *ack as usize
}

impl Apply<'_> {
    pub fn set_policy(&mut self, set: &pb::SetPolicy) -> Decision {
        let prefix: Prefix = set.prefix.parse().map_err(invalid)?;
        let changes = Settings::try_from(&set.set.clone().unwrap_or_default()).map_err(invalid)?;
        if changes.is_empty() {
            return Err(refusal::empty_policy().into());
        }
        let mut settings = self.settings_of(prefix.as_str())?.unwrap_or_default();
        settings.merge(changes.clone());
        self.replace_policy(&prefix, changes.regions.as_ref(), &settings)
    }

    /// Validates and stores all settings of a prefix. Only `new_regions` is checked for existence.
    pub fn replace_policy(
        &mut self,
        prefix: &Prefix,
        new_regions: Option<&Regions>,
        settings: &Settings,
    ) -> Decision {
        self.replace_policy_with(prefix, new_regions, settings, true)
    }

    /// Like [`Self::replace_policy`]. Unless `checks_ack` is set, the caller must call
    /// [`Self::newly_unsatisfiable`] afterward.
    pub(crate) fn replace_policy_with(
        &mut self,
        prefix: &Prefix,
        new_regions: Option<&Regions>,
        settings: &Settings,
        checks_ack: bool,
    ) -> Decision {
        let before = self.settings_of(prefix.as_str())?;
        if before.is_none() && self.tx.scan(keys::POLICIES)?.len() >= MAX_POLICIES {
            return Err(refusal::too_many_policies(MAX_POLICIES).into());
        }
        let before = before.unwrap_or_default();
        if let Some(regions) = new_regions
            && let Some(unknown) = self.unknown_region(regions)?
        {
            return Err(refusal::unknown_policy_region(unknown).into());
        }
        if checks_ack {
            return self.change_policy(prefix, &before, settings);
        }
        self.put_policy(prefix, &before, settings)?;
        Ok(DONE)
    }

    pub fn unset_policy(&mut self, unset: &pb::UnsetPolicy) -> Decision {
        let prefix: Prefix = unset.prefix.parse().map_err(invalid)?;
        let keys: Result<Vec<Key>, _> = unset.keys.iter().map(|key| key.parse()).collect();
        let keys = keys.map_err(invalid)?;
        let before = self.settings_of(prefix.as_str())?.unwrap_or_default();
        let mut settings = before.clone();
        for key in keys {
            settings.unset(key);
        }
        self.change_policy(&prefix, &before, &settings)
    }

    /// Returns the default of `copies` if changing it to `all` would start transfers, because it
    /// applies and the cluster has more data regions. Returns `None` once the upgrade is finalized.
    pub(crate) fn copies_kept_at_finalize(&self) -> io::Result<Option<u32>> {
        if self.supports(VERSION_WITH_SAFE_DEFAULTS)? {
            return Ok(None);
        }
        let copies = self.policy(&Prefix::All)?.copies;
        // A drained or awaited region can return. The placeholder of a remote one has no boot.
        let mut nodes = self.awaited_nodes()?;
        nodes.retain(|placeholder| placeholder.boot > 0);
        nodes.extend(self.nodes()?);
        nodes.retain(|node| node.keeps_blobs() && !node.is_remote() && node.removing == 0);
        let data_regions = BTreeSet::from_iter(nodes.iter().map(|node| &node.region));
        let is_kept = copies.from.is_none() && data_regions.len() > copies.value as usize;
        Ok(is_kept.then_some(copies.value))
    }

    /// Turns the default of `copies` into a policy of `*`, if changing it would start transfers.
    pub(crate) fn keep_default_copies(&mut self) -> io::Result<()> {
        if let Some(copies) = self.copies_kept_at_finalize()? {
            let mut record = self.tx.get(keys::policy(ALL))?.unwrap_or_default();
            record.copies = Some(copies);
            self.tx.put(keys::policy(ALL), &record);
        }
        Ok(())
    }

    fn unknown_region(&self, regions: &Regions) -> io::Result<Option<RegionName>> {
        let nodes = self.nodes()?;
        let known: BTreeSet<&RegionName> = nodes.iter().map(|node| &node.region).collect();
        let named = regions.named().into_iter().flatten();
        let mut unknown = named.filter(|name| !known.contains(name));
        Ok(unknown.next().cloned())
    }

    /// Stores the settings, unless they newly leave a prefix with fewer data regions than `ack`.
    fn change_policy(
        &mut self,
        prefix: &Prefix,
        before: &Settings,
        settings: &Settings,
    ) -> Decision {
        let previous = self.requirements_under(prefix, before)?;
        if let Some((_, refusal)) =
            self.newly_unsatisfiable(&previous, self.requirements_under(prefix, settings)?)?
        {
            return Err(refusal.into());
        }
        self.put_policy(prefix, before, settings)?;
        Ok(DONE)
    }

    /// Returns the first prefix in `current` that has fewer data regions than `ack`, unless it is in
    /// `previous` too.
    pub(crate) fn newly_unsatisfiable(
        &self,
        previous: &[AckRequirement],
        current: Vec<AckRequirement>,
    ) -> io::Result<Option<(String, Refusal)>> {
        let data_regions =
            placements::data_regions(&self.nodes()?, None, self.supports(VERSION_WITH_DRAINS)?);
        for requirement in current {
            let (prefix, ack, regions) = &requirement;
            let within = within(&data_regions, regions);
            if is_unsatisfiable(&requirement, &data_regions) && !previous.contains(&requirement) {
                let refusal = refusal::unsatisfiable_ack(prefix, ack, regions, within);
                return Ok(Some((prefix.clone(), refusal)));
            }
        }
        Ok(None)
    }

    /// Returns the requirements of every prefix that has a policy.
    pub(crate) fn all_requirements(&self) -> io::Result<Vec<AckRequirement>> {
        self.requirements_under(&Prefix::All, &self.settings_of(ALL)?.unwrap_or_default())
    }

    /// Returns the first prefix whose policy `data_regions` cannot satisfy.
    pub fn first_unsatisfiable_policy(
        &self,
        data_regions: &BTreeSet<RegionName>,
    ) -> io::Result<Option<AckRequirement>> {
        let mut unsatisfiable = self
            .all_requirements()?
            .into_iter()
            .filter(|requirement| is_unsatisfiable(requirement, data_regions));
        Ok(unsatisfiable.next())
    }

    /// Returns the requirements of `prefix` and of every policy below it, assuming that `prefix`
    /// has `settings`.
    fn requirements_under(
        &self,
        prefix: &Prefix,
        settings: &Settings,
    ) -> io::Result<Vec<AckRequirement>> {
        let mut prefixes = vec![prefix.to_string()];
        for (key, _) in self.tx.scan(keys::POLICIES)? {
            let other = String::from_utf8_lossy(&key[1..]).into_owned();
            let is_under = match prefix {
                Prefix::All => true,
                Prefix::Under(name) => other
                    .strip_prefix(name.as_str())
                    .is_some_and(|rest| rest.starts_with('/')),
            };
            if is_under && other != prefixes[0] {
                prefixes.push(other);
            }
        }
        let mut requirements = Vec::new();
        for other in prefixes {
            if let Ok(parsed) = other.parse() {
                let policy = resolve(&parsed, self.defaults()?, |ancestor| {
                    if ancestor == prefix.as_str() {
                        Ok::<_, io::Error>(Some(settings.clone()))
                    } else {
                        self.settings_of(ancestor)
                    }
                })?;
                requirements.push((other, policy.ack.value, policy.regions.value));
            }
        }
        Ok(requirements)
    }

    /// Stores the settings, and starts a recount if the prefix's replication settings changed.
    fn put_policy(
        &mut self,
        prefix: &Prefix,
        before: &Settings,
        settings: &Settings,
    ) -> io::Result<()> {
        if let Prefix::Under(name) = prefix
            && (&before.copies, &before.regions) != (&settings.copies, &settings.regions)
        {
            let start = pb::CopiesWalkRecord::default();
            self.tx.put(keys::copies_walk(name.as_str()), &start);
        }
        if before.keep != settings.keep && self.supports(VERSION_WITH_RULE_CONFIRMATIONS)? {
            let marker = keys::unconfirmed_rule(prefix.as_str());
            match settings.keep {
                Some(_) => self.tx.mark(marker),
                None => self.tx.delete(marker),
            }
        }
        let key = keys::policy(prefix.as_str());
        if settings.is_empty() && !self.tx.has(keys::anonymous_networks(prefix.as_str()))? {
            self.tx.delete(key);
        } else {
            self.tx.put(key, &pb::PolicyRecord::from(settings));
        }
        Ok(())
    }

    /// Runs one step of the recount under a prefix whose `copies` or `regions` changed. Each step
    /// is bounded, so that it cannot stall the log.
    pub fn count_copies(&mut self, count: &pb::CountCopies) -> Decision {
        let cursor_key = keys::copies_walk(&count.prefix);
        let Some(record) = self.tx.get(&cursor_key)? else {
            return Ok(DONE);
        };
        let mut after = record.after.to_vec();
        let (mut manifests, mut changed) = (0, 0);
        for prefix in keys::manifests_under(&count.prefix) {
            loop {
                let page = self
                    .tx
                    .page(&prefix, &after, RECOUNT_BATCH_SIZE - manifests)?;
                if page.is_empty() {
                    break;
                }
                for (key, _) in page {
                    if let Some((repository, digest)) = keys::take_repository_manifest(&key)
                        && let name = keys::repository_of_bin(repository).unwrap_or(repository)
                        && let Ok(name) = name.parse::<RepositoryName>()
                    {
                        let demand = self.policy(&(&name).into())?.demand();
                        let digest = &digest;
                        changed += self
                            .change_demand(&RepositoryManifest { repository, digest }, &demand)?;
                    }
                    manifests += 1;
                    after = key.into();
                    if manifests >= RECOUNT_BATCH_SIZE || changed >= RECOUNT_BATCH_SIZE {
                        let after = after.into();
                        self.tx.put(cursor_key, &pb::CopiesWalkRecord { after });
                        return Ok(DONE);
                    }
                }
            }
        }
        self.tx.delete(cursor_key);
        Ok(DONE)
    }
}
