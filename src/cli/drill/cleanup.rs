//! Removes the manifests that drills pushed, including those of drills that were killed.
//!
//! Only manifests that carry a probe annotation are removed, since users can push to the same
//! repository.
//!
//! A drill injects a fault into one region and pushes test manifests, called probes, to measure the
//! effect. Its tags start with `d-`.

use futures_util::future::join_all;

use crate::api::endpoints::{GetContents, ListUntagged, UntaggedQuery};
use crate::cli::images::delete::delete_reference;
use crate::cli::images::tags::{Detail, repository_tags};
use crate::cli::test_policy::REPOSITORY;
use crate::client::{Client, Failure};
use crate::client::{round_trip, test_image};
use crate::model::oci::RepositoryName;

const BATCH_SIZE: usize = 16;
/// Marks the empty indexes that the drills of releases before 0.5.0 push.
const LEGACY_ANNOTATION: &str = "roadstead.drill";

/// Deletes the test manifests. Best effort: the next drill removes any that remain.
pub async fn clean_up(client: &Client) {
    let repository = REPOSITORY.parse().expect("a valid name");
    let candidates = candidates(client, &repository).await.unwrap_or_default();
    for batch in candidates.chunks(BATCH_SIZE) {
        let deletes = batch
            .iter()
            .map(|digest| delete_probe(client, &repository, digest));
        let deleted: Vec<&str> = join_all(deletes).await.into_iter().flatten().collect();
        round_trip::purge(client, &deleted).await;
    }
}

/// Lists the manifests that have a drill's tag or no tag.
async fn candidates(client: &Client, repository: &RepositoryName) -> Result<Vec<String>, Failure> {
    let tags = repository_tags(client, repository, "", Detail::Brief)
        .await?
        .tags
        .into_iter();
    let mut digests: Vec<String> = tags
        .filter(|row| row.tag.starts_with("d-"))
        .map(|row| row.digest)
        .collect();
    let mut query = UntaggedQuery::default();
    loop {
        let name = repository.to_string();
        let page = client.send(ListUntagged { name, query }).await?;
        digests.extend(page.manifests.into_iter().map(|manifest| manifest.digest));
        if page.last.is_none() {
            return Ok(digests);
        }
        query = UntaggedQuery {
            last: page.last,
            ..UntaggedQuery::default()
        };
    }
}

/// Deletes the manifest if a drill pushed it, and then returns its digest.
async fn delete_probe<'a>(
    client: &Client,
    repository: &RepositoryName,
    digest: &'a str,
) -> Option<&'a str> {
    let image = format!("{repository}@{digest}");
    let contents = client.send(GetContents { image }).await.ok()?;
    let annotations = &contents.manifest["annotations"];
    annotations
        .get(LEGACY_ANNOTATION)
        .or(annotations.get(test_image::ANNOTATION))?;
    delete_reference(client, repository, digest).await.ok()?;
    Some(digest)
}
