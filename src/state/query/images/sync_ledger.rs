//! Reads the sync ledger, which records for each tag the digest on which this registry and a peer
//! registry last agreed. Imports and exports use it to decide whether they may move a tag.
//!
//! An entry can make an import move a tag, so only callers that may move tags write the shared
//! entries. Any other account has private entries, for a limited number of peers, which only that
//! account reads.
//!
//! A *pending* entry announces a move that may not have been recorded yet. It applies until the next
//! agreement.
//!
//! An item's *provenance* says whether it was pushed, imported or cached. Provenance and the ledger
//! are both recorded from cluster version 13 on.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use crate::db::decode::invalid;
use crate::model::oci::{Digest, Reference, RepositoryName, Tag};
use crate::model::proto::state::v1 as pb;
use crate::model::sync::{Direction, Origin, SyncState, peer_name};
use crate::model::upstream::Upstream;
use crate::state::keys;
use crate::state::machine::images::provenance::{Provenance, tagged_at_ms};
use crate::state::query::view::View;

/// The maximum number of peers with private entries, per account and repository.
const MAX_PRIVATE_PEERS: usize = 16;
/// The maximum number of manifests to visit in one image.
const MAX_MANIFESTS: usize = 20_000;
/// A tag that is created this soon after its image counts as part of the same push or import.
const SAME_UPLOAD_MS: u64 = 60_000;

/// Selects the ledger entries that a caller uses.
#[derive(Clone, Debug)]
pub struct SyncPeer {
    /// The peer's name, without control characters. Empty for a peer that has no entries, such as
    /// an archive.
    pub name: String,
    /// The caller, if it may not write shared entries.
    pub private_to: Option<String>,
}

impl SyncPeer {
    /// Returns the value for `RecordSync::peer`.
    pub fn ledger_name(&self) -> String {
        match &self.private_to {
            Some(account) => format!("{account}\n{}", self.name),
            None => self.name.clone(),
        }
    }

    /// Returns the value for `RecordSync::peer` of a pending entry.
    pub fn pending_name(&self, direction: Direction) -> String {
        pending_name(&self.ledger_name(), direction)
    }

    /// Returns whether this peer is the repository's source at `upstream`.
    fn is_upstream(&self, upstream: &Upstream, repository: &RepositoryName) -> bool {
        let url = reqwest::Url::parse(&upstream.settings.address).ok();
        url.zip(upstream.remote_name(repository))
            .is_some_and(|(url, remote_name)| self.name == peer_name(url.authority(), remote_name))
    }
}

/// Only the names of pending entries start with a line feed.
fn pending_name(ledger_name: &str, direction: Direction) -> String {
    match direction {
        Direction::Import => format!("\nimport\n{ledger_name}"),
        Direction::Export => format!("\nexport\n{ledger_name}"),
    }
}

impl View {
    /// Returns the state of a tag or manifest, which need not exist, in relation to `peer`.
    pub(crate) fn sync_state(
        &self,
        repository: &RepositoryName,
        reference: &Reference,
        peer: &SyncPeer,
    ) -> io::Result<SyncState> {
        let upstream = self.upstream_of(repository)?;
        let mut state = SyncState {
            has_upstream: upstream.is_some(),
            ..SyncState::default()
        };
        // Only an `open` upstream allows pushes and imports into the repositories that mirror it.
        let is_read_only = upstream
            .as_ref()
            .is_some_and(|upstream| !upstream.settings.open);
        let upstream = upstream.filter(|upstream| peer.is_upstream(upstream, repository));
        state.peer_is_upstream = upstream.is_some();
        match reference {
            Reference::Tag(tag) => {
                self.read_sync_tag(repository, tag, peer, upstream.as_ref(), &mut state)?
            }
            Reference::Digest(digest) => {
                state.digest = self
                    .has_manifest(repository, digest)?
                    .then(|| digest.to_string());
                state.is_binned = self.is_binned(repository, digest)?;
                state.is_leftover = self.is_leftover_attestation(repository, digest)?;
            }
        }
        if let Some(digest) = &state.digest {
            self.read_sync_image(repository, digest.parse().map_err(invalid)?, &mut state)?;
        }
        // A read-only cache accepts no imports, so an image with the same digest is up to date.
        if is_read_only {
            state.needs_import = false;
            state.cached.clear();
        }
        Ok(state)
    }

    /// Fills in the tag-related fields of `state`. `upstream` is set if it is the peer.
    fn read_sync_tag(
        &self,
        repository: &RepositoryName,
        tag: &Tag,
        peer: &SyncPeer,
        upstream: Option<&Upstream>,
        state: &mut SyncState,
    ) -> io::Result<()> {
        // Read the ledger first. A concurrent write can then make the tag look changed, but never
        // unchanged.
        let pending_import = self.pending_entry(repository, peer, tag, Direction::Import)?;
        let pending_export = self.pending_entry(repository, peer, tag, Direction::Export)?;
        let entry = self.sync_entry(repository, peer, tag)?;
        let record = self.tag_record(repository, tag)?;
        let history = self.tag_history(repository, tag)?;
        let last_move = history.first().map_or(0, |record| record.index);
        state.is_recorded = entry.as_ref().is_some_and(|(index, _)| *index > last_move);
        state.can_record = self.ledger_accepts(repository, peer)?;
        let value = |record: &pb::TagRecord| (record.index, record.digest.clone());
        let agreement = match (&record, &history[..]) {
            // Fetching the tag from the peer was an agreement too.
            (Some(_), _) => {
                let host = upstream.map(|upstream| &upstream.settings.host);
                let fetched = history
                    .iter()
                    .find(|record| record.checked_at_ms > 0 && Some(&record.actor) == host);
                entry.max(fetched.map(value))
            }
            (None, [tombstone, last, ..])
                if !peer.name.is_empty() && may_have_been_imported(tombstone, last) =>
            {
                entry.or(Some(value(last)))
            }
            (None, _) => entry,
        };
        state.moved_since_sync = agreement
            .as_ref()
            .is_some_and(|(index, _)| *index < last_move);
        let agreed_at = agreement.as_ref().map_or(0, |(index, _)| *index);
        let if_newer = |(index, digest): (u64, String)| (index > agreed_at).then_some(digest);
        state.pending_import = pending_import.and_then(if_newer);
        state.pending_export = pending_export.and_then(if_newer);
        state.synced = agreement.map(|(_, digest)| digest);
        if let Some(record) = record {
            state.origin = self.tag_origin(repository, &record, &history)?;
            let is_undated = state.origin == Origin::Imported && tagged_at_ms(&record).is_none();
            state.needs_import = state.origin == Origin::Cached || is_undated && !state.is_recorded;
            state.digest = Some(record.digest);
        }
        state.history = history
            .into_iter()
            .map(|record| record.digest)
            .filter(|digest| !digest.is_empty())
            .collect();
        Ok(())
    }

    /// Returns the newer of the shared entry and the caller's private one.
    pub(crate) fn sync_entry(
        &self,
        repository: &RepositoryName,
        peer: &SyncPeer,
        tag: &Tag,
    ) -> io::Result<Option<(u64, String)>> {
        let shared = self.ledger_entry(repository, &peer.name, tag)?;
        Ok(shared.max(self.ledger_entry(repository, &peer.ledger_name(), tag)?))
    }

    /// Like [`View::sync_entry`], for the pending entries.
    fn pending_entry(
        &self,
        repository: &RepositoryName,
        peer: &SyncPeer,
        tag: &Tag,
        direction: Direction,
    ) -> io::Result<Option<(u64, String)>> {
        let shared = self.ledger_entry(repository, &pending_name(&peer.name, direction), tag)?;
        Ok(shared.max(self.ledger_entry(repository, &peer.pending_name(direction), tag)?))
    }

    /// Returns the log index and the digest of an entry.
    fn ledger_entry(
        &self,
        repository: &RepositoryName,
        peer: &str,
        tag: &Tag,
    ) -> io::Result<Option<(u64, String)>> {
        self.get(keys::synced_tag(repository.as_str(), peer, tag.as_str()))
    }

    /// Returns whether an entry for `peer` can be recorded without exceeding the private limit.
    fn ledger_accepts(&self, repository: &RepositoryName, peer: &SyncPeer) -> io::Result<bool> {
        if peer.name.is_empty() || peer.private_to.is_none() {
            return Ok(!peer.name.is_empty());
        }
        let entries = keys::synced_tag(repository.as_str(), &peer.ledger_name(), "");
        let account = &entries[..entries.len() - peer.name.len() - 1];
        let mut after: Option<Vec<u8>> = None;
        for _ in 0..MAX_PRIVATE_PEERS {
            match self
                .page(keys::untyped(account), after.as_deref(), 1)?
                .first()
            {
                Some((key, _)) if !key.starts_with(&entries) => {
                    // Skips the other tags of this peer.
                    let separator = key.iter().rposition(|byte| *byte == 0).unwrap_or(0);
                    after = Some([&key[..separator], &[1]].concat());
                }
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Classifies how a tag got its current value. `history` is ordered newest first.
    fn tag_origin(
        &self,
        repository: &RepositoryName,
        record: &pb::TagRecord,
        history: &[pb::TagRecord],
    ) -> io::Result<Origin> {
        let manifest = self
            .held_manifest(repository, &record.digest.parse().map_err(invalid)?)?
            .unwrap_or_default();
        // Without a stored provenance, moving a tag to an existing image counts as a user's push.
        let came_with_image = match history {
            [only] => only.moved_at_ms.abs_diff(manifest.pushed_at_ms) < SAME_UPLOAD_MS,
            _ => history
                .first()
                .is_some_and(|last| last.index == manifest.index),
        };
        Ok(match Provenance::of_tag(record) {
            Provenance::Cached => Origin::Cached,
            Provenance::Imported if Provenance::of_manifest(&manifest) == Provenance::Cached => {
                Origin::Cached
            }
            Provenance::Imported => Origin::Imported,
            Provenance::Pushed
                if record.provenance() == pb::Provenance::Unspecified && came_with_image =>
            {
                Origin::Unknown
            }
            Provenance::Pushed => Origin::Pushed,
        })
    }

    /// Finds the missing and the cached manifests of an image.
    fn read_sync_image(
        &self,
        repository: &RepositoryName,
        root: Digest,
        state: &mut SyncState,
    ) -> io::Result<()> {
        let mut seen = BTreeSet::from([root.clone()]);
        let mut pending = VecDeque::from([(root, false)]);
        while let Some((digest, is_referrer)) = pending.pop_front() {
            if seen.len() > MAX_MANIFESTS {
                state.is_partial = true;
                break;
            }
            let repo_manifest = self.held_manifest(repository, &digest)?;
            let has_all_parts = self.has_all_parts(repository, &digest)?;
            let is_cached =
                repo_manifest.as_ref().map(Provenance::of_manifest) == Some(Provenance::Cached);
            let record = self.manifest_record(&digest)?.unwrap_or_default();
            // The cache fetches its own lost blobs again, and records new ones only after a delay.
            let is_whole = has_all_parts && (is_cached || !self.needs_absent_blob(&record)?);
            if !is_whole && !is_referrer {
                state.missing.push(digest.to_string());
                state.is_partial |= repo_manifest.is_some() && !has_all_parts;
            } else if repo_manifest.is_some() && (!is_whole || is_cached) {
                state.cached.push(digest.to_string());
            }
            if repo_manifest.is_none() {
                continue;
            }
            if record.children.is_empty() {
                let layers = self.omitted_layers(repository, &digest)?;
                state.omitted_layers.extend(layers);
            } else if !is_referrer {
                let platforms = self.absent_platforms(repository, &digest)?;
                state.absent_platforms.extend(platforms);
            }
            let children = record
                .child_manifests()
                .flat_map(|child| child.parse())
                .map(|child| (child, is_referrer));
            let referrers = self.referrer_digests(repository, &digest, None, MAX_MANIFESTS)?;
            let referrers = referrers.into_iter().map(|referrer| (referrer, true));
            pending.extend(
                children
                    .chain(referrers)
                    .filter(|(next, _)| seen.insert(next.clone())),
            );
        }
        state.missing.reverse();
        state.cached.reverse();
        Ok(())
    }
}

/// Returns whether a deleted tag may have been imported, given its last two history entries. A
/// cached tag does not count, because it may have been evicted.
fn may_have_been_imported(tombstone: &pb::TagRecord, last: &pb::TagRecord) -> bool {
    match (tombstone.provenance(), last.provenance()) {
        (pb::Provenance::Imported, _) => true,
        (_, pb::Provenance::Unspecified) => Provenance::of_tag(last) != Provenance::Cached,
        _ => false,
    }
}
