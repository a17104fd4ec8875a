//! Runs the queries whose cost grows with the number of accounts, blocks and secrets, and keeps their
//! results, so that an idle node does not depend on those numbers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::findings::Scan;
use crate::health::collect::expiries::Expiries;
use crate::health::collect::sources::Sources;
use crate::util::tasks::join_error;

/// How long a request reuses a scan of the same state. Logins and time change the result too.
const MAX_AGE_FOR_REQUESTS: Duration = Duration::from_secs(5);

impl Sources {
    /// Returns a scan of the current state.
    pub(super) async fn current_scan(&self) -> io::Result<Arc<Scan>> {
        let applied = self.metadata.view().applied_index()?;
        self.scan_unless(|it| it.applied == applied && it.at.elapsed() < MAX_AGE_FOR_REQUESTS)
            .await
    }

    /// Returns a scan from the last minute.
    pub(super) async fn recent_scan(&self) -> io::Result<Arc<Scan>> {
        let max_age = self.metadata.tuning().status_minute;
        self.scan_unless(|it| it.at.elapsed() < max_age).await
    }

    async fn scan_unless(&self, suffices: impl Fn(&Scan) -> bool) -> io::Result<Arc<Scan>> {
        let last = self.metadata.findings().latest().scan.clone();
        if let Some(scan) = last.filter(|it| suffices(it)) {
            return Ok(scan);
        }
        let sources = self.clone();
        let scan = self.tasks.spawn_blocking(move || sources.scan());
        let scan = Arc::new(scan.await.map_err(join_error)??);
        // Of two concurrent scans, the one that started later has the newer state.
        let last = &mut self.metadata.findings().latest().scan;
        if last.as_ref().is_none_or(|it| it.at <= scan.at) {
            *last = Some(scan.clone());
        }
        Ok(scan)
    }

    fn scan(&self) -> io::Result<Scan> {
        let (at, view) = (Instant::now(), self.metadata.view());
        let applied = view.applied_index()?;
        let expiries = Expiries::scan(self)?;
        Ok(Scan {
            at,
            applied,
            unsaved_lifetimes: expiries.unsaved_lifetimes()?,
            shared_expiries: expiries.shared,
            local_expiries: expiries.local,
            lost_credentials: view.lost_credentials()?,
        })
    }
}
