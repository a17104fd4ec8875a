//! The entry point of the state machine: applies one log entry by dispatching on its command.
//!
//! Command names are part of the stored log format and cannot change. Where a name is unclear, the
//! name of its handler or a comment in the dispatch says what it does.

use std::io;

use crate::db::kv::batch::Batch;
use crate::model::oci::Digest;
use crate::model::proto::state::v1 as pb;
use crate::model::proto::state::v1::command::Body;
use crate::model::topology::NodeId;
use crate::state::keys;
use crate::state::machine::context::{Apply, DONE, Decision, catch_refusal};
use crate::state::machine::transaction::Pending;
use crate::state::machine::version::COMMAND_VERSION;
use crate::state::machine::{json_commands, refusal};

/// The result of applying one log entry.
pub struct Applied {
    /// The entry's writes, including the applied record and the new state hash. They must be
    /// written atomically, either alone or together with those of adjacent entries.
    pub batch: Batch,
    /// The command's outcome, or `None` for blank and membership entries.
    pub outcome: Option<pb::Outcome>,
    /// Blobs whose references or holders changed.
    pub blobs: Vec<Digest>,
    /// Blobs that gained their first reference.
    pub new_blobs: Vec<Digest>,
}

/// A failure that stops the node, because skipping the entry would make its state diverge.
#[derive(Debug, thiserror::Error)]
pub enum ApplyError {
    #[error(
        "log entry {index} has a type that this release does not support; upgrade \
         this node"
    )]
    Unknown { index: u64 },
    #[error("metadata store")]
    Io(#[from] io::Error),
}

/// Applies `entry` to the state `before` and returns the writes, without storing them.
pub fn apply(before: &Pending, entry: &pb::Entry) -> Result<Applied, ApplyError> {
    use pb::entry::Payload;
    let id = entry.id.unwrap_or_default();
    let mut apply = Apply::new(before, id.index);
    let mut applied = apply.tx.get(keys::APPLIED)?.unwrap_or_default();
    applied.last = Some(id);
    let outcome = match &entry.payload {
        Some(Payload::Blank(_)) => None,
        Some(Payload::Membership(membership)) => {
            apply.membership(membership)?;
            applied.membership = Some(pb::StoredMembership {
                id: entry.id,
                membership: Some(membership.clone()),
            });
            None
        }
        Some(Payload::Command(command)) => Some(apply.command(command)?),
        None => return Err(ApplyError::Unknown { index: id.index }),
    };
    apply.tx.put(keys::APPLIED, &applied);
    let batch = apply.tx.finish()?;
    Ok(Applied {
        batch,
        outcome,
        blobs: apply.blobs.into_iter().collect(),
        new_blobs: apply.new_blobs,
    })
}

impl Apply<'_> {
    fn command(&mut self, command: &pb::Command) -> Result<pb::Outcome, ApplyError> {
        let unknown = ApplyError::Unknown { index: self.index };
        if command.version > COMMAND_VERSION {
            return Err(unknown);
        }
        let Some(body) = &command.body else {
            return Err(unknown);
        };
        let body = &*json_commands::decode(body);
        self.version = command.version;
        if let Body::Tick(tick) = body {
            self.tick(tick)?;
            return Ok(self.outcome(DONE));
        }
        if let Some(outcome) = self.deduplicate(command, body)? {
            return Ok(outcome);
        }
        let decision = if self.refuse_unencrypted(body)? {
            Err(refusal::secrets_changed().into())
        } else {
            self.dispatch(command, body)
        };
        let decision = catch_refusal(decision)?;
        self.release_deleted_object(body)?;
        match decision {
            Ok(result) => {
                let outcome = self.outcome(result);
                self.store_outcome(command, &outcome);
                Ok(outcome)
            }
            Err(refusal) => {
                let stored = self.outcome(pb::outcome::Result::Refused(refusal.stored()));
                self.store_outcome(command, &stored);
                Ok(self.outcome(pb::outcome::Result::Refused(refusal.shown())))
            }
        }
    }

    fn dispatch(&mut self, command: &pb::Command, body: &Body) -> Decision {
        match body {
            Body::EncryptSecrets(encrypt) => self.encrypt_secrets(encrypt),
            Body::CreateCluster(create) => self.create_cluster(create),
            Body::Boot(boot) => self.boot(command, boot),
            Body::PutManifest(put) => self.put_manifest(put),
            Body::DeleteManifest(delete) => self.delete_manifest(delete),
            Body::DeleteTag(delete) => self.delete_tag(delete),
            Body::DeleteBlob(delete) => self.delete_blob(delete),
            // These three record that a node has a replica of a blob, has lost a blob, or has a
            // cached copy. `Hold` is unrelated to `SetHold`, which sets a legal hold.
            Body::Hold(hold) => self.hold(hold),
            Body::Lost(lost) => self.lost(lost),
            Body::Cached(cached) => self.cached(cached),
            Body::SetPolicy(set) => self.set_policy(set),
            Body::UnsetPolicy(unset) => self.unset_policy(unset),
            Body::ChangeDelegatedPolicy(change) => self.change_delegated_policy(change),
            Body::CountCopies(count) => self.count_copies(count),
            Body::SetPassword(set) => self.set_password(set),
            Body::PutAccount(_)
            | Body::RemoveAccount(_)
            | Body::RotateSecret(_)
            | Body::SetGrant(_)
            | Body::RemoveGroup(_)
            | Body::SetMember(_)
            | Body::LinkAccount(_)
            | Body::PutProvider(_)
            | Body::RemoveProvider(_) => self.change_access(body),
            Body::SetNetworks(set) => self.set_networks(set),
            Body::PutGroup(put) => self.put_group(put),
            Body::PutSigningKey(put) => self.put_signing_key(put),
            Body::PutIssuerKeys(put) => self.put_issuer_keys(put),
            Body::Used(used) => self.used(used),
            Body::PutCa(put) => self.put_ca(put),
            Body::CreateJoinToken(create) => self.create_join_token(create),
            Body::UseJoinToken(used) => self.use_join_token(used),
            Body::RevokeJoinToken(revoke) => self.revoke_join_token(revoke),
            Body::BlockRegion(block) => self.block_region(block),
            Body::RaiseVersion(raise) => self.raise_version(raise),
            Body::Drain(drain) => self.drain(drain),
            // Cancels the drain that prepares a node for removal.
            Body::Resume(resume) => self.cancel_drain(resume),
            Body::Remove(remove) => self.remove(remove),
            Body::Forget(forget) => self.delete_holder_records_batch(forget),
            Body::SetRole(set) => self.set_role(set),
            // Gives up replicas that the policies no longer allow in the proposer's region.
            Body::Release(release) => self.release(release),
            Body::Met(met) => self.clear_replicated_pushes(met),
            Body::PreferLeader(prefer) => self.prefer_leader(prefer),
            Body::PauseCollection(pause) => self.pause_collection(pause),
            Body::ForgetBlobs(forget) => self.forget_blobs(forget),
            Body::ExpireUntagged(expire) => self.expire_untagged(expire),
            Body::StartMaintenance(start) => self.start_maintenance(start),
            Body::EndMaintenance(end) => self.end_maintenance(end),
            Body::RecordDrillAttempt(record) => self.record_drill_attempt(record),
            Body::ScheduleDrills(schedule) => self.schedule_drills(schedule),
            Body::PlaceRegion(place) => self.set_region_location(place),
            Body::Pulled(pulled) => self.record_pulls(pulled),
            Body::CollectPulls(collect) => self.collect_pulls(collect),
            Body::PullsReported(reported) => self.pulls_reported(reported),
            Body::TakeOver(take) => self.fail_over(take),
            Body::RecordBucket(record) => self.record_bucket(record),
            Body::RecordFailureDomain(record) => self.record_failure_domain(record),
            Body::PutUpstream(put) => self.put_upstream(put),
            Body::RemoveUpstream(remove) => self.remove_upstream(remove),
            Body::CheckedTag(checked) => self.record_tag_check(checked),
            Body::NoteSighting(sighting) => self.record_sighting(sighting),
            Body::NoteAllowance(note) => self.record_rate_limit(note),
            Body::PulledManifest(pulled) => self.record_manifest_pull(pulled),
            Body::Restore(restore) => self.restore(restore),
            Body::EmptyBin(empty) => self.empty_bin(empty),
            Body::ExpireTags(expire) => self.expire_tags(expire),
            Body::SetHold(set) => self.set_hold(set),
            Body::UpdateInUse(update) => self.update_in_use(update),
            Body::NoteTransfer(note) => self.record_transfer(note),
            Body::PutReplicationRule(put) => self.put_replication_rule(put),
            Body::RemoveReplicationRule(remove) => self.remove_replication_rule(remove),
            Body::RequestReplicationRun(request) => self.request_replication_run(request),
            Body::AssignReplicationRun(assign) => self.assign_replication_run(assign),
            Body::ReportReplicationRun(report) => self.report_replication_run(report),
            Body::RecordBackup(backup) => self.record_backup(backup),
            Body::ApplyConfiguration(apply) => self.apply_configuration(apply),
            Body::CountUsage(_) => self.backfill_usage(),
            Body::SignIn(sign_in) => self.sign_in(sign_in),
            Body::PutWebhook(put) => self.put_webhook(put),
            Body::RemoveWebhook(remove) => self.remove_webhook(remove),
            Body::NoteDelivery(note) => self.record_delivery(note),
            Body::AnnounceWhole(announce) => self.announce_replicated(announce),
            Body::ForgetEvents(forget) => self.forget_events(forget),
            Body::RejectEvent(reject) => self.reject_event(reject),
            Body::ForgetRejections(forget) => self.forget_rejections(forget),
            Body::ResolvePendingTags(resolve) => self.resolve_pending_tags(resolve),
            Body::PutScanner(put) => self.put_scanner(put),
            Body::RemoveScanner(remove) => self.remove_scanner(remove),
            Body::NoteVerdict(note) => self.record_legacy_scan(note),
            Body::NoteInspection(note) => self.record_inspection(note),
            Body::NoteScan(note) => self.record_scan(note),
            Body::DeleteImages(delete) => self.delete_images(delete),
            Body::ForgetHistory(forget) => self.forget_history(forget),
            Body::MigrateProvenance(_) => self.migrate_provenance(),
            Body::RecordSync(record) => self.record_sync(record),
            Body::ExpectRegion(expect) => self.expect_region(expect),
            Body::AwaitRegion(awaited) => self.await_region(awaited),
            Body::MarkForeign(mark) => self.mark_foreign(mark),
            Body::MarkUnlisted(mark) => self.mark_unlisted(mark),
            Body::RecordPaths(record) => self.record_paths(record),
            Body::UpdateRunning(update) => self.update_running(update),
            Body::RecordFetch(record) => self.record_fetch(record),
            Body::SetRunningCache(set) => self.set_running_cache(set),
            Body::SetTokenHosts(set) => self.set_token_hosts(set),
            Body::SetAcrLogin(set) => self.set_acr_login(set),
            Body::SetFrozen(set) => self.set_frozen(set),
            Body::SetBlock(set) => self.set_block(set),
            Body::SetSigner(set) => self.set_signer_checked(set),
            Body::RecordRetentionRun(record) => self.record_retention_run(record),
            Body::ConfirmRetentionRule(confirm) => self.confirm_retention_rule(confirm),
            Body::ExpireImages(expire) => self.atomically(|apply| apply.expire_images(expire)),
            Body::SetCiSession(set) => self.set_ci_session(set),
            Body::ExtendRobot(extend) => self.atomically(|apply| apply.extend_robot(extend)),
            // The proposer has compared its blob files with the records since it started.
            Body::Listed(_) => self.record_inventory_complete(),
            // The leader declares a node unreachable (`Gone`), or the node has returned (`Back`).
            Body::Gone(gone) => self.set_gone(NodeId(gone.node), true),
            Body::Back(back) => self.set_gone(NodeId(back.node), false),
            // `GiveUp` and `Probe` change nothing but the request bookkeeping in `deduplicate`.
            Body::GiveUp(_) | Body::Probe(_) | Body::Tick(_) => Ok(DONE),
        }
    }
}
