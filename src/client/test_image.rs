//! The random images that `selftest` and drills push.

use bytes::Bytes;
use sha2::Digest;

/// Marks generated test images.
pub const ANNOTATION: &str = "roadstead.selftest";
pub const BLOB_MEDIA_TYPE: &str = "application/octet-stream";
pub const MANIFEST_MEDIA_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
pub const CONFIG_MEDIA_TYPE: &str = "application/vnd.oci.image.config.v1+json";
pub const LAYER_MEDIA_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// A blob or a manifest, with its digest.
pub struct Content {
    pub digest: String,
    pub bytes: Bytes,
}

impl Content {
    pub fn new(bytes: impl Into<Bytes>) -> Content {
        let bytes = bytes.into();
        let digest = format!("sha256:{}", hex::encode(sha2::Sha256::digest(&bytes)));
        Content { digest, bytes }
    }

    /// Returns the OCI descriptor that references this content.
    pub fn descriptor(&self, media_type: &str) -> serde_json::Value {
        serde_json::json!({
            "mediaType": media_type,
            "digest": self.digest,
            "size": self.bytes.len(),
        })
    }
}

/// A single-layer test image.
pub struct Image {
    pub layer: Content,
    pub config: Content,
    pub manifest: Content,
}

impl Image {
    /// Generates an image with a random 64 KiB layer, so that no registry already has its blobs.
    pub fn random() -> Image {
        Image::with_layer_size(64 * 1024)
    }

    /// Generates an image with a random layer of `size` bytes.
    pub fn with_layer_size(size: usize) -> Image {
        let mut layer = vec![0; size];
        rand::fill(layer.as_mut_slice());
        let layer = Content::new(layer);
        let config = serde_json::json!({
            "architecture": "amd64",
            "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [layer.digest]},
        });
        let config = Content::new(config.to_string());
        let manifest = serde_json::json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_MEDIA_TYPE,
            "config": config.descriptor(CONFIG_MEDIA_TYPE),
            "layers": [layer.descriptor(LAYER_MEDIA_TYPE)],
            "annotations": {ANNOTATION: "true"},
        });
        Image {
            manifest: Content::new(manifest.to_string()),
            layer,
            config,
        }
    }
}
