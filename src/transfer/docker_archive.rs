//! Builds OCI manifests for the images in the `manifest.json` of a `docker save` or `crane pull`
//! archive.

use std::collections::HashMap;

use bytes::Bytes;
use futures_util::TryStreamExt;
use serde::Deserialize;
use serde_json::json;

use crate::model::oci::{Algorithm, Digest, Hasher, OCI_IMAGE};
use crate::transfer::error::TransferError;
use crate::transfer::files::Files;

const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// An entry of `manifest.json`. The configuration and layers are file names.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedImage {
    pub config: String,
    pub repo_tags: Option<Vec<String>>,
    layers: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Config {
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
}

/// Returns a layer's digest and media type suffix. An uncompressed layer is not hashed, because its
/// digest is `diff_id`.
async fn identify_layer(
    files: &Files,
    name: &str,
    diff_id: Digest,
) -> Result<(Digest, &'static str), TransferError> {
    let unreadable = |error: std::io::Error| files.error(name, error.to_string());
    let (_, mut chunks) = files.open(name).await?;
    let first = chunks
        .try_next()
        .await
        .map_err(unreadable)?
        .unwrap_or_default();
    let suffix = match first[..] {
        [0x1f, 0x8b, ..] => "+gzip",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => "+zstd",
        [0xfd, b'7', b'z', b'X', b'Z', ..] | [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => {
            return Err(files.error(
                name,
                "OCI images cannot have xz or bzip2 layers; load the archive and save it again",
            ));
        }
        _ => return Ok((diff_id, "")),
    };
    let mut hasher = Hasher::new(Algorithm::Sha256);
    hasher.update(&first);
    while let Some(chunk) = chunks.try_next().await.map_err(unreadable)? {
        hasher.update(&chunk);
    }
    let digest = hasher.finish();
    // Only the file name records the digest of a compressed layer.
    let stem = name
        .rsplit('/')
        .next()
        .and_then(|file| file.split('.').next());
    match format!("sha256:{}", stem.unwrap_or_default()).parse::<Digest>() {
        Ok(expected) if expected != digest && expected != diff_id => Err(files.error(
            name,
            format!("the layer is corrupt: its digest is {digest}"),
        )),
        _ => Ok((digest, suffix)),
    }
}

impl SavedImage {
    /// Builds the manifest, and records the file name of each blob in `blobs`.
    pub async fn manifest(
        &self,
        files: &Files,
        blobs: &mut HashMap<Digest, String>,
    ) -> Result<Bytes, TransferError> {
        let config = files.read(&self.config).await?;
        let config_digest = Digest::of(Algorithm::Sha256, &config);
        let diff_ids = files
            .json::<Config>(&self.config)
            .await?
            .rootfs
            .diff_ids
            .unwrap_or_default();
        let names = self.layers.as_deref().unwrap_or_default();
        if diff_ids.len() != names.len() {
            let reason = format!(
                "the configuration has {} layers, but the archive lists {}",
                diff_ids.len(),
                names.len()
            );
            return Err(files.error(&self.config, reason));
        }
        let mut layers = Vec::new();
        for (diff_id, name) in diff_ids.iter().zip(names) {
            let diff_id = diff_id
                .parse::<Digest>()
                .map_err(|error| files.error(&self.config, error.to_string()))?;
            let (digest, suffix) = identify_layer(files, name, diff_id).await?;
            layers.push(json!({
                "mediaType": format!("{LAYER_TYPE}{suffix}"),
                "digest": digest.to_string(),
                "size": files.size(name).await?,
            }));
            blobs.insert(digest, name.clone());
        }
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": OCI_IMAGE,
            "config": {
                "mediaType": "application/vnd.oci.image.config.v1+json",
                "digest": config_digest.to_string(),
                "size": config.len(),
            },
            "layers": layers,
        });
        blobs.insert(config_digest, self.config.clone());
        Ok(manifest.to_string().into())
    }
}
