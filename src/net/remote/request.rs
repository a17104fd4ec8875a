//! A request to a remote registry, and the token scopes that it needs.

use bytes::Bytes;
use reqwest::{Method, header};

use crate::net::remote::circuit_breaker::RequestKind;
use crate::net::remote::token::CATALOG_SCOPE;

/// A distribution API request, before authentication is added.
pub(super) struct RemoteRequest<'a> {
    pub method: Method,
    pub repository: &'a str,
    /// Relative to `/v2/`, unless it starts with a slash and there is no repository.
    pub path: &'a str,
    pub headers: Vec<(header::HeaderName, String)>,
    pub body: Bytes,
    /// Requests push scope even for a read, because a write depends on its result.
    pub is_for_push: bool,
    /// Asks a Roadstead server to also return images whose content is incomplete.
    pub allow_incomplete: bool,
    pub is_for_catalog: bool,
    /// The source repository of a blob mount.
    pub mount_from: Option<&'a str>,
    /// Called for each intermediate response: a challenge, or a new token.
    pub on_progress: &'a (dyn Fn() + Sync),
}

impl<'a> RemoteRequest<'a> {
    pub fn new(method: Method, repository: &'a str, path: &'a str) -> RemoteRequest<'a> {
        RemoteRequest {
            method,
            repository,
            path,
            headers: Vec::new(),
            body: Bytes::new(),
            is_for_push: false,
            allow_incomplete: false,
            is_for_catalog: path.starts_with("_catalog"),
            mount_from: None,
            on_progress: &|| {},
        }
    }

    pub fn get(repository: &'a str, path: &'a str) -> RemoteRequest<'a> {
        RemoteRequest::new(Method::GET, repository, path)
    }

    pub fn header(
        mut self,
        name: header::HeaderName,
        value: impl Into<String>,
    ) -> RemoteRequest<'a> {
        self.headers.push((name, value.into()));
        self
    }

    /// Returns the rate limit class of this request.
    pub fn kind(&self) -> RequestKind {
        let resource = self.path.strip_prefix(self.repository).unwrap_or(self.path);
        match resource.split('/').nth(1) {
            _ if self.path.starts_with("_catalog") => RequestKind::List,
            _ if self.repository.is_empty() => RequestKind::Other,
            Some("blobs") => RequestKind::Blob,
            Some("manifests") if self.method == Method::HEAD => RequestKind::Check,
            Some("manifests") => RequestKind::Manifest,
            _ => RequestKind::List,
        }
    }

    pub fn is_reading(&self) -> bool {
        self.method.is_safe()
    }

    /// Returns the token scopes, separated by spaces.
    pub fn scope(&self) -> String {
        match self.repository {
            "" if self.is_for_catalog => CATALOG_SCOPE.to_owned(),
            // The admin API takes the password itself, so it must not share the token for `/v2/`.
            "" if self.path.starts_with('/') => "admin".to_owned(),
            "" => String::new(),
            name if self.is_reading() && !self.is_for_push => format!("repository:{name}:pull"),
            name => match self.mount_from {
                Some(from) => format!("repository:{name}:pull,push repository:{from}:pull"),
                None => format!("repository:{name}:pull,push"),
            },
        }
    }
}
