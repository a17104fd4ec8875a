//! Applies commands for the pull-through cache: upstream registries, tag revalidation, pull times
//! and rate limits.
//!
//! Invariants:
//! - No two upstreams claim the same name.
//! - A revalidation is recorded only if the tag still has the digest that was compared.

use std::io;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::running::RunningCache;
use crate::model::upstream::Upstream;
use crate::model::wire::Wire;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision};
use crate::state::machine::images::provenance::Provenance;
use crate::state::machine::refusal::{self, invalid};
use crate::state::machine::version::VERSION_WITH_PROVENANCE;

/// Bounds the upstream list, which every pull searches.
const MAX_UPSTREAMS: usize = 100;
/// The maximum number of regions whose rate limit is recorded per upstream.
const MAX_RATE_LIMITS: usize = 100;

impl Apply<'_> {
    pub fn put_upstream(&mut self, put: &pb::PutUpstream) -> Decision {
        let record = put.upstream.clone().unwrap_or_default();
        let new = Upstream::from_record(&put.name, record).map_err(invalid)?;
        let upstreams = self.upstreams()?;
        let others = || upstreams.iter().filter(|other| other.name != new.name);
        for other in others() {
            if let Some(conflict) = new.conflict_with(other) {
                return Err(refusal::upstream_conflict(conflict, &other.name).into());
            }
        }
        if others().count() >= MAX_UPSTREAMS {
            return Err(refusal::too_many(MAX_UPSTREAMS, "upstreams").into());
        }
        let before = upstreams.iter().find(|before| before.name == new.name);
        let mut record = new.settings;
        // `allowances` are the rate limits that the upstream reported, which an update retains.
        record.allowances = before.map_or(Vec::new(), |before| before.settings.allowances.clone());
        self.tx.put(keys::upstream(&new.name), &record);
        Ok(pb::outcome::Result::Done(pb::Done {
            created: before.is_none(),
        }))
    }

    /// Requires a login for the cache misses of each upstream that has credentials and no `allow`.
    pub(crate) fn require_upstream_logins(&mut self) -> io::Result<()> {
        for (key, value) in self.tx.scan(keys::UPSTREAMS)? {
            let mut record = value.decode()?;
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            let has_credentials = !record.user.is_empty()
                || record.ecr.is_some()
                || self.tx.get(keys::acr_login(&name))? == Some(true);
            if has_credentials && !record.needs_login && record.allow.is_empty() {
                record.needs_login = true;
                record.login_is_default = true;
                self.tx.put(key, &record);
            }
        }
        Ok(())
    }

    pub fn remove_upstream(&mut self, remove: &pb::RemoveUpstream) -> Decision {
        let key = keys::upstream(&remove.name);
        if !self.tx.has(&key)? {
            return Err(refusal::unknown_upstream(&remove.name).into());
        }
        self.tx.delete(key);
        for key in [
            keys::running_cache(&remove.name).to_vec(),
            keys::token_hosts(&remove.name).to_vec(),
            keys::acr_login(&remove.name).to_vec(),
        ] {
            if self.tx.has(&key)? {
                self.tx.delete(key);
            }
        }
        Ok(DONE)
    }

    pub(crate) fn set_token_hosts(&mut self, set: &pb::SetTokenHosts) -> Decision {
        let pb::SetTokenHosts { name, hosts } = set;
        if !self.tx.has(keys::upstream(name))? {
            return Err(refusal::unknown_upstream(name).into());
        }
        self.tx.put(keys::token_hosts(name), hosts);
        Ok(DONE)
    }

    pub(crate) fn set_acr_login(&mut self, set: &pb::SetAcrLogin) -> Decision {
        let pb::SetAcrLogin { name, is_enabled } = set;
        if !self.tx.has(keys::upstream(name))? {
            return Err(refusal::unknown_upstream(name).into());
        }
        self.tx.put(keys::acr_login(name), is_enabled);
        Ok(DONE)
    }

    pub(crate) fn set_running_cache(&mut self, set: &pb::SetRunningCache) -> Decision {
        let name = &set.name;
        let settings = RunningCache::from_wire(set.settings.clone());
        if !self.tx.has(keys::upstream(name))? {
            return Err(refusal::unknown_upstream(name).into());
        }
        self.tx.put(keys::running_cache(name), &settings);
        Ok(DONE)
    }

    /// Records the result of revalidating a cached tag against its upstream. `gone` means that the
    /// upstream no longer has the tag. `next` is a new upstream digest that is not served yet,
    /// because it is younger than the policy's minimum age.
    pub fn record_tag_check(&mut self, checked: &pb::CheckedTag) -> Decision {
        if let Some(mut record) = self.tag_record(&checked.repository, &checked.tag)?
            && record.digest == checked.digest
            && record.checked_at_ms < checked.at_ms
            && !(self.supports(VERSION_WITH_PROVENANCE)?
                && Provenance::of_tag(&record) == Provenance::Pushed)
        {
            record.checked_at_ms = checked.at_ms;
            record.gone = checked.gone;
            if record.next != checked.next {
                record.next.clone_from(&checked.next);
                record.next_since_ms = if checked.next.is_empty() {
                    0
                } else {
                    checked.at_ms
                };
            }
            let key = keys::tag(&checked.repository, &checked.tag);
            self.tx.put(key, &record);
        }
        Ok(DONE)
    }

    pub fn record_manifest_pull(&mut self, pulled: &pb::PulledManifest) -> Decision {
        let Ok(digest) = pulled.digest.parse() else {
            return Err(refusal::not_a("digest").into());
        };
        self.update_pull_time(&pulled.repository, &digest, pulled.at_ms)?;
        Ok(DONE)
    }

    /// Advances the last pull time of a manifest, if the repository has it.
    pub fn update_pull_time(
        &mut self,
        repository: &str,
        digest: &Digest,
        at_ms: u64,
    ) -> io::Result<()> {
        let key = keys::repository_manifest(repository, digest);
        let record = self.tx.get(&key)?;
        if let Some(mut record) = record.filter(|record| record.pulled_at_ms < at_ms) {
            record.pulled_at_ms = at_ms;
            self.tx.put(key, &record);
        }
        Ok(())
    }

    /// Records the rate limit that an upstream last reported to one region.
    pub fn record_rate_limit(&mut self, command: &pb::NoteAllowance) -> Decision {
        let key = keys::upstream(&command.upstream);
        let record = self.tx.get(&key)?;
        if let (Some(mut record), Some(new)) = (record, &command.allowance) {
            let rate_limits = &mut record.allowances;
            rate_limits.retain(|existing| existing.region != new.region);
            rate_limits.push(new.clone());
            rate_limits.sort_by(|one, other| one.region.cmp(&other.region));
            rate_limits.truncate(MAX_RATE_LIMITS);
            self.tx.put(key, &record);
        }
        Ok(DONE)
    }
}
