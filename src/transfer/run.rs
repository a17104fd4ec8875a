//! Runs a transfer: lists the selected images at the source, compares each with the target, and
//! copies those that differ.
//!
//! An image that cannot be made to match is recorded as a difference, which the final report lists.
//! An attached tag is one such as `sha256-HEX.sig`, whose name refers to the image that it signs or
//! describes.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::model::oci::{Digest, attached_tags, subject_of_tag};
use crate::model::sync::Action;
use crate::transfer::copy::{Copier, ImageMapping};
use crate::transfer::counts::Counts;
use crate::transfer::error::TransferError;
use crate::transfer::lanes::{LANES, Lanes, Ticket};
use crate::transfer::selection::Claim;
use crate::transfer::selector::ImageSelector;
use crate::transfer::source::Source;
use crate::transfer::tag::{Options, TagSync};
use crate::transfer::target::Target;
use crate::util::backoff::Backoff;
use crate::util::locks::Locked;

/// The number of small images that an import copies in addition to those in the lanes. Each uses one
/// connection to the cluster.
const MAX_SMALL_IMAGES: usize = 64;
/// The same limit on the admin socket, which accepts few connections.
const MAX_SMALL_IMAGES_ON_SOCKET: usize = 16;
/// How far listing may run ahead of copying. A large queue makes the total known early.
const MAX_QUEUED_IMAGES: usize = 100_000;
/// The number of retries after a temporary registry failure.
const MAX_RETRIES: u32 = 7;
/// A rule that has made no progress stops retrying after this time, because other rules wait for it.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest time for which a directory's index lacks an image that has been copied.
const FLUSH_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(64));

/// One pass that copies the selected images from a source to a target.
pub struct Transfer {
    pub(super) copier: Copier,
    selector: ImageSelector,
    /// Distinguishes this transfer from others that share its counts.
    pass: u64,
    pub(super) options: Options,
    lanes: Arc<Lanes>,
    uses_admin_socket: bool,
    /// The attached tags, such as signatures, already copied with their image. An image with
    /// several tags would otherwise copy them again for each.
    copied_attachments: Mutex<HashSet<String>>,
}

impl Transfer {
    /// Creates a transfer. Several transfers can share `counts` to report a combined result.
    pub fn new(
        source: Source,
        target: Target,
        selector: ImageSelector,
        counts: Arc<Counts>,
    ) -> Transfer {
        Transfer {
            copier: Copier::new(source, target, counts),
            selector,
            pass: rand::random(),
            options: Options::default(),
            lanes: Arc::new(Lanes::new(0)),
            uses_admin_socket: false,
            copied_attachments: Mutex::default(),
        }
    }

    /// Sets whether to only report differences, without copying.
    pub fn only_comparing(mut self, compare_only: bool) -> Transfer {
        self.options.compare_only = compare_only;
        self
    }

    /// Sets whether to resolve conflicts in favor of the source and import deleted tags again.
    pub fn overwriting(mut self, overwrite: bool) -> Transfer {
        self.options.overwrite = overwrite;
        self
    }

    /// Sets whether to ignore tags that point to another image at the target.
    pub fn only_adding(mut self, add_only: bool) -> Transfer {
        self.options.add_only = add_only;
        self
    }

    /// Sets how many of each tag's earlier images to copy.
    pub fn with_history(mut self, max_images: usize) -> Transfer {
        self.options.history = max_images;
        self
    }

    /// Sets whether the target may link the source's files instead of receiving their data.
    pub fn linking(mut self, link_files: bool) -> Transfer {
        self.copier.link_files = link_files;
        self
    }

    /// Limits the bandwidth. Zero means no limit.
    pub fn with_rate_limit(mut self, bytes_per_second: u64) -> Transfer {
        self.copier.limit_rate(bytes_per_second);
        self.lanes = Arc::new(Lanes::new(bytes_per_second));
        self
    }

    /// Sets whether the cluster is reached through a node's admin socket.
    pub fn on_admin_socket(mut self, uses_admin_socket: bool) -> Transfer {
        self.uses_admin_socket = uses_admin_socket;
        self
    }

    /// Returns how many images may be in flight outside the lanes. Only the cluster gets that load.
    fn max_small_images(&self) -> usize {
        let target = self.copier.target.addresses();
        if !target.is_some_and(|target| target.current().is_own()) {
            0
        } else if self.uses_admin_socket {
            MAX_SMALL_IMAGES_ON_SOCKET
        } else {
            MAX_SMALL_IMAGES
        }
    }

    /// Copies all selected images. The failure of a single image is recorded as a difference, but
    /// an outage of either side ends the run with an error. A later run resumes from there.
    pub async fn run(&self) -> Result<(), TransferError> {
        let (queue, images) = mpsc::channel(MAX_QUEUED_IMAGES);
        let max_small_images = self.max_small_images();
        let copy = ReceiverStream::new(images).map(Ok).try_for_each_concurrent(
            LANES + max_small_images,
            |(repository, tag): (String, String)| async move {
                let target_repo = self
                    .selector
                    .target_repository(&repository, &tag)
                    .unwrap_or_default();
                let ticket = match max_small_images {
                    0 => None,
                    _ => Some(self.lanes.clone().enter().await),
                };
                self.transfer_image(&repository, &target_repo, &tag, ticket)
                    .await
            },
        );
        let work = async { tokio::try_join!(self.list_images(queue), copy).map(drop) };
        let result = tokio::select! {
            result = work => result,
            error = self.flush_periodically() => Err(error),
        };
        // A failed run also keeps the images that it has copied.
        let flushed = self.copier.target.flush().await;
        result.and(flushed)
    }

    /// Flushes the target at intervals, until that fails.
    async fn flush_periodically(&self) -> TransferError {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            if let Err(error) = self.copier.target.flush().await {
                return error;
            }
        }
    }

    /// Lists the source and queues the repository and tag of each selected image.
    async fn list_images(
        &self,
        queue: mpsc::Sender<(String, String)>,
    ) -> Result<(), TransferError> {
        let counts = &self.copier.counts;
        counts.are_all_found.store(false, Ordering::Relaxed);
        let mut cursor = None;
        loop {
            let page;
            (page, cursor) = match self.selector.repositories() {
                Some(names) => (names, None),
                None => {
                    let listed =
                        self.with_retries(|| self.copier.source.repositories(cursor.clone()));
                    match (listed.await, self.selector.only_repositories()) {
                        (Err(error), Some(names)) if cursor.is_none() && !error.is_outage() => {
                            (names, None)
                        }
                        (listed, _) => listed?,
                    }
                }
            };
            for repository in page {
                if !self.selector.may_select(&repository) {
                    continue;
                }
                if self.copier.is_scheduled && self.selector.is_own_output(&repository) {
                    let reason = "the name already has the rule's prefix twice, so rules probably copy their own output; exclude it";
                    self.record_difference(repository, reason.to_owned());
                    continue;
                }
                counts.repositories.fetch_add(1, Ordering::Relaxed);
                let mut tags = self.tags(&repository).await?;
                // Copy signatures first, so that an image can be verified as soon as it arrives.
                tags.sort_by_cached_key(|tag| subject_of_tag(tag).is_none());
                let selection = &counts.selection;
                for tag in tags {
                    selection.record_matches(&self.selector.only, &repository, &tag);
                    if self.selector.target_repository(&repository, &tag).is_some() {
                        counts.found.fetch_add(1, Ordering::Relaxed);
                        // The copying side has stopped and reports its own error.
                        if queue.send((repository.clone(), tag)).await.is_err() {
                            return Ok(());
                        }
                    }
                }
            }
            if cursor.is_none() {
                counts.are_all_found.store(true, Ordering::Relaxed);
                return Ok(());
            }
        }
    }

    async fn tags(&self, repository: &str) -> Result<Vec<String>, TransferError> {
        if let Some(names) = self.selector.tags(repository) {
            return Ok(names);
        }
        match self
            .with_retries(|| self.copier.source.tags(repository))
            .await
        {
            Err(error) if !error.is_outage() => {
                self.record_difference(repository.to_owned(), error.to_string());
                Ok(Vec::new())
            }
            tags => tags,
        }
    }

    /// Runs `work`, retrying temporary failures for about two minutes. Each retry uses the next
    /// address of both registries.
    pub(super) async fn with_retries<T, F>(
        &self,
        mut work: impl FnMut() -> F,
    ) -> Result<T, TransferError>
    where
        F: Future<Output = Result<T, TransferError>>,
    {
        let (mut retries, started_at) = (0, Instant::now());
        let is_futile = || {
            self.copier.is_scheduled
                && self.copier.counts.completed() == 0
                && self.copier.counts.bytes.load(Ordering::Relaxed) == 0
                && started_at.elapsed() > FIRST_RESPONSE_TIMEOUT
        };
        loop {
            let sides = [
                self.copier.source.addresses(),
                self.copier.target.addresses(),
            ];
            let generations = sides.map(|side| side.map(|side| (side, side.generation())));
            match work().await {
                Err(error) if error.is_retryable() && retries < MAX_RETRIES && !is_futile() => {
                    retries += 1;
                    if error.is_rate_limit() {
                        self.lanes.throttle();
                    }
                    for (side, generation) in generations.into_iter().flatten() {
                        side.fail_over(generation);
                    }
                    self.copier.counts.set_retry_reason(Some(error.to_string()));
                    tokio::time::sleep(RETRY_BACKOFF.delay(retries)).await;
                    self.copier.counts.set_retry_reason(None);
                }
                result => return result,
            }
        }
    }

    pub(super) fn record_difference(&self, image: String, reason: String) {
        self.copier.counts.record_failure(image, reason);
    }

    /// Syncs one image. An error that affects only this image is recorded as a difference.
    async fn transfer_image(
        &self,
        repository: &str,
        target_repo: &str,
        tag: &str,
        ticket: Option<Ticket>,
    ) -> Result<(), TransferError> {
        let image = format!("{target_repo}:{tag}");
        let mapping = ImageMapping::parse(repository, target_repo, tag)
            .map(|mapping| ImageMapping { ticket, ..mapping });
        let completed = self.copier.counts.completed();
        let result = match &mapping {
            Ok(mapping) => match self.with_retries(|| self.sync(mapping)).await {
                Err(TransferError::Blocked {
                    registry, reason, ..
                }) => {
                    self.copier
                        .counts
                        .record_block(mapping.image(), format!("{registry}: {reason}"));
                    Ok(())
                }
                result => result,
            },
            Err(reason) => {
                self.record_difference(image, reason.clone());
                return Ok(());
            }
        };
        match result {
            // If other images completed in the meantime, both sides are up and only this one fails.
            Err(error) if !error.is_outage() || self.copier.counts.completed() > completed => {
                self.record_difference(image, error.to_string());
                Ok(())
            }
            result => result,
        }
    }

    /// Compares one image and copies it if necessary.
    ///
    /// The first source image that maps to a target tag claims that tag. A different image that
    /// maps to the same tag is reported as a name collision.
    async fn sync(&self, mapping: &ImageMapping) -> Result<(), TransferError> {
        // Lock before the first request, so that the listing order decides a name collision and not
        // the faster response.
        let slot = self.copier.counts.selection.slot(mapping.image());
        let mut claim = slot.lock().await;
        let Some(sync) = TagSync::read(&self.copier, mapping, self.options).await? else {
            return Ok(());
        };
        let is_image = mapping
            .tag()
            .is_none_or(|tag| subject_of_tag(tag.as_str()).is_none());
        // `traits` holds the required labels and platforms.
        let (attributes, source) = (&self.selector.traits, &self.copier.source);
        if is_image
            && !attributes
                .matches(source, &mapping.source_repo, &sync.source)
                .await?
        {
            self.copier.counts.found.fetch_sub(1, Ordering::Relaxed);
            return Ok(());
        }
        let name = source.image_name(&mapping.source_repo, &mapping.reference);
        let first = claim.get_or_insert_with(|| Claim {
            pass: self.pass,
            source: name.clone(),
            digest: sync.source.clone(),
        });
        if first.pass == self.pass && first.source == name {
            // The source's tag may have moved before a retry.
            first.digest = sync.source.clone();
        } else if first.digest != sync.source {
            let reason = format!(
                "name collision: {name} was not copied, because {} maps to the same tag",
                first.source
            );
            self.record_difference(mapping.image(), reason);
            return Ok(());
        }
        drop(claim);
        let action = sync.decide().await?;
        // `KeepDeleted` means that the tag was deleted in the cluster and is not imported again.
        if is_image && action != Action::KeepDeleted {
            self.copy_attached(mapping, &sync.source).await?;
        }
        sync.apply(action).await
    }

    /// Copies the tags attached to an image, such as signatures, even if the rules do not select
    /// them.
    async fn copy_attached(
        &self,
        mapping: &ImageMapping,
        image: &Digest,
    ) -> Result<(), TransferError> {
        if attached_tags(image)
            .into_iter()
            .any(|tag| self.selector.is_unspecified(&mapping.source_repo, &tag))
        {
            for (subject, _) in self
                .copier
                .walk(mapping, image, self.options.overwrite)
                .await?
            {
                self.copy_tags_attached_to(mapping, &subject).await?;
            }
        }
        Ok(())
    }

    /// Copies the unselected tags attached to `subject`.
    async fn copy_tags_attached_to(
        &self,
        mapping: &ImageMapping,
        subject: &Digest,
    ) -> Result<(), TransferError> {
        let (source_repo, target_repo) = (&mapping.source_repo, mapping.target_repo.as_str());
        let source = &self.copier.source;
        let copied = || self.copied_attachments.locked();
        for tag in attached_tags(subject) {
            if !self.selector.is_unspecified(source_repo, &tag)
                || source.find_tag(source_repo, &tag).await?.is_none()
            {
                continue;
            }
            let image = format!("{target_repo}:{tag}");
            if copied().insert(format!("{source_repo} {image}")) {
                self.copier.counts.found.fetch_add(1, Ordering::Relaxed);
                if let Err(error) =
                    Box::pin(self.transfer_image(source_repo, target_repo, &tag, None)).await
                {
                    self.record_difference(image, error.to_string());
                }
            }
        }
        Ok(())
    }
}
