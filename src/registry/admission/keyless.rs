//! Decides whether a keyless signer accepts a Sigstore bundle, and explains why not.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::model::policy::{KeylessSigner, matches_glob};
use crate::registry::admission::sigstore::{self, Content, Fault, Proof};
use crate::registry::error::Error;

/// The predicate type of a signature. Attestations, such as scan reports, have other types and may
/// have the same signer.
pub(super) const SIGNATURE_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
pub(super) const PROVENANCE_PREDICATE: &str = "https://slsa.dev/provenance/v1";
pub(super) const SIGNATURE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
pub(super) const CERTIFICATE_ANNOTATION: &str = "dev.sigstore.cosign/certificate";
const LOG_ENTRY_ANNOTATION: &str = "dev.sigstore.cosign/bundle";
const TOO_NEW: &str =
    "a signature is newer than this node's clock; try again, or correct the clock";

/// Why no signature counts. Of several rejections, the greatest came closest to being accepted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Rejection {
    /// There is no keyless signature.
    #[error("")]
    Unsigned,
    #[error(
        "attestations in an `.att` tag are not read; sign the image, or attest it with cosign 3 or `--new-bundle-format`"
    )]
    AttestationTag,
    #[error(
        "a signature is from an unknown authority ({0}); if you trust it, update the signer's trusted root"
    )]
    Authority(String),
    #[error("a signature is invalid: {0}")]
    Invalid(String),
    #[error("a signature is for another digest")]
    Digest,
    #[error("no signer trusts the issuer {0:?}")]
    Issuer(String),
    #[error("no signer trusts the identity {0:?}")]
    Identity(String),
    #[error("no signer trusts the source repository {0:?}")]
    Source(String),
    #[error(
        "an attestation is not a signature; only provenance counts, for a signer with `--provenance`"
    )]
    Attestation,
    #[error(
        "the trusted root of signer {signer} may be outdated: a signature that claims its identity is from an unknown authority ({cause}); \
         an administrator can run `roadstead signer add {signer} --trusted-root FILE` with a current root"
    )]
    OutdatedRoot { signer: String, cause: String },
}

/// A valid signature, or the reason why there is none.
pub(crate) type Verified<T> = Result<T, Rejection>;

/// Shortens text from a bundle, because rejections are cached and sent to clients.
fn excerpt(text: &str) -> String {
    format!("{text:.300}")
}

fn check_signer(signer: &KeylessSigner, proof: &Proof, content: Content<'_>) -> Verified<()> {
    let rules = &signer.rules;
    let matches = |pattern: &str, claim: &str| {
        !claim.is_empty() && matches_glob(pattern.as_bytes(), claim.as_bytes())
    };
    if proof.issuer != rules.issuer {
        return Err(Rejection::Issuer(excerpt(&proof.issuer)));
    }
    if !matches(&rules.identity, &proof.identity) {
        return Err(Rejection::Identity(excerpt(&proof.identity)));
    }
    if !rules.source_repository.is_empty()
        && !matches(&rules.source_repository, &proof.source_repository)
    {
        return Err(Rejection::Source(excerpt(&proof.source_repository)));
    }
    let statement: Value = serde_json::from_slice(&proof.statement).unwrap_or_default();
    match (content, statement["predicateType"].as_str()) {
        // A simple signing payload has no statement.
        (Content::Bytes(_), _) | (_, Some(SIGNATURE_PREDICATE)) => Ok(()),
        (_, Some(PROVENANCE_PREDICATE)) if rules.provenance => Ok(()),
        _ => Err(Rejection::Attestation),
    }
}

/// Returns whether one of `signers` accepts `bundle`. Fails if that depends on this node's clock.
pub(super) fn verify(
    signers: &[KeylessSigner],
    bundle: &str,
    content: Content<'_>,
) -> Result<Verified<()>, Error> {
    let mut closest = Rejection::Unsigned;
    for roots in BTreeSet::from_iter(signers.iter().map(|signer| &signer.roots[..])) {
        let mut owners = signers.iter().filter(|signer| signer.roots == roots);
        let (mut best, mut unknown) = (Rejection::Unsigned, None);
        for root in String::from_utf8_lossy(roots).lines() {
            let rejection = match sigstore::verify(root, bundle, content) {
                Ok(proof) => {
                    for signer in owners.clone() {
                        match check_signer(signer, &proof, content) {
                            Ok(()) => return Ok(Ok(())),
                            Err(rejection) => best = best.max(rejection),
                        }
                    }
                    continue;
                }
                Err(Fault::UnknownAuthority(cause)) => {
                    Rejection::Authority(unknown.insert(excerpt(&cause)).clone())
                }
                Err(Fault::Unlogged) => {
                    Rejection::Authority("it has no transparency log entry".to_owned())
                }
                Err(Fault::Invalid(cause)) => Rejection::Invalid(excerpt(&cause)),
                Err(Fault::OtherContent) => Rejection::Digest,
                Err(Fault::TooNew) => return Err(Error::Unavailable(TOO_NEW.to_owned())),
            };
            best = best.max(rejection);
        }
        if let (Rejection::Authority(_), Some(cause)) = (&best, unknown)
            && let Some(claims) = sigstore::unverified_claims(bundle)
            && let Some(owner) = owners.find(|it| check_signer(it, &claims, content).is_ok())
        {
            let signer = owner.name.clone();
            best = Rejection::OutdatedRoot { signer, cause };
        }
        closest = closest.max(best);
    }
    Ok(Err(closest))
}

/// Converts the annotations of a simple signing layer to a bundle. `hash` is the layer's SHA-256.
pub(super) fn bundle_of_annotations(
    annotations: &BTreeMap<String, String>,
    hash: &[u8],
) -> Option<String> {
    let certificate: String = annotations
        .get(CERTIFICATE_ANNOTATION)?
        .split("-----")
        .nth(2)?
        .split_whitespace()
        .collect();
    let entry: Value = serde_json::from_str(annotations.get(LOG_ENTRY_ANNOTATION)?).ok()?;
    let logged = &entry["Payload"];
    let bundle = json!({
        "mediaType": "application/vnd.dev.sigstore.bundle+json;version=0.1",
        "messageSignature": {
            "messageDigest": {"algorithm": "SHA2_256", "digest": STANDARD.encode(hash)},
            "signature": annotations.get(SIGNATURE_ANNOTATION)?,
        },
        "verificationMaterial": {
            "x509CertificateChain": {"certificates": [{"rawBytes": certificate}]},
            "tlogEntries": [{
                "kindVersion": {"kind": "hashedrekord", "version": "0.0.1"},
                "logId": {"keyId": STANDARD.encode(hex::decode(logged["logID"].as_str()?).ok()?)},
                "logIndex": logged["logIndex"].to_string(),
                "integratedTime": logged["integratedTime"].to_string(),
                "canonicalizedBody": logged["body"],
                "inclusionPromise": {"signedEntryTimestamp": entry["SignedEntryTimestamp"]},
            }],
        },
    });
    Some(bundle.to_string())
}
