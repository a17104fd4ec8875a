//! Classifies manifests as images, attachments (such as signatures) or other artifacts. The kind
//! decides whether a pull can require a signature or a vulnerability scan.
//!
//! The pusher chooses every media type, so a type alone never proves that a manifest is harmless.
//! Podman unpacks a layer of any type if the config has an image type. containerd accepts a config
//! of any type if it lists a `rootfs`.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::Value;

use crate::model::oci::digest::Digest;
use crate::model::oci::manifest::descriptor::Descriptor;
use crate::model::oci::manifest::media_type::DOCKER_IMAGE;
use crate::model::oci::manifest::parse::Manifest;

/// The number of leading bytes that `is_archive` needs: one tar header.
pub(crate) const ARCHIVE_HEADER_LEN: usize = 512;

const IMAGE_CONFIG_TYPES: [&str; 2] = [
    "application/vnd.oci.image.config.v1+json",
    "application/vnd.docker.container.image.v1+json",
];
const IMAGE_LAYER_PREFIXES: [&str; 2] = [
    "application/vnd.oci.image.layer.",
    "application/vnd.docker.image.rootfs.",
];
/// Signatures, attestations, SBOMs and scan reports.
const ATTACHMENT_TYPES: [&str; 21] = [
    "application/cose",
    "application/jose+json",
    "application/openvex+json",
    "application/sarif+json",
    "application/spdx+json",
    "application/spdx+xml",
    "application/vnd.cyclonedx",
    "application/vnd.cyclonedx+json",
    "application/vnd.cyclonedx+xml",
    "application/vnd.dev.cosign.simplesigning.v1+json",
    "application/vnd.dev.sigstore.bundle+json",
    "application/vnd.dev.sigstore.bundle.v0.3+json",
    "application/vnd.dsse.envelope.v1+json",
    "application/vnd.goharbor.harbor.sbom.v1",
    "application/vnd.in-toto+json",
    "application/vnd.security.vulnerability.report+json",
    "application/vnd.syft+json",
    "spdx+json",
    "text/spdx",
    "text/spdx+json",
    "text/spdx+xml",
];
/// Layer types that do not identify the content, so `artifactType` decides. `oras attach` uses the
/// tar type for any file.
const GENERIC_LAYER_TYPES: [&str; 6] = [
    "application/json",
    "application/octet-stream",
    "application/vnd.oci.empty.v1+json",
    "application/vnd.oci.image.layer.v1.tar",
    "application/xml",
    "text/plain",
];
/// Annotation prefixes that make a runtime read a layer from a table of contents at any offset.
const LAZY_PULL_ANNOTATIONS: [&str; 3] = [
    "containerd.io/snapshot/",
    "io.containers.zstd-chunked.",
    "io.github.containers.zstd-chunked.",
];

/// The classification of a manifest, based on its media types and its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A container image. This is the only kind that is scanned.
    Image,
    /// An index. Clients request each of its manifests separately.
    Index,
    /// A signature, attestation, SBOM or report, or an index that only lists referrers.
    Attachment,
    /// Anything else that no runtime can run, such as a Helm chart.
    Artifact,
    /// Content that a runtime might run although it is not declared as an image.
    Disguised,
    /// A manifest that cannot be parsed.
    Invalid,
}

/// The results of reading a manifest's blobs. If a blob is missing, its field is `true`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Inspection {
    pub config_has_rootfs: bool,
    pub has_archive_layer: bool,
}

fn is_attachment_type(media_type: &str) -> bool {
    let essence = media_type.split(';').next().unwrap_or_default();
    ATTACHMENT_TYPES.contains(&essence)
}

fn is_empty_json(blob: &Descriptor) -> bool {
    blob.digest == Digest::of(blob.digest.algorithm(), b"{}")
}

impl Manifest {
    /// Returns whether the manifest is declared as a container image, and therefore needs a scan.
    pub(crate) fn is_container_image(&self) -> bool {
        self.has_image_config() && !self.has_attachment_types()
    }

    pub(crate) fn has_attachment_types(&self) -> bool {
        let artifact_type = self.artifact_type.as_deref();
        let allows_generic_layers = !self.has_image_config()
            && self.config.as_ref().is_some_and(is_empty_json)
            && artifact_type.is_some_and(is_attachment_type);
        let is_attachment = |layer: &Descriptor| {
            is_attachment_type(&layer.media_type)
                || allows_generic_layers && GENERIC_LAYER_TYPES.contains(&layer.media_type.as_str())
        };
        !self.layers.is_empty() && self.layers.iter().all(is_attachment)
    }

    /// Returns whether runtimes treat the config as an image config. They do not check the config
    /// type of a Docker manifest.
    fn has_image_config(&self) -> bool {
        let is_image = |config: &Descriptor| IMAGE_CONFIG_TYPES.contains(&&*config.media_type);
        self.media_type == DOCKER_IMAGE || self.config.as_ref().is_some_and(is_image)
    }

    /// Returns the config if `kind` depends on its content.
    pub(crate) fn config_to_inspect(&self) -> Option<&Descriptor> {
        let config = self.config.as_ref()?;
        (!self.has_image_config() && !is_empty_json(config)).then_some(config)
    }

    /// Returns the layers if `kind` depends on their content.
    pub(crate) fn layers_to_inspect(&self, config_has_rootfs: bool) -> &[Descriptor] {
        if self.has_attachment_types() || config_has_rootfs {
            &self.layers
        } else {
            &[]
        }
    }

    /// Classifies the manifest that was parsed from `bytes`. Any ordinary index is a `Kind::Index`.
    pub(crate) fn kind(&self, bytes: &[u8], inspection: Inspection) -> Kind {
        if self.is_container_image() {
            return Kind::Image;
        }
        if self.is_index {
            // containerd reads a child with `data` or `urls` from there, without requesting it from
            // the registry.
            let embeds = |child: &Value| !child["data"].is_null() || !child["urls"].is_null();
            return if any_descriptor(bytes, "manifests", embeds) {
                Kind::Disguised
            } else {
                Kind::Index
            };
        }
        let has_archive =
            inspection.has_archive_layer || any_descriptor(bytes, "layers", is_pulled_lazily);
        let has_image_layer = self.layers.iter().any(|layer| {
            let mut prefixes = IMAGE_LAYER_PREFIXES.iter();
            prefixes.any(|prefix| layer.media_type.starts_with(prefix))
        });
        let has_runnable_config = self.has_image_config() || inspection.config_has_rootfs;
        if has_runnable_config && (has_archive || has_image_layer) {
            Kind::Disguised
        } else if self.has_attachment_types() && !has_archive {
            Kind::Attachment
        } else {
            Kind::Artifact
        }
    }
}

fn any_descriptor(manifest: &[u8], list: &str, matches: impl Fn(&Value) -> bool) -> bool {
    let Ok(manifest) = serde_json::from_slice::<Value>(manifest) else {
        return true;
    };
    manifest[list].as_array().into_iter().flatten().any(matches)
}

fn is_pulled_lazily(layer: &Value) -> bool {
    let mut annotations = layer["annotations"].as_object().into_iter().flatten();
    annotations.any(|(name, _)| {
        let mut prefixes = LAZY_PULL_ANNOTATIONS.iter();
        prefixes.any(|prefix| name.starts_with(prefix))
    })
}

/// Returns whether a runtime might find a `rootfs` field in `config`, which may be truncated.
pub(crate) fn has_rootfs(config: &[u8]) -> bool {
    match serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(config) {
        // Go matches field names in any case.
        Ok(fields) => fields.keys().any(|name| name.to_uppercase() == "ROOTFS"),
        // Go also accepts some objects that serde rejects.
        Err(_) => match config.trim_ascii_start().first() {
            Some(first) => *first == b'{',
            None => !config.is_empty(),
        },
    }
}

/// Returns whether a runtime might unpack a layer that starts with `head`.
pub(crate) fn is_archive(head: &[u8]) -> bool {
    match head {
        [0x1f, 0x8b, ..]
        | [b'B', b'Z', b'h', ..]
        | [0xfd, b'7', b'z', b'X', b'Z', ..]
        // A zstd frame, and a skippable frame that may precede it.
        | [0x28, 0xb5, 0x2f, 0xfd, ..]
        | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => true,
        // An empty tar archive has only zeros.
        _ => {
            head.iter().all(|byte| *byte == 0)
                || head.get(..ARCHIVE_HEADER_LEN).is_some_and(is_tar_header)
        }
    }
}

/// Returns whether `block` is a tar header. Checks only the checksum, because the oldest tar format
/// has no magic number.
fn is_tar_header(block: &[u8]) -> bool {
    const CHECKSUM: std::ops::Range<usize> = 148..156;
    // Runtimes reject such a field. Read as zero, it would match the signed sum of some random data.
    if !matches!(block[CHECKSUM.start], 0 | b' ' | b'\t'..=b'\r' | b'+' | b'0'..=b'9') {
        return false;
    }
    let stored = block[CHECKSUM]
        .iter()
        .skip_while(|byte| !byte.is_ascii_digit())
        .take_while(|byte| byte.is_ascii_digit())
        .fold(0, |sum, digit| sum * 8 + i64::from(digit - b'0'));
    let sum = |value: fn(u8) -> i64| -> i64 {
        let bytes = block.iter().enumerate();
        bytes
            .map(|(at, byte)| value(if CHECKSUM.contains(&at) { b' ' } else { *byte }))
            .sum()
    };
    stored == sum(i64::from) || stored == sum(|byte| byte.cast_signed().into())
}

impl Manifest {
    /// Returns `sif` or `wasm` if the types or the first bytes of some layers show that format. Both
    /// run outside container runtimes, and no scanner reads them.
    pub(crate) fn unscannable_format(&self, heads: &[Vec<u8>]) -> Option<&'static str> {
        /// The name of each format, and its magic number with the offset.
        const FORMATS: [(&str, &[u8], usize); 2] =
            [("sif", b"SIF_MAGIC", 32), ("wasm", b"\0asm", 0)];
        let words = Vec::from_iter(
            self.config
                .iter()
                .chain(&self.layers)
                .flat_map(|blob| blob.media_type.split(['/', '.', '+'])),
        );
        let found = FORMATS.iter().find(|(name, magic, at)| {
            words.contains(name)
                || heads
                    .iter()
                    .any(|head| head.get(*at..).is_some_and(|rest| rest.starts_with(magic)))
        });
        found.map(|(name, ..)| *name)
    }
}
