//! Refreshes the Prometheus gauges that are derived from cluster and node state.
//!
//! A background task samples them, so the cost of a scrape does not depend on the amount of stored
//! data. `docs/reference/metrics.md` describes each metric.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::FutureExt;

use crate::consensus::Metadata;
use crate::model::consumer::Reach;
use crate::net::certs::{ListenerTls, PeerTls};
use crate::net::peers::Peers;
use crate::registry::Registry;
use crate::state::query::Serving;
use crate::util::disk_io::may_block;
use crate::util::loops::Loop;
use crate::util::tasks::{Tasks, blocking, join_error};
use crate::util::telemetry::{Metrics, Region, VolumeName};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// The gauge of under-replicated pushes stops counting at this value.
const MAX_COUNTED_PUSHES: usize = 1000;

/// The components that the gauges are read from, and the metrics that they are written to.
#[derive(Clone)]
pub struct Gauges {
    pub metadata: Metadata,
    pub peers: Peers,
    /// `None` on a witness, which votes but stores no blobs.
    pub registry: Option<Registry>,
    pub tls: Option<PeerTls>,
    pub metrics: Metrics,
}

/// Starts the loops that refresh the gauges until the node stops.
pub fn start(gauges: Gauges, tasks: &Tasks) {
    let declare = |name| Loop::restarting(tasks, name).starting_now();
    // These have their own loop, because a stalled disk can block the others.
    let health = gauges.clone();
    declare("health-gauges").every_sync(REFRESH_INTERVAL, move || {
        health.refresh_health();
        Ok(())
    });
    let interval = gauges.metadata.tuning().pin_refresh_interval;
    declare("running-image-gauge").every(interval, gauges.clone(), |gauges| {
        gauges.count_unfetched().boxed()
    });
    let state = (gauges, tasks.clone(), BTreeSet::new());
    declare("state-gauges").every(REFRESH_INTERVAL, state, |(gauges, tasks, regions)| {
        let (gauges, previous_regions) = (gauges.clone(), regions.clone());
        // Some of the state is read from disk.
        let refreshed = tasks.spawn_blocking(move || gauges.refresh(&previous_regions));
        Box::pin(async {
            *regions = refreshed.await.map_err(join_error)??;
            Ok(())
        })
    });
}

/// Exports the expiry time of the certificate that clients see, and follows its reloads until the
/// node stops.
pub(crate) fn start_registry_certificate(tls: ListenerTls, metrics: &Metrics, tasks: &Tasks) {
    let family = &metrics.registry_certificate_expires_timestamp_seconds;
    let gauge = family.get_or_create(&Vec::new()).clone();
    let refresh = move || {
        gauge.set(gauge_value(
            tls.status().unwrap_or_default().not_after_ms / 1000,
        ));
    };
    refresh();
    Loop::restarting(tasks, "certificate-gauge").every_sync(REFRESH_INTERVAL, move || {
        refresh();
        Ok(())
    });
}

/// Exports the usage of the largest top-level prefixes.
pub(crate) fn start_usage(metadata: Metadata, metrics: &Metrics, tasks: &Tasks) {
    const MAX_PREFIXES: usize = 1000;
    let interval = metadata.tuning().status_minute / 2;
    let family = metrics.prefix_usage_bytes.clone();
    let refresh = move || {
        let mut usages = may_block(|| metadata.view().usages(None, usize::MAX))?;
        usages.retain(|(prefix, _)| !prefix.contains(['/', '*']));
        usages.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
        family.clear();
        for (prefix, usage) in usages.into_iter().take(MAX_PREFIXES) {
            family
                .get_or_create(&vec![("prefix", prefix)])
                .set(gauge_value(usage.bytes));
        }
        Ok(())
    };
    let usage = Loop::restarting(tasks, "usage-gauges").starting_now();
    usage.every_sync(interval, refresh);
}

/// Converts a count to a gauge value, saturating at `i64::MAX`.
fn gauge_value(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

impl Gauges {
    /// Updates the gauges of this node's health, without using the disk.
    fn refresh_health(&self) {
        let (raft, metrics) = (self.metadata.status(), &self.metrics);
        let can_store = self.peers.can_store(self.metadata.identity().node());
        // A stalled disk can keep this verdict from being updated.
        let is_blocked = self.metadata.findings().latest().blocks_pushes;
        metrics
            .writable
            .set(i64::from(raft.writable && can_store && !is_blocked));
        metrics
            .drill_active
            .set(self.peers.isolation().is_leased().into());
        metrics.is_leader.set(i64::from(self.metadata.is_leader()));
        let unapplied = raft.last_log.saturating_sub(raft.applied);
        metrics.unapplied_entries.set(gauge_value(unapplied));
        let staleness = self.metadata.staleness().unwrap_or_default();
        metrics
            .staleness_seconds
            .set(gauge_value(staleness.as_secs()));
        let storage = self.peers.own_health().storage.unwrap_or_default();
        for (volume, stalled_directory) in [
            ("blobs", storage.stalled_blob_volume),
            ("metadata", storage.stalled_metadata_volume),
        ] {
            let gauge = metrics.volume_stalled.get_or_create(&VolumeName { volume });
            gauge.set(i64::from(!stalled_directory.is_empty()));
        }
    }

    async fn count_unfetched(&self) -> anyhow::Result<()> {
        let (view, now_ms) = (self.metadata.view(), self.metadata.wall_ms());
        let count = blocking(move || view.unfetched_running(now_ms)).await?;
        let gauge = &self.metrics.running_images_unfetched;
        gauge.set(gauge_value(count as u64));
        Ok(())
    }

    /// Updates the other gauges and returns the peer regions that now have series. Removes the
    /// series of regions in `previous_regions` that have left the cluster.
    fn refresh(&self, previous_regions: &BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        let metrics = &self.metrics;
        let view = self.metadata.view();
        let nearly_full = view.nearly_full()?.len() as u64;
        metrics.quotas_nearly_full.set(gauge_value(nearly_full));
        // Pushes that were accepted with too few regions. `short` lists the blobs that still lack
        // replicas.
        let under_replicated = view.unmet_pushes(MAX_COUNTED_PUSHES)?;
        let under_replicated = under_replicated
            .iter()
            .filter(|push| !push.short.is_empty());
        metrics
            .unmet_pushes
            .set(gauge_value(under_replicated.count() as u64));
        // A drill is a rehearsed outage of a region.
        let passed_at = gauge_value(view.drill_passed_at_ms()? / 1000);
        metrics.drill_last_passed_timestamp_seconds.set(passed_at);
        let overdue_drills = view.overdue_drills(self.metadata.wall_ms())?;
        for to in view.regions_to_drill()? {
            let is_overdue = overdue_drills.contains(&to);
            let gauge = metrics.drill_overdue.get_or_create(&Region { to });
            gauge.set(i64::from(is_overdue));
        }
        metrics
            .in_use_reports_denied
            .set(gauge_value(view.denied_reports()? as u64));
        let overdue = view.overdue_reports(self.metadata.wall_ms())?;
        metrics
            .in_use_reports_overdue
            .set(gauge_value(overdue as u64));
        let members = view.nodes()?;
        let up = Serving::new(&members, |_| true).regions(&members);
        let mut exposed = view.consumers(self.metadata.wall_ms())?;
        metrics.in_use_pull_secrets_failing.set(
            exposed
                .iter()
                .map(|it| it.secret_problems().len() as i64)
                .sum(),
        );
        exposed.retain(|consumer| {
            consumer.reach(&up) == Reach::None
                || (up.len() > 1 && consumer.fallback(&up) == Reach::None)
        });
        metrics
            .in_use_clusters_without_fallback
            .set(gauge_value(exposed.len() as u64));
        metrics
            .frozen_prefixes
            .set(gauge_value(view.frozen_prefixes()?.len() as u64));
        let backups = view.last_backups()?;
        let seconds = |at_ms: Option<u64>| gauge_value(at_ms.unwrap_or_default() / 1000);
        let (full, metadata) = (seconds(backups.full_ms), seconds(backups.metadata_ms));
        metrics.backup_last_success_timestamp_seconds.set(full);
        metrics.backup_last_metadata_timestamp_seconds.set(metadata);

        let (total, free) = self.registry.as_ref().map_or((0, 0), Registry::disk);
        metrics.disk_total_bytes.set(gauge_value(total));
        metrics.disk_free_bytes.set(gauge_value(free));
        let (total, free) = self.metadata.volume();
        metrics.metadata_disk_total_bytes.set(gauge_value(total));
        metrics.metadata_disk_free_bytes.set(gauge_value(free));
        let certificate = self
            .tls
            .as_ref()
            .and_then(PeerTls::status)
            .unwrap_or_default();
        let expires = &metrics.certificate_expires_timestamp_seconds;
        expires.set(gauge_value(certificate.not_after_ms / 1000));

        let this_node = self.metadata.identity().node();
        let ahead_ms = self.peers.clocks_ahead().remove(&this_node);
        let ahead_seconds = ahead_ms.unwrap_or_default() as f64 / 1000.0;
        metrics.clock_ahead_seconds.set(ahead_seconds);
        let mut regions = BTreeSet::new();
        let nodes = [view.nodes()?, view.awaited_nodes()?].concat();
        for node in nodes.iter().filter(|node| node.id != this_node) {
            let to = node.region.to_string();
            let region = Region { to: to.clone() };
            let is_up = !node.peer.is_empty() && self.peers.is_reachable(node.id);
            metrics
                .region_up
                .get_or_create(&region)
                .set(i64::from(is_up));
            let mut in_region = nodes.iter().filter(|other| other.region == node.region);
            let is_relayed = in_region.any(|other| !self.peers.relays(other.id).is_empty());
            metrics
                .region_relayed
                .get_or_create(&region)
                .set(i64::from(is_relayed));
            if let Some(latency) = self.peers.round_trip(node.id) {
                let round_trip = metrics.round_trip_seconds.get_or_create(&region);
                round_trip.set(latency.as_secs_f64());
            }
            regions.insert(to);
        }
        for to in previous_regions.difference(&regions).cloned() {
            metrics.region_up.remove(&Region { to: to.clone() });
            metrics.drill_overdue.remove(&Region { to: to.clone() });
            metrics.region_relayed.remove(&Region { to: to.clone() });
            metrics.round_trip_seconds.remove(&Region { to });
        }
        Ok(regions)
    }
}

#[cfg(test)]
mod tests {
    use secrecy::ExposeSecret;

    use super::*;
    use crate::net::certs::{
        Authority, CertFiles, Report, SubjectNames, certificate_pem, write_private,
    };

    const METRIC: &str = "roadstead_registry_certificate_expires_timestamp_seconds";

    /// Writes a certificate that is valid for `days`, and returns the sample that it should yield.
    fn issue(files: &CertFiles, days: u64) -> String {
        let names = SubjectNames {
            region: "r1".parse().unwrap(),
            extra: Vec::new(),
            bound: None,
        };
        let lifetime = Duration::from_secs(days * 24 * 3600);
        let authority = Authority::create("test").unwrap();
        let (certificate, key) = authority.issue(&names, lifetime).unwrap();
        write_private(&files.cert, certificate_pem(&certificate).as_bytes()).unwrap();
        write_private(&files.key, key.expose_secret().as_bytes()).unwrap();
        let expires_at = Report::parse(&certificate).unwrap().not_after;
        let seconds = expires_at
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap()
            .as_secs();
        format!("{METRIC} {seconds}\n")
    }

    #[tokio::test(start_paused = true)]
    async fn registry_certificate_expiry_follows_the_certificate_in_use() {
        let (metrics, tasks) = (Metrics::new(), Tasks::new());
        let is_exported = |text: &str| metrics.encode().unwrap().contains(text);
        assert!(!is_exported(METRIC));

        let dir = tempfile::tempdir().unwrap();
        let files = CertFiles {
            cert: dir.path().join("cert.pem"),
            key: dir.path().join("key.pem"),
        };
        let first = issue(&files, 3);
        let tls = ListenerTls::open(files.clone(), Default::default(), &tasks).unwrap();
        start_registry_certificate(tls, &metrics, &tasks);
        assert!(is_exported(&first));

        // The clock is paused, so these waits take no real time.
        let reload_time = Duration::from_secs(30);
        issue(&files, 60);
        write_private(&files.key, b"broken").unwrap();
        tokio::time::sleep(reload_time).await;
        assert!(is_exported(&first), "the reload must have failed");

        let renewed = issue(&files, 90);
        tokio::time::sleep(reload_time).await;
        assert!(is_exported(&renewed));
        tasks.stop_and_wait().await;
    }
}
