//! Tracks the blobs that a transfer has stored at the target, so that images that share a blob upload
//! it only once. Further repositories mount it, concurrently.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

use crate::model::oci::{Digest, RepositoryName};
use crate::transfer::error::TransferError;
use crate::util::locks::Locked;
use crate::util::per_client::PerKey;

/// The target repository that last received a blob. Locked during the blob's first upload.
type Slot = Arc<tokio::sync::Mutex<Option<RepositoryName>>>;

pub(super) struct SentBlobs {
    slots: Mutex<HashMap<Digest, Slot>>,
    /// Lets the images that need a blob in the same repository wait for one of them.
    in_flight: PerKey<(RepositoryName, Digest), OnceCell<()>>,
}

impl SentBlobs {
    pub fn new() -> SentBlobs {
        SentBlobs {
            slots: Mutex::default(),
            in_flight: PerKey::new(),
        }
    }

    fn slot(&self, digest: &Digest) -> Slot {
        let mut slots = self.slots.locked();
        slots.entry(digest.clone()).or_default().clone()
    }

    /// Returns whether a repository at the target is known to have the blob.
    pub fn contains(&self, digest: &Digest) -> bool {
        let slot = self.slot(digest);
        slot.try_lock().is_ok_and(|holder| holder.is_some())
    }

    /// Calls `store` unless `repository` is known to have the blob. Its argument is another
    /// repository that has the blob, if there is one.
    pub async fn store_once<F>(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        store: impl FnOnce(Option<RepositoryName>) -> F,
    ) -> Result<(), TransferError>
    where
        F: Future<Output = Result<(), TransferError>>,
    {
        let work = async {
            let slot = self.slot(digest);
            let mut holder = slot.lock().await;
            let known = holder.clone();
            match known {
                None => store(None).await?,
                Some(other) if other == *repository => {}
                Some(other) => {
                    drop(holder);
                    store(Some(other)).await?;
                    holder = slot.lock().await;
                }
            }
            *holder = Some(repository.clone());
            Ok::<(), TransferError>(())
        };
        let key = (repository.clone(), digest.clone());
        let stored = self.in_flight.get_or(key, OnceCell::new);
        stored.get_or_try_init(|| work).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::try_join_all;
    use tokio::sync::Semaphore;

    use super::*;
    use crate::model::oci::Algorithm;

    #[test]
    fn a_shared_blob_is_uploaded_once_and_then_mounted_concurrently() {
        let (sent, digest) = (SentBlobs::new(), Digest::of(Algorithm::Sha256, b"base"));
        let repositories: [RepositoryName; 5] =
            ["a", "a", "b", "b", "c"].map(|name| name.parse().unwrap());
        let (calls, responses) = (&Mutex::new(Vec::new()), &Semaphore::new(0));
        let store = move |holder: Option<RepositoryName>| async move {
            calls.locked().push(holder.is_some());
            responses.acquire().await.unwrap().forget();
            Ok(())
        };
        let stores = repositories
            .iter()
            .map(|repository| sent.store_once(repository, &digest, store));
        let mut all = Box::pin(try_join_all(stores));
        assert!(all.as_mut().now_or_never().is_none());
        assert_eq!(*calls.locked(), [false]);
        assert!(!sent.contains(&digest));
        responses.add_permits(1);
        assert!(all.as_mut().now_or_never().is_none());
        assert_eq!(*calls.locked(), [false, true, true]);
        assert!(sent.contains(&digest));
        responses.add_permits(2);
        assert!(all.now_or_never().unwrap().is_ok());
        assert_eq!(calls.locked().len(), 3);
    }
}
