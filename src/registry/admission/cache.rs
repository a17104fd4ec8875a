//! In-memory caches that keep cryptography and blob reads off the path of repeated pulls.
//!
//! Nothing invalidates an entry. A verification result depends only on the content that its key
//! identifies, and a search result is checked against the replicated state each time it is used.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use crate::model::oci::{Digest, Inspection, Kind, RepositoryName, Tag};
use crate::model::policy::{KeylessSigner, Trust};
use crate::registry::admission::keyless::{Rejection, Verified};
use crate::registry::admission::signature;
use crate::registry::error::Error;
use crate::util::cache::Cache;

/// How long a root counts as outdated after the last signature that needed a newer one.
const OUTDATED_ROOT_PERIOD: Duration = Duration::from_secs(24 * 3600);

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
    /// When a signature last needed a newer root, by signer and digest of its roots.
    outdated_roots: Cache<(String, String), Instant>,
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
            .inspect(|result| self.record_outdated_root(result, trust))
    }

    fn record_outdated_root(&self, result: &Verified<Digest>, trust: &Trust) {
        if let Err(Rejection::OutdatedRoot { signer, .. }) = result
            && let Some(signer) = trust.keyless.iter().find(|it| it.name == *signer)
        {
            let key = (signer.name.clone(), signer.rules.roots_digest.clone());
            self.outdated_roots.insert(key, Instant::now());
        }
    }

    /// Returns whether this node has recently seen a signature that needs a newer root than `signer` has.
    pub fn has_outdated_root(&self, signer: &KeylessSigner) -> bool {
        let key = (signer.name.clone(), signer.rules.roots_digest.clone());
        self.outdated_roots
            .get(&key)
            .is_some_and(|at| at.elapsed() < OUTDATED_ROOT_PERIOD)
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
        self.record_outdated_root(&blob, trust);
        Ok(blob)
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
