//! Removes the manifests that drills pushed, including those of drills that were killed.
//!
//! Only manifests that carry a probe annotation are removed, since users can push to the same
//! repository.
//!
//! A drill injects a fault into one region and pushes test manifests, called probes, to measure the
//! effect. Its tags start with `d-`.

use futures_util::future::join_all;

use crate::api::types::{Contents, UntaggedManifests};
use crate::cli::images::delete::delete_reference;
use crate::cli::images::tags::{page_after, repository_tags};
use crate::cli::selftest;
use crate::cli::test_policy::REPOSITORY;
use crate::client::{Client, Failure};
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
        selftest::purge(client, &deleted).await;
    }
}

/// Lists the manifests that have a drill's tag or no tag.
async fn candidates(client: &Client, repository: &RepositoryName) -> Result<Vec<String>, Failure> {
    let tags = repository_tags(client, repository, "")
        .await?
        .tags
        .into_iter();
    let mut digests: Vec<String> = tags
        .filter(|row| row.tag.starts_with("d-"))
        .map(|row| row.digest)
        .collect();
    let path = format!("/api/v1/untagged/{repository}");
    let mut next = Some(path.clone());
    while let Some(url) = next {
        let page: UntaggedManifests = client.get(&url).await?;
        digests.extend(page.manifests.into_iter().map(|manifest| manifest.digest));
        next = page.last.map(|last| page_after(&path, &last));
    }
    Ok(digests)
}

/// Deletes the manifest if a drill pushed it, and then returns its digest.
async fn delete_probe<'a>(
    client: &Client,
    repository: &RepositoryName,
    digest: &'a str,
) -> Option<&'a str> {
    let contents: Contents = client
        .get(&format!("/api/v1/contents/{repository}@{digest}"))
        .await
        .ok()?;
    let annotations = &contents.manifest["annotations"];
    annotations
        .get(LEGACY_ANNOTATION)
        .or(annotations.get(selftest::ANNOTATION))?;
    delete_reference(client, repository, digest).await.ok()?;
    Some(digest)
}
