//! Maintains blob links and references as manifests enter and leave repositories.
//!
//! A *link* permits one repository to read one blob. A *reference* records that a manifest needs a
//! blob, and protects the blob from garbage collection. A blob is *absent* from a repository if a
//! manifest lists it but the push did not provide it.
//!
//! A `Demand` is what a repository's policy requires for its blobs: a number of replicas, and the
//! allowed regions. A blob's record counts its links for each demand (in the field `wanted`), and
//! sets `only_by_prefix` if no link uses the registry-wide default. A *holder* is a node that is
//! recorded as storing a blob.
//!
//! Invariants:
//! - Listing a blob grants no access to it. A repository links only the blobs that a push provided.
//! - A manifest references a blob exactly once, while any repository with that manifest links it.
//! - A link counts the manifests of its repository that link the blob.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::model::oci::Digest;
use crate::model::policy;
use crate::model::policy::{Demand, Regions};
use crate::model::proto::state::v1 as pb;
use crate::state::keys;
use crate::state::machine::context::Apply;

/// The first cluster version that also counts links with the default replication policy.
const VERSION_WITH_LINK_COUNTS: u32 = 5;
/// The maximum number of a blob's links that one entry reads in order to count them.
const MAX_LINKS_TO_COUNT: usize = 500;

/// Identifies a manifest in one repository.
pub struct RepositoryManifest<'a> {
    pub repository: &'a str,
    pub digest: &'a Digest,
}

/// Parses digests and skips invalid ones.
pub fn digests(texts: &[String]) -> BTreeSet<Digest> {
    texts.iter().filter_map(|text| text.parse().ok()).collect()
}

/// Returns the digests of the blobs that a manifest lists.
pub fn blobs(record: &pb::ManifestRecord) -> impl Iterator<Item = Digest> {
    record
        .blobs
        .iter()
        .filter_map(|blob| blob.digest.parse().ok())
}

pub fn sizes(record: &pb::ManifestRecord) -> BTreeMap<Digest, u64> {
    let size = |blob: &pb::BlobRef| Some((blob.digest.parse().ok()?, blob.size));
    record.blobs.iter().filter_map(size).collect()
}

/// Returns the number of repositories that have the manifest but do not link the blob.
fn absence_count(record: &pb::ManifestRecord, blob: &Digest) -> u32 {
    let text = blob.to_string();
    let found = record.absent.binary_search_by(|a| a.digest.cmp(&text));
    found.map_or(0, |at| record.absent[at].repositories)
}

/// Increments or decrements the number of repositories that lack the blob. The list stays sorted
/// and has no zero counts, so that equal states encode to equal bytes.
fn update_absence_count(record: &mut pb::ManifestRecord, blob: &Digest, is_absent: bool) {
    let text = blob.to_string();
    match record.absent.binary_search_by(|a| a.digest.cmp(&text)) {
        Ok(at) if is_absent => record.absent[at].repositories += 1,
        Ok(at) if record.absent[at].repositories > 1 => record.absent[at].repositories -= 1,
        Ok(at) => drop(record.absent.remove(at)),
        Err(at) if is_absent => record.absent.insert(
            at,
            pb::Absence {
                digest: text,
                repositories: 1,
            },
        ),
        Err(_) => {}
    }
}

/// Stores the repository's replication requirements for the manifest's blobs.
pub fn set_demand(record: &mut pb::RepositoryManifestRecord, demand: &Demand) {
    record.copies = demand.copies;
    record.regions = demand
        .regions
        .as_ref()
        .map(Regions::to_names)
        .unwrap_or_default();
}

/// The result of adding a manifest to a repository.
pub struct NewLinks {
    /// The blobs that this call linked.
    added: BTreeSet<Digest>,
    /// The blobs that are still absent.
    still_absent: BTreeSet<Digest>,
    /// The replication requirements under which the existing links were counted.
    old_demand: Demand,
    /// The replication requirements that apply to all links from now on.
    new_demand: Demand,
}

impl NewLinks {
    /// Returns whether the repository links this blob of the manifest.
    pub fn is_linked(&self, blob: &Digest) -> bool {
        !self.still_absent.contains(blob)
    }
}

impl Apply<'_> {
    /// Adds a manifest to a repository and links its blobs, except for those in `absent`.
    ///
    /// If the repository already has the manifest, it gains the links that were absent and loses
    /// none. The caller must reference the linked blobs and count their replication requirements.
    pub fn link_manifest(
        &mut self,
        repo_manifest: &RepositoryManifest,
        new: pb::RepositoryManifestRecord,
        absent: &BTreeSet<Digest>,
    ) -> io::Result<NewLinks> {
        let new_demand = Demand::from(&new);
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let before = self.tx.get(&key)?;
        let is_new = before.is_none();
        let mut record = before.unwrap_or(new);
        let mut manifest = self.manifest_record(repo_manifest.digest)?;
        let previously_absent = digests(&record.absent);
        let linked: BTreeSet<Digest> = blobs(&manifest)
            .filter(|blob| !absent.contains(blob) && (is_new || previously_absent.contains(blob)))
            .collect();
        if is_new {
            manifest.repositories += 1;
            self.increment_manifest_count(repo_manifest.repository)?;
            record.absent = absent.iter().map(Digest::to_string).collect();
            for blob in absent {
                update_absence_count(&mut manifest, blob, true);
                let key = keys::missing_in(repo_manifest.repository, blob, repo_manifest.digest);
                self.tx.mark(key);
            }
        } else {
            let still_absent = previously_absent.intersection(absent);
            record.absent = still_absent.map(Digest::to_string).collect();
            for blob in &linked {
                update_absence_count(&mut manifest, blob, false);
                let key = keys::missing_in(repo_manifest.repository, blob, repo_manifest.digest);
                self.tx.delete(key);
            }
        }
        let sizes = sizes(&manifest);
        for blob in &linked {
            let link_count = self.link_count(repo_manifest.repository, blob)? + 1;
            self.set_link_count(repo_manifest.repository, blob, link_count);
            if link_count == 1 {
                self.count_link(repo_manifest.repository, blob, sizes[blob], true)?;
            }
        }
        let before = Demand::from(&record);
        set_demand(&mut record, &new_demand);
        record.untagged_since_ms = 0;
        record.expired = false;
        self.tx.put(key, &record);
        self.tx.put(keys::manifest(repo_manifest.digest), &manifest);
        Ok(NewLinks {
            added: linked,
            still_absent: digests(&record.absent),
            old_demand: before,
            new_demand,
        })
    }

    /// Counts the repository's replication requirements for a linked blob. Call it within
    /// [`Self::change_placement`].
    pub fn count_demand(&mut self, blob: &Digest, new_links: &NewLinks) -> io::Result<()> {
        let is_new = new_links.added.contains(blob);
        let before = (!is_new).then_some(&new_links.old_demand);
        self.replace_blob_demand(blob, before, Some(&new_links.new_demand))
    }

    fn replace_blob_demand(
        &mut self,
        blob: &Digest,
        before: Option<&Demand>,
        new_demand: Option<&Demand>,
    ) -> io::Result<()> {
        if before == new_demand {
            return Ok(());
        }
        let mut record = self.blob_record(blob)?.unwrap_or_default();
        policy::count_replicas(&mut record, before, new_demand);
        self.tx.put(keys::blob(blob), &record);
        Ok(())
    }

    /// Applies new replication requirements to the blobs that the manifest links. Returns the
    /// number of blobs and links visited, so that the caller can limit the work per entry.
    pub fn change_demand(
        &mut self,
        repo_manifest: &RepositoryManifest,
        new_demand: &Demand,
    ) -> io::Result<usize> {
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let Some(mut record) = self.tx.get(&key)? else {
            return Ok(0);
        };
        let before = Demand::from(&record);
        if before == *new_demand {
            return Ok(0);
        }
        set_demand(&mut record, new_demand);
        let still_absent = digests(&record.absent);
        let manifest = self.manifest_record(repo_manifest.digest)?;
        let linked: Vec<Digest> = blobs(&manifest)
            .filter(|b| !still_absent.contains(b))
            .collect();
        let mut work = linked.len();
        for blob in linked {
            work += self.count_all_links(&blob)?;
            self.change_placement(&blob, |apply| {
                apply.replace_blob_demand(&blob, Some(&before), Some(new_demand))
            })?;
        }
        self.tx.put(key, &record);
        Ok(work)
    }

    /// Counts a blob's links with the default policy, which cluster versions below 5 did not do.
    /// Leaves a blob with too many links for one entry unchanged. Returns the number of links read.
    fn count_all_links(&mut self, blob: &Digest) -> io::Result<usize> {
        let mut record = self.blob_record(blob)?.unwrap_or_default();
        if record.links_counted || !self.counts_links()? {
            return Ok(0);
        }
        let prefix = keys::links(blob);
        let found = self.tx.first(&prefix, &prefix, MAX_LINKS_TO_COUNT)?;
        if found.len() < MAX_LINKS_TO_COUNT {
            let counts = found.iter().map(|(_, value)| value.decode());
            let total = counts.sum::<io::Result<u32>>()?;
            let with_explicit_demand: u32 = record.wanted.iter().map(|demand| demand.links).sum();
            record.links_counted = true;
            record.links_by_default = total.saturating_sub(with_explicit_demand);
            self.change_placement(blob, |apply| {
                record.only_by_prefix = record.links_by_default == 0;
                apply.tx.put(keys::blob(blob), &record);
                Ok(())
            })?;
        }
        Ok(found.len())
    }

    /// Returns whether links with the default policy are counted. They must not be while an older
    /// release may apply the same log, or the states would diverge.
    fn counts_links(&self) -> io::Result<bool> {
        Ok(self.cluster()?.version >= VERSION_WITH_LINK_COUNTS)
    }

    /// Removes a manifest from a repository and drops the references that no repository needs.
    /// Deletes the manifest itself if this was its last repository.
    pub fn unlink_manifest(
        &mut self,
        repo_manifest: &RepositoryManifest,
    ) -> io::Result<pb::ManifestRecord> {
        let key = keys::repository_manifest(repo_manifest.repository, repo_manifest.digest);
        let record = self.tx.get(&key)?.unwrap_or_default();
        self.tx.delete(key);
        self.tx.delete(keys::under_replicated(
            repo_manifest.repository,
            repo_manifest.digest,
        ));
        let demand = Demand::from(&record);
        let mut manifest = self.manifest_record(repo_manifest.digest)?;
        manifest.repositories = manifest.repositories.saturating_sub(1);
        let still_absent = digests(&record.absent);
        for (blob, size) in sizes(&manifest) {
            if still_absent.contains(&blob) {
                update_absence_count(&mut manifest, &blob, false);
                let key = keys::missing_in(repo_manifest.repository, &blob, repo_manifest.digest);
                self.tx.delete(key);
            } else {
                let link_count = self
                    .link_count(repo_manifest.repository, &blob)?
                    .saturating_sub(1);
                self.set_link_count(repo_manifest.repository, &blob, link_count);
                if link_count == 0 {
                    self.count_link(repo_manifest.repository, &blob, size, false)?;
                }
            }
        }
        for blob in blobs(&manifest) {
            let is_needed = absence_count(&manifest, &blob) < manifest.repositories;
            let before = (!still_absent.contains(&blob)).then_some(&demand);
            if is_needed && before.is_none() {
                continue;
            }
            self.change_placement(&blob, |apply| {
                apply.replace_blob_demand(&blob, before, None)?;
                if is_needed {
                    return Ok(());
                }
                apply.remove_reference(&blob, repo_manifest.digest)
            })?;
        }
        self.decrement_manifest_count(repo_manifest.repository)?;
        if manifest.repositories == 0 {
            self.tx.delete(keys::manifest(repo_manifest.digest));
            self.tx.delete(keys::scan_results(repo_manifest.digest));
            self.tx.delete(keys::scan_summary(repo_manifest.digest));
            let inspection = keys::inspection(repo_manifest.digest);
            if self.tx.has(&inspection)? {
                self.tx.delete(inspection);
            }
            self.tx.delete(keys::manifest_bytes(repo_manifest.digest));
        } else {
            self.tx.put(keys::manifest(repo_manifest.digest), &manifest);
        }
        Ok(manifest)
    }

    /// Records that a manifest references a blob, once for all repositories. `is_new` means that
    /// the manifest was just created. The caller counts the replication requirements next.
    pub fn add_reference(
        &mut self,
        blob: &Digest,
        size: u64,
        manifest: &Digest,
        is_new: bool,
    ) -> io::Result<()> {
        let reference_key = keys::blob_reference(blob, manifest);
        if !is_new && self.tx.has(&reference_key)? {
            return Ok(());
        }
        let key = keys::blob(blob);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        if record.refs == 0 {
            self.clear_holders(blob)?;
            record.only_by_prefix = true;
            record.links_counted = self.counts_links()?;
        }
        record.refs += 1;
        record.size = size;
        record.zero_since_ms = 0;
        self.tx.put(key, &record);
        self.tx.put_new(reference_key, &());
        Ok(())
    }

    /// Drops a reference. Dropping the last one also removes the blob's holders.
    fn remove_reference(&mut self, blob: &Digest, manifest: &Digest) -> io::Result<()> {
        let reference_key = keys::blob_reference(blob, manifest);
        if !self.tx.has(&reference_key)? {
            return Ok(());
        }
        self.tx.delete(reference_key);
        let key = keys::blob(blob);
        let mut record = self.tx.get(&key)?.unwrap_or_default();
        record.refs = record.refs.saturating_sub(1);
        if record.refs == 0 {
            record.zero_since_ms = self.log_time_ms()?;
            record.wanted.clear();
            record.only_by_prefix = false;
            record.links_counted = false;
            record.links_by_default = 0;
            self.clear_holders(blob)?;
        }
        self.tx.put(key, &record);
        Ok(())
    }

    /// Returns the number of manifests in the repository that link the blob.
    pub fn link_count(&self, repository: &str, blob: &Digest) -> io::Result<u32> {
        Ok(self.tx.get(keys::link(blob, repository))?.unwrap_or(0))
    }

    fn set_link_count(&mut self, repository: &str, blob: &Digest, link_count: u32) {
        let key = keys::link(blob, repository);
        match link_count {
            0 => self.tx.delete(key),
            _ => self.tx.put(key, &link_count),
        }
    }
}
