//! Parses and verifies cosign signatures: simple signing payloads and Sigstore bundles.
//!
//! Pushed and upstream signatures share this code, and differ only in how their blobs are read.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde::Deserialize;

use crate::model::oci::{Algorithm, Digest};
use crate::model::policy::{Signers, Trust};
use crate::registry::admission::keyless::{
    self, CERTIFICATE_ANNOTATION, PROVENANCE_PREDICATE, Rejection, SIGNATURE_ANNOTATION,
    SIGNATURE_PREDICATE, Verified,
};
use crate::registry::admission::sigstore::Content;
use crate::registry::error::Error;

const SIMPLE_SIGNING_TYPE: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const BUNDLE_TYPE_PREFIX: &str = "application/vnd.dev.sigstore.bundle";
const PREDICATE_ANNOTATION: &str = "dev.sigstore.bundle.predicateType";
pub(super) const MAX_BLOB_BYTES: u64 = 1 << 20;
const MAX_SIGNATURES_PER_MANIFEST: usize = 1000;
/// The maximum number of signatures to check in one bundle. cosign writes exactly one.
const MAX_SIGNATURES_PER_BUNDLE: usize = 4;
const MAX_CONCURRENT_READS: usize = 8;

#[derive(Default, Deserialize)]
struct SignatureManifest {
    layers: Vec<Layer>,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layer {
    #[serde(default)]
    media_type: String,
    digest: String,
    #[serde(default)]
    size: u64,
    annotations: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
struct SimpleSigning {
    critical: Critical,
}

#[derive(Deserialize)]
struct Critical {
    image: SignedImage,
}

#[derive(Deserialize)]
struct SignedImage {
    #[serde(rename = "docker-manifest-digest")]
    digest: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Bundle {
    dsse_envelope: Envelope,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope {
    payload: String,
    payload_type: String,
    signatures: Vec<EnvelopeSignature>,
}

#[derive(Deserialize)]
struct EnvelopeSignature {
    sig: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Statement {
    predicate_type: String,
    subject: Vec<Subject>,
}

#[derive(Deserialize)]
struct Subject {
    digest: BTreeMap<String, String>,
}

enum Format {
    /// The blob is the signed payload, and these annotations of its layer hold the signature.
    SimpleSigning(BTreeMap<String, String>),
    /// The blob holds a DSSE envelope around an in-toto statement.
    Bundle,
}

impl Format {
    fn verify(&self, blob: &[u8], subject: &Digest, trust: &Trust) -> Result<Verified<()>, Error> {
        let Format::SimpleSigning(annotations) = self else {
            if serde_json::from_slice::<Bundle>(blob)
                .is_ok_and(|bundle| bundle.dsse_envelope.verifies(subject, &trust.keys))
            {
                return Ok(Ok(()));
            }
            return keyless::verify(
                &trust.keyless,
                &String::from_utf8_lossy(blob),
                Content::Hash(&subject.bytes()),
            );
        };
        if !serde_json::from_slice::<SimpleSigning>(blob)
            .is_ok_and(|payload| payload.critical.image.digest == subject.to_string())
        {
            return Ok(Err(Rejection::Digest));
        }
        if annotations
            .get(SIGNATURE_ANNOTATION)
            .is_some_and(|signature| is_valid(signature, blob, &trust.keys))
        {
            return Ok(Ok(()));
        }
        match keyless::bundle_of_annotations(
            annotations,
            &Digest::of(Algorithm::Sha256, blob).bytes(),
        ) {
            Some(bundle) => keyless::verify(&trust.keyless, &bundle, Content::Bytes(blob)),
            None if annotations.contains_key(CERTIFICATE_ANNOTATION) => Ok(Err(
                Rejection::Invalid("it has no transparency log entry".to_owned()),
            )),
            None => Ok(Err(Rejection::Unsigned)),
        }
    }
}

impl Envelope {
    fn verifies(&self, subject: &Digest, signers: &Signers) -> bool {
        let payload = STANDARD.decode(&self.payload).unwrap_or_default();
        let Ok(statement) = serde_json::from_slice::<Statement>(&payload) else {
            return false;
        };
        let is_subject = |entry: &Subject| {
            let hex = entry.digest.get(subject.algorithm().as_str());
            hex.is_some_and(|hex| hex == subject.hex())
        };
        let kind = &self.payload_type;
        let mut message = format!("DSSEv1 {} {kind} {} ", kind.len(), payload.len()).into_bytes();
        message.extend_from_slice(&payload);
        let mut signatures = self.signatures.iter().take(MAX_SIGNATURES_PER_BUNDLE);
        statement.predicate_type == SIGNATURE_PREDICATE
            && statement.subject.iter().any(is_subject)
            && signatures.any(|signature| is_valid(&signature.sig, &message, signers))
    }
}

fn is_valid(signature: &str, message: &[u8], signers: &Signers) -> bool {
    let signature = STANDARD.decode(signature);
    // `Anyone` would accept every signature.
    *signers != Signers::Anyone
        && signature.is_ok_and(|signature| signers.have_signed(message, &signature))
}

/// Returns the blobs of a manifest that may be signatures, newest first.
fn signature_layers(manifest: &[u8], trust: &Trust) -> Vec<(Digest, Format)> {
    let manifest: SignatureManifest = serde_json::from_slice(manifest).unwrap_or_default();
    // The annotation is not signed, so it serves only to skip attestations without reading them.
    let is_attestation = manifest
        .annotations
        .and_then(|mut annotations| annotations.remove(PREDICATE_ANNOTATION))
        .is_some_and(|predicate| {
            predicate != SIGNATURE_PREDICATE
                && (predicate != PROVENANCE_PREDICATE || trust.keyless.is_empty())
        });
    let signature = |layer: Layer| {
        let format = if layer.media_type == SIMPLE_SIGNING_TYPE {
            Format::SimpleSigning(
                layer
                    .annotations
                    .filter(|all| all.contains_key(SIGNATURE_ANNOTATION))?,
            )
        } else if layer.media_type.starts_with(BUNDLE_TYPE_PREFIX) && !is_attestation {
            Format::Bundle
        } else {
            return None;
        };
        Some((layer.digest.parse().ok()?, format))
    };
    let layers = manifest.layers.into_iter().rev();
    layers
        .filter(|layer| layer.size <= MAX_BLOB_BYTES)
        .filter_map(signature)
        .take(MAX_SIGNATURES_PER_MANIFEST)
        .collect()
}

/// Returns the blob of `manifest` with a trusted signature of `subject`.
///
/// Fails only if no signature is valid and a blob could not be read. The error is `BlobUnknown` if
/// none of the unread blobs exists.
pub(super) async fn verify<F>(
    manifest: &[u8],
    subject: &Digest,
    trust: &Trust,
    read_blob: impl Fn(Digest) -> F,
) -> Result<Verified<Digest>, Error>
where
    F: Future<Output = Result<Bytes, Error>>,
{
    let read = |(digest, format): (Digest, Format)| {
        let blob = read_blob(digest.clone());
        async move { (digest, format, blob.await) }
    };
    let mut blobs = stream::iter(signature_layers(manifest, trust))
        .map(read)
        .buffer_unordered(MAX_CONCURRENT_READS);
    let mut result = Ok(Rejection::Unsigned);
    while let Some((digest, format, blob)) = blobs.next().await {
        match blob.and_then(|blob| format.verify(&blob, subject, trust)) {
            Ok(Ok(())) => return Ok(Ok(digest)),
            Ok(Err(rejection)) => {
                result = result.map(|closest| closest.max(rejection));
                // Verification is CPU-bound, and blobs may be in memory.
                tokio::task::yield_now().await;
            }
            Err(Error::BlobUnknown) if result.is_err() => {}
            Err(error) => result = Err(error),
        }
    }
    result.map(Err)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use serde_json::{Value, json};

    use super::*;

    /// The output of cosign 3.1.3 for a key that was created with openssl and `cosign
    /// import-key-pair`.
    #[derive(Deserialize)]
    struct Fixture {
        name: String,
        image: String,
        key: String,
        manifest: Value,
        blob: String,
    }

    fn fixtures() -> Vec<Fixture> {
        let lines = include_str!("testdata/cosign.jsonl").lines();
        lines
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    }

    fn fixture(name: &str) -> Fixture {
        fixtures()
            .into_iter()
            .find(|fixture| fixture.name == name)
            .unwrap()
    }

    impl Fixture {
        /// Verifies the manifest. Reading any blob but the fixture's own fails with `error`.
        async fn verify_with(&self, error: fn() -> Error) -> Result<bool, Error> {
            let own = Digest::of(Algorithm::Sha256, self.blob.as_bytes());
            let read = |digest: Digest| {
                let blob = (digest == own).then(|| Bytes::from(self.blob.clone()));
                ready(blob.ok_or_else(error))
            };
            let image = self.image.parse().unwrap();
            let key = self.key.parse::<Signers>().unwrap().into();
            let blob = verify(self.manifest.to_string().as_bytes(), &image, &key, read).await?;
            Ok(blob.is_ok())
        }

        async fn is_valid(&self) -> bool {
            self.verify_with(unreachable).await.unwrap()
        }
    }

    fn unreachable() -> Error {
        Error::Unavailable("unreachable".to_owned())
    }

    #[tokio::test]
    async fn verifies_every_cosign_key_type_and_format() {
        assert_eq!(fixtures().len(), 14);
        for fixture in fixtures() {
            let is_signature = !fixture.name.ends_with("attestation");
            assert_eq!(fixture.is_valid().await, is_signature, "{}", fixture.name);
        }
    }

    #[tokio::test]
    async fn signature_is_bound_to_image_and_key() {
        let mut keys: Vec<String> = fixtures().into_iter().map(|fixture| fixture.key).collect();
        keys.dedup();
        for mut fixture in fixtures() {
            let own = fixture.key.clone();
            let others: Vec<String> = keys.iter().filter(|key| **key != own).cloned().collect();
            fixture.key = others.join(",");
            assert!(!fixture.is_valid().await, "{}", fixture.name);
            fixture.key = own;
            fixture.image = Digest::of(Algorithm::Sha256, b"other").to_string();
            assert!(!fixture.is_valid().await, "{}", fixture.name);
        }
    }

    #[tokio::test]
    async fn attestation_is_not_a_signature() {
        let mut attestation = fixture("p256 attestation");
        let blob = std::mem::take(&mut attestation.blob);
        assert!(!attestation.is_valid().await);
        attestation.blob = blob;
        attestation.manifest["annotations"][PREDICATE_ANNOTATION] = json!(SIGNATURE_PREDICATE);
        assert!(!attestation.is_valid().await);
    }

    #[tokio::test]
    async fn unreadable_blobs_do_not_hide_valid_signature() {
        let mut signature = fixture("p256 tag");
        let valid = signature.manifest["layers"][0].clone();
        let mut unreadable = valid.clone();
        unreadable["digest"] = json!(Digest::of(Algorithm::Sha256, b"other").to_string());
        let mut layers = vec![unreadable; 200];
        signature.manifest["layers"] = json!(layers);
        let result = signature.verify_with(unreachable).await;
        assert!(matches!(result, Err(Error::Unavailable(_))), "{result:?}");
        let result = signature.verify_with(|| Error::BlobUnknown).await;
        assert!(matches!(result, Err(Error::BlobUnknown)), "{result:?}");
        layers.insert(100, valid);
        signature.manifest["layers"] = json!(layers);
        assert!(signature.is_valid().await);
    }
}
