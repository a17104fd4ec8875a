//! Pushes and pulls images under a signature policy, and checks each pull against a ledger of the
//! pushes: bytes match their digests, acknowledged images exist, and unsigned images are denied.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::StatusCode;
use roadstead::model::oci::{Digest, signature_tag};
use serde_json::{Value, json};

use super::report::Report;
use super::requests::{push, send};
use crate::harness::admin::put_policy;
use crate::harness::client::{Client, Image, random_bytes, sha256};
use crate::harness::deltas::rebuilt_blob;
use crate::harness::signer::Signer;

pub const REPOSITORY: &str = "team/app";

/// Decides the prefix of an image's tag, and whether it is signed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Release,
    /// A signed image that retention deletes when there are enough newer ones.
    PullRequest,
    Unsigned,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layer {
    Small,
    /// A layer that resembles no other, and is therefore sent plain.
    Large,
    /// A layer of two segments that resembles the other rebuilt layers.
    Rebuilt,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    Kept,
    /// A retention run with an unknown outcome included the tag.
    MaybeDeleted,
    Deleted,
}

/// The ledger entry of one push.
#[derive(Clone)]
pub struct Entry {
    pub class: Class,
    pub tag: String,
    pub digest: Digest,
    /// The digest of the layer, if it is a rebuilt one.
    pub rebuilt_layer: Option<Digest>,
    pub started: Duration,
    pub acknowledged: Option<Duration>,
    /// Whether the push of the signature was acknowledged.
    pub is_signed: bool,
    pub retention: Retention,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Pull {
    Current,
    Stale,
    Denied,
    NotFound,
    Failed(String),
}

pub struct Images {
    pub ledger: Mutex<Vec<Entry>>,
    signer: Signer,
    report: Arc<Report>,
}

impl Images {
    pub async fn create(client: &Client, report: Arc<Report>) -> Images {
        let signer = Signer::new();
        let policy = json!({"signed-by": signer.key, "unsigned": "refuse"});
        put_policy(client, REPOSITORY, policy).await;
        Images {
            ledger: Mutex::default(),
            signer,
            report,
        }
    }

    pub fn entry(&self, id: usize) -> Entry {
        self.ledger.lock().unwrap()[id].clone()
    }

    /// Returns the IDs of the acknowledged images, oldest first.
    pub fn acknowledged(&self) -> Vec<usize> {
        let ledger = self.ledger.lock().unwrap();
        (0..ledger.len())
            .filter(|id| ledger[*id].acknowledged.is_some())
            .collect()
    }

    /// Pushes a new image and its signature, and returns its ID.
    pub async fn push(&self, client: &Client, class: Class, layer: Layer) -> Result<usize, String> {
        let result = self.try_push(client, class, layer).await;
        let outcome = if result.is_ok() {
            "acknowledged"
        } else {
            "failed"
        };
        self.report.count("image pushes", outcome);
        result
    }

    async fn try_push(&self, client: &Client, class: Class, layer: Layer) -> Result<usize, String> {
        let (id, tag, image) = self.register(class, layer);
        push(client, REPOSITORY, &tag, &image).await?;
        self.ledger.lock().unwrap()[id].acknowledged = Some(self.report.now());
        if class != Class::Unsigned {
            let is_referrer = id % 2 == 0;
            let signature = self.signer.simple_signature(&image, is_referrer);
            let reference = if is_referrer {
                signature.digest.to_string()
            } else {
                signature_tag(&image.digest)
            };
            push(client, REPOSITORY, &reference, &signature).await?;
            self.ledger.lock().unwrap()[id].is_signed = true;
        }
        Ok(id)
    }

    fn register(&self, class: Class, layer: Layer) -> (usize, String, Image) {
        let mut ledger = self.ledger.lock().unwrap();
        let id = ledger.len();
        let tag = match class {
            Class::Release => format!("v{id}"),
            Class::PullRequest => format!("pr-{id}"),
            Class::Unsigned => format!("unsigned-{id}"),
        };
        let bytes = match layer {
            Layer::Small => random_bytes(id as u64, 2 << 10),
            Layer::Large => random_bytes(id as u64, 1 << 20),
            Layer::Rebuilt => rebuilt_blob(u64::MAX, id, 3 << 19),
        };
        let image = Image::new(&tag, vec![bytes]);
        ledger.push(Entry {
            class,
            tag: tag.clone(),
            digest: image.digest.clone(),
            rebuilt_layer: (layer == Layer::Rebuilt).then(|| image.blobs[1].0.clone()),
            started: self.report.now(),
            acknowledged: None,
            is_signed: false,
            retention: Retention::Kept,
        });
        (id, tag, image)
    }

    /// Pulls the acknowledged image `id`, and reports a result that no fault can justify.
    pub async fn pull(&self, client: &Client, region: usize, id: usize, by_digest: bool) -> Pull {
        let entry = self.entry(id);
        let violation = |text: &str| {
            self.report
                .violation(format!("pull of {} in r{}: {text}", entry.tag, region + 1))
        };
        let reference = if by_digest {
            entry.digest.to_string()
        } else {
            entry.tag.clone()
        };
        let fetch = async |kind: &str, reference: &str, digest: &str| {
            let failed = |error| Pull::Failed(format!("{kind}/{reference}: {error}"));
            let path = format!("/v2/{REPOSITORY}/{kind}/{reference}");
            let reply = send(client.get(&path)).await.map_err(failed)?;
            if reply.status == StatusCode::FORBIDDEN {
                return Err(Pull::Denied);
            }
            if reply.status == StatusCode::NOT_FOUND {
                // Retention may have started during the request, so read the entry again.
                if self.entry(id).retention == Retention::Kept {
                    violation(&format!("{path} returned 404: {:?}", reply.body));
                }
                return Err(Pull::NotFound);
            }
            let reply = reply.require(StatusCode::OK).map_err(failed)?;
            if entry.class == Class::Unsigned {
                violation("an unsigned image was served");
            }
            if sha256(&reply.body).to_string() != digest {
                violation(&format!("the content of {path} does not match {digest}"));
                return Err(failed("wrong content".to_owned()));
            }
            Ok(reply)
        };
        let pull = async {
            let reply = fetch("manifests", &reference, &entry.digest.to_string()).await?;
            let manifest: Value = serde_json::from_slice(&reply.body).unwrap();
            for blob in [&manifest["config"], &manifest["layers"][0]] {
                let digest = blob["digest"].as_str().unwrap();
                fetch("blobs", digest, digest).await?;
            }
            Ok(if reply.is_stale {
                Pull::Stale
            } else {
                Pull::Current
            })
        };
        let (Ok(pull) | Err(pull)) = pull.await;
        let outcome = match pull {
            Pull::Current | Pull::Stale => "verified",
            Pull::Denied => "denied without a signature",
            Pull::NotFound => "not found after retention",
            Pull::Failed(_) => "unavailable",
        };
        self.report.count("image pulls", outcome);
        pull
    }

    /// Checks in a healthy cluster that the acknowledged image `id` is in its expected state.
    pub async fn audit(&self, client: &Client, region: usize, id: usize) {
        let (entry, pull) = (self.entry(id), self.pull(client, region, id, false).await);
        let outcome = match (&pull, entry.retention) {
            (Pull::Current | Pull::Stale, Retention::Kept | Retention::MaybeDeleted) => "intact",
            (Pull::NotFound, Retention::MaybeDeleted | Retention::Deleted) => {
                "deleted by retention"
            }
            (Pull::Denied, Retention::Kept | Retention::MaybeDeleted) if !entry.is_signed => {
                "denied without a signature"
            }
            _ => {
                let (tag, region) = (entry.tag, region + 1);
                self.report
                    .violation(format!("final pull of {tag} in r{region}: {pull:?}"));
                "lost or wrong"
            }
        };
        self.report.count("acknowledged images at the end", outcome);
    }
}
