//! Builds a node's components, starts its background tasks, and stops them in reverse order.
//!
//! The ops listener (health checks and metrics) starts first, so that probes work during startup.
//! The peer listener starts before the node asks to join, because the leader connects back to it.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::net::TcpListener;

use crate::api::admin::{Api, FileChecks, SyncBatches, Walks};
use crate::api::ops::{Health, Purpose};
use crate::api::{admin, distribution, migration, ops};
use crate::audit::Audit;
use crate::auth;
use crate::auth::installer::Start;
use crate::auth::{Login, ReverseProxies};
use crate::cluster::gauges::Gauges;
use crate::cluster::{gauges, join_audit, latency, replication, under_replicated};
use crate::consensus::membership::identity::IdentityError;
use crate::consensus::{Metadata, SNAPSHOTS, StartError};
use crate::jobs::retention::{cached_images, recycle_bin, tags, untagged};
use crate::jobs::{gc, replication as replication_rules, scanning, webhooks};
use crate::model::lineage::Origin;
use crate::model::proto::peer::v1::StorageHealth;
use crate::net::certs::ListenerTls;
use crate::net::peers::Connector;
use crate::net::peers::introduction::Introducer;
use crate::net::server;
use crate::net::server::{Limits, Server};
use crate::node::certificates::Certificates;
use crate::node::config::{Config, JoinMode};
use crate::node::directory::{check_founder, lock_data_dir, open_blobs, open_store};
use crate::node::error::NodeError;
use crate::node::listeners::{Listeners, serve_peers, serve_registry};
use crate::node::member::{Member, MemberConfig, Parts};
use crate::node::rollout;
use crate::node::secrets_key::SecretsKey;
use crate::node::{
    arbiter, backup, bootstrap_guard, declared, drill_schedule, first_node, handover, remedy,
    rendezvous, rivals, safety,
};
use crate::registry;
use crate::registry::Registry;
use crate::util::clock::Clock;
use crate::util::tasks::Tasks;
use crate::util::telemetry::Metrics;
use crate::util::tuning::Tuning;
use crate::util::volume::Volume;

/// The time allowed for background tasks to stop, and for peer transfers to finish.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// A running node, with everything that must be stopped at shutdown.
pub struct Node {
    /// The node's identity, Raft instance and peer connections.
    member: Member,
    pub(crate) registry: Option<Registry>,
    health: Health,
    servers: Servers,
    /// The path of the admin socket, through which replication rules use the registry.
    admin_socket: PathBuf,
    audit: Audit,
    metrics: Metrics,
    tasks: Tasks,
    /// The time allowed for in-flight requests during shutdown.
    drain_timeout: Duration,
    /// The data directory lock, held until the node is dropped.
    _lock: File,
}

struct Servers {
    /// `None` on a witness, which votes in Raft but stores no blobs.
    registry: Option<Server>,
    peer: Server,
    ops: Server,
}

impl Node {
    /// Starts all components and listeners. The node may not be a cluster member yet.
    pub async fn start(config: Config, tasks: Tasks) -> Result<Node, NodeError> {
        let mut tuning = Tuning::load();
        if config.is_dev {
            tuning.allow_arbiter_directory();
        }
        let tuning = Arc::new(tuning);
        let arbiter = arbiter::open_with(&config, &tuning)?;
        // Opening a store writes to its volume before the store's own monitor runs.
        let (health, startup) = (Health::default(), Tasks::new());
        let _stop_monitors = startup.stop_token().drop_guard();
        let monitor = |dir: &str| Volume::monitor(&config.data_dir.join(dir), &startup);
        health.set_startup_volumes(vec![
            (
                monitor("meta"),
                "the metadata volume is stalled, so this node cannot start",
            ),
            (
                monitor("blobs"),
                "the blob volume is stalled, so this node cannot start",
            ),
        ]);
        let secrets_key = SecretsKey::open(&config)?;
        let lock = lock_data_dir(&config.data_dir)?;
        if let Err(error) = backup::delete_leftovers(&config.data_dir) {
            tracing::warn!(%error, "failed to delete the files of an interrupted recovery");
        }
        // A joining node may be admitted with another role.
        let configured_role = config.role;
        let listeners = Listeners::bind(&config).await?;
        let metrics = Metrics::new();
        metrics.loop_panics.include(tasks.loop_panics());
        tasks.loop_panics().inject(&tuning.panicking_loops);
        let ops = Server::http(
            "ops",
            listeners.ops,
            Limits::ops(),
            None,
            ops::router(health.clone(), metrics.clone()),
        )
        .map_err(NodeError::Serve)?;

        let meta = config.data_dir.join("meta");
        let is_empty = matches!(meta.try_exists(), Ok(false));
        let kv = open_store(&config, secrets_key.is_expected(), &tasks).await?;
        let source = Some(config.peer_listen.ip()).filter(|ip| !ip.is_unspecified());
        let connector = Connector::tcp(source);
        let config = if config.listed_nodes.is_empty() {
            let config = first_node::resolve(config, &kv).await?;
            bootstrap_guard::check_no_existing_cluster(
                &config,
                &kv,
                &listeners.peer,
                &connector,
                &tasks,
            )
            .await?;
            config
        } else {
            let network = (&listeners.peer, &connector);
            Box::pin(rendezvous::resolve(config, &kv, network, &health)).await?
        };
        let checked = match safety::check_founder(&config, &kv) {
            Ok(()) => Box::pin(check_founder(&config, &kv, &tasks)).await,
            refused => refused,
        };
        if let Err(error) = checked {
            // `backup restore` needs the data directory as it was.
            if kv.close().await.is_ok() && is_empty {
                let _ = std::fs::remove_dir_all(meta);
            }
            return Err(error);
        }
        let member_config =
            build_member_config(&config, &listeners.peer).map_err(NodeError::Serve)?;
        let parts = Parts {
            kv: kv.clone(),
            clock: Clock::System,
            connector,
            source,
            snapshots: config.data_dir.join("meta").join(SNAPSHOTS),
            metrics: metrics.clone(),
            tasks: tasks.clone(),
            certificates: Certificates::from_config(&config),
            arbiter,
        };
        // Load the certificate before waiting for peers, so that a bad file fails immediately.
        let registry_tls = match &config.registry_tls {
            Some(files) => Some(ListenerTls::open(
                files.clone(),
                config.client_names(),
                &tasks,
            )?),
            None => None,
        };
        let member = Member::start(member_config, parts, tuning, secrets_key).await;
        // If the store is corrupt, report that instead, because it tells the operator what to do.
        let member = match member.map_err(|error| kv.corruption().map_or(error, NodeError::Store)) {
            Err(error @ NodeError::Metadata(StartError::Kv(_))) if kv.was_closed_cleanly() => {
                // The index may have entries that the log has lost, so it must stay usable.
                let _ = kv.close().await;
                return Err(error);
            }
            Err(error) if error.key_error().is_some() => {
                let _ = kv.close().await;
                return Err(error);
            }
            member => member?,
        };
        drop(kv);
        let (metadata, peers) = (member.metadata(), member.peers());
        // Allow failover drills, which cut this node off from its peers for a limited time.
        if let Some(max_duration) = config.longest_drill {
            peers.isolation().enable(max_duration);
        }
        latency::start(metadata.clone(), peers.clone(), config.profile, &tasks);
        rivals::start_watching_old_cluster(metadata, Connector::tcp(source), &tasks);
        rivals::start_claiming_addresses(metadata, &tasks);
        if let Some(trust) = rendezvous::trust(&config).filter(|_| !config.listed_nodes.is_empty())
        {
            member.identity().set_listed();
            let introducer = Introducer {
                region: member.identity().region().clone(),
                trust,
            };
            let connector = Connector::tcp(source);
            rivals::start_watching_listed(metadata, &config, introducer, connector, &tasks);
        }
        declared::start_reporting(&config, configured_role, metadata, &tasks);
        let identity = member.identity();

        let serve = async {
            safety::enforce(&config, &member)?;
            let audit = Audit::open(&config.data_dir.join("audit"), identity.region().as_str());
            let audit = audit.map_err(NodeError::Audit)?;
            if config.log.audit {
                audit.copy_to_log_stream();
            }
            let is_joining = matches!(config.entrance, JoinMode::Join(_));
            join_audit::start(metadata, is_joining, &audit, &tasks).map_err(NodeError::State)?;
            let login = start_login(&config, &member, &audit, &tasks);
            login.start_watching_issuers(&metrics);
            login.start_watching_providers();
            if let Some(file) = config.admin_token.clone() {
                let nodes = metadata.view().nodes().map_err(NodeError::State)?;
                let start = match nodes.iter().any(|node| node.id == identity.node()) {
                    false if is_joining => Start::Joining,
                    false => Start::Founding,
                    true if nodes.len() == 1 => Start::Alone,
                    true => Start::Member,
                };
                login.start_installer(file, &config.data_dir, start);
            }

            // A witness serves no registry. The stored role overrides the configured one.
            let (listener, registry) = if identity.role().serves_registry() {
                let listener = server::bind("registry", config.registry_listen).await?;
                let urls = registry_urls(&config, listener.local_addr().ok());
                let tls = registry_tls.clone();
                let registry =
                    start_registry(&config, &member, urls, tls, &metrics, &health, &audit).await?;
                (Some(listener), Some(registry))
            } else {
                metadata.findings().latest().report.witness_urls = registry_urls(&config, None);
                (None, None)
            };
            share_storage_health(&member, registry.as_ref());
            let origin = identity.cluster().map(|own| Origin::of(&own.lineage));
            if origin.unwrap_or_default() != Origin::default()
                || metadata
                    .view()
                    .may_be_restored()
                    .map_err(NodeError::State)?
            {
                peers.expect_claims();
            }
            let bucket = registry
                .as_ref()
                .and_then(|registry| registry.storage().own_status());
            metadata.tuning().log_overrides(bucket.is_some());
            let api = Api {
                metadata: metadata.clone(),
                peers: peers.clone(),
                registry: registry.clone(),
                profile: config.profile,
                has_registry_tls: config.registry_tls.is_some(),
                login: login.clone(),
                repair: member.repair().clone(),
                tasks: tasks.clone(),
                // Limits the number of long-running metadata queries.
                walks: Walks::default(),
                file_checks: FileChecks::default(),
                sync_batches: SyncBatches::default(),
            };
            if config.usage_metrics {
                gauges::start_usage(metadata.clone(), &metrics, &tasks);
            }
            let reporter = metadata.clone();
            health.set_rollout(move || reporter.findings().latest().rollout.clone());
            metadata
                .findings()
                .latest()
                .report
                .is_exempt_from_address_checks = !config.check_addresses;
            crate::health::start(&api.health_sources()).map_err(NodeError::State)?;
            rollout::start(&api, &metrics).map_err(NodeError::State)?;
            if let Some(interval) = config.drill_interval {
                drill_schedule::start_registering(interval, metadata, &tasks);
            }
            let (registry_server, local_routes) = match (listener, &registry) {
                (Some(listener), Some(registry)) => {
                    let routes = distribution::router(registry.clone(), login, metrics.http());
                    let local_routes = admin::router(api.clone(), routes.clone());
                    if let Some(tls) = &registry_tls {
                        gauges::start_registry_certificate(tls.clone(), &metrics, &tasks);
                    }
                    let server = serve_registry(&config, listener, registry_tls, routes, api)?;
                    (Some(server), local_routes)
                }
                _ => (None, admin::routes(api)),
            };
            let local_routes = migration::guard(local_routes, metadata.clone());
            let socket = server::admin_socket::socket_path(&config.data_dir);
            if let Err(error) = server::admin_socket::serve(&socket, local_routes, &tasks) {
                // Some file systems do not support sockets. The node can serve without one.
                tracing::warn!(%error, socket = %socket.display(), "failed to open the local admin socket; commands cannot reach this node with `--data-dir`, and replication rules fail on it");
            }
            let router = member.router(registry.clone(), Some(audit.clone()));
            let peer = serve_peers(listeners.peer, &member, rendezvous::trust(&config), router)?;
            for server in registry_server.iter().chain([&peer, &ops]) {
                metrics.loop_panics.include(server.loop_panics());
            }
            let servers = Servers {
                registry: registry_server,
                peer,
                ops,
            };
            Ok::<_, NodeError>((registry, servers, audit))
        };
        let (registry, servers, audit) = match serve.await {
            Ok(serving) => serving,
            Err(error) => {
                // Raft is already running, and would log errors while the process exits.
                metadata.shutdown().await;
                return Err(error);
            }
        };
        health.set_startup_volumes(Vec::new());
        Ok(Node {
            member,
            registry,
            health,
            servers,
            admin_socket: server::admin_socket::socket_path(&config.data_dir),
            audit,
            metrics,
            tasks,
            drain_timeout: config.finish,
            _lock: lock,
        })
    }

    /// Bootstraps or joins the cluster. May wait for peers indefinitely.
    pub(crate) async fn enter_cluster(&self) -> Result<(), NodeError> {
        self.member.enter().await?;
        let registry = self.registry.clone();
        let metadata = self.member.metadata().clone();
        let gauges = Gauges {
            metadata: metadata.clone(),
            peers: self.member.peers().clone(),
            registry: registry.clone(),
            tls: self.member.tls().cloned(),
            metrics: self.metrics.clone(),
        };
        gauges::start(gauges, &self.tasks);
        // From here on, health checks report whether the node can serve pulls or pushes.
        self.health.mark_started(move |purpose| {
            metadata.check_migrated()?;
            Ok(check_readiness(&metadata, registry.as_ref(), purpose)?)
        });
        let identity = self.member.identity();
        tracing::info!(
            node = %identity.node(),
            region = %identity.region(),
            role = %identity.role(),
            registry = self.servers.registry.as_ref().map(|s| s.address().to_string()),
            peer = %self.servers.peer.address(),
            ops = %self.servers.ops.address(),
            "node is running as a cluster member"
        );
        Ok(())
    }

    /// Starts the background jobs, once the cluster is migrated.
    pub(crate) async fn start_jobs(&self) {
        let metadata = self.member.metadata();
        if !metadata.wait_until_migrated().await {
            return;
        }
        let registry = self.registry.as_ref();
        under_replicated::start(metadata, &self.tasks);
        gc::start(metadata, &self.tasks);
        untagged::start(metadata, &self.audit, &self.tasks);
        cached_images::start(metadata, &self.audit, &self.tasks);
        recycle_bin::start(metadata, &self.tasks);
        tags::start(metadata, &self.audit, &self.tasks);
        webhooks::start(metadata, &self.tasks);
        webhooks::start_pullable_events(registry, &self.tasks);
        scanning::start(metadata, registry, &self.tasks);
        replication_rules::start(metadata, &self.tasks);
        replication_rules::start_metrics(metadata, &self.metrics, &self.tasks);
        if registry.is_some() {
            replication_rules::start_worker(metadata, self.admin_socket.clone(), &self.tasks);
        }
        let (peers, repair) = (self.member.peers(), self.member.repair());
        replication::start(metadata, peers, registry, repair, &self.tasks);
    }

    /// Waits until the metadata store is found to be corrupt.
    pub(super) async fn wait_for_damage(&self) -> NodeError {
        NodeError::Store(self.member.metadata().until_damaged().await)
    }

    /// Waits until the cluster removes this node or leaves it behind, or its metadata store is found to be corrupt.
    pub(crate) async fn wait_for_fatal_error(&self) -> NodeError {
        let metadata = self.member.metadata();
        let removal = tokio::select! {
            removal = metadata.until_removed() => removal,
            damaged = self.wait_for_damage() => return damaged,
            behind = metadata.until_left_behind() => return behind.into(),
        };
        if let Some(data_dir) = self.admin_socket.parent().filter(|_| removal.is_ok()) {
            remedy::save(metadata, data_dir);
        }
        let identity = self.member.identity();
        match removal {
            Ok(()) => NodeError::Identity(IdentityError::Removed {
                node: identity.node(),
                region: identity.region().to_string(),
            }),
            Err(error) => NodeError::State(error),
        }
    }

    /// Shuts down in the least disruptive order: stops accepting requests, drains those in flight,
    /// transfers leadership, and then stops everything else.
    pub async fn stop(self) {
        tracing::info!("stopping");
        self.health.mark_stopping();
        let drain = async {
            if let (Some(server), Some(registry)) = (self.servers.registry, &self.registry) {
                handover::stop_serving(server, registry, self.drain_timeout).await;
            }
        };
        // Both share the time for draining, so the snapshot never lengthens the longest stop.
        tokio::join!(
            drain,
            self.member.metadata().prepare_restart(self.drain_timeout)
        );
        let volume = self.member.metadata().metadata_volume().clone();
        if let Some(registry) = &self.registry {
            // The renewal needs the metadata, so a node with a stalled volume stops without it.
            let _ = volume
                .guard(registry.storage().renew_before_shutdown())
                .await;
        }
        self.member.metadata().shutdown().await;
        stop_tasks(&self.tasks).await;
        self.servers.peer.stop(SHUTDOWN_TIMEOUT).await;
        self.servers.ops.stop(SHUTDOWN_TIMEOUT).await;
        let store = self.member.metadata().store();
        let close_store = async {
            if let Err(error) = store.sync().await {
                tracing::warn!(%error, "failed to sync the metadata store during shutdown");
            }
            // Each of these holds a handle to the store.
            drop((self.member, self.registry, self.health));
            if let Err(error) = store.close().await {
                tracing::warn!(%error, "failed to close the metadata store; its index will be rebuilt at the next start");
            }
        };
        if volume.guard(close_store).await.is_err() {
            tracing::warn!(
                "failed to close the metadata store because its volume is stalled; its index will be rebuilt at the next start"
            );
        }
        tracing::info!("stopped");
    }
}

/// Stops all background tasks, waiting up to [`SHUTDOWN_TIMEOUT`] for them.
pub async fn stop_tasks(tasks: &Tasks) {
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.stop_and_wait())
        .await
        .is_err()
    {
        tracing::warn!("some tasks did not stop in time");
    }
}

/// Fails with the reason if the node is not ready for `purpose`. A witness has no `registry`.
fn check_readiness(
    metadata: &Metadata,
    registry: Option<&Registry>,
    purpose: Purpose,
) -> Result<(), &'static str> {
    let check_leader = || metadata.leader().map(drop).ok_or("no leader is known");
    metadata.check_not_displaced()?;
    let has_key = metadata.view().check_secrets_key();
    has_key.map_err(|_| "secrets.key_file lacks the key of the cluster's secrets")?;
    match (purpose, registry) {
        (Purpose::Fresh, _) => metadata.check_fresh(),
        (Purpose::Reads, Some(registry)) => registry.check_pulls(),
        (Purpose::Writes, Some(registry)) => registry.check_pushes(),
        (Purpose::Reads, None) if metadata.check_not_halted().is_err() => Ok(()),
        (Purpose::Reads, None) => check_leader(),
        (Purpose::Writes, None) => metadata.check_volume().and_then(|()| check_leader()),
    }
}

/// Includes the state of this node's volumes and bucket in the health that it reports to peers.
fn share_storage_health(member: &Member, registry: Option<&Registry>) {
    let metadata_volume = member.metadata().metadata_volume().clone();
    let blob_volume = registry.map(|registry| registry.blob_volume().clone());
    // The backend holds the peer client. A reference cycle would keep the metadata store open.
    let backend = registry.map(|registry| Arc::downgrade(registry.storage()));
    let stalled_path = |volume: &Volume| {
        let path = volume
            .is_stalled()
            .then(|| volume.path().display().to_string());
        path.unwrap_or_default()
    };
    member.peers().set_storage_check(move || {
        let backend = backend.as_ref().and_then(Weak::upgrade);
        StorageHealth {
            stalled_blob_volume: blob_volume.as_ref().map(stalled_path).unwrap_or_default(),
            stalled_metadata_volume: stalled_path(&metadata_volume),
            is_taking_over: backend
                .as_ref()
                .is_some_and(|backend| backend.is_taking_over()),
            bucket_failing: backend.is_some_and(|backend| !backend.accepts_pushes()),
        }
    });
}

fn build_member_config(config: &Config, peer: &TcpListener) -> io::Result<MemberConfig> {
    let peer_address = match &config.peer_advertise {
        Some(address) => address.clone(),
        None => peer.local_addr()?.to_string(),
    };
    Ok(MemberConfig {
        region: config.region.clone(),
        role: config.role,
        peer_address,
        entrance: config.entrance.clone(),
        others: config.others.clone(),
        profile: config.profile,
        snapshot_rate: config.snapshot_rate,
    })
}

/// Returns the configured public URLs, or else one derived from the listen or peer address.
fn registry_urls(config: &Config, bound: Option<SocketAddr>) -> Vec<String> {
    if !config.external_urls.is_empty() {
        return config.external_urls.clone();
    }
    let address = bound.unwrap_or(config.registry_listen);
    let authority = if address.ip().is_unspecified() {
        let peer = config.peer_advertise.as_deref();
        let peer = peer.and_then(|peer| peer.rsplit_once(':'));
        peer.map(|(host, _)| format!("{host}:{}", address.port()))
    } else {
        Some(address.to_string())
    };
    let scheme = if config.registry_tls.is_some() {
        "https"
    } else {
        "http"
    };
    Vec::from_iter(authority.map(|authority| format!("{scheme}://{authority}")))
}

fn start_login(config: &Config, member: &Member, audit: &Audit, tasks: &Tasks) -> Login {
    if !config.accounts {
        tracing::warn!(
            registry = %config.registry_listen,
            "authentication is disabled (--no-auth); anyone who can reach the registry has full access"
        );
    }
    Login::start(auth::Parts {
        metadata: member.metadata().clone(),
        audit: audit.clone(),
        front: ReverseProxies {
            external_urls: config.external_urls.clone(),
            trusted: config.trusted_proxies.clone(),
        },
        tasks: tasks.clone(),
        has_accounts: config.accounts,
        allows_plain_http: config.allow_plain_http || config.is_dev || !config.accounts,
        data_dir: config.data_dir.clone(),
        max_stale: config.auth_max_stale,
    })
}

async fn start_registry(
    config: &Config,
    member: &Member,
    urls: Vec<String>,
    tls: Option<ListenerTls>,
    metrics: &Metrics,
    health: &Health,
    audit: &Audit,
) -> Result<Registry, NodeError> {
    let tasks = member.tasks();
    let (blobs, bad_copies) = open_blobs(config, member.metadata(), metrics, health, tasks).await?;
    let registry = Registry::start(registry::Parts {
        metadata: member.metadata().clone(),
        blobs,
        bad_copies,
        bucket_access: config.bucket_access.clone(),
        peers: member.peers().clone(),
        metrics: metrics.clone(),
        audit: audit.clone(),
        tasks: tasks.clone(),
        repair_bytes_per_second: config.repair_rate,
        scrub_bytes_per_second: config.scrub_rate,
        cache_bytes: config.cache_max,
        prefetch: config.prefetch,
        delta_mode: config.delta_mode,
        urls,
        tls,
        has_accounts: config.accounts,
    });
    let registry = registry.map_err(NodeError::State)?;
    registry.blob_volume().probe_at_start().await;
    Ok(registry)
}
