//! A [`ConditionalStore`] in S3, Google Cloud Storage or Azure Blob Storage.
//!
//! The client sends each request once. The repetition of a successful write would report a conflict.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use object_store::path::Path as ObjectPath;
use object_store::{ObjectStoreExt, PutMode, UpdateVersion};

use crate::blobs::object_storage::backend::Address;
use crate::blobs::object_storage::connect::{Connected, Objects, Purpose, connect_for};
use crate::blobs::object_storage::credentials;
use crate::blobs::object_storage::store_error::{StoreError, classify, is_failed_condition};
use crate::util::conditional_store::{ConditionalStore, Version, WriteError, check_size};

/// The error codes with which S3, Google and Azure report a missing bucket.
const MISSING_BUCKET_CODES: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];

pub(crate) struct ConditionalBucket {
    location: String,
    objects: Arc<dyn Objects>,
    prefix: ObjectPath,
}

impl ConditionalBucket {
    /// Builds a client with the credentials from this process's environment. Makes no request.
    pub(crate) fn open(address: &Address) -> io::Result<ConditionalBucket> {
        let connected = connect_for(Purpose::Arbiter, address, &credentials::environment())?;
        Ok(ConditionalBucket::new(address, connected))
    }

    pub(super) fn new(address: &Address, connected: Connected) -> ConditionalBucket {
        ConditionalBucket {
            location: address.to_string(),
            objects: connected.objects,
            prefix: connected.prefix,
        }
    }

    fn key(&self, name: &str) -> ObjectPath {
        self.prefix.clone().join(name)
    }
}

/// Like [`classify`], and gives the remedy for a missing bucket.
fn explain(error: &object_store::Error) -> io::Error {
    let error = classify(error);
    let code = StoreError::of(&error).map(|found| found.code.clone());
    let Some(code) = code.filter(|code| MISSING_BUCKET_CODES.contains(&code.as_str())) else {
        return error;
    };
    let message = format!(
        "{code}: the bucket or container does not exist; create it, or correct `arbiter.store`"
    );
    StoreError::new(&code, message).into()
}

/// Returns `None` for a missing object. A missing bucket is an error.
fn unless_missing<T>(result: object_store::Result<T>) -> io::Result<Option<T>> {
    match result.map_err(|error| explain(&error)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl ConditionalStore for ConditionalBucket {
    fn location(&self) -> String {
        self.location.clone()
    }

    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Option<(Bytes, Version)>>> {
        Box::pin(async move {
            let key = self.key(name);
            let Some(response) = unless_missing(self.objects.get(&key).await)? else {
                return Ok(None);
            };
            let version = Version {
                e_tag: response.meta.e_tag.clone(),
                generation: response.meta.version.clone(),
            };
            let mut content = Vec::new();
            let mut chunks = response.into_stream();
            while let Some(chunk) = chunks.next().await {
                let chunk = chunk.map_err(|error| classify(&error))?;
                check_size(content.len() + chunk.len())?;
                content.extend_from_slice(&chunk);
            }
            Ok(Some((Bytes::from(content), version)))
        })
    }

    fn write<'a>(
        &'a self,
        name: &'a str,
        content: Bytes,
        expected: Option<Version>,
    ) -> BoxFuture<'a, Result<(), WriteError>> {
        // object_store refuses an update whose version lacks the field that the store compares.
        let mode = match expected {
            None => PutMode::Create,
            Some(expected) => PutMode::Update(UpdateVersion {
                e_tag: expected.e_tag,
                version: expected.generation,
            }),
        };
        Box::pin(async move {
            let key = self.key(name);
            let written = self.objects.put_opts(&key, content.into(), mode.into());
            match written.await {
                Ok(_) => Ok(()),
                Err(error) if is_failed_condition(&error) => Err(WriteError::Conflict),
                Err(error) => Err(WriteError::Failed(explain(&error))),
            }
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let key = self.key(name);
            unless_missing(self.objects.delete(&key).await).map(drop)
        })
    }
}
