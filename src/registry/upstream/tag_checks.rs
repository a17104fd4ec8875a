//! The results of this node's recent checks of cached tags.
//!
//! They are only in memory, so that checking a tag on every pull needs neither a quorum nor a log
//! entry.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::oci::Digest;
use crate::net::remote::FetchedManifest;
use crate::registry::upstream::updates::Outcome;
use crate::util::cache::Cache;

/// The shortest interval between two checks of a tag with GET, which counts against rate limits.
pub(super) const GET_INTERVAL: Duration = Duration::from_secs(60);
const MAX_TAGS: usize = 100_000;

/// What this node knows about one tag. Each time is that at which the request was sent.
#[derive(Default)]
pub(super) struct TagCheck {
    /// The last completed check, including the update that it caused.
    pub last: Option<(Instant, Outcome)>,
    /// The last check that succeeded.
    pub confirmed_at: Option<Instant>,
    /// The last check with GET.
    pub last_get: Option<(Instant, Outcome)>,
    /// The manifest of an update that has not succeeded yet, so that a retry needs no download.
    pub pending: Option<FetchedManifest>,
    /// The last new image whose update has failed. Pulls do not get it until it is complete.
    pub failed_update: Option<(Digest, Outcome)>,
    /// The last new image that a policy or the upstream has refused.
    pub rejected: Option<(Instant, Digest, Outcome)>,
}

#[derive(Default)]
pub(super) struct TagChecks(Cache<String, Arc<Mutex<TagCheck>>, MAX_TAGS>);

impl TagChecks {
    /// Returns the entry for `key`, which is empty if the tag is new or was evicted.
    pub fn entry(&self, key: &str) -> Arc<Mutex<TagCheck>> {
        let Ok(check) = self
            .0
            .get_or_insert_with(key, || Ok::<_, Infallible>(Arc::default()));
        check
    }
}

impl TagCheck {
    pub fn record(&mut self, started_at: Instant, outcome: Outcome) {
        if outcome.is_none() {
            self.confirmed_at = Some(started_at);
        }
        self.last = Some((started_at, outcome));
    }
}
