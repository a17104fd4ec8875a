//! Synthetic images for the model-based test of image deletion. They share a base layer, and each
//! index includes another image as a platform, with a build attestation for it.

use crate::model::oci::{Algorithm, Digest, signature_tag};
use crate::model::proto::state::v1 as pb;

/// A test image, identified by its number. Images 2, 5 and 8 are indexes, and 202, 205 and 208
/// their attestations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Image(pub u8);

/// How a signature is attached to its image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signature {
    Tagged,
    Referrer,
}

fn manifest(json: serde_json::Value, blobs: &[&str]) -> pb::PutManifest {
    let digest = |text: &str| Digest::of(Algorithm::Sha256, text.as_bytes()).to_string();
    let blob = |name: &&str| pb::BlobRef {
        digest: digest(name),
        size: 10,
    };
    pb::PutManifest {
        digest: digest(&json.to_string()),
        bytes: json.to_string().into(),
        blobs: blobs.iter().map(blob).collect(),
        ..Default::default()
    }
}

impl Image {
    pub fn platforms(self) -> Vec<Image> {
        match self.0 {
            2 | 5 | 8 => vec![Image(self.0 - 1), Image(self.0 + 100), self.attestation()],
            _ => Vec::new(),
        }
    }

    /// Returns the attestation that an index lists for its first platform.
    pub fn attestation(self) -> Image {
        Image(self.0 + 200)
    }

    /// Returns the platforms followed by the image itself, the order in which clients push.
    pub fn parts(self) -> Vec<Image> {
        [self.platforms(), vec![self]].concat()
    }

    pub fn manifest(self) -> pb::PutManifest {
        let platforms = self.platforms().into_iter();
        let children: Vec<String> = platforms.map(|child| child.manifest().digest).collect();
        if children.is_empty() {
            let subject = self.0.checked_sub(201).map(|n| Image(n).manifest().digest);
            return pb::PutManifest {
                subject: subject.unwrap_or_default(),
                ..manifest(self.0.into(), &["base", &format!("{self:?}")])
            };
        }
        let entry = |digest| serde_json::json!({"digest": digest, "platform": {"os": "linux", "architecture": "any"}});
        let entries: Vec<_> = children.iter().map(entry).collect();
        pb::PutManifest {
            children,
            ..manifest(serde_json::json!({"manifests": entries}), &[])
        }
    }

    pub fn digest(self) -> Digest {
        self.manifest().digest.parse().unwrap()
    }

    pub fn signature(self, kind: Signature) -> pb::PutManifest {
        let name = format!("{self:?} {kind:?}");
        let mut put = manifest(name.as_str().into(), &[&name]);
        match kind {
            Signature::Tagged => put.tags = vec![signature_tag(&self.digest())],
            Signature::Referrer => put.subject = self.digest().to_string(),
        }
        put
    }
}
