//! Makes a scanner refresh its vulnerability database when an update is due.
//!
//! Trivy downloads its database only during a scan, and images are rescanned only after a download.
//! A *refresh* ends this mutual wait by scanning one image that already has a result. Its report is
//! discarded: if the scanner now has a newer database, all images are rescanned anyway.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use crate::jobs::scanning::client::{Adapter, Artifact, ScannerInfo};
use crate::jobs::scanning::database::{is_update_due, updated_at_ms};
use crate::jobs::scanning::queue::Image;
use crate::jobs::scanning::scan::Context;
use crate::model::scanner::Scanner;
use crate::state::View;
use crate::util::tasks::blocking;

const PAGE_SIZE: usize = 256;

/// An image that the scanner has scanned before.
struct Sample {
    image: Image,
    media_type: String,
    /// The database version of its result.
    database: String,
}

/// A refresh that has sent its scan to the scanner.
pub struct Attempt {
    /// The update time of the database before the scan.
    pub updated_at_ms: u64,
    pub error: Option<String>,
}

/// One refresh of a scanner's database.
pub struct Refresh {
    pub context: Context,
    pub adapter: Arc<Adapter>,
    pub scanner: Arc<Scanner>,
    pub info: Arc<ScannerInfo>,
    /// The update time of the database, if the scanner has reported one.
    pub updated_at_ms: Option<u64>,
    /// The registry URL that the scanner pulls from.
    pub registry: String,
}

/// Searches the next page of the scanner's prefix for a sample. Blocks on the disk.
fn sample_in_page(
    view: &View,
    scanner: &Scanner,
    cursor: &mut Option<Bytes>,
) -> io::Result<Option<Sample>> {
    for (repository, digest) in view.manifests_page(scanner.prefix(), cursor, PAGE_SIZE)? {
        if let Some((database, _)) = view.scanned_with(&digest, &scanner.name)?
            && view.held_manifest(&repository, &digest)?.is_some()
            && view.manifest_block(&digest)?.is_none()
            && let Some(manifest) = view.manifest_record(&digest)?
        {
            return Ok(Some(Sample {
                image: Image { repository, digest },
                media_type: manifest.media_type,
                database,
            }));
        }
    }
    Ok(None)
}

impl Refresh {
    /// Scans one image. Returns `None` if no update is due, or if there is no result that could age.
    pub async fn run(self) -> io::Result<Option<Attempt>> {
        let now_ms = self.context.metadata.wall_ms();
        let next_update_ms = self.info.next_update_ms();
        let is_due = |at_ms: u64| is_update_due(at_ms, next_update_ms, now_ms);
        if self.updated_at_ms.is_some_and(|at_ms| !is_due(at_ms)) {
            return Ok(None);
        }
        let Some(sample) = self.find_sample().await? else {
            return Ok(None);
        };
        // A scanner that has restarted without its database reports no time.
        let stored_at_ms = updated_at_ms(&sample.database, now_ms);
        let at_ms = self.updated_at_ms.or(stored_at_ms);
        let Some(at_ms) = at_ms.filter(|at_ms| is_due(*at_ms)) else {
            return Ok(None);
        };
        let artifact = Artifact {
            registry: &self.registry,
            repository: &sample.image.repository,
            digest: &sample.image.digest,
            media_type: &sample.media_type,
        };
        Ok(Some(Attempt {
            updated_at_ms: at_ms,
            error: self.adapter.report(&self.info, &artifact).await.err(),
        }))
    }

    async fn find_sample(&self) -> io::Result<Option<Sample>> {
        let mut cursor: Option<Bytes> = None;
        loop {
            let (view, scanner) = (self.context.metadata.view(), self.scanner.clone());
            let search = move || Ok((sample_in_page(&view, &scanner, &mut cursor)?, cursor));
            let (sample, next) = blocking(search).await?;
            if sample.is_some() || next.is_none() {
                return Ok(sample);
            }
            cursor = next;
        }
    }
}
