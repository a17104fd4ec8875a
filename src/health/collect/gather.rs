//! Gathers the inputs of the cluster status from the local state and from the other nodes.

use std::io;
use std::time::{Duration, Instant};

use futures_util::future::OptionFuture;

use crate::consensus::RaftStatus;
use crate::consensus::findings::Scan;
use crate::health::collect::peer_reports::PeerReports;
use crate::health::collect::sources::Sources;
use crate::health::drills::DrillHistory;
use crate::health::inputs::StatusInputs;
use crate::health::round_trips::RoundTrips;
use crate::health::types::{ArbiterState, PendingJoin, StateHash, StatusReport};
use crate::health::verdict::Verdict;
use crate::health::{logs, object_storage};
use crate::jobs::replication::monitored_transfers;
use crate::model::topology::NodeId;
use crate::state::machine::version::VERSION_WITH_ARBITER;
use crate::state::query::NodeInfo;
use crate::util::disk_io::may_block;

/// How far each status advances the search for lost blobs.
const LOST_BLOB_PAGES: usize = 20;
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// The reported number of under-replicated pushes is capped at this value.
const MAX_UNDER_REPLICATED_PUSHES: usize = 1000;

/// Returns the response of the status route.
pub(crate) async fn report(sources: &Sources, is_for_admin: bool) -> io::Result<StatusReport> {
    let inputs = gather(sources, is_for_admin).await?;
    let Verdict { status, conditions } = inputs.verdict();
    Ok(StatusReport {
        region: inputs.region_of(inputs.local_id),
        pulls: Some(inputs.pulls(&conditions)),
        pushes: Some(inputs.service(&conditions, inputs.local_id).pushes),
        serving: inputs.service_by_region(&conditions),
        conditions: Some(inputs.visible(&conditions).cloned().collect()),
        expiries: inputs.all_expiries(),
        tolerance_caveats: inputs.tolerance_caveats(&status),
        arbiter: inputs.arbiter_report(&status.regions),
        last_drills: inputs.drills.last_of(&status.regions),
        refused_drills: inputs.drills.refusals_of(&status.regions),
        under_replicated_since_index: under_replicated_since(sources, &inputs)?,
        status,
        metadata_logs: logs::of_nodes(&inputs.nodes, &inputs.statuses),
        remote_regions: sources.metadata.view().remote_regions()?,
        rollouts: inputs.rollouts,
    })
}

/// Returns the log index that added the oldest under-replicated blob, if this node knows it.
fn under_replicated_since(sources: &Sources, inputs: &StatusInputs) -> io::Result<Option<u64>> {
    if inputs.under_replicated == 0 {
        return Ok(None);
    }
    let view = sources.metadata.view();
    let new_blobs = sources.metadata.new_blobs();
    may_block(|| view.under_replicated_since(&new_blobs, inputs.given_up_blobs))
}

/// Removes upstream errors, which name other teams' registries and repositories, the messages of
/// object stores, which name cloud accounts and roles, paths, and the savings of deltas, which reveal
/// how similar the layers of other teams are.
pub(in crate::health) fn redact(inputs: &mut StatusInputs) {
    inputs.is_for_admin = false;
    for status in inputs.statuses.values_mut() {
        object_storage::redact(status);
        status.savings = None;
        if !status.upstream_troubles.is_empty() {
            status.upstream_troubles = vec!["an upstream registry is failing".to_owned()];
        }
    }
}

/// Collects the inputs of the status, which are redacted unless they are for a caller with `*:admin`.
pub(crate) async fn gather(sources: &Sources, is_for_admin: bool) -> io::Result<StatusInputs> {
    // Include recent writes through other regions, such as a policy change.
    sources.metadata.refresh().await;
    // Only an administrator sees the results of a scan.
    let scan = if is_for_admin {
        Some(sources.current_scan().await?)
    } else {
        sources.metadata.findings().latest().scan.clone()
    };
    let mut none = PeerReports::default();
    let observed = observe(sources, scan.as_deref(), &mut none, Some(LEADER_TIMEOUT));
    let mut inputs = Box::pin(observed).await?;
    if !is_for_admin {
        redact(&mut inputs);
    }
    Ok(inputs)
}

/// Like [`gather`] for a caller without `*:admin`, but queries only the peers that have changed since
/// their response in `known`. This keeps a periodic check cheap.
pub(crate) async fn gather_changes(
    sources: &Sources,
    known: &mut PeerReports,
) -> io::Result<StatusInputs> {
    let scan = sources.metadata.findings().latest().scan.clone();
    let mut inputs = Box::pin(observe(sources, scan.as_deref(), known, None)).await?;
    redact(&mut inputs);
    Ok(inputs)
}

/// Collects the inputs of the status. With `leader_timeout`, waits that long to hear from a leader.
pub(super) async fn observe(
    sources: &Sources,
    scan: Option<&Scan>,
    known: &mut PeerReports,
    leader_timeout: Option<Duration>,
) -> io::Result<StatusInputs> {
    sources.update_own_findings(scan)?;
    let view = sources.metadata.view();
    let nodes = with_raft_members(&sources.metadata.status(), view.nodes()?);
    let ids: Vec<NodeId> = nodes.iter().map(|node| node.id).collect();
    // A node that has just started should not report a missing leader before it can hear from one.
    let leader_contact =
        OptionFuture::from(leader_timeout.map(|it| sources.metadata.probe_leader(it)));
    let (statuses, _) = tokio::join!(sources.statuses_and_extras(&ids, known), leader_contact);
    let ((statuses, extras), raft) = (statuses?, sources.metadata.status());
    let (index, hash) = view.state_hash()?;
    let now_ms = sources.metadata.wall_ms();
    let transfers = may_block(|| monitored_transfers(&view, now_ms))?;
    let pending_joins = view
        .pending_joins(now_ms)?
        .into_iter()
        .map(|token| PendingJoin {
            role: token.role().into(),
            has_certificate: !token.key_hash.is_empty(),
            region: token.region,
        });
    let policies = view.policies()?.into_iter();
    let linearizable = policies.filter(|(_, set)| set.linearizable == Some(true));
    // Read before the counts, which are complete only once it is over.
    let is_recounting = view.copies_walk()?.is_some();
    let lost = may_block(|| sources.metadata.lost_blobs(LOST_BLOB_PAGES))?;
    let consumers = view.consumers(now_ms)?;
    let waiting_nodes = sources.metadata.findings().latest().waiting.by_region();
    let mut inputs = StatusInputs {
        lost_blobs: lost.needed.len(),
        awaited_blobs: lost.awaited.len(),
        returning: lost.returning.clone(),
        awaited: view.awaited_nodes()?,
        survivors: view.awaited_survivors()?,
        waiting_nodes,
        drills: DrillHistory::read(view.drills_with_newer_regions()?)
            .with_overdue(view.overdue_drills(now_ms)?),
        expiries: scan
            .map(|it| it.shared_expiries.clone())
            .unwrap_or_default(),
        reports: extras
            .iter()
            .map(|(id, own)| (*id, own.service.clone()))
            .collect(),
        local_id: sources.peers.identity().node(),
        cluster: view.cluster()?,
        state_hash: StateHash {
            index,
            hash: hex::encode(hash),
        },
        placements: lost.placements(&view)?,
        shares: view.region_shares()?,
        given_up_blobs: lost.given_up,
        under_replicated: view.under_replicated()?.saturating_sub(lost.given_up),
        placement_rules: view.copy_rules()?,
        under_replicated_pushes: view.unmet_pushes(MAX_UNDER_REPLICATED_PUSHES)?.len() as u64,
        policies: view.ack_policies()?,
        is_recounting,
        rejecting_addresses: sources.peers.rejecting_addresses(),
        has_upstreams: !view.upstreams()?.is_empty(),
        pending_joins: pending_joins.collect(),
        failing_transfers: transfers.iter().filter(|it| it.needs_attention()).count(),
        overdue_reports: view.overdue_reports(now_ms)?,
        denied_reports: view.denied_reports()?,
        weak_signers: view
            .signers()?
            .iter()
            .filter_map(|it| {
                it.rules.weak_pattern().map(|(field, fault)| {
                    format!("change the {field} of signer {}: {fault}", it.name)
                })
            })
            .collect(),
        frozen: view.frozen_prefixes()?,
        has_safe_defaults: view.has_safe_defaults()?,
        supports_arbiter: view.supports(VERSION_WITH_ARBITER)?,
        stored_conditions: crate::health::stored::conditions(&view)?,
        nearly_full_quotas: view.nearly_full()?,
        unfetched_images: sources.metadata.metrics().running_images_unfetched.get() as usize,
        missing_upstreams: view.missing_upstreams(&consumers)?,
        consumers,
        warm_regions: view
            .in_use_reports()?
            .into_iter()
            .flat_map(|(_, report)| report.warm_regions)
            .collect(),
        linearizable_prefixes: linearizable.map(|(prefix, _)| prefix).collect(),
        is_stale: sources.metadata.check_fresh().is_err(),
        now_ms,
        log_time_ms: view.log_time_ms()?,
        reconnecting: Default::default(),
        round_trips: RoundTrips::from_statuses(&statuses),
        profile: sources.profile,
        preferred_leader: view.preferred_region()?.map(|region| region.to_string()),
        gc_pause: view.collection_pause()?,
        last_backups: view.last_backups()?,
        maintenance: view.maintenance()?.map(|(maintenance, _)| maintenance),
        encryption: view.encryption_progress()?,
        lost_credentials: scan
            .map(|it| it.lost_credentials.clone())
            .unwrap_or_default(),
        clock_offsets_ms: sources.peers.clocks_ahead(),
        peer_address: sources.peers.identity().peer_address().to_owned(),
        is_for_admin: true,
        raft,
        nodes,
        statuses,
        stores: extras
            .iter()
            .filter_map(|(id, own)| Some((*id, own.store.clone()?)))
            .collect(),
        rollouts: extras
            .values()
            .filter_map(|own| own.rollout.clone())
            .collect(),
        reported: extras
            .iter()
            .map(|(id, own)| (*id, own.conditions.clone()))
            .collect(),
    };
    inputs.note_missing_routes(
        &mut sources.metadata.findings().latest().missing_routes,
        Instant::now(),
    );
    // A peer's digest does not show that the arbiter has become ready.
    let is_settled = |state| matches!(state, ArbiterState::Ready | ArbiterState::Unused);
    if !inputs.arbiter_state().is_none_or(is_settled) {
        known.forget();
    }
    Ok(inputs)
}

/// Adds the Raft members that have no node record in the local state yet.
fn with_raft_members(raft: &RaftStatus, mut nodes: Vec<NodeInfo>) -> Vec<NodeInfo> {
    for (id, node) in &raft.members {
        if nodes.iter().any(|known| known.id == *id) {
            continue;
        }
        let (region, role) = (node.region.clone(), node.role);
        nodes.push(NodeInfo::new(*id, region, &node.peer, role));
    }
    nodes
}
