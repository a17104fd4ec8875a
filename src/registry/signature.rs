//! Signatures of images, in both forms that cosign writes: beside the image under a tag of its digest, or as a bundle
//! that refers to it. How they are read, and whether one holds.

use crate::oci::Digest;
use crate::policy::Signers;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use std::collections::BTreeMap;

const SIMPLE: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const BUNDLE: &str = "application/vnd.dev.sigstore.bundle";
const ANNOTATION: &str = "dev.cosignproject.cosign/signature";
/// What a bundle says of an image: "signed", and not only scanned or listed.
const SIGNED: &str = "https://sigstore.dev/cosign/sign/v1";
/// Of a signature or a bundle.
pub(super) const LONGEST: u64 = 1 << 20;
/// Of one image that are looked at.
pub(super) const MOST: usize = 50;

#[derive(Deserialize)]
struct Layers {
    #[serde(default)]
    layers: Vec<Layer>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Layer {
    #[serde(default)]
    media_type: String,
    digest: String,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Simple {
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
    signatures: Vec<Signature>,
}

#[derive(Deserialize)]
struct Signature {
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

fn layers(manifest: &[u8]) -> impl Iterator<Item = (Layer, Digest)> {
    let read = serde_json::from_slice::<Layers>(manifest);
    let layers = read.map_or(Vec::new(), |read| read.layers).into_iter();
    let layers = layers.filter_map(|layer| {
        let digest = layer.digest.parse().ok()?;
        Some((layer, digest))
    });
    layers.take(MOST)
}

/// A text of its own that names the image, and its signature.
pub(super) fn simple_holds(
    payload: &[u8],
    signature: &str,
    image: &Digest,
    signers: &Signers,
) -> bool {
    let names = serde_json::from_slice::<Simple>(payload);
    let names = names.is_ok_and(|names| names.critical.image.digest == image.to_string());
    let signature = STANDARD.decode(signature);
    names && signature.is_ok_and(|signature| signers.have_signed(payload, &signature))
}

/// An envelope (DSSE) around a statement (in-toto) that names the image.
pub(super) fn bundle_holds(bundle: &[u8], image: &Digest, signers: &Signers) -> bool {
    let Ok(Bundle {
        dsse_envelope: envelope,
    }) = serde_json::from_slice(bundle)
    else {
        return false;
    };
    let payload = STANDARD.decode(&envelope.payload).unwrap_or_default();
    let Ok(statement) = serde_json::from_slice::<Statement>(&payload) else {
        return false;
    };
    let image = image.to_string();
    let (algorithm, hex) = image.split_once(':').unwrap_or_default();
    let names = |subject: &Subject| subject.digest.get(algorithm).is_some_and(|of| of == hex);
    let kind = &envelope.payload_type;
    let mut message = format!("DSSEv1 {} {kind} {} ", kind.len(), payload.len()).into_bytes();
    message.extend_from_slice(&payload);
    let holds = |signature: &Signature| {
        let signature = STANDARD.decode(&signature.sig);
        signature.is_ok_and(|signature| signers.have_signed(&message, &signature))
    };
    statement.predicate_type == SIGNED
        && statement.subject.iter().any(names)
        && envelope.signatures.iter().any(holds)
}

/// What a manifest says of the image beside it: where to read each signed text, and its signature.
pub(super) fn texts(manifest: &[u8]) -> Vec<(Digest, String)> {
    let signed = layers(manifest).filter_map(|(mut layer, digest)| {
        let signature = layer.annotations.remove(ANNOTATION)?;
        (layer.media_type == SIMPLE).then_some((digest, signature))
    });
    signed.collect()
}

/// Where to read the bundles of a manifest that refers to an image. One that is longer is no signature: it says what the
/// image contains, or how it was built.
pub(super) fn bundles(manifest: &[u8]) -> Vec<Digest> {
    let is_bundle = |layer: &Layer| layer.media_type.starts_with(BUNDLE) && layer.size <= LONGEST;
    let bundles = layers(manifest).filter(|(layer, _)| is_bundle(layer));
    bundles.map(|(_, digest)| digest).collect()
}
