//! Helpers shared by the image commands: paginated tag listing, and digest and size formatting.
//!
//! In a response, `last` is the cursor for the next page. `staleness_ms` is set if the responding
//! region has lost contact with the leader.

use std::time::Duration;

use crate::api::endpoints::{GetRepository, ImagesQuery, ListImages, TagQuery};
use crate::api::types::{Images, RepositoryShown};
use crate::cli::output;
use crate::client::{Client, Failure};
use crate::model::oci::RepositoryName;

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches every tag of every repository.
pub async fn all_tags(client: &Client) -> Result<Images, Failure> {
    let page_after = |last| {
        let query = ImagesQuery {
            last,
            ..Default::default()
        };
        client.send(ListImages { query })
    };
    let mut list = page_after(None).await?;
    while list.last.is_some() {
        let page = page_after(list.last).await?;
        list.images.extend(page.images);
        list.staleness_ms = list.staleness_ms.max(page.staleness_ms);
        list.last = page.last;
    }
    Ok(list)
}

/// Fetches a repository with its tags that contain `search`.
pub async fn repository_tags(
    client: &Client,
    repository: &RepositoryName,
    search: &str,
) -> Result<RepositoryShown, Failure> {
    let page_after = |last| {
        let name = repository.to_string();
        let search = (!search.is_empty()).then(|| search.to_owned());
        let query = TagQuery {
            search,
            last,
            ..Default::default()
        };
        client.send(GetRepository { name, query })
    };
    let mut list = page_after(None).await?;
    while list.last.is_some() {
        let page = page_after(list.last).await?;
        list.tags.extend(page.tags);
        list.staleness_ms = list.staleness_ms.max(page.staleness_ms);
        list.last = page.last;
    }
    Ok(list)
}

/// Abbreviates a digest to its algorithm and first twelve hex digits.
pub fn short_digest(digest: &str) -> String {
    let end = digest.find(':').map_or(0, |colon| colon + 1) + 12;
    digest.get(..end).unwrap_or(digest).to_owned()
}

/// Formats an image size. `None` means that the image is too large for the server to sum up.
pub fn format_size(bytes: Option<u64>) -> String {
    bytes.map_or("too large to calculate".to_owned(), output::bytes)
}
