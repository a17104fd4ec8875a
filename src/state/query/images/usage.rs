//! Reads storage usage per prefix, and checks uploads against quotas.
//!
//! A *prefix* is a leading part of repository names, and a policy can set a quota for it. A blob
//! counts once toward a prefix if any repository under it *links* (has been given) the blob.

use std::collections::BTreeMap;
use std::io;

use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::{Key, Prefix, ancestors, is_under, quota_exceeded_message};
use crate::model::proto::state::v1 as pb;
use crate::state::keys::{self, Proto, Row};
use crate::state::query::view::View;

/// The quota utilization at which a warning is issued.
const QUOTA_WARNING_PERCENT: u64 = 85;
const MAX_GROWTH_POINTS: usize = 200;
const LINK_PAGE_SIZE: usize = 100;

impl View {
    pub fn usage(&self, prefix: &str) -> io::Result<pb::UsageRecord> {
        Ok(self.get(keys::usage(prefix))?.unwrap_or_default())
    }

    /// Returns whether existing data is still being counted, in which case usage is too low.
    pub(crate) fn is_backfilling_usage(&self) -> io::Result<bool> {
        self.has(keys::USAGE_WALK)
    }

    /// Returns a page of usage by prefix or repository, in byte order. `*` is the whole registry.
    pub(crate) fn usages(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> io::Result<Vec<(String, pb::UsageRecord)>> {
        let after = after.map(keys::usage);
        let page = self.page(keys::USAGE, after.as_deref(), limit)?;
        let usage = |(key, value): &Row<Proto<pb::UsageRecord>>| {
            let name = String::from_utf8_lossy(&key[1..]).into_owned();
            Ok((name, value.decode()?))
        };
        page.iter().map(usage).collect()
    }

    /// Returns the prefixes that are close to a quota, with their utilization in percent.
    pub fn nearly_full(&self) -> io::Result<Vec<(String, u64)>> {
        let mut found = Vec::new();
        for (prefix, _) in self.policies()? {
            found.extend(
                self.warning_percent(&prefix)?
                    .map(|percent| (prefix, percent)),
            );
        }
        Ok(found)
    }

    /// Returns the warning for pushes to a repository that is close to a quota.
    pub(crate) fn quota_warning(&self, repository: &RepositoryName) -> io::Result<Option<String>> {
        for prefix in ancestors(repository.as_str()) {
            if let Some(percent) = self.warning_percent(prefix)? {
                return Ok(Some(format!("{prefix} uses {percent} % of its quota")));
            }
        }
        Ok(None)
    }

    /// Returns the higher of the byte and tag quota utilizations, if it warrants a warning.
    fn warning_percent(&self, prefix: &str) -> io::Result<Option<u64>> {
        let policy = self.get(keys::policy(prefix))?;
        let Some(policy) = policy else {
            return Ok(None);
        };
        let usage = self.usage(prefix)?;
        let percent = |used: u64, max: Option<u64>| {
            let max = max.filter(|max| *max > 0)?;
            Some(u64::try_from(u128::from(used) * 100 / u128::from(max)).unwrap_or(u64::MAX))
        };
        let bytes_percent = percent(usage.bytes, policy.quota_bytes);
        let max = bytes_percent.max(percent(usage.tags, policy.quota_tags));
        Ok(max.filter(|percent| *percent >= QUOTA_WARNING_PERCENT))
    }

    /// Returns the storage growth under a prefix as at most 200 points of (time in milliseconds,
    /// total bytes). Each blob that still exists counts from its first push.
    pub fn growth(&self, prefix: &Prefix) -> io::Result<Vec<(u64, u64)>> {
        let mut first_pushes: BTreeMap<String, (u64, u64)> = BTreeMap::new();
        for repository in self.repositories_under(prefix)? {
            for (digest, repo_manifest) in self.held_manifests(&repository)? {
                let manifest = self.manifest_record(&digest)?.unwrap_or_default();
                for blob in manifest.blobs {
                    let earliest = first_pushes
                        .entry(blob.digest)
                        .or_insert((repo_manifest.pushed_at_ms, blob.size));
                    earliest.0 = earliest.0.min(repo_manifest.pushed_at_ms);
                }
            }
        }
        let mut pushed: Vec<(u64, u64)> = first_pushes.into_values().collect();
        pushed.sort_unstable();
        let blobs_per_point = pushed.len().div_ceil(MAX_GROWTH_POINTS).max(1);
        let mut bytes = 0;
        let mut points = Vec::new();
        for chunk in pushed.chunks(blobs_per_point) {
            bytes += chunk.iter().map(|(_, size)| size).sum::<u64>();
            points.extend(chunk.last().map(|(at_ms, _)| (*at_ms, bytes)));
        }
        Ok(points)
    }

    /// Returns the quota error if `bytes` of new content do not fit.
    pub(crate) fn quota_error(
        &self,
        repository: &RepositoryName,
        bytes: u64,
    ) -> io::Result<Option<String>> {
        self.exceeded_quota(repository, bytes, |_, _| Ok(true))
    }

    /// Returns the quota error for an upload that is known to be new and does not fit. Without a
    /// digest, only an upload that is larger than the prefix's whole usage is known to be new.
    pub(crate) fn upload_quota_error(
        &self,
        repository: &RepositoryName,
        digest: Option<&Digest>,
        bytes: u64,
    ) -> io::Result<Option<String>> {
        let error = self.exceeded_quota(repository, bytes, |prefix, used| match digest {
            Some(digest) => Ok(!self.is_counted(prefix, digest)?),
            None => Ok(bytes > used),
        })?;
        error
            .map(|message| Ok(message + &self.untagged_hint(repository)?))
            .transpose()
    }

    /// Returns the prefixes of a repository that limit its bytes, with their quotas.
    pub(crate) fn byte_quotas<'a>(
        &self,
        repository: &'a RepositoryName,
    ) -> io::Result<Vec<(&'a str, u64)>> {
        let mut quotas = Vec::new();
        for prefix in ancestors(repository.as_str()) {
            let policy = self.get(keys::policy(prefix))?;
            let quota = policy
                .and_then(|policy| policy.quota_bytes)
                .filter(|quota| *quota > 0);
            quotas.extend(quota.map(|quota| (prefix, quota)));
        }
        Ok(quotas)
    }

    /// `is_new` receives a prefix and its usage, and returns whether the bytes add to that usage.
    fn exceeded_quota(
        &self,
        repository: &RepositoryName,
        bytes: u64,
        is_new: impl Fn(&str, u64) -> io::Result<bool>,
    ) -> io::Result<Option<String>> {
        for (prefix, quota) in self.byte_quotas(repository)? {
            let used = self.usage(prefix)?.bytes;
            if bytes > quota.saturating_sub(used) && is_new(prefix, used)? {
                return Ok(Some(quota_exceeded_message(
                    prefix,
                    Key::Quota,
                    (used, bytes),
                    quota,
                )));
            }
        }
        Ok(None)
    }

    /// Returns whether a repository under `prefix` links the blob. Recycle bins do not count.
    fn is_counted(&self, prefix: &str, blob: &Digest) -> io::Result<bool> {
        let counts =
            |name: &String| keys::repository_of_bin(name).is_none() && is_under(name, prefix);
        let mut after: Option<String> = None;
        loop {
            let mut names = self.names(keys::links(blob), after.as_deref(), LINK_PAGE_SIZE)?;
            let is_counted = names.iter().any(counts);
            if is_counted || names.len() < LINK_PAGE_SIZE {
                return Ok(is_counted);
            }
            after = names.pop();
        }
    }
}
