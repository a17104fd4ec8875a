//! Whether the registry that an image comes from has a signature of it.

use crate::oci::{Digest, signature_tag};
use crate::policy::Signers;
use crate::registry::error::Error;
use crate::registry::handle::Registry;
use crate::registry::signature::{MOST, bundle_holds, bundles, simple_holds, texts};
use crate::registry::upstream::remotes::{Origin, not_now};
use crate::remote::RemoteError;

impl Registry {
    /// By one of them. What its registry does not say now says nothing about the image.
    pub(super) async fn is_signed(
        &self,
        origin: &Origin,
        image: &Digest,
        signers: &Signers,
    ) -> Result<bool, Error> {
        let (remote, there) = (&origin.remote, &origin.there);
        match remote.manifest(there, &signature_tag(image)).await {
            Ok(found) => {
                for (digest, signature) in texts(&found.bytes) {
                    let text = remote.small_blob(there, &digest).await.map_err(not_now)?;
                    if simple_holds(&text, &signature, image, signers) {
                        return Ok(true);
                    }
                }
            }
            Err(RemoteError::NotThere(_)) => {}
            Err(error) => return Err(not_now(error)),
        }
        let referrers = remote.referrers(there, image).await.map_err(not_now)?;
        for referrer in referrers.into_iter().take(MOST) {
            let found = remote.manifest(there, &referrer.to_string()).await;
            for digest in bundles(&found.map_err(not_now)?.bytes) {
                let bundle = remote.small_blob(there, &digest).await;
                if bundle_holds(&bundle.map_err(not_now)?, image, signers) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
