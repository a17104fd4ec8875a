//! Authenticates calls to the peer listener by certificate and identity headers, before any body
//! is decoded.
//!
//! Over TLS, a caller without a certificate can reach only `Enroll`, and only with a valid join
//! token. A caller with a certificate can act only as the node or region that it names.
//!
//! Callers must also belong to this cluster's lineage, an ID that changes when the cluster is
//! recovered, so that nodes left out of a recovery cannot take part in the new history.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::StatusCode;
use tracing::Span;

use crate::api::peer::revocation;
use crate::cluster::enrollment;
use crate::cluster::enrollment::SignError;
use crate::consensus::Metadata;
use crate::model::topology::{NodeId, RegionName};
use crate::net::certs::{PeerCertificate, Wire};
use crate::net::peers::envelope::{Guard, Mismatch};
use crate::net::peers::{ClusterIdentity, Identity, Peers, envelope, previous_release};
use crate::state::View;
use crate::util::traces;

/// Path prefix of the calls that a node may make before it has joined the cluster.
const PRE_JOIN_PREFIX: &str = "/roadstead.peer.v1.Cluster/";
/// Path prefix of the only calls that are served while a failover drill isolates this node.
const DRILLS_PREFIX: &str = "/roadstead.peer.v1.Drills/";
const ENROLL_PATH: &str = "/roadstead.peer.v1.Cluster/Enroll";

/// The authenticated ID of the calling node. Stored in the request's extensions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Caller(pub NodeId);

/// The state of the authentication middleware.
#[derive(Clone)]
pub(super) struct Gate {
    identity: Identity,
    metadata: Metadata,
    peers: Peers,
    guard: Arc<Guard>,
}

/// The reason why a call was not admitted.
enum Rejection {
    Denied(String),
    /// The caller was removed from the cluster, and may not know it yet.
    Removed(String),
    /// A recovery excluded the caller, which must stop like a removed node.
    Excluded(String),
    /// The call cannot be checked now, and may be retried.
    Unavailable(String),
    Io(io::Error),
}

impl From<io::Error> for Rejection {
    fn from(error: io::Error) -> Rejection {
        Rejection::Io(error)
    }
}

impl From<SignError> for Rejection {
    fn from(error: SignError) -> Rejection {
        match error {
            SignError::Refused(reason) => Rejection::Denied(reason),
            SignError::Unavailable(reason) => Rejection::Unavailable(reason),
            SignError::Io(error) => Rejection::Io(error),
        }
    }
}

impl Gate {
    pub fn new(metadata: Metadata, peers: Peers) -> Gate {
        Gate {
            identity: metadata.identity().clone(),
            metadata,
            peers,
            guard: Arc::default(),
        }
    }

    /// Authenticates `request` and returns the caller's ID.
    async fn check(&self, request: &mut Request) -> Result<NodeId, Rejection> {
        let wire = request.extensions().get::<Wire>().cloned();
        let path = request.uri().path();
        let is_enrolling = path == ENROLL_PATH;
        if matches!(wire, Some(Wire::Tls(None))) && !is_enrolling {
            return Err(Rejection::Denied(
                "client certificate required: nodes authenticate with certificates issued by the cluster CA"
                    .to_owned(),
            ));
        }
        // A joining node does not know the cluster yet.
        let pre_join = path.starts_with(PRE_JOIN_PREFIX);
        let view = self.metadata.view();
        let checked = self
            .guard
            .check(request.headers(), &self.identity, pre_join);
        let node = match checked {
            Ok(node) => node,
            Err(mismatch) => return Err(self.rejection_for(&view, request, &mismatch)?),
        };
        if view.is_removed(node)? {
            return Err(Rejection::Removed(format!(
                "node {node} was permanently removed from this cluster; rejoin with an empty data directory"
            )));
        }
        if is_enrolling {
            let Some(join_token) = envelope::invitation(request.headers()) else {
                return Err(Rejection::Denied(
                    "a join token is required to request a certificate".to_owned(),
                ));
            };
            enrollment::check_join_token(&self.metadata, &join_token).await?;
            request.extensions_mut().insert(join_token);
        } else if let Some(Wire::Tls(Some(certificate))) = wire {
            // The peer client also knows the members whose log entry is not applied yet.
            let member_region = view.node(node)?.map(|record| record.region);
            let member_region = member_region.or_else(|| Some(self.peers.address(node)?.0));
            let cluster = self.identity.cluster();
            check_certificate(&certificate, node, member_region.as_ref(), cluster.as_ref())
                .map_err(Rejection::Denied)?;
            if member_region.is_none() {
                let path = path.to_owned();
                let check = revocation::check_non_member(&self.metadata, &path, node, &certificate);
                Box::pin(check).await?;
            }
        }
        if let Some(address) = envelope::advertised_address(request.headers()) {
            self.peers.record_advertised_address(node, address);
        }
        self.peers.record_call(node);
        let reinstated = envelope::reinstated(request.headers());
        if reinstated > 0 && self.peers.address(node).is_some() {
            self.identity.decisions().raise(reinstated);
        }
        Ok(node)
    }

    /// Converts an identity mismatch to a rejection, and records a rival.
    ///
    /// A node that was excluded from a recovery is reported as removed, so that it stops instead of
    /// running with other nodes of its old lineage. This requires that it addressed this node by ID,
    /// so a separately restored cluster never stops the original's nodes. Neither does a recovery that was undone.
    fn rejection_for(
        &self,
        view: &View,
        request: &Request,
        mismatch: &Mismatch,
    ) -> io::Result<Rejection> {
        let reason = mismatch.to_string();
        let Mismatch::Lineage { found, .. } = mismatch else {
            return Ok(Rejection::Denied(reason));
        };
        let headers = request.headers();
        let own = self.metadata.standing()?;
        let claim = envelope::claim(headers).or_else(|| previous_release::claim(headers));
        let is_claim = claim.is_some();
        let caller = envelope::standing(headers, claim);
        let is_abandoned =
            own.by_decision(&caller).is_lt() || self.identity.decisions().yielded_to.is_some();
        let is_excluded = match envelope::caller_from_other_lineage(headers, &self.identity) {
            Some(node) => !is_abandoned && view.is_removed(node)?,
            None => false,
        };
        if (is_excluded || is_claim) && may_belong_to(view, request.extensions().get(), found)? {
            self.peers.record_rival(&own, caller, is_excluded);
        }
        Ok(if is_excluded {
            Rejection::Excluded(reason)
        } else {
            Rejection::Denied(reason)
        })
    }
}

/// Returns whether the caller's certificate supports that it is a member of another `lineage`.
fn may_belong_to(view: &View, wire: Option<&Wire>, lineage: &str) -> io::Result<bool> {
    Ok(match wire {
        Some(Wire::Tls(Some(certificate))) => match &certificate.bound {
            Some(binding) => binding.lineage == lineage,
            None => view.may_be_rival(certificate.region.as_str())?,
        },
        Some(Wire::Plain) => true,
        Some(Wire::Tls(None)) | None => false,
    })
}

/// Checks that `certificate` belongs to `node`, to its region if it is already a member, and to
/// this cluster and lineage.
fn check_certificate(
    certificate: &PeerCertificate,
    node: NodeId,
    member_region: Option<&RegionName>,
    cluster: Option<&ClusterIdentity>,
) -> Result<(), String> {
    if let Some(region) = member_region.filter(|region| **region != certificate.region) {
        return Err(format!(
            "node {node} belongs to region {region}, but its certificate is for region {}",
            certificate.region
        ));
    }
    let Some(binding) = &certificate.bound else {
        return Ok(());
    };
    if binding.node != node {
        return Err(format!(
            "the request claims to come from node {node}, but the certificate is for node {}",
            binding.node
        ));
    }
    let Some(cluster) = cluster else {
        return Ok(());
    };
    let (lineage, cluster_id) = (&cluster.lineage, &cluster.cluster_id);
    if binding.cluster_id != *cluster_id {
        return Err(format!(
            "the certificate of node {node} is for cluster {}, but this is cluster {cluster_id}",
            binding.cluster_id
        ));
    }
    if binding.lineage != *lineage {
        return Err(format!(
            "the certificate of node {node} is for lineage {}, but this cluster's lineage is \
             {lineage}; the cluster was recovered without that node, which must rejoin with an \
             empty data directory",
            binding.lineage
        ));
    }
    Ok(())
}

/// Runs a call made on behalf of a client request, and logs and traces it.
async fn run_logged(request: Request, next: Next) -> Response {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    let start = Instant::now();
    let response = next.run(request).await;
    let (status, ms) = (response.status().as_u16(), start.elapsed().as_millis());
    tracing::debug!(%method, path, status, ms, "peer request");
    // Drop upload IDs and digests so that spans of the same operation share a name.
    let name: String = path.split('/').take(3).collect::<Vec<_>>().join("/");
    traces::end(&Span::current(), &name, || [], status >= 500);
    response
}

/// The authentication middleware. While a drill isolates this node, calls hang as if the region
/// were down, and fail once the isolation ends.
pub(super) async fn check_caller(
    State(gate): State<Gate>,
    request: Request,
    next: Next,
) -> Response {
    let isolation = gate.peers.isolation().clone();
    if request.uri().path().starts_with(DRILLS_PREFIX) {
        return authenticate_and_run(gate, request, next).await;
    }
    if !isolation.is_active() {
        tokio::select! {
            response = authenticate_and_run(gate, request, next) => return response,
            () = isolation.wait_until_isolated() => {}
        }
    }
    isolation.wait_until_healed().await;
    tonic::Status::unavailable("this node was isolated by a drill").into_http()
}

/// Returns the gRPC response that makes the caller stop. `kind` is the value of its header.
fn removal(reason: String, kind: &'static str) -> Response {
    let mut metadata = tonic::metadata::MetadataMap::new();
    metadata.insert(
        envelope::REMOVED_HEADER,
        tonic::metadata::MetadataValue::from_static(kind),
    );
    tonic::Status::with_metadata(tonic::Code::FailedPrecondition, reason, metadata).into_http()
}

/// Authenticates and runs a call, or rejects it in the caller's protocol (gRPC or plain HTTP).
async fn authenticate_and_run(gate: Gate, mut request: Request, next: Next) -> Response {
    let is_grpc = request
        .headers()
        .get(http::header::CONTENT_TYPE)
        .is_some_and(|t| t.as_bytes().starts_with(b"application/grpc"));
    let message = match gate.check(&mut request).await {
        Ok(node) => {
            request.extensions_mut().insert(Caller(node));
            return match envelope::request_id(request.headers()) {
                Some(id) => {
                    let span = id.span(&node.to_string(), request.headers());
                    id.scope(span, run_logged(request, next)).await
                }
                None => next.run(request).await,
            };
        }
        Err(Rejection::Unavailable(reason)) if is_grpc => {
            return tonic::Status::unavailable(reason).into_http();
        }
        Err(Rejection::Removed(reason)) if is_grpc => return removal(reason, "1"),
        Err(Rejection::Excluded(reason)) if is_grpc => return removal(reason, envelope::EXCLUDED),
        Err(
            Rejection::Unavailable(reason)
            | Rejection::Denied(reason)
            | Rejection::Removed(reason)
            | Rejection::Excluded(reason),
        ) => reason,
        Err(Rejection::Io(error)) => {
            let error: &dyn std::error::Error = &error;
            tracing::error!(error, "failed to read the calling node's metadata");
            "this node cannot read its metadata store".to_owned()
        }
    };
    if is_grpc {
        tonic::Status::failed_precondition(message).into_http()
    } else {
        (StatusCode::MISDIRECTED_REQUEST, message).into_response()
    }
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::net::certs::NodeBinding;

    fn certificate(region: &str, binding: Option<(&str, &str, u64)>) -> PeerCertificate {
        PeerCertificate {
            region: region.parse().unwrap(),
            bound: binding.map(|(cluster, lineage, node)| NodeBinding {
                cluster_id: cluster.to_owned(),
                lineage: lineage.to_owned(),
                node: NodeId(node),
            }),
            not_before: SystemTime::UNIX_EPOCH,
            not_after: SystemTime::UNIX_EPOCH,
        }
    }

    #[test]
    fn certificate_mismatch_reports_expected_and_found() {
        let cluster = ClusterIdentity {
            cluster_id: "c".to_owned(),
            lineage: "l".to_owned(),
        };
        let r1: RegionName = "r1".parse().unwrap();
        let check = |certificate: &PeerCertificate| {
            check_certificate(certificate, NodeId(7), Some(&r1), Some(&cluster))
        };
        assert_eq!(check(&certificate("r1", None)), Ok(()));
        assert_eq!(check(&certificate("r1", Some(("c", "l", 7)))), Ok(()));
        let fresh = certificate("r9", Some(("c", "l", 7)));
        assert_eq!(check_certificate(&fresh, NodeId(7), None, None), Ok(()));
        for (certificate, expected, found) in [
            (certificate("r2", None), "region r1", "region r2"),
            (
                certificate("r1", Some(("c", "l", 8))),
                "0000000000000007",
                "0000000000000008",
            ),
            (
                certificate("r1", Some(("d", "l", 7))),
                "cluster c",
                "cluster d",
            ),
            (
                certificate("r1", Some(("c", "old", 7))),
                "lineage is l",
                "lineage old",
            ),
        ] {
            let reason = check(&certificate).unwrap_err();
            assert!(
                reason.contains(expected) && reason.contains(found),
                "{reason}"
            );
        }
    }
}
