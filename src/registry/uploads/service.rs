//! The [`Uploads`] type, which receives blobs from clients on the node that owns their session.
//!
//! Invariants:
//! - A session's data is appended in order, by one request at a time, and is streamed to other
//!   regions as it arrives.
//! - An acknowledged chunk is synced, and so is its session's record. A rejected chunk leaves the
//!   session unchanged, unless the upload exceeds a limit, which ends the session.
//! - An upload is acknowledged only after the blob is stored, synced and linked, on this node or in
//!   a region that may store it (D2).
//!
//! Linking a blob permits the repository to read it. A session is parked while its staging file is
//! closed.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use tokio::sync::OwnedMutexGuard;

use crate::blobs::{ByteStream, Upload};
use crate::model::access::Principal;
use crate::model::oci::{Algorithm, Digest, RepositoryName};
use crate::registry::error::Error;
use crate::registry::links::table::Links;
use crate::registry::local::blobs::{LocalBlobs, verify_upload};
use crate::registry::local::node::LocalNode;
use crate::registry::push::replicator::Replicator;
use crate::registry::types::UploadId;
use crate::registry::uploads::known::KnownLayers;
use crate::registry::uploads::session::{Completed, OpenUpload, Session, SessionLookup, State};
use crate::registry::uploads::table::Sessions;
use crate::util::budget::Budget;
use crate::util::volume::Stalled;

/// The offset and length that the client declared for a chunk, if any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub at: Option<u64>,
    pub length: Option<u64>,
}

/// One request on an upload session.
pub enum Step {
    /// Queries how many bytes have been received.
    Offset,
    /// Like `Offset`, but sent by a forwarding node, so the client does not learn the result.
    Length,
    Append(Chunk, ByteStream),
    /// Appends the last chunk, which may be empty, and completes the blob with this digest.
    Finish(Chunk, ByteStream, Digest),
    Cancel,
}

/// Serves blob uploads. Callers must have authorized the push.
pub(crate) struct Uploads {
    pub(super) node: Arc<LocalNode>,
    pub(super) local: Arc<LocalBlobs>,
    pub(super) links: Arc<Links>,
    pub(super) replicator: Arc<Replicator>,
    pub sessions: Sessions,
    pub known: KnownLayers,
}

impl Uploads {
    pub fn new(
        node: &Arc<LocalNode>,
        local: &Arc<LocalBlobs>,
        links: &Arc<Links>,
        replicator: &Arc<Replicator>,
        sessions: Sessions,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: node.clone(),
            local: local.clone(),
            links: links.clone(),
            replicator: replicator.clone(),
            sessions,
            known: KnownLayers::new(node, links),
        })
    }

    /// Opens a session and returns its ID. `algorithm` is a hint for the final digest, and `client`
    /// is the address whose session limit applies.
    ///
    /// The session survives a restart or crash of the process. It survives a power failure once a chunk has
    /// been acknowledged.
    pub async fn start(
        &self,
        name: &RepositoryName,
        principal: &Principal,
        algorithm: Option<Algorithm>,
        client: Option<IpAddr>,
    ) -> Result<UploadId, Error> {
        let algorithm = algorithm.unwrap_or(Algorithm::Sha256);
        self.sessions.check_capacity(client, principal)?;
        self.node.metadata.metadata_volume().check()?;
        let upload = self.node.blobs.staging().create(algorithm).await?;
        let (sessions, open) = (&self.sessions, OpenUpload::new(name, upload));
        sessions.add(name, principal, algorithm, client, open)
    }

    /// Receives a whole blob without a session, and returns its size once it is durable.
    pub async fn put_blob(
        self: &Arc<Self>,
        name: &RepositoryName,
        principal: &Principal,
        digest: &Digest,
        mut body: ByteStream,
    ) -> Result<u64, Error> {
        let staging = self.node.blobs.staging();
        let mut open = OpenUpload::new(name, staging.create(digest.algorithm()).await?);
        open.known = self.known.candidates(name, principal, Some(digest)).await?;
        if open.known.is_empty() {
            self.replicator.start_streaming(&mut open.transfers)?;
        }
        let usage = self.sessions.add_single(name, principal);
        while let Some(bytes) = open.upload.wait_for_client(body.next()).await? {
            open.append(bytes.map_err(Error::ClientGone)?).await?;
            self.grow(name, &usage, open.upload.len()).await?;
        }
        self.commit(open, digest).await
    }

    /// Adds a local file as a blob without copying it. Returns `false` if that is not possible.
    pub async fn link_file(
        self: &Arc<Self>,
        name: &RepositoryName,
        digest: &Digest,
        file: &Path,
    ) -> Result<bool, Error> {
        let staging = self.node.blobs.staging();
        let Some(upload) = staging.link(file, digest.algorithm()).await? else {
            return Ok(false);
        };
        let size = upload.len();
        if let Some(reason) = self.node.view().upload_quota_error(name, None, size)? {
            return Err(Error::Denied(reason));
        }
        let mut open = OpenUpload::new(name, upload);
        self.replicator.start_streaming(&mut open.transfers)?;
        open.transfers.throttle(size).await;
        self.commit(open, digest).await.map(|_| true)
    }

    /// Runs a step on a session of this node, and returns the number of bytes received. If the
    /// client disconnects, its body ends, but the step is never canceled halfway.
    pub async fn step_locally(
        self: &Arc<Self>,
        name: &RepositoryName,
        principal: &Principal,
        id: &str,
        step: Step,
        budget: Budget,
    ) -> Result<u64, Error> {
        let session = match self.sessions.get(name, principal, id)? {
            SessionLookup::Live(session) => session,
            SessionLookup::Completed(done) => return repeat_response(done, step).await,
        };
        if let Step::Offset | Step::Length = step {
            return self.offset(&session, matches!(step, Step::Offset)).await;
        }
        let volume = self.node.blobs.volume();
        if !matches!(step, Step::Cancel) {
            volume.check()?;
        }
        let Ok(state) = tokio::time::timeout_at(budget.deadline(), session.lock()).await else {
            return Err(Error::Declined(
                "another request is using this upload; query the upload's offset and resume"
                    .to_owned(),
            ));
        };
        let (uploads, name, principal) = (self.clone(), name.clone(), principal.clone());
        let work = async move {
            uploads
                .run_step(&name, &principal, session, state, step)
                .await
        };
        tokio::select! {
            biased;
            result = self.node.tasks.run_to_completion(work) => result,
            // The step continues in the background, and keeps the session locked until it ends.
            () = volume.wait_until_stalled() => Err(Stalled.into()),
        }
    }

    /// Runs a step that changes the session, whose lock is held through `state`.
    async fn run_step(
        self: &Arc<Self>,
        name: &RepositoryName,
        principal: &Principal,
        session: Arc<Session>,
        mut state: OwnedMutexGuard<State>,
        step: Step,
    ) -> Result<u64, Error> {
        if let (State::Open(open), Step::Append(..) | Step::Finish(..)) = (&mut *state, &step)
            && open.upload.is_empty()
        {
            let named = match &step {
                Step::Finish(_, _, digest) => Some(digest),
                _ => None,
            };
            open.known = self.known.candidates(name, principal, named).await?;
        }
        match (&mut *state, step) {
            (State::Ended, step) => match self.sessions.get(name, principal, &session.id)? {
                SessionLookup::Completed(done) => repeat_response(done, step).await,
                SessionLookup::Live(_) => Err(Error::UploadUnknown),
            },
            (_, Step::Offset | Step::Length) => Err(Error::UploadUnknown),
            (_, Step::Append(chunk, body)) => {
                self.append(name, &session, &mut state, chunk, body).await?;
                let open = self.open(name, &session, &mut state).await?;
                let (length, recorded) =
                    tokio::join!(open.upload.sync(), self.sync_record(&session));
                let length = recorded.and(length)?;
                (open.interrupted_at, open.interrupted_chunk) = (None, None);
                session.touch();
                Ok(length)
            }
            (_, Step::Finish(chunk, body, digest)) => {
                self.append(name, &session, &mut state, chunk, body).await?;
                let State::Open(open) = std::mem::replace(&mut *state, State::Ended) else {
                    return Err(Error::UploadUnknown);
                };
                let committed = self.commit(open, &digest).await;
                let done = committed
                    .as_ref()
                    .ok()
                    .map(|&size| Completed { digest, size });
                self.sessions.end(&session, done)?;
                committed
            }
            (_, Step::Cancel) => {
                *state = State::Ended;
                self.sessions.end(&session, None)?;
                Ok(0)
            }
        }
    }

    /// Makes the session's record durable, unless it already is.
    async fn sync_record(&self, session: &Session) -> io::Result<()> {
        if !session.is_record_synced.load(Ordering::Relaxed) {
            self.node.metadata.sync().await?;
            session.is_record_synced.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns the number of bytes received, without waiting for a running request.
    /// `is_offset_known` says whether the client will see the result.
    async fn offset(&self, session: &Session, is_offset_known: bool) -> Result<u64, Error> {
        let staging = self.node.blobs.staging();
        match session.try_lock().as_deref_mut() {
            Some(State::Open(open)) => {
                open.interrupted_at = open.interrupted_at.filter(|_| !is_offset_known);
                Ok(open.upload.len())
            }
            Some(State::Parked) => {
                let length = staging.look_up_parked_len(&session.file).await?;
                length.ok_or(Error::UploadUnknown)
            }
            Some(State::Ended) => Err(Error::UploadUnknown),
            None => {
                session
                    .is_offset_known
                    .fetch_or(is_offset_known, Ordering::Relaxed);
                Ok(session.length.load(Ordering::Relaxed))
            }
        }
    }

    /// Returns the session's open file, and reopens it if the session is parked.
    async fn open<'a>(
        &self,
        name: &RepositoryName,
        session: &Session,
        state: &'a mut State,
    ) -> Result<&'a mut OpenUpload, Error> {
        if let State::Parked = state {
            let staging = self.node.blobs.staging();
            let mut upload = match staging.reopen(&session.file, session.algorithm).await {
                Ok(upload) => upload,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    *state = State::Ended;
                    self.sessions.end(session, None)?;
                    return Err(Error::UploadUnknown);
                }
                Err(error) => return Err(error.into()),
            };
            upload.keep_on_drop();
            *state = State::Open(OpenUpload::new(name, upload));
        }
        match state {
            State::Open(open) => Ok(open),
            State::Parked | State::Ended => Err(Error::UploadUnknown),
        }
    }

    /// Appends a chunk, and ends the session if its upload can never be accepted.
    async fn append(
        &self,
        name: &RepositoryName,
        session: &Session,
        state: &mut State,
        chunk: Chunk,
        body: ByteStream,
    ) -> Result<(), Error> {
        let result = self.append_chunk(name, session, state, chunk, body).await;
        session.touch();
        let is_interrupted = matches!(result, Err(Error::ClientGone(_) | Error::DiskFull));
        session
            .is_interrupted
            .store(is_interrupted, Ordering::Relaxed);
        let size = session
            .length
            .load(Ordering::Relaxed)
            .max(chunk.length.unwrap_or(0));
        let is_hopeless = match result {
            Err(Error::Denied(_) | Error::TooMany(_)) => true,
            // The file system and the metadata take some of the capacity.
            Err(Error::DiskFull) => size >= self.capacity() / 10 * 9,
            _ => false,
        };
        if is_hopeless {
            self.abort(session, state).await?;
        }
        result
    }

    /// Appends a chunk, after checking its declared offset and length.
    async fn append_chunk(
        &self,
        name: &RepositoryName,
        session: &Session,
        state: &mut State,
        chunk: Chunk,
        mut body: ByteStream,
    ) -> Result<(), Error> {
        let open = self.open(name, session, state).await?;
        // A client that did not query the offset after a failed request sends that request again.
        let is_offset_known = session.is_offset_known.load(Ordering::Relaxed);
        let repeated_from = match chunk.at {
            Some(_) => open
                .interrupted_chunk
                .filter(|start| chunk.at == Some(*start)),
            None => open.interrupted_at.filter(|_| !is_offset_known),
        };
        if let Some(from) = repeated_from
            && let State::Open(open) = std::mem::replace(state, State::Parked)
        {
            open.upload.park(from).await?;
        }
        let open = self.open(name, session, state).await?;
        let start = open.upload.len();
        if chunk.at.is_some_and(|at| at != start) {
            return Err(Error::UploadOffset { expected: start });
        }
        session.length.store(start, Ordering::Relaxed);
        if let Some(length) = chunk.length.filter(|length| *length > 0) {
            self.check_size(name, start.saturating_add(length))?;
        }
        session.is_offset_known.store(false, Ordering::Relaxed);
        // Set in advance, so that it survives any failure: a disconnect, or a full or stalled disk.
        open.interrupted_at = chunk.at.is_none().then_some(start);
        open.interrupted_chunk = chunk.at;
        let mut is_streaming = false;
        loop {
            let next = async {
                tokio::select! {
                    bytes = body.next() => bytes,
                    () = session.wait_for_preemption() => {
                        Some(Err(io::Error::other("another request took over this upload")))
                    }
                }
            };
            match open.upload.wait_for_client(next).await? {
                Some(Ok(bytes)) => {
                    if !is_streaming && !open.remains_known(&bytes) {
                        self.replicator.start_streaming(&mut open.transfers)?;
                        is_streaming = true;
                    }
                    open.append(bytes).await?;
                    self.grow(name, session, open.upload.len()).await?;
                }
                Some(Err(error)) => {
                    open.upload.flush().await?;
                    return Err(Error::ClientGone(error));
                }
                None => break,
            }
        }
        let received = open.upload.flush().await? - start;
        let Some(length) = chunk.length.filter(|length| received != *length) else {
            return Ok(());
        };
        // Discard the rejected chunk.
        if let State::Open(open) = std::mem::replace(state, State::Parked) {
            open.upload.park(start).await?;
        }
        let message = format!("chunk size mismatch: expected {length} bytes, received {received}");
        Err(Error::SizeMismatch(message))
    }

    /// Verifies, stores and links a complete upload, and returns its size.
    async fn commit(
        self: &Arc<Self>,
        mut open: Box<OpenUpload>,
        digest: &Digest,
    ) -> Result<u64, Error> {
        let size = open.upload.flush().await?;
        let OpenUpload {
            upload,
            mut transfers,
            known,
            ..
        } = *open;
        let was_deferred = !known.is_empty();
        let known = known.into_iter().find(|layer| layer.digest == *digest);
        if was_deferred && known.is_none() {
            self.replicator.start_streaming(&mut transfers)?;
        }
        let name = &transfers.repository;
        // Otherwise the link could predate a delete that the client has seen, and be invalid.
        self.node.metadata.refresh().await;
        let view = self.node.view();
        if let Some(reason) = view.upload_quota_error(name, Some(digest), size)? {
            drop(transfers);
            // Otherwise the response would reveal whether a private repository has a guessed
            // digest.
            verify_upload(upload, digest).await?;
            return Err(Error::Denied(reason));
        }
        // If a replica here would not count, wait for another region's receipt instead (A12).
        let (uploads, digest) = (self.clone(), digest.clone());
        if !self.node.accepts_blobs_of(name)? {
            let replicate = async move {
                let staged = verify_upload(upload, &digest).await?;
                let is_linked = match &known {
                    Some(layer) => {
                        uploads
                            .known
                            .link_on_peers(&transfers.repository, layer)
                            .await
                    }
                    None => false,
                };
                if !is_linked {
                    let (replicator, budget) = (&uploads.replicator, Budget::default());
                    Box::pin(replicator.finish_elsewhere(transfers, &digest, size, budget)).await?;
                }
                // Running transfers can still read the deleted file to its end.
                staged.discard();
                Ok(size)
            };
            return self.node.tasks.run_to_completion(replicate).await;
        }
        let name = name.clone();
        self.replicator.finish_streaming(transfers, &digest, size)?;
        let store = async move {
            let size = uploads.store_and_link(&name, upload, &digest).await?;
            uploads.links.record_pushed(&name, &digest, size)?;
            if let Some(layer) = &known {
                // After a failure, the push of the manifest sends the blob where it is missing.
                Box::pin(uploads.known.link_on_peers(&name, layer)).await;
            }
            uploads
                .replicator
                .transfers
                .throttle_response(&digest, size)
                .await;
            Ok(size)
        };
        self.node.tasks.run_to_completion(store).await
    }

    /// Verifies and stores an upload, and returns its size once its file and link are durable (D2).
    ///
    /// On disk, the link is synced concurrently with the file. A crash or stall can therefore leave
    /// a link without a file, which is not valid. Buckets are slower and fail more often, so there
    /// the link is written last.
    pub(super) async fn store_and_link(
        &self,
        name: &RepositoryName,
        upload: Upload,
        digest: &Digest,
    ) -> Result<u64, Error> {
        let (node, links) = (&self.node, &self.links);
        let size = if node.blobs.location().is_in_bucket() {
            Box::pin(self.local.store(upload, digest)).await?
        } else {
            let (staged, arrival) = self.local.prepare(upload, digest).await?;
            let index = node.view().applied_index()?;
            let is_new_link = links.live_link(name, digest)?.is_none();
            links.create_unsynced(name, digest, index, arrival).await?;
            let adopt = Box::pin(node.blobs.adopt(staged));
            let (size, synced) = tokio::join!(adopt, node.metadata.sync());
            if size.is_err()
                && is_new_link
                && let Err(error) = links.remove_unless_stored(name, digest).await
            {
                tracing::warn!(%digest, %error, "failed to remove the link of a failed upload");
            }
            let size = synced.and(size)?;
            // A delete or a handover may have ended the link while the file was being stored.
            if links.live_link(name, digest)?.is_some() {
                return Ok(size);
            }
            size
        };
        let index = node.view().applied_index()?;
        links.create(name, digest, index).await?;
        Ok(size)
    }
}

/// Repeats the response to a `Finish` that succeeded, for a client that did not receive it.
async fn repeat_response(done: Completed, step: Step) -> Result<u64, Error> {
    match step {
        Step::Finish(_, mut body, digest) if digest == done.digest => {
            while let Some(Ok(_)) = body.next().await {}
            Ok(done.size)
        }
        _ => Err(Error::UploadUnknown),
    }
}
