//! The `Blobs` gRPC service: receipts, lookups, replication requests and storage maintenance.
//!
//! Blob content is not sent through this service, but over plain HTTP.
//!
//! A push needs receipts from enough regions before its manifest is committed.

use tonic::{Request, Response, Status};

use crate::api::peer::services::request::{
    Reply, caller, digests, parse, parse_optional, sized_digests,
};
use crate::model::oci::{Digest, Reference, RepositoryName};
use crate::model::proto::peer::v1 as pb;
use crate::model::proto::peer::v1::blobs_server::Blobs;
use crate::registry::{Error, Registry};

pub struct BlobsService {
    pub registry: Registry,
}

#[tonic::async_trait]
impl Blobs for BlobsService {
    /// Issues receipts for the requested blobs that this node stores.
    async fn receipts(&self, request: Request<pb::ReceiptsRequest>) -> Reply<pb::ReceiptsResponse> {
        let digests = digests(&request.into_inner().digests)?;
        let stalled = self.registry.replicator().check_not_stalled();
        stalled.map_err(|error| Status::unavailable(error.to_string()))?;
        let receipts = self.registry.local_blobs().issue_receipts(&digests).await;
        Ok(Response::new(pb::ReceiptsResponse { receipts }))
    }

    /// Reports the local state of `digest` and of each digest in `further`.
    async fn stat(&self, request: Request<pb::StatRequest>) -> Reply<pb::StatResponse> {
        let request = request.into_inner();
        let repository: Option<RepositoryName> = parse_optional(&request.repository)?;
        let (digest, further): (Digest, _) = (parse(&request.digest)?, digests(&request.further)?);
        let stat = async |digest| {
            let stat = self
                .registry
                .links()
                .local_stat(repository.as_ref(), digest);
            stat.await.ok_or_else(|| {
                Status::unavailable("this node cannot confirm its replicas right now")
            })
        };
        let mut response = stat(&digest).await?;
        for digest in &further {
            response.further.push(stat(digest).await?);
        }
        Ok(Response::new(response))
    }

    /// Asks this node to replicate the given blobs, and reports how many it accepted.
    async fn take_copies(
        &self,
        request: Request<pb::TakeCopiesRequest>,
    ) -> Reply<pb::TakeCopiesResponse> {
        let blobs = request.into_inner().blobs;
        let requested = sized_digests(blobs.iter().map(|blob| (&blob.digest, blob.size)))?;
        let taken = self.registry.repairer().enqueue(&requested) as u64;
        Ok(Response::new(pb::TakeCopiesResponse { taken }))
    }

    /// Mounts a locally stored blob on behalf of a client of the calling node.
    async fn mount(&self, request: Request<pb::MountRequest>) -> Reply<pb::MountResponse> {
        let request = request.into_inner();
        let blob: Digest = parse(&request.digest)?;
        let open_repository = |name: &str| {
            let name = name.parse::<RepositoryName>().ok();
            name.and_then(|name| self.registry.for_peer(&request.principal, &name))
                .ok_or_else(|| Status::invalid_argument("invalid repository name or principal"))
        };
        let from = match request.from.as_str() {
            "" => None,
            name => Some(open_repository(name)?),
        };
        let repository = open_repository(&request.repository)?;
        let mounted = repository.mount_here(&blob, from.as_ref()).await;
        let mounted = mounted.unwrap_or_else(|error| {
            tracing::warn!(%blob, %error, "failed to mount a blob for a peer");
            false
        });
        Ok(Response::new(pb::MountResponse { mounted }))
    }

    /// Counts what pushes in flight may depend on: this node's upload sessions, and its local
    /// links, which are uploaded blobs that no manifest references yet.
    async fn vouched(&self, _request: Request<pb::VouchedRequest>) -> Reply<pb::VouchedResponse> {
        let counts = self.registry.drain().uncommitted().await;
        let counts = counts.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(pb::VouchedResponse {
            links: counts.links,
            uploads: counts.uploads,
        }))
    }

    /// Queues blobs for prefetching.
    async fn bring(&self, request: Request<pb::BringRequest>) -> Reply<pb::BringResponse> {
        let blobs = request.into_inner().blobs;
        let requested = sized_digests(blobs.iter().map(|blob| (&blob.digest, blob.size)))?;
        let queued = self.registry.repairer().prefetch(requested);
        queued.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(pb::BringResponse {}))
    }

    /// Compares this node's blob files with the replicas that the replicated state records for it.
    async fn compare(&self, _request: Request<pb::CompareRequest>) -> Reply<pb::CompareResponse> {
        let compared = self.registry.inventory().compare().await;
        compared.map(Response::new).map_err(|error| {
            if error.is_unavailable() {
                return Status::failed_precondition(error.to_string());
            }
            tracing::warn!(%error, "failed to compare blob files with the metadata for a peer");
            Status::internal("this node failed to list its blob files")
        })
    }

    /// Returns one page of a garbage collection dry run.
    async fn plan_collection(
        &self,
        request: Request<pb::PlanCollectionRequest>,
    ) -> Reply<pb::PlanCollectionResponse> {
        let pb::PlanCollectionRequest { after, limit } = request.into_inner();
        let after: Option<Digest> = parse_optional(&after)?;
        let plan = self
            .registry
            .gc()
            .plan(after.as_ref(), limit as usize)
            .await;
        plan.map(Response::new).map_err(|error| {
            tracing::warn!(%error, "failed to plan garbage collection for a peer");
            Status::internal("this node failed to scan its blob files")
        })
    }

    /// Reports the status of garbage collection, and starts a run if requested.
    async fn collection(
        &self,
        request: Request<pb::CollectionRequest>,
    ) -> Reply<pb::CollectionResponse> {
        let start = request.into_inner().start;
        Ok(Response::new(self.registry.gc().progress(start)))
    }

    /// Controls the integrity check and reports its status.
    async fn scrub(&self, request: Request<pb::ScrubRequest>) -> Reply<pb::ScrubResponse> {
        let scrub = self.registry.scrubber().report(request.into_inner()).await;
        scrub.map(Response::new).map_err(|error| {
            tracing::warn!(%error, "failed to report integrity check status to a peer");
            Status::internal("this node failed to read its integrity check status")
        })
    }

    /// Starts migrating this node's blobs to another storage backend.
    async fn move_blobs(
        &self,
        request: Request<pb::MoveBlobsRequest>,
    ) -> Reply<pb::MoveBlobsResponse> {
        let pb::MoveBlobsRequest { to, force } = request.into_inner();
        let started = self.registry.storage().request_move(&to, force).await;
        started.map_err(Status::failed_precondition)?;
        Ok(Response::new(pb::MoveBlobsResponse {}))
    }

    /// Reclaims ownership of this node's bucket prefix.
    async fn reclaim_bucket(
        &self,
        _request: Request<pb::ReclaimBucketRequest>,
    ) -> Reply<pb::ReclaimBucketResponse> {
        match self.registry.storage().reclaim_bucket().await {
            Ok(Ok(())) => Ok(Response::new(pb::ReclaimBucketResponse {})),
            Ok(Err(refusal)) => Err(Status::failed_precondition(refusal)),
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }

    /// Decides which node fetches content from an upstream, so that it is fetched only once.
    async fn claim(&self, request: Request<pb::ClaimRequest>) -> Reply<pb::ClaimResponse> {
        let from = caller(&request)?;
        let node = self.registry.claims().grant(from, &request.into_inner()).0;
        Ok(Response::new(pb::ClaimResponse { node }))
    }

    /// Fetches a manifest from its upstream for a calling node that the upstream rate limits.
    async fn ask_for(&self, request: Request<pb::AskForRequest>) -> Reply<pb::AskForResponse> {
        let request = request.into_inner();
        let repository: RepositoryName = parse(&request.repository)?;
        let reference: Reference = parse(&request.reference)?;
        let fetched = self
            .registry
            .upstream_cache()
            .fetch_for_peer(&repository, &reference)
            .await;
        let Err(error) = fetched else {
            return Ok(Response::new(pb::AskForResponse::default()));
        };
        // `obstacle` is the error message, and `not_there` means that the manifest does not exist.
        Ok(Response::new(pb::AskForResponse {
            obstacle: error.to_string(),
            not_there: matches!(error, Error::ManifestUnknown),
            denied: matches!(error, Error::Denied(_)),
        }))
    }
}
