//! Tracks recent LDAP directory outages, so that users who have logged in before do not wait for a
//! directory that is down.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::model::access::ProviderName;
use crate::util::locks::Locked;

/// How long a directory is assumed to be down after a failed request.
const OUTAGE_DURATION: Duration = Duration::from_secs(30);

/// The time of the latest failed request to each LDAP provider.
#[derive(Default)]
pub struct LdapOutages(Mutex<HashMap<ProviderName, Instant>>);

impl LdapOutages {
    /// Returns whether a request to `provider` has failed recently.
    pub fn is_down(&self, provider: &ProviderName) -> bool {
        let failures = self.0.locked();
        failures
            .get(provider)
            .is_some_and(|failed_at| failed_at.elapsed() < OUTAGE_DURATION)
    }

    pub fn record_failure(&self, provider: &ProviderName) {
        let mut failures = self.0.locked();
        failures.insert(provider.clone(), Instant::now());
    }
}
