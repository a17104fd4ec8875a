//! The ops listener: health probes for orchestrators, and Prometheus metrics.
//!
//! It requires no authentication. Responses use only local state and never wait for another node.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::model::rollout::NodeReport;
use crate::util::locks::Locked;
use crate::util::telemetry::Metrics;
use crate::util::volume::Volume;

/// The node's startup and readiness state. The ops listener starts first, so that a node that is
/// waiting to join can be distinguished from one that hangs.
#[derive(Clone, Default)]
pub struct Health {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    /// Set once the node has joined its cluster.
    readiness: OnceLock<Box<ReadinessCheck>>,
    /// The volumes that startup waits for, each with the reason to report while it is stalled.
    startup_volumes: Mutex<Vec<(Volume, &'static str)>>,
    /// What a node without a cluster is waiting for.
    waiting: Mutex<Option<String>>,
    stopping: AtomicBool,
    /// Returns the response of `/rollout`.
    rollout: OnceLock<Box<dyn Fn() -> Option<NodeReport> + Send + Sync>>,
}

/// Fails with the reason if the node cannot serve the given kind of request, based on local state.
type ReadinessCheck = dyn Fn(Purpose) -> Result<(), String> + Send + Sync;

const NOT_STARTED: &str = "this node has not joined its cluster yet";

/// The kind of request that a readiness probe asks about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Reads,
    Writes,
    /// Reads that reflect every acknowledged write.
    Fresh,
}

impl Health {
    /// Marks the node as started. From now on, `readiness` decides whether it is ready.
    pub fn mark_started(
        &self,
        readiness: impl Fn(Purpose) -> Result<(), String> + Send + Sync + 'static,
    ) {
        // A node joins only once, so a second call can be ignored.
        let _ = self.inner.readiness.set(Box::new(readiness));
    }

    /// Fails readiness probes, so that load balancers stop routing before the listeners close.
    pub fn mark_stopping(&self) {
        self.inner.stopping.store(true, Ordering::SeqCst);
    }

    /// Sets the volumes that startup waits for, each with the reason to report while it is stalled.
    pub(crate) fn set_startup_volumes(&self, volumes: Vec<(Volume, &'static str)>) {
        *self.inner.startup_volumes.locked() = volumes;
    }

    /// Sets what a node without a cluster is waiting for.
    pub(crate) fn set_waiting(&self, reason: Option<String>) {
        *self.inner.waiting.locked() = reason;
    }

    pub(crate) fn set_rollout(
        &self,
        report: impl Fn() -> Option<NodeReport> + Send + Sync + 'static,
    ) {
        self.inner.rollout.get_or_init(|| Box::new(report));
    }

    fn not_started_reason(&self) -> String {
        let volumes = self.inner.startup_volumes.locked();
        let stalled = volumes.iter().find(|(volume, _)| volume.is_stalled());
        let waiting = self.inner.waiting.locked();
        let reason = stalled.map(|(_, reason)| *reason).or(waiting.as_deref());
        reason.unwrap_or(NOT_STARTED).to_owned()
    }

    fn is_started(&self) -> bool {
        self.inner.readiness.get().is_some()
    }

    fn check(&self, purpose: Purpose) -> Result<(), String> {
        if self.inner.stopping.load(Ordering::SeqCst) {
            return Err("this node is stopping".to_owned());
        }
        let readiness = self.inner.readiness.get();
        readiness.ok_or_else(|| self.not_started_reason())?(purpose)
    }
}

/// The query parameters of `/readyz`.
#[derive(serde::Deserialize)]
struct ReadyQuery {
    #[serde(rename = "for")]
    purpose: Option<String>,
}

/// Returns the router for `/livez`, `/startupz`, `/readyz`, `/rollout` and `/metrics`.
pub fn router(health: Health, metrics: Metrics) -> axum::Router {
    let live = get(|| async { probe_response(Ok(()), "alive") });
    let started = |State(health): State<Health>| async move {
        let started = health.is_started().then_some(());
        probe_response(
            started.ok_or_else(|| health.not_started_reason()),
            "started",
        )
    };
    let rollout = |State(health): State<Health>| async move {
        axum::Json(health.inner.rollout.get().and_then(|report| report()))
    };
    axum::Router::new()
        .route("/livez", live)
        .route("/rollout", get(rollout))
        .route("/startupz", get(started))
        .route("/readyz", get(ready))
        .with_state(health)
        .merge(
            axum::Router::new()
                .route("/metrics", get(scrape))
                .with_state(metrics),
        )
}

async fn ready(State(health): State<Health>, Query(query): Query<ReadyQuery>) -> Response {
    let (purpose, success_text) = match query.purpose.as_deref() {
        None | Some("reads") => (Purpose::Reads, "ready"),
        Some("writes") => (Purpose::Writes, "ready for writes"),
        Some("fresh") => (Purpose::Fresh, "ready and up to date"),
        Some(other) => {
            let message =
                format!("invalid parameter for={other}: use for=fresh, for=reads or for=writes\n");
            return (StatusCode::BAD_REQUEST, message).into_response();
        }
    };
    probe_response(health.check(purpose), success_text)
}

fn probe_response(result: Result<(), String>, success_text: &str) -> Response {
    match result {
        Ok(()) => format!("{success_text}\n").into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

async fn scrape(State(metrics): State<Metrics>) -> Response {
    match metrics.encode() {
        Ok(text) => {
            let open_metrics = "application/openmetrics-text; version=1.0.0; charset=utf-8";
            ([(header::CONTENT_TYPE, open_metrics)], text).into_response()
        }
        Err(error) => {
            tracing::warn!(%error, "failed to encode metrics");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Returns routes that reject every admin request with the reason why the node has not started.
pub(crate) fn waiting_routes(health: Health) -> axum::Router {
    axum::Router::new().fallback(move || {
        let next = "resolve the cause; the node retries by itself";
        let error = serde_json::json!({"error": {"code": "UNAVAILABLE", "message": health.not_started_reason(), "next": next}});
        std::future::ready((StatusCode::SERVICE_UNAVAILABLE, axum::Json(error)))
    })
}
#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Request;
    use tower::ServiceExt;

    use super::*;

    async fn get_status(path: &str) -> StatusCode {
        let router = router(Health::default(), Metrics::new());
        let request = Request::get(path).body(Body::empty()).unwrap();
        router.oneshot(request).await.unwrap().status()
    }

    #[tokio::test]
    async fn joining_node_is_live_but_not_started_or_ready() {
        for (path, status) in [
            ("/livez", StatusCode::OK),
            ("/startupz", StatusCode::SERVICE_UNAVAILABLE),
            ("/readyz", StatusCode::SERVICE_UNAVAILABLE),
            ("/readyz?for=writes", StatusCode::SERVICE_UNAVAILABLE),
            ("/readyz?for=fresh", StatusCode::SERVICE_UNAVAILABLE),
            ("/readyz?for=lunch", StatusCode::BAD_REQUEST),
            ("/metrics", StatusCode::OK),
        ] {
            assert_eq!(get_status(path).await, status, "{path}");
        }
    }

    #[test]
    fn stopping_node_is_not_ready() {
        let health = Health::default();
        health.mark_started(|purpose| match purpose {
            Purpose::Writes => Err("draining".to_owned()),
            _ => Ok(()),
        });
        assert_eq!(health.check(Purpose::Reads), Ok(()));
        assert_eq!(health.check(Purpose::Writes), Err("draining".into()));
        health.mark_stopping();
        assert!(health.is_started());
        assert_eq!(
            health.check(Purpose::Reads),
            Err("this node is stopping".into())
        );
    }
}
