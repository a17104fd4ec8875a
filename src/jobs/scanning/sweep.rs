//! Finds the images that one scanner still has to scan.
//!
//! A sweep walks the scanner's prefix page by page, twice: first to count the images, so that the
//! queue length is known, and then to queue them as fast as they are scanned. Each sweep serves one
//! *lane* of the scan queue: images without a result, or images whose result is outdated.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::scanning::database::is_newer;
use crate::jobs::scanning::queue::{Image, Lane};
use crate::model::oci::{Algorithm, Digest, Manifest};
use crate::model::scanner::Scanner;
use crate::state::View;
use crate::util::clock::wall_ms;

const PAGE_SIZE: usize = 256;

/// The scanner, database version and adapter that a result must match to be up to date.
#[derive(Clone)]
pub struct Criteria {
    pub scanner: Arc<Scanner>,
    /// The newest database version that the scanner has reported, once there is one.
    pub database: Option<String>,
    /// A hash of the scanner's URL.
    pub adapter_hash: u64,
}

impl Criteria {
    /// Creates the criteria of `scanner`.
    pub fn new(scanner: Scanner) -> Criteria {
        let hash = Digest::of(Algorithm::Sha256, scanner.settings.url.as_bytes()).bytes();
        let hash = hash.first_chunk().copied().map_or(0, u64::from_be_bytes);
        Criteria {
            scanner: Arc::new(scanner),
            database: None,
            adapter_hash: hash,
        }
    }

    /// Returns the backlog lane of a manifest, or `None` if it needs no scan.
    pub fn lane(&self, view: &View, image: &Image) -> io::Result<Option<Lane>> {
        let record = view.held_manifest(&image.repository, &image.digest)?;
        // Internal manifests are the reports that the registry itself attached.
        if record.is_none_or(|record| record.internal)
            || view.manifest_block(&image.digest)?.is_some()
        {
            return Ok(None);
        }
        if let Some((database, adapter_hash)) =
            view.scanned_with(&image.digest, &self.scanner.name)?
        {
            let current = self.database.as_ref();
            let is_outdated = current.is_some_and(|value| {
                is_newer(value, &database, wall_ms()) || adapter_hash != self.adapter_hash
            });
            return Ok(is_outdated.then_some(Lane::Rescan));
        }
        let stored = view.manifest(&image.repository, &image.digest)?;
        let parsed =
            stored.and_then(|value| Manifest::parse(Some(&value.media_type), &value.bytes).ok());
        Ok(parsed
            .filter(Manifest::is_container_image)
            .map(|_| Lane::Unscanned))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Counting,
    Queuing,
}

/// A resumable walk that finds the images of one queue lane.
#[derive(Clone)]
pub struct Sweep {
    pub lane: Lane,
    /// The images that were counted and are not queued yet.
    pub remaining: usize,
    phase: Phase,
    cursor: Option<Bytes>,
    is_requested: bool,
}

impl Sweep {
    pub fn new(lane: Lane) -> Sweep {
        Sweep {
            lane,
            remaining: 0,
            phase: Phase::Idle,
            cursor: None,
            is_requested: false,
        }
    }

    /// Requests a sweep. A running sweep finishes first, so that frequent requests cannot starve
    /// the last repositories.
    pub fn request(&mut self) {
        self.is_requested = true;
    }

    pub fn is_active(&self) -> bool {
        self.is_requested || self.phase != Phase::Idle
    }

    /// Reads one page, and returns the images to queue. Blocks on the disk.
    pub fn advance(&mut self, view: &View, criteria: &Criteria) -> io::Result<Vec<Image>> {
        if self.phase == Phase::Idle {
            (self.phase, self.is_requested) = (Phase::Counting, false);
        }
        let prefix = criteria.scanner.prefix();
        let page = view.manifests_page(prefix, &mut self.cursor, PAGE_SIZE)?;
        let mut images = Vec::new();
        for (repository, digest) in page {
            let image = Image { repository, digest };
            if criteria.lane(view, &image)? == Some(self.lane) {
                images.push(image);
            }
        }
        if self.phase == Phase::Counting {
            self.remaining += images.len();
            images.clear();
        }
        self.remaining = self.remaining.saturating_sub(images.len());
        if self.cursor.is_none() {
            if self.phase == Phase::Counting && self.remaining > 0 {
                self.phase = Phase::Queuing;
            } else {
                (self.phase, self.remaining) = (Phase::Idle, 0);
            }
        }
        Ok(images)
    }
}
