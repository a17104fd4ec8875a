//! Finds the *lost* blobs, which manifests reference but no member stores or caches, and the images
//! that need them.
//!
//! A blob in an unreachable region is not lost. Neither is one that a *returning* region may still
//! have: a region that is awaited, or whose node has not finished its inventory. Such a blob is
//! *awaited*. A blob has been *given up* if all its images are deleted, so that only the recycle bins
//! reference it.

use std::collections::BTreeSet;
use std::io;

use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::upstream::owner;
use crate::state::keys;
use crate::state::machine::placement::placements::Placement;
use crate::state::query::placement::blobs::Blob;
use crate::state::query::view::View;

const PAGE_SIZE: usize = 500;
/// Bounds the cost of each status request. Blobs beyond this number are never counted as given up.
const MAX_TRACKED: usize = 20_000;

/// A search that continues across calls, because no index lists the blobs without a replica.
#[derive(Clone, Default)]
pub(crate) struct LostBlobs {
    /// Includes the blobs that have only a cached copy.
    without_replica: BTreeSet<Digest>,
    cursor: Option<Digest>,
    /// The lost blobs that an image outside the recycle bins needs.
    pub needed: Vec<Digest>,
    /// The awaited blobs that an image outside the recycle bins needs.
    pub awaited: Vec<Digest>,
    /// The regions that may have the `awaited` blobs.
    pub returning: BTreeSet<String>,
    pub given_up: u64,
}

/// Why no member has a blob that manifests reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    Awaited,
    Lost,
}

impl Absence {
    /// The only definition of a lost blob. Returns `None` if it is unreferenced, or a member has it.
    fn of(blob: &Blob, returning: &BTreeSet<String>) -> Option<Absence> {
        is_absent(blob).then_some(match returning.is_empty() {
            true => Absence::Lost,
            false => Absence::Awaited,
        })
    }
}

fn is_absent(blob: &Blob) -> bool {
    blob.refs > 0 && blob.holders.is_empty()
}

fn lacks_replica(blob: &Blob) -> bool {
    blob.refs > 0 && !blob.holders.iter().any(|holder| holder.counted)
}

impl LostBlobs {
    /// Updates the result, and reads at most `max_pages` pages of blobs to find new losses.
    pub fn refresh(mut self, view: &View, max_pages: usize) -> io::Result<LostBlobs> {
        // The placements give the number of blobs without a replica, so the search can stop once it
        // has found that many.
        let placements = view.placements()?.into_iter();
        let expected: u64 = placements
            .filter(|it| it.holders.is_empty())
            .map(|it| it.blobs)
            .sum();
        let known = std::mem::take(&mut self.without_replica);
        (self.needed, self.awaited, self.given_up) = (Vec::new(), Vec::new(), 0);
        self.returning = view.returning_regions()?;
        for digest in known {
            if let Some(blob) = view.blob(&digest)? {
                self.add(view, digest, &blob)?;
            }
        }
        // A search that resumes in the middle must also cover the beginning.
        let mut passes = 1 + usize::from(self.cursor.is_some());
        for _ in 0..max_pages {
            if passes == 0 || self.without_replica.len() as u64 >= expected.min(MAX_TRACKED as u64)
            {
                break;
            }
            let page = view.blobs(self.cursor.as_ref(), PAGE_SIZE)?;
            self.cursor = page.last().map(|(digest, _)| digest.clone());
            passes -= usize::from(page.is_empty());
            for (digest, blob) in page {
                self.add(view, digest, &blob)?;
            }
        }
        Ok(self)
    }

    /// Tracks the blob if it lacks a replica, and classifies it if it has no cached copy either.
    fn add(&mut self, view: &View, digest: Digest, blob: &Blob) -> io::Result<()> {
        if lacks_replica(blob)
            && self.without_replica.insert(digest.clone())
            && let Some(absence) = Absence::of(blob, &self.returning)
        {
            match absence {
                _ if view.is_only_in_bins(&digest)? => self.given_up += 1,
                Absence::Awaited => self.awaited.push(digest),
                Absence::Lost => self.needed.push(digest),
            }
        }
        Ok(())
    }

    /// Returns the placements without the blobs that have been given up.
    pub fn placements(&self, view: &View) -> io::Result<Vec<Placement>> {
        let (mut placements, mut remaining) = (view.placements()?, self.given_up);
        for placement in placements.iter_mut().filter(|it| it.holders.is_empty()) {
            let blobs = placement.blobs.min(remaining);
            (placement.blobs, remaining) = (placement.blobs - blobs, remaining - blobs);
        }
        placements.retain(|it| it.blobs > 0);
        Ok(placements)
    }
}

impl View {
    /// Returns whether a blob of the manifest is lost or awaited.
    pub(crate) fn needs_absent_blob(&self, manifest: &pb::ManifestRecord) -> io::Result<bool> {
        for (digest, _) in manifest.blob_digests()? {
            if self.blob(&digest)?.is_some_and(|blob| is_absent(&blob)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether no repository outside the recycle bins links the blob.
    pub(crate) fn is_only_in_bins(&self, digest: &Digest) -> io::Result<bool> {
        for name in self.all_names(keys::links(digest)) {
            if keys::repository_of_bin(&name?).is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns the regions that may have blobs which the state does not record for them.
    ///
    /// Read them before the blobs, because a node records its replicas before it stops returning.
    fn returning_regions(&self) -> io::Result<BTreeSet<String>> {
        let nodes = [self.awaited_nodes()?, self.nodes()?].concat().into_iter();
        let returning = nodes.filter(|it| it.keeps_blobs() && !it.listed && it.removing == 0);
        Ok(returning.map(|it| it.region.to_string()).collect())
    }

    /// Returns why no member has the blob, or `None` if one has it or no manifest references it.
    pub(crate) fn blob_absence(&self, digest: &Digest) -> io::Result<Option<Absence>> {
        let returning = self.returning_regions()?;
        Ok(self
            .blob(digest)?
            .and_then(|it| Absence::of(&it, &returning)))
    }

    /// Returns whether only read-only pull-through caches link the blob, so that no push depends on it.
    pub(crate) fn is_only_cached(&self, digest: &Digest) -> io::Result<bool> {
        let upstreams = self.upstreams()?;
        for name in self.all_names(keys::links(digest)) {
            let name = name?;
            let repository = keys::repository_of_bin(&name).unwrap_or(&name).parse().ok();
            let upstream = repository.and_then(|it| owner(&upstreams, &it));
            if upstream.is_none_or(|it| it.settings.open) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
