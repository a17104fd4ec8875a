//! The route that searches images by name, layer and vulnerability.

use std::io;

use axum::Json;
use axum::extract::State;

use crate::api::admin::call::{
    Api, ApiError, ApiResult, Caller, QueryParams, Route, page_size, parse_optional, parse_query,
    route,
};
use crate::api::admin::images::scan_results::describe_finding;
use crate::api::endpoints::{ImageSearchQuery, SearchImages};
use crate::api::types::{
    FoundImage, ImageUsers, ParentIndex, SearchResults, VulnerabilityStatus, WithUsers,
};
use crate::model::access::Pattern;
use crate::model::exposure::Exposure;
use crate::model::oci::{Digest, Tag};
use crate::model::policy::Prefix;
use crate::state::View;
use crate::state::query::{ManifestLocation, SearchQuery};
use crate::util::clock::milliseconds;

pub fn routes() -> Vec<Route> {
    vec![route::<SearchImages, _>(search)]
}

const HINT: &str = "see `roadstead image find --help`";
const MAX_PAGE_SIZE: usize = 1000;
/// The maximum number of manifests that one request examines. The next page continues from there.
const MAX_EXAMINED: usize = 200_000;
/// The maximum number of tags and indexes that are listed for one manifest.
const MAX_REFERENCES: usize = 200;
/// The length of the longest `REPOSITORY@DIGEST`.
const MAX_NAME_BYTES: usize = 391;
/// Longer IDs are not stored in full.
const MAX_ID_BYTES: usize = 200;

/// Rejects text that cannot match anything, so that a mistake does not look like an empty result.
fn parse(params: ImageSearchQuery) -> Result<SearchQuery, ApiError> {
    let is_valid = |text: &Option<String>, max_bytes: usize, punctuation: &[u8]| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
        text.as_ref().is_none_or(|text| {
            (1..=max_bytes).contains(&text.len()) && text.bytes().all(is_allowed)
        })
    };
    let digest = params.name.as_deref().and_then(|name| name.split_once('@'));
    let lacks_digest = digest.is_some_and(|(_, digest)| !digest.starts_with("sha"));
    if lacks_digest || !is_valid(&params.name, MAX_NAME_BYTES, b"._-/:@") {
        let message = "the name must be part of REPOSITORY:TAG, or the start of a digest; \
            wildcards are not supported";
        return Err(ApiError::invalid(message, HINT));
    }
    if !is_valid(&params.cve, MAX_ID_BYTES, b"._-/:+@") {
        let message = "the vulnerability must be one complete ID, such as CVE-2021-44228";
        return Err(ApiError::invalid(message, HINT));
    }
    let prefix = Prefix::from_input(params.prefix.as_deref().unwrap_or("*"));
    let prefix = prefix.map_err(|error| ApiError::invalid(error, HINT))?;
    Ok(SearchQuery {
        repositories: Pattern::from(&prefix),
        name: params.name.map(|name| name.to_ascii_lowercase()),
        layer: parse_optional(params.layer, HINT)?,
        vulnerability: params.cve,
        after: parse_optional(params.last, HINT)?,
        limit: page_size(params.limit, MAX_PAGE_SIZE),
        max_examined: MAX_EXAMINED,
    })
}

async fn search(
    State(api): State<Api>,
    caller: Caller,
    params: QueryParams<ImageSearchQuery>,
) -> ApiResult<WithUsers<SearchResults>> {
    caller.require_current_permissions()?;
    let query = parse(parse_query(params, HINT)?)?;
    let read = api.metadata.full_read(|_| Ok(())).await?;
    let staleness_ms = read.staleness.map(milliseconds);
    let (principal, now_ms) = (caller.principal.clone(), caller.now_ms());
    let walked = api.walk(move |view| {
        let page = view.search(&query, &principal, now_ms)?;
        let (mut images, mut in_use) = (Vec::new(), ImageUsers::new());
        for matches in page
            .matches
            .chunk_by(|(one, _), (next, _)| one.repository == next.repository)
        {
            let (repository, mut binned) = (&matches[0].0.repository, Vec::new());
            let name = |digest: &Digest| format!("{repository}@{digest}");
            for (
                ManifestLocation {
                    digest,
                    in_recycle_bin,
                    ..
                },
                _,
            ) in matches
            {
                in_use.insert(name(digest), view.clusters_using(repository, digest)?);
                binned.extend(in_recycle_bin.then(|| digest.clone()));
            }
            for (digest, clusters) in view.reported_among(repository, &binned)? {
                in_use.entry(name(&digest)).or_default().extend(clusters);
            }
        }
        for (location, exposure) in &page.matches {
            let mut image = describe(view, location)?;
            image.status = exposure.and_then(status);
            if let (Some(id), Some(Exposure::Affected)) = (&query.vulnerability, exposure) {
                let results = view.scan_results(&location.repository, &location.digest)?;
                let records = results.into_iter().filter_map(|result| result.findings);
                let findings = records.flat_map(|record| record.worst);
                let findings = findings.filter(|finding| finding.id.eq_ignore_ascii_case(id));
                image.findings = findings.map(describe_finding).collect();
            }
            images.push(image);
        }
        let results = SearchResults {
            images,
            last: page.last.map(|last| last.to_string()),
            oldest_scan_at_ms: page.oldest_scan_at_ms,
            staleness_ms,
        };
        Ok(WithUsers::new(results, in_use))
    });
    Ok(Json(walked.await?))
}

fn status(exposure: Exposure) -> Option<VulnerabilityStatus> {
    match exposure {
        Exposure::Affected => Some(VulnerabilityStatus::Affected),
        Exposure::Truncated => Some(VulnerabilityStatus::Truncated),
        Exposure::ScanFailed => Some(VulnerabilityStatus::ScanFailed),
        Exposure::NotScanned => Some(VulnerabilityStatus::NotScanned),
        Exposure::Clear(_) => None,
    }
}

/// Describes a manifest with its tags, the indexes above it, and their tags.
fn describe(view: &View, location: &ManifestLocation) -> io::Result<FoundImage> {
    let repository = &location.repository;
    let record = view.manifest_record(&location.digest)?;
    let subject = record.map(|record| record.subject);
    let mut image = FoundImage {
        repository: repository.to_string(),
        digest: location.digest.to_string(),
        in_recycle_bin: location.in_recycle_bin,
        subject: subject.filter(|subject| !subject.is_empty()),
        tags: Vec::new(),
        indexes: Vec::new(),
        has_more_references: false,
        status: None,
        findings: Vec::new(),
    };
    if location.in_recycle_bin {
        return Ok(image);
    }
    // The manifest itself, followed by its indexes in the order of their discovery.
    let mut manifests = vec![location.digest.clone()];
    let (mut next, mut remaining) = (0_usize, MAX_REFERENCES);
    while let Some(digest) = manifests.get(next).cloned() {
        let mut tags = view.manifest_tags(repository, &digest, remaining + 1)?;
        let mut indexes = view.indexes_listing(repository, &digest, MAX_REFERENCES + 1)?;
        indexes.retain(|index| !manifests.contains(index));
        image.has_more_references |= tags.len() + indexes.len() > remaining;
        tags.truncate(remaining);
        indexes.truncate(remaining - tags.len());
        remaining -= tags.len() + indexes.len();
        manifests.extend(indexes);
        let tags: Vec<String> = tags.iter().map(Tag::to_string).collect();
        if next == 0 {
            image.tags = tags;
        } else {
            let digest = digest.to_string();
            image.indexes.push(ParentIndex { digest, tags });
        }
        next += 1;
    }
    Ok(image)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::machine::tests::replica::{Replica, digest, index, name, push, put};

    #[test]
    fn lists_nested_indexes_and_reports_omitted_tags() {
        let mut replica = Replica::new();
        replica.propose_ok(put(push("a", 100, &["own"], &[1])));
        replica.propose_ok(put(index("a", 110, &[], &[100])));
        replica.propose_ok(put(index("a", 111, &["v1"], &[100, 110])));
        replica.propose_ok(put(index("a", 112, &["v2"], &[110])));
        let location = ManifestLocation {
            repository: name("a"),
            in_recycle_bin: false,
            digest: digest(100),
        };
        let image = describe(&replica.view(), &location).unwrap();
        assert_eq!(image.tags, ["own"]);
        let tags = image.indexes.iter().map(|index| index.tags.join(","));
        let mut tags: Vec<String> = tags.collect();
        tags.sort();
        assert_eq!(tags, ["", "v1", "v2"]);
        assert!(!image.has_more_references);

        let many: Vec<String> = (0..MAX_REFERENCES).map(|n| format!("t{n}")).collect();
        let many: Vec<&str> = many.iter().map(String::as_str).collect();
        replica.propose_ok(put(index("a", 112, &many, &[110])));
        let image = describe(&replica.view(), &location).unwrap();
        assert!(image.has_more_references);
    }

    #[test]
    fn rejects_criteria_that_cannot_match() {
        let accepts = |key: &str, value: &str| {
            let params = serde_json::from_value(serde_json::json!({key: value})).unwrap();
            parse(params).is_ok()
        };
        for key in ["name", "layer", "cve", "prefix", "last"] {
            for value in ["", "app*", "a b", "a,b", "é"] {
                assert!(!accepts(key, value), "{key}={value}");
            }
        }
        assert!(accepts("name", "Team/app:v1.0_x-y") && accepts("prefix", "team/*"));
        assert!(accepts("name", "app@sha256:4f") && !accepts("name", "app@v1"));
        assert!(accepts("cve", "RHSA-2026:1234") && parse(ImageSearchQuery::default()).is_ok());
    }
}
