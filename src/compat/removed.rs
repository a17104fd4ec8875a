//! Deprecated constants, functions and methods that need more than a new name.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::FutureExt;

use crate::consensus::{self, Metadata};
use crate::db::kv::{Batch, Tree};
use crate::jobs::retention::tags::{RunError, delete_tags};
use crate::model::oci::{Digest, RepositoryName};
use crate::model::policy::{Effective, Key};
use crate::model::proto::state::v1::command::Body;
use crate::model::proto::state::v1::{DueTag, Outcome};
use crate::registry::{self, ManifestRequest, Repository};
use crate::state::query::StoredManifest;
use crate::util::budget::Budget;
use crate::util::durability;
use crate::util::tasks::Tasks;

/// The number of concurrent metadata walks in the admin API.
#[deprecated = "use `api::admin::Walks::default`"]
pub const WALKS: usize = 4;

/// The lifetime of a console session of a local account.
#[deprecated = "the lifetime depends on the kind of account"]
pub const SESSION_SECONDS: u64 = 12 * 3600;

/// Returns how many more voters can fail while the cluster keeps a quorum.
#[deprecated = "use `failure_tolerance` of `api::types::Status`"]
pub fn failure_tolerance(voters: usize, live_voters: usize) -> usize {
    live_voters.saturating_sub(voters / 2 + 1)
}

/// Makes the entries of a directory durable.
#[deprecated = "an internal operation that will be removed from the public API"]
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    durability::sync_dir(dir)
}

/// Like [`delete_tags`], but reports a refusal as an I/O error.
#[deprecated = "use `jobs::retention::tags::delete_tags`"]
pub async fn let_go(
    metadata: &Metadata,
    repository: &RepositoryName,
    keep: &str,
    tags: Vec<DueTag>,
    leftovers: Vec<Digest>,
    actor: &str,
) -> Result<usize, consensus::Error> {
    let deleted = delete_tags(metadata, repository, keep, tags, leftovers, actor).await;
    deleted.map_err(|error| match error {
        RunError::Metadata(error) => error,
        error => io::Error::other(error).into(),
    })
}

#[doc(hidden)]
impl Budget {
    /// Returns a budget that ends with this one, or after `limit` if that is sooner.
    #[deprecated = "use `Budget::new` with `remaining`"]
    pub fn capped(&self, limit: Duration) -> Budget {
        Budget::new(self.remaining().min(limit))
    }
}

#[doc(hidden)]
impl Key {
    /// The keys of release 0.2.0. Their number is part of the type, so it cannot grow.
    #[deprecated = "use `all`, which includes the newer keys"]
    pub const ALL: [Key; 19] = [
        Key::Ack,
        Key::Copies,
        Key::Sparse,
        Key::Immutable,
        Key::Visibility,
        Key::Regions,
        Key::OnUnmet,
        Key::TagReads,
        Key::Untagged,
        Key::MinAge,
        Key::SignedBy,
        Key::Keep,
        Key::Bin,
        Key::Quota,
        Key::QuotaTags,
        Key::Scanners,
        Key::Findings,
        Key::Excepted,
        Key::Unsigned,
    ];
}

#[doc(hidden)]
impl Effective {
    #[deprecated = "use `entries`, which includes the newer keys"]
    #[allow(deprecated)]
    pub fn rows(&self) -> [(Key, String, Option<&str>); 19] {
        let entries = self.entries();
        Key::ALL.map(|key| {
            let entry = entries.iter().find(|entry| entry.0 == key);
            entry.expect("every key has an entry").clone()
        })
    }
}

#[doc(hidden)]
impl Metadata {
    #[deprecated = "use `commit`, which returns a refusal as an error"]
    pub async fn write(&self, body: Body, budget: Budget) -> Result<Outcome, consensus::Error> {
        self.write_path().write(body, budget).await
    }

    #[deprecated = "renamed to `refresh`"]
    pub async fn catch_up(&self) {
        self.refresh().await;
    }

    #[deprecated = "renamed to `report_usage`"]
    pub async fn tell_noticed<F>(&self, label: &str, collect: F)
    where
        F: Fn() -> io::Result<Option<Body>> + Clone + Send + 'static,
    {
        self.report_usage(label, collect).await;
    }
}

#[doc(hidden)]
impl Repository {
    /// Admits a manifest read without waiting, and returns its warning.
    ///
    /// If the decision needs a blob, this fails with `Error::Unavailable` and completes the check
    /// in the background, so that a later call can use the cached result.
    #[deprecated = "use `check_pull`"]
    pub fn judge(&self, manifest: &StoredManifest) -> Result<Option<String>, registry::Error> {
        let (repository, stored) = (self.clone(), manifest.clone());
        let mut check =
            Box::pin(async move { repository.admit(&stored, ManifestRequest::default()).await });
        if let Some(result) = check.as_mut().now_or_never() {
            return result;
        }
        self.registry.node().tasks.spawn_until_stop(check.map(drop));
        Err(registry::Error::Unavailable(format!(
            "the pull policies for {}@{} are still being checked; try again in a moment",
            self.name(),
            manifest.digest
        )))
    }
}

#[doc(hidden)]
impl Tasks {
    #[deprecated = "use `stop_token`"]
    pub fn is_stopping(&self) -> bool {
        self.stop_token().is_cancelled()
    }
}

#[doc(hidden)]
impl Tree {
    /// Applies the writes one at a time, so that a reader sees a prefix of them.
    #[deprecated = "use `apply`"]
    pub fn apply_in_order(&self, batch: Batch) -> io::Result<()> {
        batch.writes.into_iter().try_for_each(|write| {
            let writes = vec![write];
            self.apply(Batch { writes })
        })
    }
}
