//! Verifies Sigstore bundles offline. This is the only user of the `sigstore-verify` crate.

use serde_json::Value;
use sigstore_verify::bundle::Error as BundleError;
use sigstore_verify::crypto::parse_certificate_info;
use sigstore_verify::trust_root::TrustedRoot;
use sigstore_verify::types::{Artifact, ArtifactDigest, Bundle, HashAlgorithm, SignatureContent};
use sigstore_verify::{
    CertificateError, Error, TimestampError, TransparencyLogError, VerificationPolicy, Verifier,
};

use crate::util::input_file;

const MALFORMED_TIMESTAMP: &str =
    "its timestamp is malformed, or has fractional seconds, which are not supported";

/// The content that a bundle must sign.
#[derive(Clone, Copy)]
pub(super) enum Content<'a> {
    Bytes(&'a [u8]),
    /// The SHA-256 or SHA-512 hash of the content.
    Hash(&'a [u8]),
}

/// The facts that a valid bundle proves. A claim that its certificate lacks is empty.
#[derive(Debug)]
pub(super) struct Proof {
    pub issuer: String,
    pub identity: String,
    pub source_repository: String,
    /// The signed in-toto statement, if the bundle has one.
    pub statement: Vec<u8>,
}

#[derive(Debug)]
pub(super) enum Fault {
    /// The root lacks the authority or the log that the bundle relies on.
    UnknownAuthority(String),
    /// The bundle has no log entry, which only a root without logs allows.
    Unlogged,
    OtherContent,
    /// The log entry is newer than this node's clock, so a later attempt may succeed.
    TooNew,
    Invalid(String),
}

impl From<Error> for Fault {
    fn from(error: Error) -> Fault {
        match error {
            Error::ArtifactMismatch { .. } => Fault::OtherContent,
            Error::Bundle(BundleError::MissingInclusionProof(_)) => Fault::Unlogged,
            Error::Certificate(CertificateError::Sct(cause))
                if cause.contains("key not found") || cause.contains("is not valid at") =>
            {
                Fault::UnknownAuthority(format!("certificate transparency log: {cause}"))
            }
            Error::Timestamp(TimestampError::Invalid(cause))
                if cause.contains("GeneralizedTime") =>
            {
                Fault::Invalid(MALFORMED_TIMESTAMP.to_owned())
            }
            Error::TransparencyLog(TransparencyLogError::IntegratedTimeInFuture { .. }) => {
                Fault::TooNew
            }
            Error::Certificate(
                CertificateError::ChainInvalid(_) | CertificateError::NoValidAuthority { .. },
            )
            | Error::TransparencyLog(
                TransparencyLogError::UnknownLog { .. }
                | TransparencyLogError::LogKeyNotValidAt { .. },
            )
            | Error::Timestamp(
                TimestampError::Invalid(_)
                | TimestampError::NoVerifiedTimestamp(_)
                | TimestampError::OutsideAuthorityValidity { .. },
            ) => Fault::UnknownAuthority(error.to_string()),
            error => Fault::Invalid(error.to_string()),
        }
    }
}

/// Adds the URLs that protobuf's JSON encoding omits when they are empty, and that the library
/// requires. They are stored with the root, so nodes of earlier releases can parse it too.
fn add_omitted_urls(root: &mut Value) {
    for (list, field) in [
        ("certificateAuthorities", "uri"),
        ("tlogs", "baseUrl"),
        ("ctlogs", "baseUrl"),
    ] {
        let services = root.get_mut(list).and_then(Value::as_array_mut);
        for service in services
            .into_iter()
            .flatten()
            .filter_map(Value::as_object_mut)
        {
            service.entry(field).or_insert(Value::from(""));
        }
    }
}

/// Validates a file with one or more trusted roots, and returns them as one line each.
pub(crate) fn normalize_roots(text: &str) -> anyhow::Result<String> {
    // An API client may send the content of the file as it is.
    let text = input_file::decode(text.as_bytes())?;
    let mut lines = Vec::new();
    for value in serde_json::Deserializer::from_slice(&text).into_iter::<Value>() {
        let mut value = value?;
        add_omitted_urls(&mut value);
        let line = value.to_string();
        let root = TrustedRoot::from_json(&line)?;
        Verifier::new(&root)?;
        anyhow::ensure!(
            !root.certificate_authorities.is_empty(),
            "it lists no certificate authority"
        );
        anyhow::ensure!(
            !root.tlogs.is_empty() || !root.timestamp_authorities.is_empty(),
            "it lists neither a transparency log nor a timestamp authority"
        );
        lines.push(line);
    }
    anyhow::ensure!(!lines.is_empty(), "it is missing or empty");
    Ok(lines.join("\n"))
}

/// Verifies `bundle` against one trusted root. The caller must check who signed it.
pub(super) fn verify(root: &str, bundle: &str, content: Content<'_>) -> Result<Proof, Fault> {
    let root = TrustedRoot::from_json(root).map_err(Error::from)?;
    let mut bundle = Bundle::from_json(bundle).map_err(Error::from)?;
    // Only the root can waive a log. A bundle must not get around one by omitting its entry.
    let mut policy = VerificationPolicy::any_identity();
    if root.tlogs.is_empty() {
        policy = policy.skip_tlog_unsafe();
    }
    if root.ctlogs.is_empty() {
        policy = policy.skip_sct();
    }
    let artifact = match content {
        Content::Bytes(bytes) => Artifact::from_blob(bytes),
        Content::Hash(hash) => {
            let algorithm = if hash.len() == 32 {
                HashAlgorithm::Sha2256
            } else {
                HashAlgorithm::Sha2512
            };
            ArtifactDigest::new(algorithm, hash.to_vec())
                .map_err(Error::from)?
                .into()
        }
    };
    let verifier = Verifier::new(&root)?;
    match verifier.verify(artifact.clone(), &bundle, &policy) {
        // The time of the log entry suffices, if a log of the root has signed it.
        Err(Error::Timestamp(_)) if !root.tlogs.is_empty() && bundle.has_inclusion_promise() => {
            bundle.verification_material.timestamp_verification_data = Default::default();
            verifier.verify(artifact, &bundle, &policy)
        }
        result => result,
    }?;
    claims(&bundle).ok_or_else(|| Fault::Invalid("it has no certificate".to_owned()))
}

/// Returns what `bundle` claims, which anyone can forge.
pub(super) fn unverified_claims(bundle: &str) -> Option<Proof> {
    claims(&Bundle::from_json(bundle).ok()?)
}

fn claims(bundle: &Bundle) -> Option<Proof> {
    let certificate = parse_certificate_info(bundle.signing_certificate()?).ok()?;
    Some(Proof {
        issuer: certificate.issuer.unwrap_or_default(),
        identity: certificate
            .identity
            .map_or(String::new(), |name| name.as_str().to_owned()),
        source_repository: certificate
            .ci_claims
            .source_repository_uri
            .unwrap_or_default(),
        statement: match &bundle.content {
            SignatureContent::DsseEnvelope(envelope) => envelope.payload.as_bytes().to_vec(),
            _ => Vec::new(),
        },
    })
}
