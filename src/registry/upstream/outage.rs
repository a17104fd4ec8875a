//! Notices when an upstream stops responding and when it returns, so that pulls of cached tags wait
//! for it only in between.

use std::sync::Arc;
use std::time::Duration;

use crate::registry::upstream::activity::POLL_INTERVAL;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::Origin;

/// A check that has made no progress for this long causes a ping of the upstream.
const PING_AFTER: Duration = Duration::from_secs(1);

/// Identifies the task that pings the upstream of `origin`.
fn watcher_key(origin: &Origin) -> String {
    format!("{} is watched", origin.generation)
}

impl UpstreamCache {
    /// Returns the reason if the upstream is known to be down. A task then watches for its return.
    pub(super) fn known_outage(&self, origin: &Origin) -> Option<String> {
        let is_down =
            origin.remote.is_unresponsive() && self.updates.is_running(&watcher_key(origin));
        is_down.then(|| match origin.remote.last_error() {
            Some(error) => error.to_string(),
            None => format!("{} does not respond", origin.upstream.settings.host),
        })
    }

    /// Runs a check for which pulls wait, and starts watching the upstream if the check stalls or
    /// finds it down.
    pub(super) async fn watching<T>(
        self: &Arc<Self>,
        origin: &Origin,
        check: impl Future<Output = T>,
    ) -> T {
        let stalled = async {
            while origin.activity.idle_for() < PING_AFTER {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let mut check = Box::pin(check);
        let result = tokio::select! {
            result = &mut check => result,
            () = stalled => {
                self.watch(origin);
                check.await
            }
        };
        if origin.remote.is_unresponsive() {
            self.watch(origin);
        }
        result
    }

    /// Pings the upstream until it responds, or its settings change.
    fn watch(self: &Arc<Self>, origin: &Origin) {
        let key = watcher_key(origin);
        let (_, Some(running)) = self.updates.begin(&key) else {
            return;
        };
        let (cache, origin) = (self.clone(), origin.clone());
        self.node.tasks.spawn_until_stop(async move {
            let is_current = || {
                let current = cache.origin_of(&origin.repository).ok().flatten();
                current.is_some_and(|it| it.generation == origin.generation)
            };
            while is_current() {
                if let Some(retry_at) = origin.remote.retry_at() {
                    tokio::time::sleep_until(retry_at).await;
                }
                origin.remote.ping().await;
                if !origin.remote.is_unresponsive() {
                    break;
                }
            }
            cache.updates.end(&key);
            drop(running);
        });
    }
}
