//! Starts a new lineage after a restore or quorum loss. A *lineage* is one unbroken history of the
//! Raft log, and has a unique ID. In the new one, the old state continues with a single member (the
//! *founder*), and all other members are removed permanently.
//!
//! These functions are not log commands. They modify the store of a stopped node, and nodes that
//! join later receive the result as a snapshot.
//!
//! Invariants:
//! - The log's clock, indexes and terms continue from their old values, so that nothing from the
//!   old lineage looks newer (A24).
//! - The IDs of the removed members are rejected from then on.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::db::decode::invalid;
use crate::db::kv::batch::Batch;
use crate::model::lineage::{Origin, RestoreRecord};
use crate::model::proto::state::v1 as pb;
use crate::model::topology::{NodeId, RegionName, Role};
use crate::state::json_records::{ExpectedRegion, RegionSettings};
use crate::state::keys;
use crate::state::machine::context::Apply;
use crate::state::machine::members::cluster::set_backup_times;
use crate::state::machine::placement::placements::data_regions;
use crate::state::machine::transaction::Pending;
use crate::state::machine::version::VERSION_WITH_BACKUP_RECORDS;

/// The maximum number of holder records or webhook events that one step processes.
const BATCH_SIZE: usize = 1000;
/// Caps clock-based event numbers, so that they stay exact in JavaScript and other JSON parsers
/// even if the clock is wrong.
const MAX_CLOCK_EVENT_NUMBER: u64 = 1 << 52;
/// How many event numbers to skip if the clock is behind the stored numbers.
const FALLBACK_EVENT_JUMP: u64 = 1 << 32;
/// The `replay` of a paused webhook, which is the index of no log entry. In every release, an update
/// of the webhook keeps it, and a replay request replaces it.
const PAUSED_REPLAY: u64 = u64::MAX;

/// The parameters of a new lineage.
pub struct NewLineage {
    pub lineage: String,
    /// The only member.
    pub node: NodeId,
    /// The member's region, address and role.
    pub member: pb::Node,
    /// The log ID assigned to this change. It follows the last entry of the old lineage.
    pub log_id: pb::LogId,
    /// The pause of garbage collection, which must not run until the surviving blobs have been
    /// recovered.
    pub pause: pb::CollectionPause,
}

/// Returns the batch that makes `founder` its region's active node, or `None` if it is not a
/// standby.
///
/// As in a failover, the founder inherits the region's replica records and its bucket identity.
pub(crate) fn promote_standby(before: &Pending, founder: NodeId) -> io::Result<Option<Batch>> {
    let mut apply = Apply::new(before, 0);
    let nodes = apply.nodes()?;
    let own = nodes.iter().find(|node| node.id == founder);
    let active = own.filter(|own| !own.keeps_blobs()).and_then(|own| {
        let mut active = nodes.iter().filter(|node| node.keeps_blobs());
        active.find(|node| node.region == own.region)
    });
    let Some(active) = active else {
        return Ok(None);
    };
    apply.swap_roles(founder, active)?;
    apply.tx.finish().map(Some)
}

/// Returns the next batch that deletes a node's holder records, which say which blobs it stores.
/// Returns `None` when finished.
pub fn delete_holder_records(before: &Pending, node: NodeId) -> io::Result<Option<Batch>> {
    let mut apply = Apply::new(before, 0);
    let Some(store) = apply.store_of(node)? else {
        return Ok(None);
    };
    let prefix = keys::held_by(store);
    let page = apply.tx.first(&prefix, &prefix, BATCH_SIZE)?;
    if page.is_empty() {
        return Ok(None);
    }
    for (key, _) in page {
        if let Some((digest, _)) = keys::take_digest(&key[prefix.len()..]) {
            apply.drop_holder(&digest, store)?;
        }
    }
    apply.tx.finish().map(Some)
}

/// Returns the number of a new lineage's first event, normally the time in microseconds.
///
/// The state does not record which numbers were used after the backup, or by an earlier restore of
/// it. The time exceeds all of them, because no cluster emits a million events per second.
pub(crate) fn first_event_number(next_event: u64, now_ms: u64) -> u64 {
    let by_clock = now_ms.saturating_mul(1000).min(MAX_CLOCK_EVENT_NUMBER);
    if by_clock > next_event {
        by_clock
    } else {
        next_event + FALLBACK_EVENT_JUMP
    }
}

/// Returns the next batch that renumbers the stored events and delivery positions to start at
/// `first`, or `None` when finished. `first` must be above every stored number.
///
/// Stored events are renumbered because every release expects consecutive numbers, and would
/// otherwise iterate over the whole gap.
pub(crate) fn renumber_events(before: &Pending, first: u64) -> io::Result<Option<Batch>> {
    let mut apply = Apply::new(before, 0);
    let stored = apply.event_range()?;
    if stored.first >= first {
        return Ok(None);
    }
    let renumbered = |number: u64| first + number.saturating_sub(stored.first);
    let mut page = apply.tx.first(keys::EVENTS, &[], BATCH_SIZE)?;
    page.retain(|(key, _)| *key < keys::event(first));
    if page.is_empty() {
        for (key, record) in apply.tx.scan(keys::WEBHOOKS)? {
            let mut webhook = record.decode()?;
            webhook.next = renumbered(webhook.next);
            apply.tx.put(key, &webhook);
        }
        let next = renumbered(stored.next);
        let range = pb::EventsRecord { first, next };
        apply.tx.put(keys::EVENT_RANGE, &range);
    }
    for (key, event) in page {
        let number = keys::take_event(&key).ok_or_else(|| invalid("invalid event key"))?;
        apply.tx.put_stored(keys::event(renumbered(number)), event);
        apply.tx.delete(key);
    }
    apply.tx.finish().map(Some)
}

/// Returns whether a restore or recovery has paused the webhook. A replay request resumes it.
pub(crate) fn is_webhook_paused(webhook: &pb::WebhookRecord) -> bool {
    webhook.replay == PAUSED_REPLAY
}

/// Returns the batch that pauses every webhook. After a restore, each one also skips the stored
/// events, because the old cluster went on to deliver them.
pub(crate) fn pause_webhooks(before: &Pending, is_restore: bool) -> io::Result<Batch> {
    let mut apply = Apply::new(before, 0);
    for (key, record) in apply.tx.scan(keys::WEBHOOKS)? {
        let mut webhook = record.decode()?;
        webhook.replay = PAUSED_REPLAY;
        webhook.trouble = None;
        if is_restore {
            webhook.next = apply.event_range()?.next;
        }
        apply.tx.put(key, &webhook);
    }
    apply.tx.finish()
}

/// Returns the batch that records a restore into `lineage`. Call it before [`begin`] removes the members.
pub(crate) fn record_restore(before: &Pending, lineage: &str, at_ms: u64) -> io::Result<Batch> {
    let mut apply = Apply::new(before, 0);
    let members = apply
        .nodes()?
        .into_iter()
        .map(|node| (node.region.to_string(), node.peer));
    let record = RestoreRecord {
        index: Origin::of(lineage).restored_at,
        at_ms,
        members: members.collect(),
    };
    apply.tx.put(keys::RESTORE, &record);
    apply.tx.finish()
}

/// Returns the batch that makes the restored `backup` the last one. Its snapshot was taken before
/// the backup was recorded.
pub(crate) fn record_restored_backup(
    before: &Pending,
    backup: &pb::RecordBackup,
) -> io::Result<Batch> {
    let mut apply = Apply::new(before, 0);
    if apply.supports(VERSION_WITH_BACKUP_RECORDS)?
        && let Some(mut cluster) = apply.tx.get(keys::CLUSTER)?
    {
        set_backup_times(&mut cluster, backup);
        apply.tx.put(keys::CLUSTER, &cluster);
    }
    apply.tx.finish()
}

/// Returns the batch with which each region rejoins with its role and settings. Until then, the
/// `survivors` and every region that counted toward `ack` are awaited, so that pushes need as many
/// replicas as before. Call it before [`begin`] removes the members.
pub(crate) fn remember_regions(
    before: &Pending,
    founder: NodeId,
    founder_region: &RegionName,
    survivors: &BTreeSet<String>,
) -> io::Result<Batch> {
    let mut apply = Apply::new(before, 0);
    let nodes = apply.nodes()?;
    let mut regions = apply.awaited_settings()?;
    let mut counted = data_regions(&apply.awaited_nodes()?, None, true);
    for node in nodes.iter().filter(|it| it.target_role() != Role::Standby) {
        if node.keeps_blobs() && !node.is_remote() && node.boot > 0 && node.removing == 0 {
            counted.insert(node.region.clone());
        }
        let region = node.region.as_str();
        if node.id != founder && (node.removing == 0 || survivors.contains(region)) {
            regions.insert(region.to_owned(), RegionSettings::of(node, &nodes));
        }
        if node.removing == 0 && region != founder_region.as_str() {
            apply.tx.mark(keys::left_behind(region));
        }
    }
    // A cluster with one data region needs no second one, even if it is restored under another name.
    if counted.len() == 1 && !nodes.iter().any(|it| it.region == *founder_region) {
        counted.clear();
    }
    let mut awaited = BTreeMap::new();
    for (region, settings) in regions {
        let is_survivor = survivors.contains(&region);
        let record = ExpectedRegion {
            settings,
            is_survivor: Some(is_survivor),
        };
        apply.tx.put(keys::expected_region(&region), &record);
        let counts = counted.iter().any(|it| it.as_str() == region);
        if region != founder_region.as_str() && (is_survivor || counts) {
            awaited.insert(region, settings);
        }
    }
    if awaited.is_empty() {
        apply.tx.delete(keys::AWAITED_REGIONS);
    } else {
        apply.tx.put(keys::AWAITED_REGIONS, &awaited);
    }
    apply.tx.finish()
}

/// Returns the final batch, which starts the lineage. Call it after the holder records of all other
/// nodes have been deleted.
pub fn begin(before: &Pending, new_lineage: &NewLineage) -> io::Result<Batch> {
    let mut apply = Apply::new(before, new_lineage.log_id.index);
    let cluster = apply.tx.get(keys::CLUSTER)?;
    let mut cluster = cluster.ok_or_else(|| invalid("the metadata contains no cluster record"))?;
    cluster.lineage.clone_from(&new_lineage.lineage);
    cluster.maintenance = None;
    cluster.collection_pause = Some(new_lineage.pause.clone());
    apply.tx.put(keys::CLUSTER, &cluster);
    apply.reset_pull_coverage();
    apply.pause_replication_rules()?;
    // The block of a name that was removed and added again has no effect only while it is a member.
    for member in apply.nodes()? {
        if member.removing == 0 && member.target_role() != Role::Standby {
            apply
                .tx
                .delete(keys::blocked_region(member.region.as_str()));
        }
    }

    let node = new_lineage.node;
    let membership = pb::Membership {
        configs: vec![pb::VoterSet {
            nodes: vec![node.0],
            arbiter: 0,
        }],
        nodes: BTreeMap::from([(node.0, new_lineage.member.clone())]),
    };
    apply.membership(&membership)?;
    let previous = apply.tx.get(keys::node(node))?.unwrap_or_default();
    // Pending role changes, drains and acknowledged indexes belong to the old lineage.
    let record = pb::NodeRecord {
        node: Some(new_lineage.member.clone()),
        boot: previous.boot,
        version: previous.version,
        place: previous.place,
        store: previous.store,
        took_over_ms: previous.took_over_ms,
        ..pb::NodeRecord::default()
    };
    apply.tx.put(keys::node(node), &record);
    // The approval of a replacement remains, but not as a token.
    for (key, value) in apply.tx.scan(keys::JOIN_TOKENS)? {
        let mut token = value.decode()?;
        if token.key_hash.is_empty()
            && token.role() != pb::Role::Standby
            && apply.tx.has(keys::blocked_region(&token.region))?
        {
            token.secret_hash = vec![0; token.secret_hash.len()].into();
            apply.tx.put(key, &token);
        } else {
            apply.tx.delete(key);
        }
    }
    let applied = pb::Applied {
        last: Some(new_lineage.log_id),
        membership: Some(pb::StoredMembership {
            id: Some(new_lineage.log_id),
            membership: Some(membership),
        }),
    };
    apply.tx.put(keys::APPLIED, &applied);
    apply.tx.finish()
}

impl Apply<'_> {
    /// Makes the leader try each command of this kind before it appends it.
    pub(crate) fn suspect_command(&mut self, kind: &str) -> io::Result<()> {
        let mut kinds: BTreeSet<String> = self.tx.get(keys::SUSPECT_COMMANDS)?.unwrap_or_default();
        kinds.insert(kind.to_owned());
        self.tx.put(keys::SUSPECT_COMMANDS, &kinds);
        Ok(())
    }
}
