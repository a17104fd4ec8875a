//! Applies blocks, `min-age` and `signed-by` to upstream images before they are cached.
//!
//! `min-age` delays a new image until it has reached a given age, and `signed-by` requires a
//! signature by a trusted key. An image that is already cached stays cached, even if a policy would
//! now reject it.

use crate::model::oci::{Digest, Reference};
use crate::model::policy::Prefix;
use crate::net::remote::FetchedManifest;
use crate::registry::admission::inspection::is_upstream_attachment;
use crate::registry::admission::keyless::Rejection;
use crate::registry::error::Error;
use crate::registry::upstream::cache::UpstreamCache;
use crate::registry::upstream::origin::{Origin, parse};

impl UpstreamCache {
    /// Applies the policies and blocks to a reference that is not cached, and returns the manifest to
    /// cache under it.
    pub(super) async fn admit_new(
        &self,
        origin: &Origin,
        reference: &Reference,
        fetched: FetchedManifest,
    ) -> Result<FetchedManifest, Error> {
        let fetched = Box::pin(self.old_enough_manifest(origin, reference, fetched)).await?;
        self.check_signature(origin, &fetched).await?;
        self.check_blocks(origin, &fetched, &[]).await?;
        Ok(fetched)
    }

    /// Returns whether the manifest is the child of an admitted index, or an attachment such as a
    /// signature. The policies do not apply to those.
    pub(super) async fn is_exempt(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
    ) -> Result<bool, Error> {
        let view = self.node.view();
        Ok(view.is_in_index(&origin.repository, &fetched.digest)?
            || is_upstream_attachment(origin, &parse(origin, fetched)?, &fetched.bytes).await?)
    }

    /// Fails with `Denied` if the repository has trusted keys or signers, and none has signed the manifest.
    pub(super) async fn check_signature(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
    ) -> Result<(), Error> {
        let prefix = Prefix::from(&origin.repository);
        let trust = self.node.view().trust(&prefix)?;
        if trust.is_empty() || self.is_exempt(origin, fetched).await? {
            return Ok(());
        }
        let verified = self.is_signed_upstream(origin, &fetched.digest, &trust);
        let Err(rejection) = verified.await? else {
            return Ok(());
        };
        let reason = match (trust.keyless.first(), rejection) {
            (None, _) => "is not signed by a trusted key".to_owned(),
            (_, Rejection::Unsigned) => "is not signed by a trusted key or signer".to_owned(),
            (_, rejection) => format!("has no trusted signature: {rejection}"),
        };
        let source = match trust.keyless.first() {
            Some(signer) => format!("of signer {} for {}", signer.name, signer.rules.prefix),
            None => {
                let from = self.node.view().policy(&prefix)?.signers.from;
                format!("signed-by for {}", from.unwrap_or_default())
            }
        };
        Err(Error::Denied(format!(
            "{} from {} {reason} (policy {source})",
            origin.remote_name, origin.upstream.settings.host
        )))
    }

    /// Fails with `Denied` if a block covers the manifest or one of `platforms`. The manifest is then
    /// cached without a tag, which extends its block to its platforms and saves fetching it again.
    pub(super) async fn check_blocks(
        &self,
        origin: &Origin,
        fetched: &FetchedManifest,
        platforms: &[Digest],
    ) -> Result<(), Error> {
        let view = self.node.view();
        let by_id = view.image_id_block(&fetched.digest, &fetched.bytes)?;
        for part in [&fetched.digest].into_iter().chain(platforms) {
            if let Some(reason) = view.manifest_block(part)?.or_else(|| by_id.clone()) {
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
}
