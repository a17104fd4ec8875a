//! The table of this node's upload sessions. Sessions are stored, so that they survive restarts.
//!
//! A session ID is signed and bound to one repository and principal.
//!
//! Invariants: an ID is returned to the client only after its record is written. An ended session
//! is unknown, except that recently completed ones are remembered for clients that retry. A record
//! without a staging file is deleted at startup. A staging file stays until its session ends, even
//! if a shutdown drops the session or a request that is using it.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use aws_lc_rs::{constant_time, hmac};
use bytes::Bytes;
use prost::Message;

use crate::blobs::Staging;
use crate::db::decode::decode_json;
use crate::db::kv::{Batch, Tree};
use crate::model::access::Principal;
use crate::model::oci::{Algorithm, RepositoryName};
use crate::model::proto::state::v1::UploadRecord;
use crate::model::space::UploadOwner;
use crate::model::topology::NodeId;
use crate::registry::error::Error;
use crate::registry::uploads::session::{Completed, OpenUpload, Session, SessionLookup, State};
use crate::util::clock::wall_ms;
use crate::util::locks::Locked;

pub(crate) const MAX_SESSIONS: usize = 2000;
pub(super) const MAX_SESSIONS_PER_CLIENT: usize = 1000;
/// Higher, because a build farm shares one account. It leaves room for all other accounts.
pub(super) const MAX_SESSIONS_PER_ACCOUNT: usize = 1500;
/// The number of completed sessions that are remembered.
pub(super) const MAX_COMPLETED: usize = 1000;
/// The key, in the node's local tree, of the secret that signs session IDs.
const SIGNING_KEY: &[u8] = b"upload-key";
pub(super) const RECORD_PREFIX: &[u8] = b"upload/";
const OWNER_PREFIX: &[u8] = b"upload-owner/";

/// Creates, finds and ends the upload sessions of this node.
pub(crate) struct Sessions {
    node: NodeId,
    key: hmac::Key,
    tree: Tree,
    staging: Staging,
    table: Mutex<Table>,
}

#[derive(Default)]
pub(super) struct Table {
    pub live: HashMap<String, Arc<Session>>,
    /// The running uploads that consist of one request. They have no session, but count toward the
    /// limits on space.
    single: Vec<Weak<Session>>,
    completed: VecDeque<(String, Completed)>,
    /// Deletes the records of completed sessions. It is written with the next session's record,
    /// which saves a journal write per upload and limits it to `MAX_SESSIONS` keys.
    pending_deletes: Batch,
}

pub(super) fn record_key(id: &str) -> Vec<u8> {
    [RECORD_PREFIX, id.as_bytes()].concat()
}

fn owner_key(id: &str) -> Vec<u8> {
    [OWNER_PREFIX, id.as_bytes()].concat()
}

fn upload_owner(repository: &RepositoryName, principal: &Principal) -> UploadOwner {
    UploadOwner {
        repository: repository.to_string(),
        account: principal.as_str().to_owned(),
    }
}

/// Returns the account that an upload counts toward. In a registry without accounts, there is none.
fn limited_account(principal: &Principal) -> Option<&str> {
    (!principal.is_unrestricted()).then(|| principal.as_str())
}

impl Table {
    /// Fails if the node, the client or its account is at its limit of open sessions.
    pub fn check_capacity(
        &self,
        client: Option<IpAddr>,
        account: Option<&str>,
    ) -> Result<(), Error> {
        let (mut of_client, mut of_account) = (0, 0);
        for session in self.live.values() {
            of_client += usize::from(client.is_some() && session.client == client);
            of_account += usize::from(account.is_some() && session.account.as_deref() == account);
        }
        for (what, open, limit) in [
            ("address", of_client, MAX_SESSIONS_PER_CLIENT),
            ("account", of_account, MAX_SESSIONS_PER_ACCOUNT),
        ] {
            if open >= limit {
                return Err(Error::TooMany(format!(
                    "too many open uploads from this {what} (limit: {limit}); finish or \
                     cancel some, or wait an hour for idle uploads to expire"
                )));
            }
        }
        if self.live.len() < MAX_SESSIONS {
            Ok(())
        } else {
            Err(Error::Unavailable(format!(
                "too many open uploads on this node (limit: {MAX_SESSIONS}); try again later, or push to another region"
            )))
        }
    }
}

impl Sessions {
    /// Restores the sessions of the previous run, and deletes all other staging files.
    pub fn load(node: NodeId, tree: Tree, staging: Staging) -> io::Result<Sessions> {
        let secret = match tree.get(SIGNING_KEY)? {
            Some(secret) => secret,
            None => {
                let secret = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
                let mut batch = Batch::default();
                batch.put(SIGNING_KEY, secret.clone());
                tree.apply(batch)?;
                secret
            }
        };
        let (mut live, mut orphaned) = (HashMap::new(), Batch::default());
        for (key, value) in tree.all(RECORD_PREFIX)? {
            let id = String::from_utf8_lossy(&key[RECORD_PREFIX.len()..]).into_owned();
            let record = UploadRecord::decode(value).map_err(io::Error::other)?;
            let owner = tree
                .get(&owner_key(&id))?
                .and_then(|json| decode_json(&json).ok())
                .unwrap_or_default();
            match staging.parked_len(&record.file)? {
                Some(length) => drop(live.insert(id.clone(), parked(id, record, owner, length))),
                None => orphaned.delete(key.to_vec()),
            }
        }
        for (key, _) in tree.all(OWNER_PREFIX)? {
            if !live.contains_key(&*String::from_utf8_lossy(&key[OWNER_PREFIX.len()..])) {
                orphaned.delete(key.to_vec());
            }
        }
        tree.apply(orphaned)?;
        let session_files: Vec<&str> = live.values().map(|session| session.file.as_str()).collect();
        staging.sweep(|file| session_files.contains(&file))?;
        if !live.is_empty() {
            tracing::info!(
                uploads = live.len(),
                "restored resumable uploads from the previous run"
            );
        }
        Ok(Sessions {
            node,
            key: hmac::Key::new(hmac::HMAC_SHA256, &secret),
            tree,
            staging,
            table: Mutex::new(Table {
                live,
                ..Table::default()
            }),
        })
    }

    /// Returns the signature part of a session ID.
    pub fn sign(&self, repository: &RepositoryName, principal: &Principal, random: &str) -> String {
        let message = format!("{} {random} {repository} {}", self.node, principal.as_str());
        hex::encode(&hmac::sign(&self.key, message.as_bytes()).as_ref()[..16])
    }

    /// Returns the number of open sessions.
    pub fn count(&self) -> usize {
        self.table.locked().live.len()
    }

    /// Returns every unfinished upload.
    pub(super) fn all(&self) -> Vec<Arc<Session>> {
        let table = self.table.locked();
        table
            .live
            .values()
            .cloned()
            .chain(table.single.iter().filter_map(Weak::upgrade))
            .collect()
    }

    /// Lists an upload without a session until the result is dropped. It has no ID, and cannot be ended.
    pub(super) fn add_single(
        &self,
        repository: &RepositoryName,
        principal: &Principal,
    ) -> Arc<Session> {
        let mut session = Session::new(
            String::new(),
            String::new(),
            Algorithm::Sha256,
            State::Ended,
        );
        session.owner = upload_owner(repository, principal);
        let (session, mut table) = (Arc::new(session), self.table.locked());
        table.single.retain(|it| it.strong_count() > 0);
        table.single.push(Arc::downgrade(&session));
        session
    }

    pub(crate) fn any_is_active(&self) -> bool {
        let table = self.table.locked();
        table.live.values().any(|session| session.is_active())
    }

    pub(crate) fn check_capacity(
        &self,
        client: Option<IpAddr>,
        principal: &Principal,
    ) -> Result<(), Error> {
        let table = self.table.locked();
        table.check_capacity(client, limited_account(principal))
    }

    /// Adds a session and returns its ID. Does not sync its record.
    pub fn add(
        &self,
        repository: &RepositoryName,
        principal: &Principal,
        algorithm: Algorithm,
        client: Option<IpAddr>,
        open: Box<OpenUpload>,
    ) -> Result<String, Error> {
        let random = format!("{:032x}", rand::random::<u128>());
        let signature = self.sign(repository, principal, &random);
        let id = format!("{}-{random}-{signature}", self.node);
        let record = UploadRecord {
            file: open.upload.name(),
            algorithm: algorithm.as_str().to_owned(),
            began_ms: wall_ms(),
        };
        let encoded = record.encode_to_vec();
        let mut session = Session::new(id.clone(), record.file, algorithm, State::Open(open));
        session.owner = upload_owner(repository, principal);
        let owner = serde_json::json!(session.owner).to_string();
        session.client = client;
        session.account = limited_account(principal).map(str::to_owned);
        let session = Arc::new(session);
        let mut batch = {
            let mut table = self.table.locked();
            table.check_capacity(client, limited_account(principal))?;
            table.live.insert(id.clone(), session.clone());
            std::mem::take(&mut table.pending_deletes)
        };
        // The write can hang, so the table is not locked during it.
        batch.put(record_key(&id), encoded);
        batch.put(owner_key(&id), owner.into_bytes());
        if let Err(error) = self.tree.apply(batch) {
            let mut table = self.table.locked();
            table.live.remove(&id);
            return Err(error.into());
        }
        // The lock is free, because no client knows the ID yet.
        if let Some(State::Open(open)) = session.try_lock().as_deref_mut() {
            open.upload.keep_on_drop();
        }
        Ok(id)
    }

    /// Returns the node that owns a session, or `None` for this node. Only the owner verifies the
    /// ID.
    pub fn owner(&self, id: &str) -> Result<Option<NodeId>, Error> {
        let node = id.split('-').next().and_then(|node| node.parse().ok());
        let node: NodeId = node.ok_or(Error::UploadUnknown)?;
        Ok((node != self.node).then_some(node))
    }

    /// Verifies a session ID and returns its session.
    pub fn get(
        &self,
        repository: &RepositoryName,
        principal: &Principal,
        id: &str,
    ) -> Result<SessionLookup, Error> {
        let mut parts = id.split('-').skip(1);
        let (Some(random), Some(signature), None) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(Error::UploadUnknown);
        };
        let expected = self.sign(repository, principal, random);
        constant_time::verify_slices_are_equal(expected.as_bytes(), signature.as_bytes())
            .map_err(|_| Error::UploadUnknown)?;
        let table = self.table.locked();
        if let Some(session) = table.live.get(id) {
            session.touch();
            return Ok(SessionLookup::Live(session.clone()));
        }
        match table.completed.iter().find(|(done, _)| done == id) {
            Some((_, done)) => Ok(SessionLookup::Completed(done.clone())),
            None => Err(Error::UploadUnknown),
        }
    }

    /// Removes a session, and remembers its result if it completed. Otherwise, deletes its file.
    /// The caller must hold the session's lock.
    pub fn end(&self, session: &Session, done: Option<Completed>) -> io::Result<()> {
        let mut table = self.table.locked();
        table.live.remove(&session.id);
        if let Some(done) = done {
            if table.completed.len() >= MAX_COMPLETED {
                table.completed.pop_front();
            }
            table.completed.push_back((session.id.clone(), done));
            table.pending_deletes.delete(record_key(&session.id));
            table.pending_deletes.delete(owner_key(&session.id));
            return Ok(());
        }
        drop(table);
        self.staging.discard(&session.file);
        let mut batch = Batch::default();
        batch.delete(record_key(&session.id));
        batch.delete(owner_key(&session.id));
        self.tree.apply(batch)
    }

    /// Ends the expired sessions and deletes their files.
    pub fn sweep(&self) -> io::Result<()> {
        let expired: Vec<_> = {
            let table = self.table.locked();
            let expired = table.live.values().filter(|session| session.is_expired());
            expired.cloned().collect()
        };
        for session in expired {
            // A session that is in use is left for a later sweep.
            if let Ok(mut state) = session.state.try_lock() {
                *state = State::Ended;
                self.end(&session, None)?;
            }
        }
        Ok(())
    }
}

/// Builds the session for a stored record whose staging file has `length` bytes. The session is
/// parked: its file stays closed until the next request.
fn parked(id: String, record: UploadRecord, owner: UploadOwner, length: u64) -> Arc<Session> {
    let algorithm = record.algorithm.parse().unwrap_or(Algorithm::Sha256);
    let age = Duration::from_millis(wall_ms().saturating_sub(record.began_ms));
    let mut session = Session::new(id, record.file, algorithm, State::Parked);
    session.started_at = session
        .started_at
        .checked_sub(age)
        .unwrap_or(session.started_at);
    session.owner = owner;
    session.length = AtomicU64::new(length);
    Arc::new(session)
}
