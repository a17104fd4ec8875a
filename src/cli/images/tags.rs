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

/// A server with a lower limit returns smaller pages.
const TAGS_PER_PAGE: usize = 1000;

/// The fields of a tag that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Full,
    /// The server may omit the platforms and the last pull.
    Brief,
}

impl Detail {
    /// Fetches a page with `request`, which takes the value of the parameter `brief`. A node of
    /// 0.8.0 rejects that parameter, so this page and the following ones are then fetched in full.
    async fn fetch<T, F>(&mut self, request: impl Fn(Option<bool>) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        if *self == Detail::Brief {
            match request(Some(true)).await {
                Err(failure) if failure.api_code() == Some("INVALID") => *self = Detail::Full,
                result => return result,
            }
        }
        request(None).await
    }
}

/// Fetches every tag of every repository.
pub async fn all_tags(client: &Client, mut detail: Detail) -> Result<Images, Failure> {
    let page_after = |last: Option<String>| {
        move |brief| {
            let query = ImagesQuery {
                brief,
                last: last.clone(),
                limit: Some(TAGS_PER_PAGE),
                ..Default::default()
            };
            client.send(ListImages { query })
        }
    };
    let mut list: Images = detail.fetch(page_after(None)).await?;
    while list.last.is_some() {
        let page: Images = detail.fetch(page_after(list.last)).await?;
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
    mut detail: Detail,
) -> Result<RepositoryShown, Failure> {
    let page_after = |last: Option<String>| {
        move |brief| {
            let name = repository.to_string();
            let query = TagQuery {
                search: (!search.is_empty()).then(|| search.to_owned()),
                brief,
                last: last.clone(),
                limit: Some(TAGS_PER_PAGE),
                ..Default::default()
            };
            client.send(GetRepository { name, query })
        }
    };
    let mut list: RepositoryShown = detail.fetch(page_after(None)).await?;
    while list.last.is_some() {
        let page: RepositoryShown = detail.fetch(page_after(list.last)).await?;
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

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn requests_full_pages_only_after_the_server_rejects_brief_ones() {
        for (code, expected, is_fetched) in [
            (None, &[Some(true), Some(true)][..], true),
            (Some("INVALID"), &[Some(true), None, None][..], true),
            (Some("NAME_UNKNOWN"), &[Some(true), Some(true)][..], false),
        ] {
            let requests = RefCell::new(Vec::new());
            let request = |brief: Option<bool>| {
                requests.borrow_mut().push(brief);
                ready(match (code, brief) {
                    (Some(code), Some(_)) => {
                        Err(Failure::refused("", "").with_api_code(code.to_owned()))
                    }
                    _ => Ok(()),
                })
            };
            let mut detail = Detail::Brief;
            for _ in 0..2 {
                assert_eq!(detail.fetch(request).await.is_ok(), is_fetched);
            }
            assert_eq!(requests.into_inner(), expected, "{code:?}");
        }
    }
}
