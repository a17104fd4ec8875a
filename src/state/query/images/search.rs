//! Searches the manifests that a principal may pull, by name, layer and vulnerability.
//!
//! The search reads the manifests of the permitted repositories in batches, and joins each batch
//! with other keys by the sequential reads of `search_scope`, which also defines the term
//! *path*. A batch is sized to fill the page at the rate of matches so far.
//!
//! Invariant: only manifests that the principal may pull count toward the page size, the cursor and
//! the limit on examined manifests, so a page reveals nothing about other repositories, except whether
//! thousands of manifests share a layer.

use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::str::FromStr;
use std::{fmt, io};

use bytes::Bytes;
use prost::Message;

use crate::db::decode::invalid;
use crate::model::access::{Pattern, Principal, Rights};
use crate::model::exposure::{Exposure, Vulnerability, summarize};
use crate::model::oci::{Digest, Manifest, RepositoryName};
use crate::model::proto::state::v1 as pb;
use crate::model::scanner::Scanner;
use crate::state::keys::{self, PartOf};
use crate::state::query::images::digest_start::DigestStart;
use crate::state::query::images::search_scope::{Scope, end_of, read_records, successor};
use crate::state::query::view::View;

const MIN_BATCH_SIZE: usize = 256;
/// A search by a layer that fewer manifests reference seeks to each of them, instead of scanning.
const MAX_SOUGHT_MANIFESTS: usize = 4096;
/// The number of keys that cost as much to read as one seek.
const KEYS_PER_SEEK: usize = 32;

/// A request for one page of a search. A manifest must meet all criteria that are set.
pub(crate) struct SearchQuery {
    pub repositories: Pattern,
    /// Lowercase text that occurs in the repository name, or in `REPOSITORY:TAG` for a tag of the
    /// manifest or of an index that lists it. The start of their digests matches too, optionally
    /// after `@` and the end of the repository name. A tag before the `@` is ignored. A start that
    /// is long enough also matches the digest of a blob that the manifest lists. A manifest in a
    /// recycle bin matches by the deleted tags that last pointed to it.
    pub name: Option<String>,
    /// A blob that the manifest lists, whether or not the repository has it.
    pub layer: Option<Digest>,
    /// The ID of a vulnerability that the image has or may have.
    pub vulnerability: Option<String>,
    pub after: Option<ManifestLocation>,
    /// The maximum number of matches. At least 1.
    pub limit: usize,
    /// The number of manifests after which the page ends even if it is not full. At least 1.
    pub max_examined: usize,
}

/// A manifest in a repository or in its recycle bin. Its text form is the cursor of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ManifestLocation {
    pub repository: RepositoryName,
    pub in_recycle_bin: bool,
    pub digest: Digest,
}

impl ManifestLocation {
    fn stored_name(&self) -> String {
        if self.in_recycle_bin {
            keys::bin_of(self.repository.as_str())
        } else {
            self.repository.to_string()
        }
    }
}

impl fmt::Display for ManifestLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.stored_name(), self.digest)
    }
}

impl FromStr for ManifestLocation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ManifestLocation, &'static str> {
        let parsed = text.split_once('@').and_then(|(name, digest)| {
            let owner = keys::repository_of_bin(name);
            Some(ManifestLocation {
                repository: owner.unwrap_or(name).parse().ok()?,
                in_recycle_bin: owner.is_some(),
                digest: digest.parse().ok()?,
            })
        });
        parsed.ok_or("`last` must be the value returned with the previous page")
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SearchPage {
    /// The matches, each with its exposure if the search is by vulnerability.
    pub matches: Vec<(ManifestLocation, Option<Exposure>)>,
    /// The cursor for the next page, or `None` if the search is complete.
    pub last: Option<ManifestLocation>,
    /// The time of the oldest scan that excluded an image, in Unix milliseconds. Ignores recycle
    /// bins, whose images are not rescanned.
    pub oldest_scan_at_ms: Option<u64>,
}

/// A partial `RepositoryManifestRecord`.
#[derive(Message)]
struct Origin {
    /// Whether the manifest is a report or SBOM that the registry attached.
    #[prost(bool, tag = "12")]
    internal: bool,
}

impl PartOf<pb::RepositoryManifestRecord> for Origin {}

/// A repository or recycle bin that the principal may read.
struct Source {
    repository: RepositoryName,
    is_recycle_bin: bool,
    /// The names of the scanners that cover the repository.
    scanners: Vec<String>,
    /// Whether a manifest here lists the layer without having it.
    lacks_layer: bool,
}

#[derive(Clone)]
struct Candidate {
    source: Rc<Source>,
    path: Bytes,
    /// The offset of the digest in `path`.
    digest_at: usize,
    exposure: Option<Exposure>,
}

impl Candidate {
    fn encoded_digest(&self) -> &[u8] {
        &self.path[self.digest_at..]
    }

    fn location(&self) -> io::Result<ManifestLocation> {
        let (digest, _) = keys::take_digest(self.encoded_digest()).ok_or_else(invalid_key)?;
        Ok(ManifestLocation {
            repository: self.source.repository.clone(),
            in_recycle_bin: self.source.is_recycle_bin,
            digest,
        })
    }
}

fn invalid_key() -> io::Error {
    invalid("invalid manifest key")
}

/// Returns the encoded digests at the positions that `is_wanted` accepts, with those positions.
fn digests(batch: &[Candidate], is_wanted: impl Fn(usize) -> bool) -> Vec<(&[u8], usize)> {
    let numbered = batch.iter().enumerate();
    numbered
        .filter(|(number, _)| is_wanted(*number))
        .map(|(number, candidate)| (candidate.encoded_digest(), number))
        .collect()
}

struct Search<'a> {
    view: &'a View,
    query: &'a SearchQuery,
    principal: &'a Principal,
    now_ms: u64,
    scope: Scope,
    scanners: Vec<Scanner>,
    /// The encoded digests of all manifests that reference the layer, in order, if they are few.
    sought: Option<Vec<Vec<u8>>>,
}

impl Search<'_> {
    /// Returns false if no manifest of `repository`, which is stored as `name`, can match the query.
    fn may_match(&self, name: &str, repository: &str) -> io::Result<bool> {
        let view = self.view;
        let lists = |blob: &Digest| -> io::Result<bool> {
            Ok(view.has(keys::link(blob, name))? || view.has_any(keys::missing(name, blob))?)
        };
        if let Some(layer) = &self.query.layer
            && !lists(layer)?
        {
            return Ok(false);
        }
        let text = self.query.name.as_deref().unwrap_or_default();
        if let Ok(digest) = text.rsplit('@').next().unwrap_or(text).parse()
            && !repository.ends_with(Digest::algorithm(&digest).as_str())
        {
            return Ok(view.has(keys::repository_manifest(name, &digest))? || lists(&digest)?);
        }
        // A tag contains none of `:`, `@` and `/`.
        Ok(match text.split_once([':', '@']) {
            Some(("sha256" | "sha512", _)) => true,
            Some((end, _)) => repository.ends_with(end),
            None => !text.contains('/') || repository.contains(text),
        })
    }

    /// Describes the repository that is stored as `name`, unless it has no match or the principal may not
    /// pull from it.
    fn source(&self, name: &str) -> io::Result<Option<Source>> {
        let owner = keys::repository_of_bin(name);
        let repository: RepositoryName = owner.unwrap_or(name).parse().map_err(invalid)?;
        if !self.may_match(name, repository.as_str())? {
            return Ok(None);
        }
        let rights = self.view.rights(self.principal, &repository, self.now_ms)?;
        let scanners = self.scanners.iter();
        let scanners = scanners.filter(|scanner| scanner.covers(&repository));
        let scanners = scanners.map(|scanner| scanner.name.clone()).collect();
        Ok(rights.has(Rights::PULL).then_some(Source {
            repository,
            is_recycle_bin: owner.is_some(),
            scanners,
            lacks_layer: match &self.query.layer {
                Some(layer) => self.view.has_any(keys::missing(name, layer))?,
                None => false,
            },
        }))
    }

    /// Returns the first `count` permitted manifests whose paths are `from` or later.
    fn batch(&self, from: &[u8], count: usize) -> io::Result<Vec<Candidate>> {
        let mut batch = Vec::new();
        let (mut current, mut source) = (String::new(), None);
        let (kind, end) = (keys::REPOSITORY_MANIFESTS.prefix(), end_of(&[]));
        let mut next = Some(from.to_vec());
        while let Some(from) = next.take() {
            let mut skipped = 0;
            self.scope
                .scan(self.view, kind, (&from, &end[..]), |path, value| {
                    let (name, digest, _) = keys::split_path(&path).ok_or_else(invalid_key)?;
                    if name != current {
                        source = self.source(name)?.map(Rc::new);
                        name.clone_into(&mut current);
                    }
                    let Some(source) = &source else {
                        next = Some(end_of(&keys::path(name, &[])));
                        return Ok(false);
                    };
                    if let Some(sought) = self.sought.as_ref().filter(|_| !source.lacks_layer)
                        && let Err(position) = sought.binary_search_by(|it| it[..].cmp(digest))
                    {
                        skipped += 1;
                        if skipped == KEYS_PER_SEEK {
                            next = Some(sought.get(position).map_or_else(
                                || end_of(&keys::path(name, &[])),
                                |digest| keys::path(name, digest),
                            ));
                        }
                        return Ok(next.is_none());
                    }
                    skipped = 0;
                    let origin: Origin = keys::REPOSITORY_MANIFESTS.decode_part(value)?;
                    if !origin.internal {
                        batch.push(Candidate {
                            source: Rc::clone(source),
                            path,
                            digest_at: current.len() + 1,
                            exposure: None,
                        });
                    }
                    Ok(batch.len() < count)
                })?;
        }
        Ok(batch)
    }

    /// Calls `visit` with the repository, the digest and the rest of each key of `kind` in the
    /// repositories of `batch`.
    fn scan_related(
        &self,
        batch: &[Candidate],
        kind: &[u8],
        mut visit: impl FnMut(&str, &[u8], &[u8]),
    ) -> io::Result<()> {
        for candidates in batch.chunk_by(|one, next| Rc::ptr_eq(&one.source, &next.source)) {
            let from = &candidates[0].path[..candidates[0].digest_at];
            self.scope
                .scan(self.view, kind, (from, &end_of(from)), |path, _| {
                    let (name, digest, rest) = keys::split_path(&path).ok_or_else(invalid_key)?;
                    visit(name, digest, rest);
                    Ok(true)
                })?;
        }
        Ok(())
    }

    fn filter_by_name(&self, batch: &mut Vec<Candidate>, text: &str) -> io::Result<()> {
        let (repository, start) = text.split_once('@').unwrap_or(("", text));
        let without_tag = repository.rsplit_once(':');
        let without_tag = without_tag.filter(|(_, tag)| !tag.contains('/'));
        let repository = without_tag.map_or(repository, |(name, _)| name);
        let start = DigestStart::parse(start);
        let matches_digest = |name: &str, encoded_digest: &[u8]| {
            name.ends_with(repository)
                && start
                    .as_ref()
                    .is_some_and(|start| start.matches(encoded_digest))
        };
        let is_named = |candidate: &Candidate| {
            let name = candidate.source.repository.as_str();
            name.contains(text) || matches_digest(name, candidate.encoded_digest())
        };
        if batch.iter().all(is_named) {
            return Ok(());
        }
        let (mut pending, mut full_name) = (Vec::new(), Vec::new());
        self.scan_related(batch, keys::MANIFEST_TAGS.prefix(), |name, digest, tag| {
            full_name.clear();
            full_name.extend_from_slice(name.as_bytes());
            full_name.push(b':');
            full_name.extend(tag.iter().map(u8::to_ascii_lowercase));
            if !name.contains(text) && String::from_utf8_lossy(&full_name).contains(text) {
                pending.push(keys::path(name, digest));
            }
        })?;
        for candidates in batch.chunk_by(|one, next| Rc::ptr_eq(&one.source, &next.source)) {
            let source = &candidates[0].source;
            let name = source.repository.as_str();
            if source.is_recycle_bin && !name.contains(text) {
                let bin = keys::bin_of(name);
                for deleted in self.view.deleted_tags(&source.repository)? {
                    if format!("{name}:{}", deleted.tag)
                        .to_ascii_lowercase()
                        .contains(text)
                    {
                        pending.push(keys::path(&bin, &keys::encoded_digest(&deleted.digest)));
                    }
                }
            }
        }
        let mut children: HashMap<Vec<u8>, Vec<Vec<u8>>> = HashMap::new();
        if start.is_some() || !pending.is_empty() {
            self.scan_related(
                batch,
                keys::PARENT_INDEXES.prefix(),
                |name, child, index| {
                    if matches_digest(name, index) {
                        pending.push(keys::path(name, child));
                    }
                    let siblings = children.entry(keys::path(name, index)).or_default();
                    siblings.push(keys::path(name, child));
                },
            )?;
        }
        let mut selected = HashSet::new();
        while let Some(path) = pending.pop() {
            pending.extend(children.remove(&path).unwrap_or_default());
            selected.insert(path);
        }
        if let Some(start) = start.as_ref().filter(|start| start.identifies_blobs()) {
            let blobs = start.referenced_blobs(self.view)?;
            let mut listing = self.listing(batch, &blobs, |blob| start.matches(blob))?;
            listing.retain(|path| {
                keys::split_path(path).is_some_and(|(name, _, _)| {
                    keys::repository_of_bin(name)
                        .unwrap_or(name)
                        .ends_with(repository)
                })
            });
            selected.extend(listing);
        }
        batch.retain(|candidate| selected.contains(&candidate.path[..]) || is_named(candidate));
        Ok(())
    }

    /// Returns the paths of the manifests that reference one of `blobs`. A manifest references a blob
    /// only if some repository has both, so this adds the manifests that list an absent blob whose
    /// encoded digest `is_wanted` accepts.
    fn listing(
        &self,
        batch: &[Candidate],
        blobs: &[Digest],
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> io::Result<HashSet<Vec<u8>>> {
        let mut paths = HashSet::new();
        for blob in blobs {
            let (references, all) = (keys::manifests_with(blob), digests(batch, |_| true));
            read_records(self.view, &references, all, |number, _| {
                paths.insert(batch[number].path.to_vec());
                Ok(())
            })?;
        }
        self.scan_related(batch, keys::MISSING.prefix(), |name, blob, manifest| {
            if is_wanted(blob) {
                paths.insert(keys::path(name, manifest));
            }
        })?;
        Ok(paths)
    }

    fn filter_by_layer(&self, batch: &mut Vec<Candidate>, layer: &Digest) -> io::Result<()> {
        let encoded = keys::encoded_digest(layer);
        let blobs = std::slice::from_ref(layer);
        let listing = self.listing(batch, blobs, |blob| *blob == encoded[..])?;
        batch.retain(|candidate| listing.contains(&candidate.path[..]));
        Ok(())
    }

    /// Sets each candidate's exposure, and removes the manifests that are never scanned.
    fn add_exposures(&self, batch: &mut Vec<Candidate>, id: &str) -> io::Result<()> {
        let vulnerability = Vulnerability::new(id);
        let evaluate = |number: usize, summary: &[u8]| {
            let exposure = vulnerability.exposure(summary, &batch[number].source.scanners);
            exposure.ok_or_else(|| invalid("invalid scan summary"))
        };
        let is_covered = |number: usize| !batch[number].source.scanners.is_empty();
        let mut exposures = vec![Some(Exposure::NotScanned); batch.len()];
        let covered = digests(batch, is_covered);
        read_records(
            self.view,
            keys::SCAN_SUMMARIES.prefix(),
            covered,
            |number, value| {
                exposures[number] = Some(evaluate(number, value)?);
                Ok(())
            },
        )?;
        let unknown = digests(batch, |number| {
            exposures[number] == Some(Exposure::NotScanned)
        });
        read_records(
            self.view,
            keys::MANIFEST_BYTES.prefix(),
            unknown,
            |number, value| {
                if Manifest::parse(None, value).is_ok_and(|manifest| !manifest.is_container_image())
                {
                    exposures[number] = None;
                }
                Ok(())
            },
        )?;
        // A result from before cluster version 13 has no summary until the image is rescanned.
        let unknown = digests(batch, |number| {
            exposures[number] == Some(Exposure::NotScanned) && is_covered(number)
        });
        read_records(
            self.view,
            keys::SCAN_RESULTS.prefix(),
            unknown,
            |number, value| {
                let record = keys::SCAN_RESULTS.decode(value)?;
                exposures[number] = Some(evaluate(number, &summarize(&record))?);
                Ok(())
            },
        )?;
        for (candidate, exposure) in batch.iter_mut().zip(exposures) {
            candidate.exposure = exposure;
        }
        batch.retain(|candidate| candidate.exposure.is_some());
        Ok(())
    }
}

impl View {
    /// Returns one page of the manifests that match `query`, ordered by repository and digest.
    /// Omits the reports and SBOMs that the registry attached.
    pub(crate) fn search(
        &self,
        query: &SearchQuery,
        principal: &Principal,
        now_ms: u64,
    ) -> io::Result<SearchPage> {
        let permitted = self.may_pull_under(principal, now_ms)?;
        let references = query.layer.as_ref().map(|layer| {
            self.digest_page(&keys::manifests_with(layer), None, MAX_SOUGHT_MANIFESTS)
        });
        let references = references
            .transpose()?
            .filter(|all| all.len() < MAX_SOUGHT_MANIFESTS);
        let search = Search {
            sought: references.map(|all| all.iter().map(keys::encoded_digest).collect()),
            view: self,
            query,
            principal,
            now_ms,
            scope: Scope::new(&permitted, &query.repositories),
            scanners: self.scanners()?,
        };
        let mut from = query.after.as_ref().map_or_else(Vec::new, |after| {
            let digest = keys::encoded_digest(&after.digest);
            successor(&keys::path(&after.stored_name(), &digest))
        });
        let mut page = SearchPage::default();
        let (mut examined, mut size) = (0_usize, MIN_BATCH_SIZE.min(query.max_examined));
        loop {
            let mut batch = search.batch(&from, size)?;
            let last_of_full_batch = batch.get(size - 1).cloned();
            if let Some(layer) = &query.layer {
                search.filter_by_layer(&mut batch, layer)?;
            }
            if let Some(text) = &query.name {
                search.filter_by_name(&mut batch, text)?;
            }
            if let Some(id) = &query.vulnerability {
                search.add_exposures(&mut batch, id)?;
            }
            for candidate in batch {
                if let Some(Exposure::Clear(at_ms)) = candidate.exposure {
                    if !candidate.source.is_recycle_bin {
                        let oldest = page.oldest_scan_at_ms.get_or_insert(at_ms);
                        *oldest = at_ms.min(*oldest);
                    }
                } else if page.matches.len() == query.limit {
                    page.last = page.matches.last().map(|(last, _)| last.clone());
                    return Ok(page);
                } else {
                    let location = candidate.location()?;
                    page.matches.push((location, candidate.exposure));
                }
            }
            let Some(last) = last_of_full_batch else {
                return Ok(page);
            };
            examined += size;
            let found = page.matches.len();
            if found == query.limit || examined == query.max_examined {
                page.last = Some(last.location()?);
                return Ok(page);
            }
            from = successor(&last.path);
            let needed = ((query.limit - found) * examined).checked_div(found);
            let needed = needed.unwrap_or(usize::MAX).max(examined);
            size = needed.min(query.max_examined - examined);
        }
    }

    /// Returns the first `limit` indexes of the repository that directly list the manifest.
    pub(crate) fn indexes_listing(
        &self,
        repository: &RepositoryName,
        digest: &Digest,
        limit: usize,
    ) -> io::Result<Vec<Digest>> {
        self.digest_page(&keys::indexes(repository.as_str(), digest), None, limit)
    }
}
