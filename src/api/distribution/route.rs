//! The endpoints of the distribution API, with their parsed path parameters.

use crate::model::oci::{Digest, Reference, RepositoryName};

/// An endpoint. HEAD requests use the GET variants. The `end-N` labels are the endpoint IDs in the
/// OCI distribution specification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Route {
    /// `/healthz`, for load balancers.
    Health,
    /// `GET /v2/` (end-1).
    Version,
    /// `OPTIONS /v2/`.
    VersionOptions,
    /// `GET /v2/_catalog`.
    Catalog,
    /// `GET /token`, which issues short-lived tokens.
    GetToken,
    /// `POST /token`, the OAuth 2.0 form of the token endpoint.
    PostToken,
    /// `GET /v2/<name>/blobs/<digest>` (end-2).
    GetBlob(RepositoryName, Digest),
    /// `DELETE /v2/<name>/blobs/<digest>` (end-10).
    DeleteBlob(RepositoryName, Digest),
    /// `GET /v2/<name>/manifests/<reference>` (end-3).
    GetManifest(RepositoryName, Reference),
    /// `PUT /v2/<name>/manifests/<reference>` (end-7).
    PutManifest(RepositoryName, Reference),
    /// `DELETE /v2/<name>/manifests/<reference>` (end-9).
    DeleteManifest(RepositoryName, Reference),
    /// `POST /v2/<name>/blobs/uploads/`, to upload (end-4) or mount (end-11) a blob.
    StartUpload(RepositoryName),
    /// `GET /v2/<name>/blobs/uploads/<id>` (end-13).
    UploadStatus(RepositoryName, String),
    /// `PATCH /v2/<name>/blobs/uploads/<id>` (end-5).
    AppendUpload(RepositoryName, String),
    /// `PUT /v2/<name>/blobs/uploads/<id>` (end-6).
    FinishUpload(RepositoryName, String),
    /// `DELETE /v2/<name>/blobs/uploads/<id>` (end-14).
    CancelUpload(RepositoryName, String),
    /// `GET /v2/<name>/tags/list` (end-8).
    Tags(RepositoryName),
    /// `GET /v2/<name>/referrers/<digest>` (end-12).
    Referrers(RepositoryName, Digest),
}

impl Route {
    /// Returns the route's label in logs and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            Route::Health => "health",
            Route::Version | Route::VersionOptions => "version",
            Route::Catalog => "catalog",
            Route::GetToken | Route::PostToken => "token",
            Route::GetBlob(..) => "get-blob",
            Route::DeleteBlob(..) => "delete-blob",
            Route::GetManifest(..) => "get-manifest",
            Route::PutManifest(..) => "put-manifest",
            Route::DeleteManifest(..) => "delete-manifest",
            Route::StartUpload(_) => "start-upload",
            Route::UploadStatus(..) => "upload-status",
            Route::AppendUpload(..) => "append-upload",
            Route::FinishUpload(..) => "finish-upload",
            Route::CancelUpload(..) => "cancel-upload",
            Route::Tags(_) => "tags",
            Route::Referrers(..) => "referrers",
        }
    }

    pub fn repository(&self) -> Option<&RepositoryName> {
        match self {
            Route::Health
            | Route::Version
            | Route::VersionOptions
            | Route::Catalog
            | Route::GetToken
            | Route::PostToken => None,
            Route::GetBlob(name, _)
            | Route::DeleteBlob(name, _)
            | Route::GetManifest(name, _)
            | Route::PutManifest(name, _)
            | Route::DeleteManifest(name, _)
            | Route::StartUpload(name)
            | Route::UploadStatus(name, _)
            | Route::AppendUpload(name, _)
            | Route::FinishUpload(name, _)
            | Route::CancelUpload(name, _)
            | Route::Tags(name)
            | Route::Referrers(name, _) => Some(name),
        }
    }

    /// Returns the same route for another repository.
    pub(crate) fn with_repository(mut self, repository: RepositoryName) -> Route {
        match &mut self {
            Route::Health
            | Route::Version
            | Route::VersionOptions
            | Route::Catalog
            | Route::GetToken
            | Route::PostToken => {}
            Route::GetBlob(name, _)
            | Route::DeleteBlob(name, _)
            | Route::GetManifest(name, _)
            | Route::PutManifest(name, _)
            | Route::DeleteManifest(name, _)
            | Route::StartUpload(name)
            | Route::UploadStatus(name, _)
            | Route::AppendUpload(name, _)
            | Route::FinishUpload(name, _)
            | Route::CancelUpload(name, _)
            | Route::Tags(name)
            | Route::Referrers(name, _) => *name = repository,
        }
        self
    }

    /// Returns the tag or digest in the path, if any.
    pub fn reference(&self) -> Option<Reference> {
        match self {
            Route::GetManifest(_, reference)
            | Route::PutManifest(_, reference)
            | Route::DeleteManifest(_, reference) => Some(reference.clone()),
            Route::GetBlob(_, digest)
            | Route::DeleteBlob(_, digest)
            | Route::Referrers(_, digest) => Some(Reference::Digest(digest.clone())),
            _ => None,
        }
    }
}
