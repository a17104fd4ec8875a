//! `multipart/byteranges` responses for blobs (RFC 9110, section 15.3.7.2).
//!
//! Clients that pull only the changed parts of a layer request several ranges at once.

use std::io;
use std::ops::Range;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{StatusCode, header};

use crate::api::distribution::error::Failure;
use crate::api::distribution::headers;
use crate::flow::transfer_budget::TRANSFERS;
use crate::model::oci::Digest;
use crate::registry::{BlobBody, Repository};

/// Returns the boundary and headers that precede one part.
fn part_header(boundary: &str, range: &Range<u64>, size: u64) -> String {
    format!(
        "\r\n--{boundary}\r\nContent-Type: application/octet-stream\r\nContent-Range: bytes {}-{}/{size}\r\n\r\n",
        range.start,
        range.end - 1
    )
}

/// Builds the response for `ranges`, which must lie within the blob.
///
/// The first is opened before returning, so that its failure can still become an error response.
pub async fn byteranges_response(
    repository: Repository,
    digest: &Digest,
    ranges: Vec<Range<u64>>,
    size: u64,
) -> Result<Response, Failure> {
    let boundary = format!("{:032x}", rand::random::<u128>());
    let terminator = format!("\r\n--{boundary}--\r\n");
    let content_type = format!("multipart/byteranges; boundary={boundary}");
    let part_lengths = ranges.iter().map(|range| {
        let part_header = part_header(&boundary, range, size);
        part_header.len() as u64 + (range.end - range.start)
    });
    let length = part_lengths.sum::<u64>() + terminator.len() as u64;
    let account = repository.actor().to_owned();
    let mut rest = repository.open_ranges(digest.clone(), ranges).await;
    let first = rest.next().await.transpose()?;
    let source = first
        .as_ref()
        .map(|blob| headers::source_text(&blob.source));
    let part = move |blob: BlobBody| {
        let part_header = Bytes::from(part_header(&boundary, &blob.range, blob.size));
        stream::once(async { Ok(part_header) })
            .chain(blob.body)
            .boxed()
    };

    let rest = rest.map(|opened| opened.map_err(io::Error::other));
    let parts = stream::iter(first.map(Ok))
        .chain(rest)
        .flat_map(move |blob| match blob {
            Ok(blob) => part(blob),
            Err(error) => stream::once(async { Err(error) }).boxed(),
        });
    let terminator = stream::once(async { Ok(Bytes::from(terminator)) });
    let body = TRANSFERS.meter(Some(&account), length, parts.chain(terminator).boxed());
    let mut response = Response::new(Body::from_stream(body));
    *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    let response_headers = response.headers_mut();
    response_headers.insert(header::CONTENT_TYPE, headers::value(content_type));
    response_headers.insert(header::CONTENT_LENGTH, headers::value(length.to_string()));
    if let Some(source) = source {
        response_headers.insert(headers::SOURCE, headers::value(source));
    }
    Ok(response)
}
