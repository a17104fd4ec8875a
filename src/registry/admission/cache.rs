//! In-memory caches that keep cryptography and blob reads off the path of repeated pulls.
//!
//! Nothing invalidates an entry. A verification result depends only on the content that its key
//! identifies, and a search result is checked against the replicated state each time it is used.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::model::oci::{Digest, Inspection, Kind, RepositoryName, Tag};
use crate::model::policy::Trust;
use crate::registry::admission::keyless::{Rejection, Verified};
use crate::registry::admission::signature;
use crate::registry::error::Error;

/// Each cache has two generations of this size.
const GENERATION_ENTRIES: usize = 10_000;

/// The manifests and tag that link an image to a signature. The signature counts only while all of
/// them exist.
#[derive(Clone, Default)]
pub(super) struct Evidence {
    /// The signed index, the indexes below it and the signature manifest.
    pub manifests: Vec<Digest>,
    /// The tag by which the signature was found, and its target.
    pub tag: Option<(Tag, Digest)>,
}

/// A verified signature of an image.
pub(super) struct Approval {
    pub evidence: Evidence,
    pub blob: Digest,
}

/// The result of searching a repository for an image's signature.
#[derive(Clone)]
pub(super) enum Search {
    Signed(Arc<Approval>),
    /// No signature was valid at this log index.
    Unsigned(u64, Rejection),
}

type Fingerprint = [u8; 32];

/// Caches the results of signature verifications and searches.
#[derive(Default)]
pub(crate) struct SignatureCache {
    /// Verification results, keyed by signature manifest, subject and trust. The value is
    /// the blob with the valid signature, if any.
    results: Cache<(Digest, Digest, Fingerprint), Verified<Digest>>,
    pub(super) searches: Cache<(RepositoryName, Digest, Fingerprint), Search>,
}

impl SignatureCache {
    /// Returns the result of an earlier `verify`, if it is still cached.
    pub fn result(
        &self,
        manifest: &Digest,
        subject: &Digest,
        trust: &Trust,
    ) -> Option<Verified<Digest>> {
        self.results
            .get(&(manifest.clone(), subject.clone(), trust.fingerprint()))
    }

    /// Verifies a signature manifest and returns its valid blob. A blob that does not exist is not
    /// a signature.
    pub async fn verify<F>(
        &self,
        manifest: &Digest,
        bytes: &[u8],
        subject: &Digest,
        trust: &Trust,
        read_blob: impl Fn(Digest) -> F,
    ) -> Result<Verified<Digest>, Error>
    where
        F: Future<Output = Result<Bytes, Error>>,
    {
        let blob = match signature::verify(bytes, subject, trust, read_blob).await {
            // Not cached, because the blob may still be uploaded.
            Err(Error::BlobUnknown) => return Ok(Err(Rejection::Unsigned)),
            result => result?,
        };
        let key = (manifest.clone(), subject.clone(), trust.fingerprint());
        self.results.insert(key, blob.clone());
        Ok(blob)
    }
}

/// A bounded map that drops the entries that were not used for a whole generation.
pub(crate) struct Cache<K, V>(Mutex<Generations<K, V>>);

struct Generations<K, V> {
    current: HashMap<K, V>,
    previous: HashMap<K, V>,
}

impl<K, V> Default for Cache<K, V> {
    fn default() -> Self {
        Cache(Mutex::new(Generations {
            current: HashMap::new(),
            previous: HashMap::new(),
        }))
    }
}

impl<K: Eq + Hash, V> Generations<K, V> {
    fn insert(&mut self, key: K, value: V) {
        if self.current.len() >= GENERATION_ENTRIES {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(key, value);
    }
}

impl<K: Eq + Hash, V: Clone> Cache<K, V> {
    pub fn get(&self, key: &K) -> Option<V> {
        let mut generations = self.0.lock().expect("no panic while held");
        if let Some(value) = generations.current.get(key) {
            return Some(value.clone());
        }
        let (key, value) = generations.previous.remove_entry(key)?;
        generations.insert(key, value.clone());
        Some(value)
    }

    pub fn insert(&self, key: K, value: V) {
        let mut generations = self.0.lock().expect("no panic while held");
        generations.insert(key, value);
    }
}

/// All state of pull admission.
#[derive(Default)]
pub(crate) struct AdmissionCaches {
    pub signatures: Arc<SignatureCache>,
    pub(super) manifest_kinds: Cache<Digest, Kind>,
    pub(super) formats: Cache<Digest, Option<&'static str>>,
    /// Each entry is locked while the blobs of its manifest are read.
    pub(super) inspections: Cache<Digest, Arc<tokio::sync::Mutex<Option<Inspection>>>>,
    /// When each actor last pushed a manifest to this node. The metadata has only the first push.
    pub pushes: Cache<(RepositoryName, Digest, String), tokio::time::Instant>,
    /// Manifests that meet the pull policies, with the log index and day for which that is known.
    pub(super) allowed_pulls: Cache<(RepositoryName, Digest), (u64, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_is_bounded_and_retains_entries_in_use() {
        let cache = Cache::default();
        for key in 0..3 * GENERATION_ENTRIES {
            cache.insert(key, key);
            assert_eq!(cache.get(&0), Some(0));
        }
        assert_eq!(cache.get(&1), None);
        let generations = cache.0.lock().unwrap();
        assert!(generations.current.len() + generations.previous.len() <= 2 * GENERATION_ENTRIES);
    }
}
