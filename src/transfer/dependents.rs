//! Completes the images that a pull-through cache has fetched only in part, so that the cluster no
//! longer depends on the cache's upstream registry.
//!
//! An import copies only what its source lists. The images handled here (dependents) are found by
//! listing the cluster instead, because the upstream may no longer list them.

use std::collections::BTreeMap;

use crate::model::oci::Digest;
use crate::net::remote::RemoteError;
use crate::transfer::copy::ImageMapping;
use crate::transfer::error::TransferError;
use crate::transfer::run::Transfer;

impl Transfer {
    /// Copies the missing parts of the images under `prefix` whose upstream is the source, except
    /// those in `verified`. Reports each image, tagged or not, that stays incomplete as a
    /// difference.
    pub async fn complete_dependents(
        &self,
        prefix: &str,
        verified: &BTreeMap<String, Digest>,
    ) -> Result<(), TransferError> {
        let Some(cluster) = self.copier.target.addresses() else {
            return Ok(());
        };
        let prefix = format!("{prefix}/");
        let mut next = None;
        loop {
            let page;
            (page, next) = self
                .with_retries(|| async { Ok(cluster.current().repositories(next.clone()).await?) })
                .await?;
            for target_repo in &page {
                let Some(source_repo) = target_repo.strip_prefix(prefix.trim_start_matches('/'))
                else {
                    continue;
                };
                let tags = self
                    .with_retries(|| async { Ok(cluster.current().tags(target_repo).await?) })
                    .await?;
                let untagged = self
                    .with_retries(|| async { Ok(cluster.current().untagged(target_repo).await?) })
                    .await?;
                let references = tags.iter().chain(&untagged);
                let mappings = references
                    .flat_map(|reference| ImageMapping::parse(source_repo, target_repo, reference));
                for mapping in mappings.filter(|mapping| !verified.contains_key(&mapping.image())) {
                    let completed = self.with_retries(|| self.complete_dependent(&mapping));
                    let reason = match completed.await {
                        Ok(true) => continue,
                        Ok(false) => {
                            "still needs the upstream; push the complete image or delete it"
                                .to_owned()
                        }
                        Err(error) if error.is_outage() => return Err(error),
                        Err(error) => format!("may still need the upstream: {error}"),
                    };
                    self.record_difference(mapping.image(), reason);
                }
            }
            if next.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns whether the image can be pulled without the source.
    async fn complete_dependent(&self, mapping: &ImageMapping) -> Result<bool, TransferError> {
        // The ledger client asks the cluster which parts of the image it has.
        let ledger = self.copier.ledger(mapping);
        let read = || async {
            let reason =
                "to check an image, you must be logged in and the nodes must run this release";
            let unknown = RemoteError::Refused("the cluster".to_owned(), reason.to_owned());
            ledger
                .state(&mapping.reference)
                .await?
                .ok_or(TransferError::Remote(unknown))
        };
        let mut state = read().await?;
        // `peer_is_upstream` means that the source is the upstream of this repository.
        if state.peer_is_upstream && !self.options.compare_only {
            self.copier.complete(mapping, &state).await?;
            state = read().await?;
        }
        let copier = &self.copier;
        let is_dependent = state.peer_is_upstream
            && (copier.needs_source(mapping, &state).await?
                || copier.source_has_omitted_layer(mapping, &state).await?);
        Ok(!is_dependent)
    }
}
