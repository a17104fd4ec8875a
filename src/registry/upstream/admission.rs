//! Applies blocks, `min-age` and `signed-by` to upstream images before they are cached.
//!
//! `min-age` delays a new image until it has reached a given age, and `signed-by` requires a
//! signature by a trusted key. An image that is already cached stays cached, even if a policy would
//! now reject it.

use std::io;

use crate::model::oci::{Digest, Reference, made_ms};
use crate::model::policy::{Effective, Prefix};
use crate::model::proto::state::v1 as pb;
use crate::model::units::approximate_duration;
use crate::net::remote::FetchedManifest;
use crate::registry::admission::inspection::is_upstream_attachment;
use crate::registry::admission::keyless::Rejection;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, parse, upstream_error};

const HOUR_MS: u64 = 3_600_000;

impl UpstreamCache {
    fn policy_for(&self, origin: &Origin) -> io::Result<Effective> {
        self.node.view().policy(&Prefix::from(&origin.repository))
    }

    /// Returns whether a cached tag may not move to `next` yet under `min-age`. The age counts from
    /// when this cluster first saw the change, because an image can misstate its creation time.
    pub(super) fn is_held_back(
        &self,
        origin: &Origin,
        record: &pb::TagRecord,
        next: &Digest,
    ) -> Result<bool, Error> {
        let min_age_ms = u64::from(self.policy_for(origin)?.min_age_hours.value) * HOUR_MS;
        let since_ms = if record.next == next.to_string() {
            record.next_since_ms
        } else {
            self.node.metadata.wall_ms()
        };
        Ok(min_age_ms > 0 && since_ms.saturating_add(min_age_ms) > self.node.metadata.wall_ms())
    }

    /// Fails with `Denied` if a policy rejects the manifest. With `is_new`, there is no earlier
    /// image to serve meanwhile, so `min-age` is checked against the image's own creation time.
    pub(super) async fn check_policies(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
        is_new: bool,
    ) -> Result<(), Error> {
        let policy = self.policy_for(origin)?;
        let min_age_ms = u64::from(policy.min_age_hours.value) * HOUR_MS;
        let checks_age = is_new && min_age_ms > 0;
        let trust = self.node.view().trust(&(&origin.repository).into())?;
        if !checks_age && trust.is_empty() {
            return Ok(());
        }
        // The children of an admitted index and attachments such as signatures are exempt.
        let repository = &origin.repository;
        if self.node.view().is_in_index(repository, &fetched.digest)?
            || is_upstream_attachment(origin, &parse(origin, fetched)?, &fetched.bytes).await?
        {
            return Ok(());
        }
        let deny = |reason: String, key: &str, from: &Option<String>| {
            let from = from.as_deref().unwrap_or_default();
            Err(Error::Denied(format!(
                "{} from {} {reason} (policy {key} for {from})",
                origin.remote_name, origin.upstream.settings.host
            )))
        };
        if checks_age {
            let now_ms = self.node.metadata.wall_ms();
            let age_ms = now_ms.saturating_sub(self.upstream_created_ms(origin, fetched).await?);
            if age_ms < min_age_ms {
                let reason = format!(
                    "was created {} ago and must be at least {} old",
                    approximate_duration(age_ms / 1000),
                    approximate_duration(min_age_ms / 1000)
                );
                return deny(reason, "min-age", &policy.min_age_hours.from);
            }
        }
        if !trust.is_empty()
            && let Err(rejection) = self
                .is_signed_upstream(origin, &fetched.digest, &trust)
                .await?
        {
            if let Some(signer) = trust.keyless.first() {
                let reason = match rejection {
                    Rejection::Unsigned => "is not signed by a trusted key or signer".to_owned(),
                    rejection => format!("has no trusted signature: {rejection}"),
                };
                return deny(
                    reason,
                    &format!("of signer {}", signer.name),
                    &Some(signer.rules.prefix.clone()),
                );
            }
            let reason = "is not signed by a trusted key".to_owned();
            return deny(reason, "signed-by", &policy.signers.from);
        }
        Ok(())
    }

    /// Fails with `Denied` if a block covers the manifest or one of `platforms`. The manifest is then
    /// cached without a tag, which extends its block to its platforms and saves fetching it again.
    pub(super) async fn check_blocks(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
        platforms: &[Digest],
    ) -> Result<(), Error> {
        for part in [&fetched.digest].into_iter().chain(platforms) {
            if let Some(reason) = self.node.view().manifest_block(part)? {
                let reference = Reference::Digest(fetched.digest.clone());
                if self.node.metadata.has_recent_quorum()
                    && let Err(error) = self
                        .commit_manifest(origin, &reference, None, fetched.clone())
                        .await
                {
                    tracing::warn!(%reference, %error, "failed to record a blocked manifest");
                }
                return Err(Error::Denied(reason));
            }
        }
        Ok(())
    }

    /// Returns the creation time in the config of an image, or of an index's first child. Returns 0
    /// if there is none.
    async fn upstream_created_ms(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
    ) -> Result<u64, Error> {
        let mut manifest = parse(origin, fetched)?;
        if manifest.is_index {
            let Some(first) = manifest.children.first() else {
                return Ok(0);
            };
            manifest = parse(origin, &origin.manifest(&first.digest.to_string()).await?)?;
        }
        let is_config = |media_type: &str| {
            media_type.contains("config") || media_type.contains("image.v1+json")
        };
        let mut blobs = manifest.blobs.iter();
        let Some(config) = blobs.find(|blob| is_config(&blob.media_type)) else {
            return Ok(0);
        };
        let config = origin
            .remote
            .small_blob(&origin.remote_name, &config.digest)
            .await;
        Ok(made_ms(&config.map_err(upstream_error)?))
    }
}
