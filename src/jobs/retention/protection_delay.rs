//! Delays automatic deletions after a protection is weakened, so that a mistake can be corrected.
//!
//! The protections are freezes, legal holds, pins, the limits of a pull-through cache, and the existence of
//! a report of images in use. Every node times changes from when it first saw them, so a failover
//! does not shorten the delay.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::consensus::Metadata;
use crate::jobs::retention::delay::watch_changes;
use crate::model::oci::RepositoryName;
use crate::model::policy::ancestors;
use crate::state::View;
use crate::util::locks::Locked;
use crate::util::tasks::Tasks;

/// The images that a protection belongs to.
#[derive(Clone, PartialEq, Eq, Hash)]
enum Owner {
    /// A removed report no longer says which repositories it concerned.
    Registry,
    Repository(RepositoryName),
    Prefix(String),
    /// The upstream with this prefix.
    Cache(String),
}

/// The strength of each protection, by its owner and name.
type Protections = HashMap<(Owner, String), u64>;

fn protections(view: &View) -> io::Result<Protections> {
    let mut found = Protections::new();
    for hold in view.holds()? {
        let owner = Owner::Repository(hold.repository);
        found.insert((owner, hold.digest.to_string()), hold.record.until_ms);
    }
    for prefix in view.frozen_prefixes()? {
        found.insert((Owner::Prefix(prefix), String::new()), 1);
    }
    for (name, _) in view.in_use_reports()? {
        found.insert((Owner::Registry, name), 1);
    }
    for upstream in view.upstreams()? {
        let (owner, settings) = (Owner::Cache(upstream.prefix.to_string()), upstream.settings);
        for (name, limit) in [("keep", settings.keep_ms), ("size", settings.most_bytes)] {
            // 0 stands for no limit, which wraps to the highest one.
            found.insert((owner.clone(), name.to_owned()), limit.wrapping_sub(1));
        }
        for pin in settings.pins {
            found.insert((owner.clone(), format!("pin {}", pin.image)), 1);
        }
    }
    Ok(found)
}

#[derive(Default)]
struct Observed {
    index: u64,
    protections: Protections,
    weakened_at: HashMap<Owner, Instant>,
}

/// Tracks when protections were last weakened.
pub(super) struct ProtectionDelay {
    observed: Mutex<Observed>,
    delay: Duration,
}

impl ProtectionDelay {
    /// Tracks the protections until the node stops.
    pub fn start(metadata: &Metadata, tasks: &Tasks, delay: Duration) -> Arc<Self> {
        let observed = Mutex::default();
        let tracker = Arc::new(ProtectionDelay { observed, delay });
        let own = tracker.clone();
        watch_changes(metadata, tasks, move |view| own.delayed(view).map(drop));
        tracker
    }

    /// Returns whether `repository` is not frozen, and no protection of its images was weakened within the delay.
    pub fn has_elapsed(&self, view: &View, repository: &RepositoryName) -> io::Result<bool> {
        let delayed = self.delayed(view)?;
        if view.frozen_by(repository.as_str())?.is_some()
            || ancestors(repository.as_str())
                .any(|it| delayed.contains(&Owner::Prefix(it.to_owned())))
        {
            return Ok(false);
        }
        if delayed.is_empty() || delayed.contains(&Owner::Registry) {
            return Ok(delayed.is_empty());
        }
        let upstream = view.upstream_of(repository)?;
        let cache = upstream.map(|upstream| Owner::Cache(upstream.prefix.to_string()));
        Ok(!delayed.contains(&Owner::Repository(repository.clone()))
            && cache.is_none_or(|cache| !delayed.contains(&cache)))
    }

    /// Records the changes up to `view`, and returns the owners whose delay is running.
    fn delayed(&self, view: &View) -> io::Result<Vec<Owner>> {
        let mut observed = self.observed.locked();
        let index = view.applied_index()?;
        if index > observed.index {
            let current = protections(view)?;
            for (key, strength) in std::mem::take(&mut observed.protections) {
                if current.get(&key) < Some(&strength) {
                    observed.weakened_at.insert(key.0, Instant::now());
                }
            }
            (observed.index, observed.protections) = (index, current);
        }
        let weakened_at = &mut observed.weakened_at;
        weakened_at.retain(|_, at| at.elapsed() < self.delay);
        Ok(weakened_at.keys().cloned().collect())
    }
}
