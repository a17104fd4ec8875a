//! Keyless signatures of one image in all three formats, with their trusted roots.
//!
//! cosign 3.1.1 made them against `@sigstore/mock` 0.13.0, with timestamps in whole seconds. They do
//! not expire, because a certificate is checked at the time of its signature.

use bytes::Bytes;
use serde_json::{Value, json};

use crate::harness::client::{Client, Image, sha256};

pub fn fixture(name: &str) -> Value {
    serde_json::from_str::<Value>(include_str!("keyless.json")).expect("valid JSON")[name].take()
}

/// Returns the settings of a signer for the prefix `team` that accepts the bundle and the tag.
pub fn signer() -> Value {
    json!({"prefix": "team", "trusted_root": fixture("root"), "issuer": "https://ci.example.com", "provenance": false,
        "identity": "https://github.com/acme/*@refs/heads/main", "source_repository": "https://github.com/acme/app"})
}

/// Returns `image`, `bundle`, `provenance` or `tag`.
pub fn artifact(name: &str) -> Image {
    let fixture = fixture(name);
    let bytes = |text: &Value| Bytes::from(text.as_str().expect("text").to_owned());
    let blobs = fixture["blobs"]
        .as_array()
        .expect("a list")
        .iter()
        .map(bytes);
    let manifest = bytes(&fixture["manifest"]);
    Image {
        digest: sha256(&manifest),
        manifest,
        blobs: blobs.map(|blob| (sha256(&blob), blob)).collect(),
    }
}

/// Pushes `image` as `v1`, and `signature` as its referrer or its `.sig` tag.
pub async fn push_signed(client: &Client, repository: &str, image: &Image, signature: &Image) {
    let mut manifest: Value = serde_json::from_slice(&signature.manifest).expect("valid JSON");
    let (digest, blob) = &signature.blobs[1];
    manifest["layers"][0]["digest"] = json!(digest.to_string());
    manifest["layers"][0]["size"] = json!(blob.len());
    let mut tag = format!("sha256-{}.sig", image.digest.hex());
    if let Some(subject) = manifest.get_mut("subject") {
        subject["digest"] = json!(image.digest.to_string());
        tag = "signature".to_owned();
    }
    let signature = Image {
        manifest: manifest.to_string().into(),
        ..signature.clone()
    };
    for (tag, pushed) in [("v1", image), (&tag, &signature)] {
        assert_eq!(
            client
                .push(repository, tag, pushed)
                .await
                .expect("a response"),
            201
        );
    }
}
